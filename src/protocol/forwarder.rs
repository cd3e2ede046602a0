//! `WriteForwarder`: sends writes to their primaries in batches.
//!
//! Writes that different threads make for the same primary travel together in one call. They are batched even
//! if the primary is this process, so that it can replicate them together. Both store nodes and clients that
//! know the ring use the forwarder.

use std::sync::Arc;

use super::primary_clocks::PrimaryClocks;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::request::{SentTo, WriteReply, WriteRequest};
use crate::protocol::types::SplitStoreClient;
use crate::protocol::wire::{from_request, has_updates, to_updates};
use crate::rpc::batcher::{Batcher, Item, OnReply};
use crate::rpc::pool::Pool;
use crate::sys::Instant;

/// The maximum size of the writes in one call, in bytes, unless a single write is larger.
const MAX_BATCH: usize = 256 * 1024;

/// The estimated number of bytes that a write adds to a message in addition to its key and value.
const OVERHEAD: usize = 64;

/// The callback that is told when a call to a primary has failed. It runs on the thread that made the call.
type OnFailedCall = dyn Fn(&Location, &Error) + Send + Sync;

/// Says whether the thread that starts a write may make the call to the primary itself.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SendMode {
    /// The thread may make one call and block until it ends, which avoids waking another thread.
    MayBlock,
    /// Background threads make all calls.
    Background,
}

/// Sends writes to their primaries. It is shared between threads.
pub(crate) struct WriteForwarder {
    calls: Batcher<WriteRequest, WriteReply>,
}

/// Makes the calls to the primaries that are other processes.
struct RemotePrimaries {
    pool: Arc<Pool<SplitStoreClient>>,
    clocks: PrimaryClocks,
    on_failed: Box<OnFailedCall>,
}

/// Returns the primary to which an attempt is addressed.
fn primary_of(attempt: &WriteRequest) -> &ProcessId {
    match &attempt.sent_to {
        SentTo::Primary(primary) => primary,
        _ => unreachable!("a forwarded attempt must be addressed to a primary"),
    }
}

impl Item for WriteRequest {
    fn size(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.len());
        self.key.len() + value + OVERHEAD
    }

    /// Returns true if both writes are addressed to the same process. The same address is not enough, because
    /// a message names one generation of the primary.
    fn can_join(&self, first: &WriteRequest) -> bool {
        self.sent_to == first.sent_to
    }
}

impl WriteForwarder {
    /// Creates a forwarder that calls primaries over the connections in `pool`.
    ///
    /// Each batch is first offered to `execute_locally`. If the batch's primary is this process, that function
    /// must call its last argument to report the batch as sent, execute the writes, and return the replies.
    /// Otherwise it must return None, and the forwarder calls the primary.
    pub fn new(
        pool: Arc<Pool<SplitStoreClient>>,
        on_failed: impl Fn(&Location, &Error) + Send + Sync + 'static,
        execute_locally: impl Fn(&ProcessId, &[WriteRequest], &dyn Fn()) -> Option<Vec<WriteReply>>
        + Send
        + Sync
        + 'static,
    ) -> WriteForwarder {
        let remote = RemotePrimaries {
            pool,
            clocks: PrimaryClocks::default(),
            on_failed: Box::new(on_failed),
        };
        let call = move |_: &Location, writes: &[WriteRequest], on_sent: &dyn Fn()| {
            let primary = primary_of(&writes[0]);
            match execute_locally(primary, writes, on_sent) {
                Some(replies) => replies,
                None => remote.write(primary, writes, on_sent),
            }
        };
        let calls = Batcher::new(MAX_BATCH, call);
        WriteForwarder { calls }
    }

    /// Sends writes to their primaries in parallel, and returns the replies in the same order. A reply is None
    /// if the call failed, in which case the write may or may not have been executed.
    ///
    /// Blocks for up to three times the timeouts of a call. It may have to wait for a call that is already in
    /// flight, then ask for the primary's clock, and then send the writes. Writes that fill several messages
    /// take one call for each of them.
    pub fn send(&self, writes: Vec<WriteRequest>) -> Vec<Option<WriteReply>> {
        let size: usize = writes.iter().map(Item::size).sum();
        // Full messages gain nothing from the queue. Without it, the primary can work on several at once.
        if size >= MAX_BATCH && writes.iter().all(|write| write.can_join(&writes[0])) {
            let primary = &primary_of(&writes[0]).location;
            return self.calls.call_at_once(primary, &writes);
        }
        let write = |write: WriteRequest| (primary_of(&write).location.clone(), write);
        self.calls.call(writes.into_iter().map(write).collect())
    }

    /// Starts to send writes to their primaries, and passes each reply to the write's callback, which must not
    /// block. The callback gets None if the call failed, in which case the write may or may not have been
    /// executed.
    pub fn start(&self, writes: Vec<(WriteRequest, OnReply<WriteReply>)>, mode: SendMode) {
        let write = |(write, on_reply)| (primary_of(&write).location.clone(), write, on_reply);
        let writes = writes.into_iter().map(write).collect();
        match mode {
            SendMode::MayBlock => self.calls.submit(writes),
            SendMode::Background => self.calls.post(writes),
        }
    }
}

impl RemotePrimaries {
    /// Sends a batch of writes to `primary` and returns the replies. Returns an empty list if a call fails.
    fn write(
        &self,
        primary: &ProcessId,
        writes: &[WriteRequest],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply> {
        // A write is never sent without a deadline on the primary's clock. It could otherwise be delayed
        // until its result has left the result cache, and then be executed a second time.
        let Some(times) = self.convert_times(primary, writes) else {
            return Vec::new();
        };
        let encode = || {
            writes
                .iter()
                .zip(&times)
                .map(|(write, times)| from_request(write, *times))
                .collect()
        };
        self.call(primary, writes, encode, on_sent)
            .unwrap_or_default()
    }

    /// Makes one call with `writes`, in the form that `encode` returns, and records the primary's clock from
    /// the reply. Returns None if the call fails.
    fn call(
        &self,
        primary: &ProcessId,
        writes: &[WriteRequest],
        encode: impl Fn() -> Vec<wire::Write>,
        on_sent: &dyn Fn(),
    ) -> Option<Vec<WriteReply>> {
        let generation = primary.generation;
        // The second half of each call only reads the reply, so its arguments are placeholders.
        let result = self.pool.call(&primary.location, |client| {
            if has_updates(writes) {
                client.send(|sender| {
                    sender.update_as_primary(to_updates(writes, encode()), generation)
                })?;
                on_sent();
                return client.receive(|receiver| receiver.update_as_primary(Vec::new(), 0));
            }
            client.send(|sender| sender.write_as_primary(encode(), generation))?;
            on_sent();
            client.receive(|receiver| receiver.write_as_primary(Vec::new(), 0))
        });
        let reply = match result {
            Ok(reply) => reply,
            Err(error) => {
                (self.on_failed)(&primary.location, &error);
                return None;
            }
        };
        let clock = reply.clock.unwrap_or(0);
        self.clocks.record(primary.clone(), clock, Instant::now());
        let results = reply.results.unwrap_or_default();
        Some(results.into_iter().map(WriteReply::from).collect())
    }

    /// Returns the start time and the deadline of each write on the clock of `primary`. Returns None if that
    /// clock cannot be read.
    fn convert_times(
        &self,
        primary: &ProcessId,
        writes: &[WriteRequest],
    ) -> Option<Vec<(i64, i64)>> {
        if self.clocks.is_needed(primary, Instant::now()) {
            // A call without writes does nothing except return the primary's clock.
            self.call(primary, &[], Vec::new, &|| ())?;
        }
        let reading = self.clocks.reading(primary, Instant::now())?;
        let convert = |write: &WriteRequest| {
            (
                reading.convert(write.started),
                reading.convert(write.deadline),
            )
        };
        Some(writes.iter().map(convert).collect())
    }
}
