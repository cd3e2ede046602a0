//! `OnewayPuts`: executes the `put` call of the legacy protocol, which has no reply.
//!
//! The sender never learns that a put has failed, and a legacy node deletes a key as soon as it has handed the
//! key over with a put. A put that cannot be executed at once is therefore queued and retried.
//!
//! The same queue holds the values that reads have found on legacy nodes, until they are copied to the replicas.

use std::sync::Arc;
use std::time::Duration;

use log::{debug, warn};

use super::primary::Primary;
use super::writer::Writer;
use crate::base::refusal::StoreError;
use crate::protocol::placement::Key;
use crate::protocol::request::{Condition, WriteRequest};
use crate::protocol::types::call_deadline;
use crate::protocol::versions::{Entry, Value, written_at};
use crate::store::cluster::view::View;
use crate::store::legacy::{LegacyNodes, WaitingPut};
use crate::store::replica_reads::{Lookup, Purpose};
use crate::store::storage::Storage;

/// The maximum number of queued puts that one call of `execute_waiting_puts` executes.
const PUTS_PER_PASS: usize = 64;

/// The time limit for copying a value that a read has found on a legacy node.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a put is retried before it is dropped, in milliseconds.
const PUT_TIMEOUT_MS: i64 = 60_000;

/// Says when a put is being executed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// The put has just arrived.
    OnArrival,
    /// The put has waited in the queue, so the key may have been written since the put arrived.
    AfterWaiting,
}

/// Executes one-way puts, either at once or from the queue. It is shared between threads.
pub(crate) struct OnewayPuts {
    view: Arc<View>,
    storage: Arc<Storage>,
    legacy: Arc<LegacyNodes>,
    lookup: Arc<Lookup>,
    primary: Arc<Primary>,
    writer: Arc<Writer>,
}

impl OnewayPuts {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        legacy: &Arc<LegacyNodes>,
        lookup: &Arc<Lookup>,
        primary: &Arc<Primary>,
        writer: &Arc<Writer>,
    ) -> OnewayPuts {
        OnewayPuts {
            view: view.clone(),
            storage: storage.clone(),
            legacy: legacy.clone(),
            lookup: lookup.clone(),
            primary: primary.clone(),
            writer: writer.clone(),
        }
    }

    /// Executes a one-way put, or queues it if it cannot be executed yet. Logs a warning if the put is lost.
    pub fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        let put = WaitingPut {
            value,
            at: self.view.node.time(),
            seen: None,
        };
        // If an earlier put of the key is queued, this put replaces it in the queue. Executing this put
        // directly would leave the older value to be executed afterwards.
        let must_wait =
            !self.view.routing().is_serving() || self.legacy.waiting_puts.lock().contains(&key);
        let is_mixed = self.legacy.is_mixed();
        if !must_wait {
            // With legacy nodes in the cluster, the put may be a stale handover and has to be checked first.
            let result = if is_mixed {
                self.execute_put(&key, &put, Timing::OnArrival)
            } else {
                self.writer.write(&key, Some(&put.value), None).map(drop)
            };
            if result.is_ok() {
                return;
            }
        }
        // A legacy node makes up empty values for keys that were only read. An empty put is never queued,
        // because it could replace a real value in the queue.
        if put.value.is_empty() {
            return;
        }
        let lost = format!("the put of {} was lost", Key::new(&key));
        if let Err(error) = self.storage.limits.check_sizes(key.len(), put.value.len()) {
            warn!("{lost}: {error}");
            return;
        }
        let is_queued = self.legacy.waiting_puts.lock().add(key, put);
        if !is_queued {
            warn!("{lost}: too many puts are already waiting for this node to execute them");
        }
    }

    /// Executes queued puts in the order of their keys, starting after the key `after`. Stops at the first put
    /// that fails, or after `PUTS_PER_PASS` puts. Returns the value of `after` for the next call.
    pub fn execute_waiting_puts(&self, mut after: Option<Vec<u8>>) -> Option<Vec<u8>> {
        for _ in 0..PUTS_PER_PASS {
            if !self.view.routing().is_serving() || self.view.is_stopped() {
                return after;
            }
            // The queue is unlocked again before the put runs, because the put calls other nodes.
            let next = self.legacy.waiting_puts.lock().after(after.as_deref());
            let (key, put) = next?;
            let result = self.execute_put(&key, &put, Timing::AfterWaiting);
            if let Err(error) = &result {
                debug!(
                    "could not execute the queued put of {}: {error}",
                    Key::new(&key)
                );
            }
            let has_timed_out = self.view.node.time() - put.at >= PUT_TIMEOUT_MS;
            // A value that a read has found is tried only once, because the legacy node still has it.
            if result.is_ok() || has_timed_out || put.seen.is_some() {
                self.legacy.waiting_puts.lock().finish(&key, &put);
            }
            if let Err(error) = result {
                if has_timed_out {
                    warn!("the put of {} was lost: {error}", Key::new(&key));
                }
                // The next call continues after this key, so that one failing put does not block the queue.
                return Some(key);
            }
            after = Some(key);
        }
        after
    }

    /// Writes the value of a put, unless the replicas already have that value or a newer one.
    fn execute_put(&self, key: &[u8], put: &WaitingPut, timing: Timing) -> Result<(), StoreError> {
        if let Some(seen_version) = put.seen {
            // A read found this value on a legacy node. The condition keeps the value from overwriting a
            // later write. It also stops the primary from sending the value back to the legacy node, which
            // may have a newer value by this time.
            let mutation = (key.to_vec(), Some(Value::of(key, &put.value)));
            let mut request = WriteRequest::new(mutation, self.writer.ids.next(), COPY_TIMEOUT);
            request.condition = Some(Condition::Unchanged(seen_version));
            let me = self.view.routing().me().clone();
            self.primary.write_as_primary(&me, &[&request]);
            return Ok(());
        }
        let latest = self
            .lookup
            .read_latest(&[Key::new(key)], call_deadline(), Purpose::Write)?;
        let latest = latest.into_iter().next().flatten();
        if self.should_write(Key::new(key), put, latest.as_ref(), timing) {
            self.writer.write(key, Some(&put.value), None)?;
        }
        Ok(())
    }

    /// Returns true if a put should replace `latest`, which is the key's entry on the replicas.
    ///
    /// Not every put is a new write by a client. A legacy node forwards the puts of keys that its own ring
    /// assigns to other nodes. When it hands keys over, it may also send outdated values, and empty values for
    /// keys that were only read.
    fn should_write(
        &self,
        key: Key<'_>,
        put: &WaitingPut,
        latest: Option<&Entry>,
        timing: Timing,
    ) -> bool {
        if put.value.is_empty() {
            return false;
        }
        let Some(latest) = latest else {
            return true;
        };
        let lag = self.legacy.doubts.lock();
        // A put of the current value is still written if a legacy node may hold a different value. Just after
        // a ring change it is not, because it may be this cluster's own write that a legacy node sent back.
        let is_ring_stable = !lag.has_ring_changed(put.at);
        let legacy_may_differ = is_ring_stable && lag.has_peers();
        let is_same_value = latest.value.as_deref() == Some(&put.value);
        if is_same_value && !legacy_may_differ {
            return false;
        }
        // A queued put must not overwrite a write that was made while the put was waiting.
        if timing == Timing::AfterWaiting && written_at(latest.version) > put.at {
            return false;
        }
        !lag.is_late_handover(key, latest, put.at)
    }
}
