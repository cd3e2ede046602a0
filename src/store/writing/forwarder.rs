//! `WriteForwarder`: brings writes to their primaries. What many threads write goes to one primary in
//! one call, also if that is this process. Used by nodes, and by clients that know the ring.

use std::sync::Arc;
use std::time::Duration;

use super::primary_clocks::PrimaryClocks;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::rpc::batcher::{Batcher, Item, OnReply};
use crate::rpc::dialer::Dialer;
use crate::rpc::pool::Pool;
use crate::store::copies::key_writes::{WriteReply, WriteRequest};
use crate::store::placement::NodeId;
use crate::store::types::{PRIMARY_TIMEOUTS, SplitStoreClient, split_client};
use crate::store::wire::from_request;
use crate::sys::Instant;

/// The most bytes of keys and values in one call, unless one pair is larger.
const MAX_BATCH: usize = 256 * 1024;

/// Bytes that a write takes in a message beyond its key and value.
const OVERHEAD: usize = 64;

/// Is told when a primary could not be called, on the thread that called.
type OnFailedCall = dyn Fn(&Location, &Error) + Send + Sync;

/// Forwards writes. Shared by threads.
pub(crate) struct WriteForwarder {
    calls: Batcher<ForwardedWrite, WriteReply>,
    primaries: Arc<Primaries>,
}

/// Other processes.
struct Primaries {
    pool: Pool<SplitStoreClient>,
    clocks: PrimaryClocks,
    on_failed: Box<OnFailedCall>,
}

/// A write for its primary.
pub(crate) struct ForwardedWrite {
    pub primary: NodeId,
    pub request: WriteRequest,
}

impl Item for ForwardedWrite {
    fn size(&self) -> usize {
        let value = self.request.value.as_ref().map_or(0, |value| value.len());
        self.request.key.len() + value + OVERHEAD
    }

    /// All writes of a message are for the same process.
    fn can_join(&self, first: &ForwardedWrite) -> bool {
        self.primary == first.primary
    }
}

impl WriteForwarder {
    /// A forwarder that connects by `dialer`. `execute` executes writes whose primary is this process,
    /// after it has called its last argument, and returns None for others.
    pub fn new(
        dialer: &Dialer,
        on_failed: impl Fn(&Location, &Error) + Send + Sync + 'static,
        execute: impl Fn(&NodeId, &[ForwardedWrite], &dyn Fn()) -> Option<Vec<WriteReply>>
        + Send
        + Sync
        + 'static,
    ) -> WriteForwarder {
        let primaries = Arc::new(Primaries {
            pool: Pool::new(dialer.clone(), split_client, PRIMARY_TIMEOUTS),
            clocks: PrimaryClocks::default(),
            on_failed: Box::new(on_failed),
        });
        let others = primaries.clone();
        let call = move |_: &Location, writes: &[ForwardedWrite], on_sent: &dyn Fn()| {
            let primary = &writes[0].primary;
            let executed = execute(primary, writes, on_sent);
            executed.unwrap_or_else(|| others.write(primary, writes, on_sent))
        };
        let calls = Batcher::new(MAX_BATCH, call);
        WriteForwarder { calls, primaries }
    }

    /// Sends writes to their primaries, all at the same time. No reply to one that may or may not
    /// have been executed. Blocks for the timeouts of a call, three times if the clock of a
    /// primary is not known and a call is in flight.
    pub fn send(&self, writes: Vec<ForwardedWrite>) -> Vec<Option<WriteReply>> {
        let write = |write: ForwardedWrite| (write.primary.location.clone(), write);
        self.calls.call(writes.into_iter().map(write).collect())
    }

    /// Sends writes to their primaries. `on_reply` gets no reply to one that may or may not have been
    /// executed, and must not block. Never blocks, or if it `may_call`, for one call.
    pub fn start(&self, writes: Vec<(ForwardedWrite, OnReply<WriteReply>)>, may_call: bool) {
        let write = |(write, on_reply): (ForwardedWrite, _)| {
            (write.primary.location.clone(), write, on_reply)
        };
        let writes = writes.into_iter().map(write).collect();
        match may_call {
            true => self.calls.submit(writes),
            false => self.calls.post(writes),
        }
    }

    /// The nodes to which a call has been in progress for longer than `time`.
    pub fn slow(&self, time: Duration) -> Vec<Location> {
        self.primaries.pool.slow(time)
    }

    /// Closes the connections to a node that is gone. Calls in progress fail.
    pub fn close(&self, location: &Location) {
        self.primaries.pool.close_all(location);
    }
}

impl Primaries {
    /// Sends writes to their primary, another process.
    fn write(
        &self,
        primary: &NodeId,
        writes: &[ForwardedWrite],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply> {
        let write = |write: &ForwardedWrite| {
            let times = self.times_at(primary, &write.request)?;
            Some(from_request(&write.request, times))
        };
        // Without the primary's clock no deadline can be told.
        let Some(writes) = writes.iter().map(write).collect::<Option<Vec<_>>>() else {
            return Vec::new();
        };
        self.call(primary, writes, on_sent).unwrap_or_default()
    }

    /// Calls a primary, which tells its clock.
    fn call(
        &self,
        primary: &NodeId,
        writes: Vec<wire::Write>,
        on_sent: &dyn Fn(),
    ) -> Option<Vec<WriteReply>> {
        let reply = self.pool.call(&primary.location, |client| {
            client.send(|sender| sender.write_as_primary(writes.clone(), primary.generation))?;
            on_sent();
            client.receive(|receiver| receiver.write_as_primary(Vec::new(), 0))
        });
        let reply = reply
            .map_err(|e| (self.on_failed)(&primary.location, &e))
            .ok()?;
        let clock = reply.clock.unwrap_or(0);
        self.clocks.record(primary.clone(), clock, Instant::now());
        let results = reply.results.unwrap_or_default();
        Some(results.into_iter().map(WriteReply::from).collect())
    }

    /// The start and the deadline of a write by the clock of a process. None if that does not tell it.
    fn times_at(&self, process: &NodeId, request: &WriteRequest) -> Option<(i64, i64)> {
        if self.clocks.is_needed(process, Instant::now()) {
            self.call(process, Vec::new(), &|| ())?;
        }
        let now = Instant::now();
        let time = |time| self.clocks.time(process, time, now);
        Some((time(request.started)?, time(request.deadline)?))
    }
}
