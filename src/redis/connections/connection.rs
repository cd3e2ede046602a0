//! `Connection`: moves bytes between a socket and its session, and enforces the limits on size and time.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use super::session::Session;
use crate::redis::execution::need::{MAX_SILENCE, Need, SLICE_BYTES};
use crate::redis::execution::transaction::Transaction;
use crate::redis::execution::updater::Updater;
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::input::Input;
use crate::redis::wire::output::BUFFER;
use crate::redis::workers::Effort;
use crate::rpc::polled::PolledStream;
use crate::rpc::server::LINGER;
use crate::rpc::server_state::{Closing, Connection as Accepted};
use crate::rpc::stats::CloseReason;
use crate::sys::{Instant, has_bytes_in_flight};

/// The most bytes of requests that are received ahead while a client does not read its replies. Many clients send a
/// whole pipeline before they read. If the server stopped reading at once, each side would wait for the other.
const MAX_BACKLOG: usize = 256 * 1024 * 1024;

/// While the input has fewer bytes than this, as many again are received without a reservation.
const SHORT_READ: usize = 8 * 1024;

/// How often a connection checks whether its wait for memory or a login is over, or others wait for its memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node that stops checks whether a client has received its last replies.
const FLUSH_INTERVAL: Duration = Duration::from_millis(20);

/// A client gets more time for a request, or for reading its replies, whenever it has moved this many bytes.
const PROGRESS: usize = 8 * 1024;

/// Stands for a timeout that never ends.
pub(crate) const NO_TIMEOUT: Duration = Duration::from_hours(100 * 365 * 24);

/// Further requests are expected for this long after bytes have arrived.
const EXPECTED_WITHIN: Duration = Duration::from_secs(5);

/// How often a thread that waits for the requests of one connection checks its deadline.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// What a connection waits for after a slice.
pub(crate) enum Next {
    /// An event of its socket, or this deadline.
    Event(Instant),
    /// Only the slices of the other connections.
    Slice,
    /// Nothing. Any further slice ends in the same way.
    Close,
}

/// What the client owes the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Handshake,
    Request,
    RestOfRequest,
    Reading,
    /// The connection has failed. Closing it while bytes arrive would cause a reset, and the client would lose the
    /// reply that explains the failure.
    End,
}

pub(crate) struct Connection {
    /// It is dropped before `accepted`, so that a server which stops waits for the close alert of TLS.
    pub stream: PolledStream,
    pub accepted: Accepted,
    pub session: Session,
    input: Input,
    /// True once no further bytes will be received.
    has_all_input: bool,
    /// True if the last attempt to receive has lacked memory.
    input_lacks_memory: bool,
    /// What the server is waiting for, and until when. None if the client has just delivered it.
    awaited: Option<(Awaited, Instant)>,
    /// The bytes that have been received and sent since that wait began.
    moved: usize,
}

impl Connection {
    /// Prepares a connection that has just been accepted. Returns None if that fails. May read the TLS files.
    pub fn open(
        accepted: Accepted,
        service: &Arc<Service>,
        updater: Option<Arc<Updater>>,
    ) -> Option<Connection> {
        let (server, peer, now) = (&accepted.server, accepted.peer, Instant::now());
        let stream = PolledStream::new(
            &accepted,
            READ_TIMEOUT,
            service.settings.client_certificates,
        );
        let stream = stream
            .map_err(|e| server.report_closing(peer, &e.into()))
            .ok()?;
        accepted.closer.set_watched(server.identity.is_some());
        let handshake = (Awaited::Handshake, now + server.limits.handshake_timeout);
        let client = Client::new(service, &accepted);
        Some(Connection {
            input: Input::new(client.memory.sibling()),
            session: Session::new(client, updater, server.limits.max_message),
            awaited: stream.is_handshaking().then_some(handshake),
            accepted,
            stream,
            input_lacks_memory: false,
            has_all_input: false,
            moved: 0,
        })
    }

    /// Begins a slice: receives and handles a limited amount. A need must be met before the connection continues.
    /// Blocks only if the stream's next read does. `scratch` is a buffer for reading.
    pub fn begin_slice(&mut self, scratch: &mut [u8]) -> Option<Need> {
        if self.accepted.closer.is_requested() && !self.session.is_popping() {
            return None;
        }
        let need = match self.awaited {
            Some((Awaited::Handshake, _)) => self.shake_hands(),
            Some((Awaited::End, deadline)) => {
                let has_ended = matches!(self.stream.read(scratch), Ok(Some(0)) | Err(_));
                self.has_all_input = has_ended || Instant::now() >= deadline;
                Ok(None)
            }
            _ => self.handle_requests(scratch),
        };
        need.map_err(|closing| self.fail(&closing)).ok()?
    }

    /// Ends a slice: sends a limited amount, and never blocks.
    pub fn end_slice(&mut self) -> Next {
        // Even a failure to send earlier replies must wait, or the popped item could not be put back.
        if self.session.is_popping() {
            return Next::Slice;
        }
        if self.accepted.closer.is_requested() {
            return Next::Close;
        }
        let Some((Awaited::Handshake | Awaited::End, deadline)) = self.awaited else {
            return self.send_replies().unwrap_or_else(|closing| {
                self.fail(&closing);
                Next::Slice
            });
        };
        if self.has_all_input {
            Next::Close
        } else if self.stream.is_readable() {
            Next::Slice
        } else {
            Next::Event(deadline)
        }
    }

    /// Meets a need on this thread. Blocks.
    pub fn work(&mut self, need: Need) {
        if !self.stream.is_handshaking() {
            self.session.work(&mut self.input, need);
        } else if let Err(e) = self.stream.decrypt() {
            self.fail(&e.into());
        } else if !self.stream.is_handshaking()
            && self.session.client.service.has_users()
            && let Some(identity) = &self.accepted.server.identity
            && let Some(certificate) = self.stream.certificate(identity)
        {
            self.session.client.present(certificate);
        }
    }

    /// Returns true if the connection waits for nothing but requests, and will probably get some soon.
    pub fn expects_requests(&self) -> bool {
        !matches!(self.awaited, Some((Awaited::Handshake | Awaited::End, _)))
            && self.stream.is_writable()
            && !self.is_suspended()
            && !self.session.is_blocked()
            && self.session.client.is_authenticated()
            && self.session.client.subscriber.is_none()
            && self.time_since_input() < EXPECTED_WITHIN
    }

    /// Serves the connection on this thread for as long as it [expects requests](Connection::expects_requests) and
    /// `may_continue` returns true. Blocks.
    pub fn serve_alone(&mut self, may_continue: impl Fn() -> bool) {
        let (mut scratch, mut must_wait) = (vec![0; SLICE_BYTES], false);
        while may_continue() {
            self.stream.let_next_read_block(must_wait);
            if let Some(need) = self.begin_slice(&mut scratch) {
                self.work(need);
            }
            must_wait = match self.end_slice() {
                Next::Slice => false,
                Next::Event(_) if self.expects_requests() => true,
                Next::Event(_) | Next::Close => break,
            };
        }
        self.stream.let_next_read_block(false);
    }

    /// Logs why the connection has failed, and begins to close it.
    pub fn fail(&mut self, closing: &Closing) {
        self.accepted
            .server
            .report_closing(self.accepted.peer, closing);
        self.stream.end();
        self.session.clear();
        self.input = Input::new(self.session.client.memory.sibling());
        self.awaited = Some((Awaited::End, Instant::now() + LINGER));
    }

    fn shake_hands(&mut self) -> Result<Option<Need>, Closing> {
        self.stream.flush()?;
        if !self.stream.is_handshaking() {
            self.awaited = None;
            return Ok(None);
        }
        self.wait_for(Awaited::Handshake)?;
        match self.stream.receive_encrypted()? {
            Some(1..) => return Ok(Some(Need::Worker)),
            Some(0) => self.has_all_input = true,
            None => (),
        }
        Ok(None)
    }

    fn handle_requests(&mut self, scratch: &mut [u8]) -> Result<Option<Need>, Closing> {
        let lacked_memory = mem::take(&mut self.input_lacks_memory);
        if self.wants_input() && self.session.is_popping() {
            // Failing now would drop the popped item. The session puts it back instead, and then ends.
            self.stream.look_again();
            self.has_all_input |= self.receive_within_budget(scratch).is_err();
        } else if self.wants_input() {
            self.receive_within_budget(scratch)?;
        } else if lacked_memory {
            self.input.release();
        }
        if self.has_all_input {
            self.session.client.entry.has_all_input.store(true, Relaxed);
        }
        Ok(self.session.advance(&mut self.input, Effort::Brief))
    }

    fn send_replies(&mut self) -> Result<Next, Closing> {
        if let Some(deadline) = self.session.gathers_until() {
            return self.gather(deadline);
        }
        if self.session.transaction.is_only_failed_watch() && !self.session.is_busy() {
            self.forget_failed_watch()?;
        }
        // The replies to requests that have arrived together are sent together.
        if !self.can_handle_request()
            || self.session.output.is_full()
            || self.time_since_input() > MAX_SILENCE
        {
            self.send()?;
        }
        let can_send = self.stream.is_writable() && !self.session.output.is_empty();
        if can_send || self.can_handle_request() {
            return Ok(Next::Slice);
        }
        let event = if !self.stream.is_writable() {
            self.wait_for(Awaited::Reading)?
        } else if self.is_suspended() {
            if self.session.client.is_authenticated() {
                // This wait does not count against the client.
                self.awaited = None;
            } else {
                self.wait_for(Awaited::Request)?;
            }
            Next::Event(Instant::now() + CHECK_INTERVAL)
        } else if self.session.is_blocked() {
            self.wait_while_blocked()?
        } else if self.has_all_input || self.session.end.is_some() {
            // After a close, any further byte of the client would make the kernel discard the rest of the replies.
            if self.accepted.server.stopping.is_requested()
                && has_bytes_in_flight(&self.accepted.tcp)
            {
                return Ok(Next::Event(Instant::now() + FLUSH_INTERVAL));
            }
            self.session.end.replace(Ok(())).transpose()?;
            return Ok(Next::Close);
        } else if self.input.len() > 0 {
            self.wait_for(Awaited::RestOfRequest)?
        } else if self.session.has_large_transaction() {
            self.wait_for(Awaited::Request)?;
            self.evict_stalled_transaction();
            Next::Event(Instant::now() + CHECK_INTERVAL)
        } else {
            self.wait_for(Awaited::Request)?
        };
        if self.wants_input() && self.stream.is_readable() && !self.input_lacks_memory {
            return Ok(Next::Slice);
        }
        Ok(event)
    }

    /// Lets a blocked connection sleep, as long as it can still notice that its client leaves.
    fn wait_while_blocked(&mut self) -> Result<Next, Closing> {
        if self.input.len() >= self.max_backlog() {
            let why = format!(
                "it has sent {} bytes of commands behind a blocking one",
                self.input.len()
            );
            return Err(Closing::new(CloseReason::TooLarge, why));
        }
        self.awaited = None;
        let never = || Instant::now() + NO_TIMEOUT;
        Ok(Next::Event(self.session.wakes_at().unwrap_or_else(never)))
    }

    /// Looks for more commands of a bulk edit. They are worth a wait only if the next of them has begun to arrive.
    fn gather(&mut self, deadline: Instant) -> Result<Next, Closing> {
        self.send()?;
        let can_receive = self.wants_input() && !self.input_lacks_memory;
        if !self.input.is_exhausted() || (can_receive && self.stream.is_readable()) {
            return Ok(Next::Slice);
        }
        if can_receive && self.input.len() > 0 {
            return Ok(Next::Event(deadline));
        }
        self.session.stop_gathering();
        Ok(Next::Slice)
    }

    fn time_since_input(&self) -> Duration {
        self.session.client.traffic.last_received.elapsed()
    }

    fn is_suspended(&self) -> bool {
        self.input_lacks_memory || self.session.is_suspended()
    }

    /// Drops an idle transaction if others wait for memory. Nothing else would end it, as a client may idle for ever.
    fn evict_stalled_transaction(&mut self) {
        if self.time_since_input() > self.accepted.server.limits.message_timeout
            && self.session.client.memory.budget().has_waiters()
        {
            self.session.transaction.evict();
            self.session.settle();
        }
    }

    /// Returns the limit on the backlog, which leaves most of the connection's memory for running the commands.
    fn max_backlog(&self) -> usize {
        MAX_BACKLOG.min(self.session.client.memory.budget().claim_with_loan() / 4)
    }

    /// Forgets a failed `WATCH` if the client has sent nothing after it. Such a client sees the error before it begins
    /// a transaction. A pool may then give the connection to another user, whose transaction must not be aborted.
    fn forget_failed_watch(&mut self) -> Result<(), Closing> {
        if self.input.len() == 0 {
            self.stream.look_again();
            self.receive(&mut [0; 1024])?;
        }
        if self.input.len() == 0 {
            self.session.transaction = Transaction::default();
        }
        Ok(())
    }

    fn can_handle_request(&self) -> bool {
        let has_request = !self.input.is_exhausted() && !self.session.is_blocked();
        (self.session.is_busy() || has_request)
            && !self.session.is_suspended()
            && self.session.has_room(&self.input)
            && self.session.end.is_none()
    }

    fn wants_input(&self) -> bool {
        if self.has_all_input || (self.session.end.is_some() && self.stream.is_writable()) {
            return false;
        }
        // The end of the input can be behind further requests, or within a record of TLS.
        if self.session.is_blocked() {
            return self.input.len() < self.max_backlog();
        }
        if !self.stream.is_writable() {
            return self.session.client.is_authenticated() && self.input.len() < self.max_backlog();
        }
        // The output of a subscriber may never be empty.
        let is_answered =
            self.session.output.is_empty() || self.session.client.subscriber.is_some();
        self.input.is_exhausted() && is_answered && !self.session.is_busy()
    }

    /// Receives as many bytes as there is memory for.
    fn receive_within_budget(&mut self, scratch: &mut [u8]) -> Result<(), Closing> {
        let before = self.input.len();
        if before >= SHORT_READ {
            match self.input.poll_room(SHORT_READ) {
                Poll::Ready(Ok(())) => (),
                Poll::Ready(Err(shortage))
                    if self.session.output.is_empty()
                        && self.session.gathers_until().is_none()
                        && !self.session.is_popping()
                        && self.stream.is_writable() =>
                {
                    self.session.end_for(shortage);
                    return Ok(());
                }
                _ => {
                    self.input_lacks_memory = true;
                    return Ok(());
                }
            }
        }
        let (short, rest) = scratch.split_at_mut(SHORT_READ);
        self.receive(short)?;
        if self.input.len() == before + SHORT_READ && self.input.try_room(rest.len()) {
            self.stream.let_next_read_block(false);
            self.receive(rest)?;
        }
        self.input.release();
        Ok(())
    }

    fn receive(&mut self, scratch: &mut [u8]) -> Result<(), Closing> {
        if self.accepted.server.stopping.is_requested() {
            self.has_all_input = true;
        } else if let Some(count) = self.stream.read(scratch)? {
            let now = Instant::now();
            if let Some(sentinel) = &self.session.client.service.sentinel
                && sentinel.pauses.is_stale(now)
            {
                return Err(Closing::new(
                    CloseReason::TimedOut,
                    "its commands have waited while this node was frozen",
                ));
            }
            self.has_all_input = count == 0;
            self.input.append(&scratch[..count]);
            let traffic = &mut self.session.client.traffic;
            traffic.last_received = now;
            traffic.bytes_received += count as u64;
            self.session
                .client
                .service
                .statistics
                .bytes_received
                .fetch_add(count as u64, Relaxed);
            self.on_progress(count);
        }
        Ok(())
    }

    fn send(&mut self) -> Result<(), Closing> {
        let Session { output, client, .. } = &mut self.session;
        output.record(
            &self.accepted.server.methods,
            client.traffic.last_received.elapsed(),
        );
        let waiting = client
            .subscriber
            .as_ref()
            .map_or(Ok(0), |subscriber| subscriber.inbox.waiting_bytes());
        let waiting = waiting.map_err(|loss| Closing::new(loss.reason, loss.text))?;
        // A subscriber gets all that is waiting, or many publishers would outrun it with one slice each.
        let (limit, mut sent) = (SLICE_BYTES + waiting, 0);
        loop {
            if let Some(subscriber) = &client.subscriber
                && output.is_empty()
            {
                subscriber
                    .inbox
                    .take(BUFFER)
                    .iter()
                    .for_each(|message| message.add_to(output, client.resp));
                output.mark_prepaid();
            }
            if output.is_empty() || sent >= limit {
                break;
            }
            let bytes = output.next_bytes();
            let Some(count) = self.stream.write(&bytes[..bytes.len().min(SLICE_BYTES)])? else {
                break;
            };
            output.consume(count);
            sent += count;
        }
        self.stream.flush()?;
        client
            .service
            .statistics
            .bytes_sent
            .fetch_add(sent as u64, Relaxed);
        if sent > 0 && client.is_authenticated() {
            self.accepted.record_use();
            self.awaited
                .take_if(|(awaited, _)| *awaited != Awaited::Reading);
            self.on_progress(sent);
        }
        if sent > 0 {
            self.session.client.traffic.bytes_sent += sent as u64;
            self.session.report();
            self.session.settle();
        }
        Ok(())
    }

    fn on_progress(&mut self, bytes: usize) {
        self.moved += bytes;
        // Even an empty line, which has no reply, shows that the client is not idle.
        let is_idle = matches!(self.awaited, Some((Awaited::Request, _)));
        if self.session.client.is_authenticated() && (is_idle || self.moved >= PROGRESS) {
            (self.awaited, self.moved) = (None, 0);
        }
    }

    /// Begins or continues to wait for the client. Fails if its time is up.
    fn wait_for(&mut self, mut awaited: Awaited) -> Result<Next, Closing> {
        let (limits, now) = (&self.accepted.server.limits, Instant::now());
        let client = &self.session.client;
        let mut deadline = match awaited {
            // A subscriber may have nothing to say, and what waits for it has a limit of its own.
            Awaited::Request | Awaited::Reading if client.subscriber.is_some() => now + NO_TIMEOUT,
            Awaited::Request if client.is_authenticated() => now + limits.idle_timeout,
            Awaited::Request => now + limits.idle_timeout.min(limits.first_call_timeout),
            _ => now + limits.message_timeout,
        };
        if let Some((before, until)) = self.awaited {
            // A client without the password gains no time by sending commands.
            if before == awaited || (until < deadline && !client.is_authenticated()) {
                (awaited, deadline) = (before, until);
            }
        }
        self.awaited = Some((awaited, deadline));
        if now < deadline {
            return Ok(Next::Event(deadline));
        }
        let too_slow = |why: &str| Closing::new(CloseReason::TimedOut, why);
        Err(match awaited {
            Awaited::Handshake => too_slow("the TLS handshake timed out"),
            Awaited::RestOfRequest => too_slow("a Redis request took too long to arrive"),
            Awaited::Reading if self.input.len() >= self.max_backlog() => too_slow(&format!(
                "it did not read its replies, and has reached the limit of {} bytes of waiting commands",
                self.max_backlog()
            )),
            Awaited::Reading => too_slow(&format!(
                "it did not read its replies within {:?}",
                limits.message_timeout
            )),
            Awaited::Request | Awaited::End => Closing::new(
                CloseReason::Idle,
                "it was idle, or did not authenticate in time",
            ),
        })
    }
}
