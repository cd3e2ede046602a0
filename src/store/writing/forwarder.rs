//! `WriteForwarder`: brings writes to their primaries. What many threads write goes to one primary in
//! one call, also if that is this process. Used by nodes, and by clients that know the ring.

use std::sync::Arc;

use super::primary_clocks::PrimaryClocks;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::rpc::batcher::{Batcher, Item, OnReply};
use crate::rpc::pool::Pool;
use crate::store::placement::NodeId;
use crate::store::request::{SentTo, WriteReply, WriteRequest};
use crate::store::types::SplitStoreClient;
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
    calls: Batcher<WriteRequest, WriteReply>,
}

/// Other processes.
struct Primaries {
    pool: Arc<Pool<SplitStoreClient>>,
    clocks: PrimaryClocks,
    on_failed: Box<OnFailedCall>,
}

/// The process that an attempt is for.
fn primary_of(attempt: &WriteRequest) -> &NodeId {
    match &attempt.sent_to {
        SentTo::Primary(primary) => primary,
        _ => unreachable!("only attempts at a primary are forwarded"),
    }
}

impl Item for WriteRequest {
    fn size(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.len());
        self.key.len() + value + OVERHEAD
    }

    /// All writes of a message are for the same process.
    fn can_join(&self, first: &WriteRequest) -> bool {
        self.sent_to == first.sent_to
    }
}

impl WriteForwarder {
    /// A forwarder that calls by `pool`. `execute` executes writes whose primary is this process,
    /// after it has called its last argument, and returns None for others.
    pub fn new(
        pool: Arc<Pool<SplitStoreClient>>,
        on_failed: impl Fn(&Location, &Error) + Send + Sync + 'static,
        execute: impl Fn(&NodeId, &[WriteRequest], &dyn Fn()) -> Option<Vec<WriteReply>>
        + Send
        + Sync
        + 'static,
    ) -> WriteForwarder {
        let others = Primaries {
            pool,
            clocks: PrimaryClocks::default(),
            on_failed: Box::new(on_failed),
        };
        let call = move |_: &Location, writes: &[WriteRequest], on_sent: &dyn Fn()| {
            let primary = primary_of(&writes[0]);
            let executed = execute(primary, writes, on_sent);
            executed.unwrap_or_else(|| others.write(primary, writes, on_sent))
        };
        let calls = Batcher::new(MAX_BATCH, call);
        WriteForwarder { calls }
    }

    /// Sends writes to their primaries, all at the same time. No reply to one that may or may not
    /// have been executed. Blocks for the timeouts of a call, three times if the clock of a
    /// primary is not known and a call is in flight.
    pub fn send(&self, writes: Vec<WriteRequest>) -> Vec<Option<WriteReply>> {
        let write = |write: WriteRequest| (primary_of(&write).location.clone(), write);
        self.calls.call(writes.into_iter().map(write).collect())
    }

    /// Sends writes to their primaries. `on_reply` gets no reply to one that may or may not have been
    /// executed, and must not block. Never blocks, or if it `may_call`, for one call.
    pub fn start(&self, writes: Vec<(WriteRequest, OnReply<WriteReply>)>, may_call: bool) {
        let write = |(write, on_reply)| (primary_of(&write).location.clone(), write, on_reply);
        let writes = writes.into_iter().map(write).collect();
        match may_call {
            true => self.calls.submit(writes),
            false => self.calls.post(writes),
        }
    }
}

impl Primaries {
    /// Sends writes to their primary, another process.
    fn write(
        &self,
        primary: &NodeId,
        writes: &[WriteRequest],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply> {
        // Without the primary's clock no deadline can be told.
        let Some(times) = self.times_at(primary, writes) else {
            return Vec::new();
        };
        let encode = || {
            writes
                .iter()
                .zip(&times)
                .map(|(write, times)| from_request(write, *times))
                .collect()
        };
        self.call(primary, encode, on_sent).unwrap_or_default()
    }

    /// Calls a primary, which tells its clock.
    fn call(
        &self,
        primary: &NodeId,
        writes: impl Fn() -> Vec<wire::Write>,
        on_sent: &dyn Fn(),
    ) -> Option<Vec<WriteReply>> {
        let reply = self.pool.call(&primary.location, |client| {
            client.send(|sender| sender.write_as_primary(writes(), primary.generation))?;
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

    /// The start and the deadline of each write by the clock of a process. None if that does not tell it.
    fn times_at(&self, process: &NodeId, writes: &[WriteRequest]) -> Option<Vec<(i64, i64)>> {
        if self.clocks.is_needed(process, Instant::now()) {
            self.call(process, Vec::new, &|| ())?;
        }
        let now = Instant::now();
        let time = |time| self.clocks.time(process, time, now);
        writes
            .iter()
            .map(|write| time(write.started).zip(time(write.deadline)))
            .collect()
    }
}
