//! The operations of the native clients: reads, writes, counters and transactions.
//!
//! | part | job |
//! |---|---|
//! | this file | Answers reads at the origin, and sends everything else to the leader. |
//! | `watches`, `scan` | Wait for changes, and list keys. |
//! | `expiry`, `eviction` | Find the values that should go. |
//! | `legacy` | Sweeps the keys that legacy nodes own, and takes those that they hand over. |
//! | `run` | Runs requests at the leader. |
//! | `request` | Defines the requests and their replies. |
//! | `receipts` | Recognizes a retry. |

mod eviction;
mod expiry;
mod legacy;
mod receipts;
mod request;
mod run;
mod scan;
mod watches;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::de::DeserializeOwned;
use serde_bytes::Bytes;

use self::request::{Fetched, Request};
use super::holders::{Answer, Topic, misfit};
use super::local::Obstacle;
use super::log::{Language, Log, OnReply, Patience};
use crate::base::encoding::decode;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::features::Feature;
use crate::protocol::large::{ContentId, Link};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::transactions::{is_internal, is_record};
use crate::protocol::types::call_deadline;
use crate::protocol::versions::Entry;

pub(crate) use self::eviction::evict;
pub(crate) use self::expiry::sweep;
pub(crate) use self::legacy::Legacy;
pub(crate) use self::receipts::{Attempt, Written};
pub(crate) use self::request::{Change, Comparison, Expected, Write};
pub(crate) use self::run::NATIVE;
pub(crate) use self::watches::Watches;

/// The native operations of one node. They block for about ten seconds at most.
#[derive(Clone)]
pub(crate) struct Keys(pub Arc<Log>);

impl Keys {
    /// Reads keys at one instant. If the values have more than `max_bytes`, it reads only the first keys.
    pub fn fetch(
        &self,
        keys: &[impl AsRef<[u8]>],
        max_bytes: usize,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        keys.iter().try_for_each(|key| check_key(key.as_ref()))?;
        let entries = self.read(keys, max_bytes)?.into_iter();
        Ok(entries
            .map(|entry| entry.map(|it| self.0.local.dated(it)))
            .collect())
    }

    pub fn fetch_one(&self, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        Ok(self.fetch(&[key], MAX_VALUE)?.swap_remove(0))
    }

    /// Works like [`fetch_one`](Keys::fetch_one), but returns a value that fits into no message as its link.
    pub fn fetch_link(&self, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        let fetched = self.fetch_one(key);
        if !fetched
            .as_ref()
            .is_err_and(|e| e.kind() == RefusalKind::OverLimit)
        {
            return fetched;
        }
        let topic = || Topic::Entries(vec![key.to_vec().into()]);
        let Answer::Entries(mut entries) = self.0.holders.ask_any(Key::new(key), topic)? else {
            return Err(misfit());
        };
        let entry = entries.pop().ok_or_else(misfit)?;
        Ok(entry.map(|it| self.0.local.dated(it.into_entry(key))))
    }

    /// Returns a run of the records of a large value whose link a holder has given out.
    pub fn read_piece(
        &self,
        key: &[u8],
        id: ContentId,
        first: usize,
    ) -> Result<Vec<u8>, StoreError> {
        match self
            .0
            .holders
            .ask_any(Key::new(key), || Topic::Piece(id, first))?
        {
            Answer::Bytes(piece) => Ok(piece.into_vec()),
            _ => Err(misfit()),
        }
    }

    fn read(
        &self,
        keys: &[impl AsRef<[u8]>],
        max_bytes: usize,
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        let local = &self.0.local;
        local.check_serving()?;
        let (mut read, deadline) = (local.read(), call_deadline());
        loop {
            match run::fetch(keys, max_bytes, |key| read.get(Key::new(key))) {
                Ok(entries) => {
                    local.local_reads.fetch_add(1, Relaxed);
                    return entries;
                }
                Err(Obstacle::Tail(index)) => local.wait_until_applied(index, deadline)?,
                Err(Obstacle::NeedsLeader) => break,
            }
            read = local.read_again(read.arrived);
        }
        local.forwarded_reads.fetch_add(1, Relaxed);
        let keys = keys.iter().map(|key| Bytes::new(key.as_ref()));
        let fetched = self
            .call::<Result<Vec<Fetched>, StoreError>>(&Request::Fetch(keys.collect(), max_bytes));
        // A read has no effect that could be unknown.
        let fetched = fetched.map_err(|e| RefusalKind::Unavailable.because(e.to_string()))??;
        Ok(fetched.into_iter().map(Fetched::into_entry).collect())
    }

    /// Makes writes in their order. Each succeeds or fails by itself.
    ///
    /// # Errors
    /// Fails only if none of them has run, so that the client may turn to another node.
    pub fn write(&self, writes: Vec<Write<'_>>) -> Result<Vec<Written>, StoreError> {
        self.check(&writes)?;
        let count = writes.len();
        let results = match self.call(&Request::Write(writes)) {
            Err(error) if error.may_have_taken_effect() => vec![Err(error); count],
            results => results?,
        };
        if self.0.local.node.has_legacy() {
            // The leader sends the values to their legacy owners before it takes another request.
            _ = self
                .0
                .call(Language::Keys, Request::Compare(Vec::new()).body());
        }
        Ok(results)
    }

    /// Begins a write, and never blocks. `on_done` may run on any thread, and must not block either.
    pub fn start_write(&self, write: Write<'_>, on_done: impl FnOnce(Written) + Send + 'static) {
        let writes = vec![write];
        if let Err(error) = self.check(&writes) {
            return on_done(Err(error));
        }
        let on_reply: OnReply = Box::new(move |reply| {
            on_done(reply.and_then(|reply| decoded::<Vec<Written>>(reply).swap_remove(0)));
            None
        });
        let request = (Request::Write(writes).body(), Patience::Limited(on_reply));
        self.0.submit(Language::Keys, vec![request]);
    }

    /// Makes all writes at one instant if all comparisons hold. Otherwise returns the position of one that does not.
    pub fn transact(
        &self,
        comparisons: Vec<Comparison<'_>>,
        writes: Vec<Write<'_>>,
        attempt: Option<Attempt>,
    ) -> Result<Option<usize>, StoreError> {
        self.check(&writes)?;
        let mut keys = Vec::from_iter(writes.iter().map(|write| write.key));
        keys.sort_unstable();
        if keys.array_windows().any(|[one, next]| one == next) {
            return Err(RefusalKind::Invalid.because("a transaction may write each key only once"));
        }
        self.call(&Request::Transaction(comparisons, writes, attempt))?
    }

    /// Returns the error for a write that this node does not pass on. The error is an unknown outcome if an earlier
    /// attempt may have run.
    pub fn refusal(&self, write: &Write<'_>, error: StoreError) -> StoreError {
        let has_run = |attempt: &Attempt| {
            let receipts = self.read(&[attempt.receipt_key()], MAX_VALUE).ok();
            attempt.has_receipt_in(receipts.and_then(|mut it| it.pop()??.value))
        };
        // Only the rights can have changed since an earlier attempt at this node.
        let is_denied = error.kind() == RefusalKind::Denied;
        match write
            .attempt
            .filter(|it| it.is_retry || (is_denied && has_run(it)))
        {
            Some(_) => error.after_earlier_attempt(),
            None => error,
        }
    }

    /// Returns the latest cluster time at which an attempt that arrives now may run.
    pub fn latest_deadline(&self) -> i64 {
        self.0.local.clock() + receipts::LIFE.as_millis() as i64 / 2
    }

    /// Fails if the cluster has legacy nodes, which lack `feature`.
    pub fn require(&self, feature: Feature) -> Result<(), StoreError> {
        (!self.0.local.node.has_legacy()).ok_or_else(|| feature.refusal())
    }

    /// Fails if a write cannot be made.
    pub fn check_one(&self, write: &Write<'_>) -> Result<(), StoreError> {
        let value = write.change.value().unwrap_or_default();
        self.0
            .local
            .limits
            .check_sizes(write.key.len(), value.len())?;
        if Link::within(value).is_some() {
            return Err(RefusalKind::Invalid.because("the value is a link without a content"));
        }
        if is_internal(b"", value) {
            return Err(RefusalKind::Invalid
                .because("the value has a header that is reserved for transactions"));
        }
        check_key(write.key)
    }

    fn check(&self, writes: &[Write<'_>]) -> Result<(), StoreError> {
        writes.iter().try_for_each(|write| self.check_one(write))?;
        let total: usize = writes
            .iter()
            .filter_map(|it| it.change.value())
            .map(<[u8]>::len)
            .sum();
        if total > MAX_VALUE {
            return Err(RefusalKind::OverLimit.because(format!(
                "the values in this call have {total} bytes in total, but at most {MAX_VALUE} are accepted; \
                 send them in several calls"
            )));
        }
        Ok(())
    }

    fn call<T: DeserializeOwned>(&self, request: &Request<'_>) -> Result<T, StoreError> {
        Ok(decoded(&self.0.call(Language::Keys, request.body())?))
    }
}

fn check_key(key: &[u8]) -> Result<(), StoreError> {
    if is_record(key) {
        return Err(RefusalKind::Invalid.because("the key is reserved for transactions"));
    }
    Ok(())
}

fn decoded<T: DeserializeOwned>(reply: &[u8]) -> T {
    decode(reply).expect("the leader has encoded this reply")
}
