//! `OnewayPuts`: the original's `put`, which has no reply. It cannot be refused, so it waits until it can
//! be executed.

use std::sync::Arc;
use std::time::Duration;

use log::{debug, warn};

use super::primary::Primary;
use super::writer::Writer;
use crate::refusal::StoreError;
use crate::store::cluster::view::View;
use crate::store::legacy::{LegacyNodes, WaitingPut};
use crate::store::lookup::Lookup;
use crate::store::placement::Key;
use crate::store::request::{Condition, WriteRequest};
use crate::store::storage::Storage;
use crate::store::types::call_deadline;
use crate::store::versions::{Entry, Value, written_at};

/// The most waiting puts that are executed at a time.
const KEYS: usize = 64;

/// How long it may take to copy a value that was read at a legacy node.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a put is tried, in milliseconds. One minute.
const PUT_TIMEOUT: i64 = 60_000;

/// Executes puts, at once or later. Shared by threads.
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

    /// Executes a one-way put, or keeps it until it can be executed.
    pub fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        let put = WaitingPut {
            value,
            at: self.view.node.time(),
            seen: None,
        };
        let must_wait =
            !self.view.routing().is_serving() || self.legacy.waiting_puts.lock().contains(&key);
        let is_mixed = self.legacy.is_mixed();
        let execute = || match is_mixed {
            true => self.execute_put(&key, &put, false),
            false => self.writer.write(&key, Some(&put.value), None).map(drop),
        };
        // An empty value may be one that a legacy node has made up, so none waits.
        if (!must_wait && execute().is_ok()) || put.value.is_empty() {
            return;
        }
        let lost = format!("the put of {} was lost", Key::new(&key));
        if let Err(why) = self.storage.limits.check_sizes(key.len(), put.value.len()) {
            warn!("{lost}: {why}");
        } else if !self.legacy.waiting_puts.lock().add(key, put) {
            warn!("{lost}: too many puts wait until this node serves");
        }
    }

    /// Executes some of the puts after that of this key, until one fails. Returns where to
    /// continue.
    pub fn execute_waiting_puts(&self, mut after: Option<Vec<u8>>) -> Option<Vec<u8>> {
        for _ in 0..KEYS {
            if !self.view.routing().is_serving() || self.view.is_stopped() {
                return after;
            }
            let next = self.legacy.waiting_puts.lock().after(after.as_deref());
            let (key, put) = next?;
            let executed = self.execute_put(&key, &put, true);
            if let Err(why) = &executed {
                debug!("the put of {} waits: {why}", Key::new(&key));
            }
            let is_over = self.view.node.time() - put.at >= PUT_TIMEOUT;
            if executed.is_ok() || is_over || put.seen.is_some() {
                self.legacy.waiting_puts.lock().finish(&key, &put);
            }
            if let Err(why) = executed {
                if is_over {
                    warn!("the put of {} was lost: {why}", Key::new(&key));
                }
                return Some(key);
            }
            after = Some(key);
        }
        after
    }

    /// Writes what was put, unless that is known, or older than what our nodes have.
    fn execute_put(
        &self,
        key: &[u8],
        put: &WaitingPut,
        has_waited: bool,
    ) -> Result<(), StoreError> {
        if let Some(seen) = put.seen {
            // Not put to the owner again, which may have a newer value by now.
            let copy = (key.to_vec(), Some(Value::of(key, &put.value)));
            let mut request = WriteRequest::new(copy, self.writer.ids.next(), COPY_TIMEOUT);
            request.condition = Some(Condition::Unchanged(seen));
            let me = self.view.routing().me().clone();
            self.primary.write_as_primary(&me, &[request]);
            return Ok(());
        }
        let latest = self
            .lookup
            .read_latest(&[Key::new(key)], call_deadline(), false)?;
        let latest = latest.into_iter().next().flatten();
        if self.is_needed(Key::new(key), put, latest.as_ref(), has_waited) {
            self.writer.write(key, Some(&put.value), None).map(drop)
        } else {
            Ok(())
        }
    }

    /// Does a put change what our nodes have? A legacy node forwards what belongs to others by
    /// its ring, hands over empty values of keys that were only asked for, and hands over old ones.
    fn is_needed(
        &self,
        key: Key<'_>,
        put: &WaitingPut,
        latest: Option<&Entry>,
        has_waited: bool,
    ) -> bool {
        if put.value.is_empty() {
            return false;
        }
        let Some(latest) = latest else {
            return true;
        };
        let doubts = self.legacy.doubts.lock();
        let has_one_ring = !doubts.has_ring_changed(put.at);
        let is_same = latest.value.as_deref() == Some(&put.value);
        let may_differ_there = has_one_ring && doubts.has_peers();
        let is_known = is_same && !may_differ_there;
        let is_older = has_waited && written_at(latest.version) > put.at;
        !is_known && !is_older && !doubts.is_late_handover(key, latest, put.at)
    }
}
