//! The loop that serves one connection. It reads calls, passes each call to the fast path or the
//! generated processor, and decides when to close the connection.
//!
//! * A **oneway** call never gets a reply, not even an exception. The stubs of legacy nodes send oneway
//!   calls as ordinary calls, so the server must be given the names of the oneway methods.
//! * Without TLS, a **local** method is only accepted from this machine. With TLS it is accepted from
//!   every peer, unless the node has users. It then needs the right `admin`.
//! * After an **application exception**, the server skips the rest of the call. This is needed because
//!   generated code does not read the arguments of an unknown method, or any arguments after a
//!   malformed one. If the end of the call cannot be found, the server closes the connection.
//! * Before the server closes a connection, it keeps reading for a moment, so that the peer can still
//!   receive the last reply (see `linger`).

mod arguments;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use thrift::protocol::{
    TFieldIdentifier, TInputProtocol, TMessageIdentifier, TMessageType, TOutputProtocol,
    TSerializable, TType,
};
use thrift::server::{TProcessor, handle_process_result};
use thrift::{ProtocolError, ProtocolErrorKind};

use self::arguments::Arguments;
use crate::auth::{Gate, Right};
use crate::base::budget::Reservation;
use crate::base::error::message;
use crate::base::refusal::StoreError;
use crate::diststore::Refused;
use crate::rpc::call_memory::{self, Tariff};
use crate::rpc::caller;
use crate::rpc::message::other_protocol::{self, MAX_METHOD_NAME};
use crate::rpc::message::{Input, Output, USUAL_SIZE, is_denial, protocols};
use crate::rpc::responder::{DeferredReplies, Responder};
use crate::rpc::server_state::{Closing, Connection};
use crate::rpc::stats::CloseReason;
use crate::rpc::stream::Stream;
use crate::rpc::takeover;
use crate::rpc::tls::identity::ClientCertificates;
use crate::rpc::tunnel::take_target;

/// How often a server reads more of a call for its fast path, which starts over each time. A call that trickles in
/// is left to the generated code.
const MAX_REFILLS: usize = 24;

/// Answers selected calls without the generated code. All other calls go to the generated processor.
pub trait FastPath: Send + Sync {
    /// Handles the call at the start of `call`, if the call is complete and this fast path supports it.
    ///
    /// On success, appends the reply to `reply` and returns the length of the call in bytes, which is
    /// at least 1. Otherwise returns `None` and appends nothing. Any bytes after the call belong to
    /// later calls. The server calls this method on the connection's thread with at most 8 KiB of
    /// buffered bytes. Like a handler, it may block.
    ///
    /// To reply later from another thread, call `defer` to get a [`Responder`], and append nothing to
    /// `reply`. `defer` returns `None` if the connection does not support deferred replies.
    fn try_handle(
        &self,
        call: &[u8],
        reply: &mut Vec<u8>,
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize>;

    /// Returns true if `call` is the beginning of a call that [`try_handle`](FastPath::try_handle) should get as a
    /// whole, even if it has more than 8 KiB.
    #[doc(hidden)]
    fn awaits_rest(&self, _call: &[u8]) -> bool {
        false
    }

    /// Returns how a call of `method` is charged for its memory if it goes to the generated processor.
    #[doc(hidden)]
    fn tariff(&self, _method: &str) -> Option<Tariff<'_>> {
        None
    }
}

/// Tells a server which methods need special treatment.
#[derive(Clone, Default)]
pub struct Methods {
    /// The names of the methods that never get a reply.
    pub oneway: Vec<String>,
    /// The names of the methods that require a caller on the same machine or with a valid certificate.
    pub local: Vec<String>,
    /// Handles some methods without the processor. It must not handle oneway or local methods.
    pub fast_path: Option<Arc<dyn FastPath>>,
}

/// The protocol that a server speaks on its connections.
pub(crate) trait Protocol: Send + Sync + 'static {
    /// Whether the handshake demands a certificate, if the server uses TLS.
    const CLIENT_CERTIFICATES: ClientCertificates;

    /// Serves one connection. Returns `Ok` when the peer closes it or the server stops, and an error if
    /// the server must close it. Called on the connection's thread, and may block.
    fn serve(&self, connection: &Connection, stream: Stream) -> Result<(), Closing>;
}

/// Thrift calls, which a processor handles.
pub(super) struct Thrift {
    pub processor: Box<dyn TProcessor + Send + Sync>,
    pub methods: Methods,
    pub rules: Rules,
}

/// Says who may call which method.
#[derive(Default)]
pub(crate) struct Rules {
    pub gate: Arc<Gate>,
    /// Every user may call the methods that are not listed.
    pub rights: BTreeMap<String, Right<'static>>,
}

impl Rules {
    fn check(&self, method: &str) -> Result<(), StoreError> {
        if caller::has(Right::Node) {
            return Ok(());
        }
        match self.rights.get(method) {
            Some(right) => caller::check(method, *right),
            // The name could be any text, and must not reach the log.
            None => caller::check("a call", Right::User),
        }
    }
}

impl Protocol for Thrift {
    const CLIENT_CERTIFICATES: ClientCertificates = ClientCertificates::Required;

    fn serve(&self, connection: &Connection, stream: Stream) -> Result<(), Closing> {
        let principal = connection.principal(&stream, &self.rules.gate);
        let principal = principal.expect("the handshake requires a certificate");
        caller::set_connection(&stream.tcp, principal);
        let (mut fast_path, mut kept_memory) = (None, None);
        let state = &connection.server;
        let limits = &state.limits;
        let (timeout, size) = (limits.message_timeout, limits.max_message);
        let (mut input, mut output) = protocols(stream.clone(), timeout, size, None);
        let mut times = state.methods.recorder();
        let mut idle_timeout = limits.first_call_timeout.min(limits.idle_timeout);
        let deferred = stream.tls.is_none();
        let deferred = deferred
            .then(|| DeferredReplies::new(stream.clone(), timeout, connection.usage.clone()));
        let deferred = deferred.as_ref();
        while !state.stopping.is_requested() {
            let is_called = deferred.is_some_and(DeferredReplies::is_open);
            let next = connection.wait_for_request(|| input.transport.next_message(idle_timeout));
            match next.unwrap_or(Ok(false)) {
                Ok(true) => (),
                Ok(false) => break,
                // The connection is not idle while a deferred reply is outstanding.
                Err(e) if e.kind() == io::ErrorKind::TimedOut && is_called => continue,
                Err(e) if e.kind() == io::ErrorKind::TimedOut => {
                    let message = format!("it was idle for {idle_timeout:?}");
                    return Err(Closing::new(CloseReason::Idle, message));
                }
                Err(e) => {
                    answer_other_protocol(&input, &mut output);
                    return Err(e.into());
                }
            }
            connection.begin_call(input.transport.buffered())?;
            deferred.iter().for_each(|deferred| deferred.wait());
            times.start(input.transport.buffered());
            // The fast path of somebody else's service checks no rights.
            if fast_path.is_none() && caller::has(Right::User) {
                fast_path = self.methods.fast_path.as_deref();
            }
            let mut defer = || Some(deferred?.defer(times.defer()));
            let handled =
                match Thrift::try_fast_path(fast_path, &mut input, &mut output, &mut defer) {
                    Some(handled) => handled,
                    None => self.dispatch(&mut input, &mut output, &stream),
                };
            if let Some(memory) = call_memory::take().or(kept_memory.take()) {
                kept_memory = shrink_buffers(&mut input, &mut output, memory);
            }
            let exception = check_handled(handled, &input, &output)?;
            times.stop(exception.is_some(), output.transport.is_refusal());
            // Denials have their own log lines and their own counter.
            if let Some(exception) = exception
                && !is_denial(exception)
            {
                state.report_exception(connection.peer, exception);
            }
            state.counters.calls.fetch_add(1, Relaxed);
            connection.record_use();
            idle_timeout = limits.idle_timeout;
            if let Some(serve) = takeover::take() {
                return Ok(serve(stream)?);
            }
            if let Some(target) = take_target() {
                let (read, tunnels) = (input.transport.buffered(), &state.tunnels);
                let timeouts = (limits.idle_timeout, limits.message_timeout);
                return Ok(tunnels.run((stream, target), read, timeouts)?);
            }
        }
        Ok(())
    }
}

/// Shrinks the buffers after a call that had `memory`. The input may already hold too much of the next calls for that,
/// in which case this returns the part of the memory that covers it.
fn shrink_buffers(
    input: &mut Input,
    output: &mut Output,
    mut memory: Reservation,
) -> Option<Reservation> {
    output.transport.shrink();
    memory.set(input.transport.shrink()?);
    Some(memory)
}

impl Thrift {
    /// Handles one call without the processor, if the fast path knows it and it can be buffered completely.
    fn try_fast_path(
        fast_path: Option<&dyn FastPath>,
        input: &mut Input,
        output: &mut Output,
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<thrift::Result<()>> {
        let (input, output) = (&mut input.transport, &mut output.transport);
        let (fast_path, mut refills) = (fast_path?, 0);
        let mut offered = input.buffered().len().min(USUAL_SIZE);
        let length = loop {
            let call = &input.buffered()[..offered];
            if let Some(length) = fast_path.try_handle(call, output.message(), defer) {
                break length;
            }
            output.message().clear();
            refills += 1;
            if refills > MAX_REFILLS || !fast_path.awaits_rest(call) {
                return None;
            }
            if offered == input.buffered().len() && !input.buffer_more() {
                return None;
            }
            offered = input.buffered().len();
        };
        let is_buffered = (1..=offered).contains(&length);
        assert!(is_buffered, "a fast path has handled {length} bytes");
        input.consume(length);
        output.suppress_reply(false);
        Some(output.flush().map_err(thrift::Error::from))
    }

    /// Passes one call to the processor, or replies with an exception if the caller may not use the
    /// method.
    fn dispatch(
        &self,
        input: &mut Input,
        output: &mut Output,
        stream: &Stream,
    ) -> thrift::Result<()> {
        let header = input.read_message_begin()?;
        if header.name.len() > MAX_METHOD_NAME {
            // Reject the name here, because it would otherwise be repeated in the reply and the log.
            let length = header.name.len();
            let message = format!("the method name is too long ({length} bytes)");
            return Err(ProtocolError::new(ProtocolErrorKind::InvalidData, message).into());
        }
        let Methods { oneway, local, .. } = &self.methods;
        let is_oneway =
            header.message_type == TMessageType::OneWay || oneway.contains(&header.name);
        output.transport.suppress_reply(is_oneway);
        let fast_path = self.methods.fast_path.as_ref();
        let tariff = fast_path.and_then(|fast_path| fast_path.tariff(&header.name));
        let mut arguments = Arguments::new(input, header.clone(), tariff);
        if local.contains(&header.name) && stream.tls.is_none() && !stream.is_local() {
            let allowed = "is only accepted from the node's own machine or over TLS";
            let why = format!("refused {}(): this method {allowed}", header.name);
            handle_process_result(&header, Err(why.into()), output)?;
        } else if let Err(denial) = self.rules.check(&header.name) {
            handle_process_result(&header, Err(denial.reason().into()), output)?;
        } else {
            self.processor.process(&mut arguments, output)?;
        }
        let refusal = arguments.refusal;
        arguments.skip_rest()?;
        refusal.map_or(Ok(()), |shortage| refuse(header, shortage.into(), output))
    }
}

/// Answers a call with the exception `Refused`.
fn refuse(
    mut header: TMessageIdentifier,
    error: StoreError,
    output: &mut Output,
) -> thrift::Result<()> {
    header.message_type = TMessageType::Reply;
    output.write_message_begin(&header)?;
    output.write_field_begin(&TFieldIdentifier::new("refused", TType::Struct, 1))?;
    let refused = Refused {
        kind: error.kind().to_wire(),
        reason: Some(error.into()),
    };
    refused.write_to_out_protocol(output)?;
    output.write_field_stop()?;
    output.flush()
}

/// Answers a peer that speaks another protocol in that protocol, if it can be answered.
fn answer_other_protocol(input: &Input, output: &mut Output) {
    if let Some(answer) = other_protocol::answer(input.transport.buffered()) {
        output.transport.message().extend(answer);
        // The connection is closed in any case.
        let _ = output.transport.flush();
    }
}

/// Decides whether the connection can still be used after a call, and returns an error if it must be
/// closed. Otherwise returns the text of the call's application exception, if there was one.
fn check_handled<'a>(
    handled: thrift::Result<()>,
    input: &Input,
    output: &'a Output,
) -> Result<Option<&'a str>, Closing> {
    let exception = output.transport.exception();
    let Err(e) = handled else {
        return Ok(exception);
    };
    let text = exception.map_or_else(|| message(&e), str::to_owned);
    Err(match input.transport.failure() {
        Some(io::ErrorKind::UnexpectedEof) => {
            Closing::new(None, "the peer disconnected in the middle of a message")
        }
        Some(failure) => Closing::new(CloseReason::of_io(failure), text),
        None => Closing::new(CloseReason::of(&e), text),
    })
}
