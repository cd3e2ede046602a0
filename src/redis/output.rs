//! `Output`: buffers the replies of a connection, sends them, and counts their commands.

use std::io;
use std::sync::Arc;

use super::reply::{Reply, Resp, Sink};
use crate::rpc::duplex::{send_while_receiving, wait_while_receiving};
use crate::rpc::method_times::{CallTime, Times};
use crate::rpc::responder::{DeferredReplies, Responder};
use crate::rpc::server_state::ServerState;
use crate::rpc::stream::Stream;
use crate::sys::Instant;

/// Replies are sent once they have this many bytes, even in the middle of a pipeline.
const BUFFER: usize = 64 * 1024;

/// The commands of one name whose replies have not been sent yet.
struct Tally {
    name: &'static str,
    times: Arc<Times>,
    commands: u64,
    failed: u64,
}

/// The sending side of a connection.
pub(super) struct Output<'a> {
    server: &'a ServerState,
    stream: Stream,
    /// None with TLS, where only the connection's thread may write.
    deferred: Option<DeferredReplies>,
    buffer: Vec<u8>,
    /// Set once sending has failed. Later replies are dropped.
    failure: Option<io::Error>,
    /// What the client has sent while it was not reading, and the limit on that.
    pub backlog: Vec<u8>,
    pub max_backlog: usize,
    /// When the requests that are being answered were received.
    received: Instant,
    tallies: Vec<Tally>,
}

impl<'a> Output<'a> {
    pub fn new(server: &'a ServerState, stream: Stream) -> Output<'a> {
        let deferred = || DeferredReplies::new(stream.clone(), server.limits.message_timeout);
        Output {
            server,
            deferred: stream.tls.is_none().then(deferred),
            stream,
            buffer: Vec::new(),
            failure: None,
            backlog: Vec::new(),
            max_backlog: 0,
            received: Instant::now(),
            tallies: Vec::new(),
        }
    }

    /// Prepares for the replies to requests that have just arrived. Waits for a deferred reply to be sent.
    pub fn begin(&mut self) {
        if let Some(deferred) = &self.deferred {
            wait_while_receiving(
                deferred,
                &self.stream.tcp,
                (&mut self.backlog, self.max_backlog),
            );
        }
        self.received = Instant::now();
    }

    /// Adds the reply to the command with this name.
    pub fn reply(&mut self, name: &'static str, reply: &Reply, resp: Resp) {
        reply.encode(resp, self);
        let tally = self.tally(name);
        tally.commands += 1;
        tally.failed += u64::from(reply.is_error());
    }

    /// Returns a responder by which another thread can send the next reply. Returns None if that is impossible,
    /// or if earlier replies are still in the buffer.
    pub fn defer(&mut self, name: &'static str) -> Option<Responder> {
        if self.deferred.is_none() || !self.buffer.is_empty() || !self.backlog.is_empty() {
            return None;
        }
        let time = CallTime::new(self.tally(name).times.clone(), self.received);
        Some(self.deferred.as_ref()?.defer(time))
    }

    /// Returns true if another thread has yet to send a reply.
    pub fn is_deferred(&self) -> bool {
        self.deferred.as_ref().is_some_and(DeferredReplies::is_open)
    }

    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Sends the buffered replies, and records their commands in the metrics.
    pub fn finish(&mut self) -> io::Result<()> {
        self.send_buffer();
        let time = self.received.elapsed();
        for tally in self.tallies.iter_mut().filter(|tally| tally.commands > 0) {
            tally.times.record(time, tally.commands, tally.failed);
            (tally.commands, tally.failed) = (0, 0);
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    fn tally(&mut self, name: &'static str) -> &mut Tally {
        let known = self.tallies.iter().position(|tally| tally.name == name);
        let index = known.unwrap_or(self.tallies.len());
        if known.is_none() {
            self.tallies.push(Tally {
                name,
                times: self.server.methods.of(name),
                commands: 0,
                failed: 0,
            });
        }
        &mut self.tallies[index]
    }

    fn send_buffer(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        self.send(&buffer);
        self.buffer = buffer;
        self.buffer.clear();
    }

    fn send(&mut self, bytes: &[u8]) {
        if bytes.is_empty() || self.has_failed() {
            return;
        }
        let limits = &self.server.limits;
        let timeouts = (limits.message_timeout, limits.read_timeout());
        let backlog = (&mut self.backlog, self.max_backlog);
        self.failure = send_while_receiving(&self.stream, bytes, backlog, timeouts).err();
    }
}

impl Sink for Output<'_> {
    fn put(&mut self, bytes: &[u8]) {
        if self.buffer.len() + bytes.len() > BUFFER {
            self.send_buffer();
        }
        if bytes.len() > BUFFER {
            self.send(bytes);
        } else {
            self.buffer.extend_from_slice(bytes);
        }
    }
}
