//! `WriteForwarder`: sends a batch of writes over the network to its primary. Both store nodes and clients that
//! know the ring use it.

use std::sync::Arc;

use super::primary_clocks::PrimaryClocks;
use super::write_queue::Destination;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::ProcessId;
use crate::protocol::request::{WriteReply, WriteRequest};
use crate::protocol::types::SplitStoreClient;
use crate::protocol::wire::primary_call::encode_call;
use crate::protocol::wire::{from_request, has_updates, to_updates};
use crate::rpc::pool::Pool;
use crate::sys::Instant;

/// The callback that is told when a call to a primary has failed. It runs on the thread that made the call.
type OnFailedCall = dyn Fn(&Location, &Error) + Send + Sync;

/// Makes the calls to the primaries that are other processes.
pub(crate) struct WriteForwarder {
    pool: Arc<Pool<SplitStoreClient>>,
    clocks: PrimaryClocks,
    on_failed: Box<OnFailedCall>,
}

impl Destination for WriteForwarder {
    fn write(
        &self,
        primary: &ProcessId,
        writes: &[&WriteRequest],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply> {
        // A write is never sent without a deadline on the primary's clock. It could otherwise be delayed
        // until its result has left the result cache, and then be executed a second time.
        let Some(times) = self.convert_times(primary, writes) else {
            return Vec::new();
        };
        self.call(primary, writes, &times, on_sent)
            .unwrap_or_default()
    }
}

impl WriteForwarder {
    /// Creates a forwarder that calls primaries over the connections in `pool`.
    pub fn new(
        pool: Arc<Pool<SplitStoreClient>>,
        on_failed: impl Fn(&Location, &Error) + Send + Sync + 'static,
    ) -> WriteForwarder {
        WriteForwarder {
            pool,
            clocks: PrimaryClocks::default(),
            on_failed: Box::new(on_failed),
        }
    }

    /// Makes one call with `writes`, whose starts and deadlines are `times`, and records the primary's clock from
    /// the reply. Returns None if the call fails.
    fn call(
        &self,
        primary: &ProcessId,
        writes: &[&WriteRequest],
        times: &[(i64, i64)],
        on_sent: &dyn Fn(),
    ) -> Option<Vec<WriteReply>> {
        let generation = primary.generation;
        // The second half of each call only reads the reply, so its arguments are placeholders.
        let result = self.pool.call(&primary.location, |client| {
            if has_updates(writes) {
                let encoded = writes
                    .iter()
                    .zip(times)
                    .map(|(write, times)| from_request(write, *times));
                client.send(|sender| {
                    sender.update_as_primary(to_updates(writes, encoded.collect()), generation)
                })?;
                on_sent();
                return client.receive(|receiver| receiver.update_as_primary(Vec::new(), 0));
            }
            client.send_encoded(&mut encode_call(writes, times, generation))?;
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
        writes: &[&WriteRequest],
    ) -> Option<Vec<(i64, i64)>> {
        if self.clocks.is_needed(primary, Instant::now()) {
            // A call without writes does nothing except return the primary's clock.
            self.call(primary, &[], &[], &|| ())?;
        }
        let reading = self.clocks.reading(primary, Instant::now())?;
        let convert = |write: &&WriteRequest| {
            (
                reading.convert(write.started),
                reading.convert(write.deadline),
            )
        };
        Some(writes.iter().map(convert).collect())
    }
}
