//! The loop that serves one connection: it reads requests, passes them to the session, and enforces the limits
//! on size and time.

use std::io::{self, Read};
use std::mem;

use super::client::{Client, Service};
use super::output::Output;
use super::reply::Reply;
use super::request::{Parser, ProtocolError};
use super::session::{Flow, Pipeline, Session, UNKNOWN};
use crate::rpc::dispatch::Protocol;
use crate::rpc::limits::ServerLimits;
use crate::rpc::server_state::{Closing, Connection};
use crate::rpc::stats::CloseReason;
use crate::rpc::stream::Stream;
use crate::sys::Instant;

/// The size of the input buffer, unless a request or a pipeline needs more.
const BUFFER: usize = 16 * 1024;

/// The size to which the input buffer grows for a long pipeline.
const PIPELINE_BUFFER: usize = 256 * 1024;

/// The largest request of a client that has not authenticated, in bytes.
const MAX_ANONYMOUS_REQUEST: usize = 16 * 1024;

/// The most bytes of requests that are received ahead while a client does not read its replies.
const MAX_BACKLOG: usize = 64 * 1024 * 1024;

/// Requests with up to this many words are handled without allocating a list of them.
const FEW_WORDS: usize = 8;

/// The Redis protocol.
pub(super) struct Redis(pub Service);

impl Protocol for Redis {
    fn serve(&self, connection: &Connection, mut stream: Stream) -> Result<(), Closing> {
        let (server, limits) = (&*connection.server, &connection.server.limits);
        let client = Client::new(&self.0, connection.peer);
        let output = Output::new(server, stream.clone());
        let mut session = Session::new(client, output, limits.max_message);
        let (mut input, mut parser) = (Input::default(), Parser::default());
        let mut patience = Patience::new(limits);
        while !server.stopping.is_requested() {
            if !session.output.backlog.is_empty() {
                input.append(&mem::take(&mut session.output.backlog));
            } else {
                match input.read(&mut stream) {
                    Ok(0) => break,
                    Ok(_) => (),
                    Err(e) if is_pause(&e) && session.output.is_deferred() => continue,
                    Err(e) if is_pause(&e) => {
                        patience.check()?;
                        continue;
                    }
                    Err(e) => return Err(e.into()),
                }
            }
            session.output.begin();
            let handled = handle_requests(&mut session, &mut parser, input.unread(), limits);
            let sent = session.output.finish();
            let (length, flow) = handled?;
            sent?;
            if flow == Flow::Quit {
                break;
            }
            input.consume(length);
            // A client without the password gains no time by sending commands.
            if length > 0 && session.client.is_authenticated {
                connection.record_use();
                patience.restart();
            }
            if input.filled > 0 {
                patience.expect_rest();
            }
            if length == 0 || !session.client.is_authenticated {
                patience.check()?;
            }
        }
        Ok(())
    }
}

fn is_pause(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, TimedOut};
    matches!(error.kind(), TimedOut | Interrupted)
}

/// Handles the complete requests at the start of `input`, and returns their total length.
fn handle_requests(
    session: &mut Session<'_>,
    parser: &mut Parser,
    mut input: &mut [u8],
    limits: &ServerLimits,
) -> Result<(usize, Flow), Closing> {
    let (total, mut pipeline, mut flow) = (input.len(), Pipeline::default(), Flow::Continue);
    while flow == Flow::Continue && !session.output.has_failed() {
        let (mut max_size, mut max_backlog) = (MAX_ANONYMOUS_REQUEST, 0);
        if session.client.is_authenticated {
            (max_size, max_backlog) = (limits.max_message, MAX_BACKLOG);
        }
        // Requests that were received ahead and are still waiting count towards the limit.
        session.output.max_backlog = max_backlog.saturating_sub(input.len());
        let length = match parser.parse(input, max_size) {
            Ok(Some(length)) => length,
            Ok(None) => break,
            Err(error) => {
                let reply = Reply::failure(format!("Protocol error: {error}"));
                session.answer(UNKNOWN, Err(reply), &mut pipeline);
                return Err(closing_for(error));
            }
        };
        let (request, rest) = input.split_at_mut(length);
        input = rest;
        let request: &[u8] = request;
        let words = parser.arguments().iter().map(|word| &request[word.clone()]);
        let (mut few, many): ([&[u8]; FEW_WORDS], Vec<&[u8]>);
        let words = if words.len() <= FEW_WORDS {
            few = [&[]; FEW_WORDS];
            for (place, word) in few.iter_mut().zip(words) {
                *place = word;
            }
            &few[..parser.arguments().len()]
        } else {
            many = words.collect();
            &many[..]
        };
        if let [name, arguments @ ..] = words {
            flow = session.handle(name, arguments, &mut pipeline, input.is_empty());
        }
    }
    if flow == Flow::Http {
        let why = "expected the Redis protocol, but got HTTP, which a web page may have sent";
        return Err(Closing::new(CloseReason::Malformed, why));
    }
    session.run(&mut pipeline);
    Ok((total - input.len(), flow))
}

fn closing_for(error: ProtocolError) -> Closing {
    let reason = match error {
        ProtocolError::TooLarge(_) | ProtocolError::LongInline => CloseReason::TooLarge,
        _ => CloseReason::Malformed,
    };
    Closing::new(reason, format!("invalid Redis request: {error}"))
}

/// The bytes that have been received and not handled yet.
#[derive(Default)]
struct Input {
    buffer: Vec<u8>,
    filled: usize,
}

impl Input {
    fn unread(&mut self) -> &mut [u8] {
        &mut self.buffer[..self.filled]
    }

    /// Reads once. The buffer grows only with the bytes that arrive, and not with a length that is announced.
    fn read(&mut self, stream: &mut Stream) -> io::Result<usize> {
        if self.filled == self.buffer.len() {
            self.buffer.resize((2 * self.filled).max(BUFFER), 0);
        }
        let count = stream.read(&mut self.buffer[self.filled..])?;
        self.filled += count;
        // More is probably waiting, and longer reads make larger batches.
        if self.filled == self.buffer.len() && self.filled < PIPELINE_BUFFER {
            self.buffer.resize(2 * self.filled, 0);
        }
        Ok(count)
    }

    fn append(&mut self, bytes: &[u8]) {
        self.buffer.truncate(self.filled);
        self.buffer.extend_from_slice(bytes);
        self.filled = self.buffer.len();
    }

    fn consume(&mut self, length: usize) {
        if length == 0 {
            return;
        }
        self.buffer.copy_within(length..self.filled, 0);
        self.filled -= length;
        if self.buffer.len() > PIPELINE_BUFFER && self.filled < PIPELINE_BUFFER {
            self.buffer.truncate(PIPELINE_BUFFER);
            self.buffer.shrink_to_fit();
        }
    }
}

/// Decides how long a connection may keep its thread waiting.
struct Patience<'a> {
    limits: &'a ServerLimits,
    idle_until: Instant,
    /// When the request that has begun to arrive must be complete.
    complete_by: Option<Instant>,
}

impl<'a> Patience<'a> {
    fn new(limits: &'a ServerLimits) -> Patience<'a> {
        Patience {
            limits,
            idle_until: Instant::now() + limits.first_call_timeout.min(limits.idle_timeout),
            complete_by: None,
        }
    }

    /// Records that a request has been answered.
    fn restart(&mut self) {
        self.idle_until = Instant::now() + self.limits.idle_timeout;
        self.complete_by = None;
    }

    /// Records that a part of a request has arrived.
    fn expect_rest(&mut self) {
        let deadline = || Instant::now() + self.limits.message_timeout;
        self.complete_by = Some(self.complete_by.unwrap_or_else(deadline));
    }

    fn check(&self) -> Result<(), Closing> {
        let now = Instant::now();
        match self.complete_by {
            Some(deadline) if now >= deadline => {
                let why = "a Redis request took too long to arrive";
                Err(Closing::new(CloseReason::TimedOut, why))
            }
            None if now >= self.idle_until => {
                let why = "it was idle, or did not authenticate in time";
                Err(Closing::new(CloseReason::Idle, why))
            }
            _ => Ok(()),
        }
    }
}
