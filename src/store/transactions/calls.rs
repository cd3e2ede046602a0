//! The transactions that Thrift clients can ask for: a read of several keys, and writes that depend on comparisons.
//!
//! A call with an id also writes a *receipt*, which is a hidden key that is named after the id and holds the result. A
//! retry at any node finds the receipt, so the call takes effect once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Outcome, Seen, Transaction, Transactions};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::collections::to_flat;
use crate::protocol::features::Feature;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::{Condition, Terms, WriteId, WriteRequest};
use crate::protocol::transactions::{Comparison, Expected, Step, is_record, receipt_key};
use crate::protocol::types::call_deadline;
use crate::protocol::updates::Update;
use crate::protocol::versions::Entry;
use crate::store::replica_reads::Purpose;
use crate::sys::Instant;

/// How long a receipt is kept. Clients give up a call well before that, and so does a round that began before it.
const RECEIPT_LIFE: Duration = Duration::from_mins(1);

/// The bytes that a reply needs for each key in addition to its value.
const REPLY_OVERHEAD: usize = 32;

impl Transactions {
    /// Returns the entries that `keys` have had at one instant.
    ///
    /// # Errors
    /// Fails if a key cannot be read, or if the values do not fit into one message.
    pub fn fetch_atomically(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Entry>>, StoreError> {
        self.view.require(Feature::Transactions)?;
        let (deadline, max) = (call_deadline(), self.view.max_stored());
        let mut transaction = Transaction::new(self, deadline);
        let keys = Vec::from_iter(keys.iter().map(|key| Key::new(key)));
        loop {
            transaction.begin(keys.iter().map(|key| key.bytes))?;
            let (mut entries, mut bytes) = (Vec::with_capacity(keys.len()), 0);
            self.read_each(&keys, deadline, |_, entry| {
                bytes += entry.as_ref().map_or(0, Entry::size) + REPLY_OVERHEAD;
                if bytes > max {
                    return Err(RefusalKind::OverLimit.because(format!(
                        "the values have more than the {max} bytes that fit into one reply; read fewer keys at once"
                    )));
                }
                entries.push(entry);
                Ok(())
            })?;
            let seen = keys.iter().zip(&entries);
            let seen = Vec::from_iter(seen.map(|(key, entry)| Seen::of(key.bytes, entry.as_ref())));
            if transaction.commit(&seen, Vec::new())? == Outcome::Committed {
                return Ok(entries);
            }
        }
    }

    /// Makes all `writes` if all comparisons hold, and otherwise returns the position of a comparison that does not.
    /// The writes must have no conditions of their own.
    ///
    /// # Errors
    /// Fails in the same way as [`Transaction::commit`], and if a key is written twice.
    pub fn write_atomically(
        &self,
        comparisons: &[Comparison],
        writes: Vec<WriteRequest>,
        id: Option<WriteId>,
    ) -> Result<Option<usize>, StoreError> {
        self.view.require(Feature::Transactions)?;
        let written = BTreeSet::from_iter(writes.iter().map(|write| &write.key[..]));
        if written.len() < writes.len() {
            return Err(RefusalKind::Invalid.because("a transaction may write each key only once"));
        }
        if written.iter().any(|key| is_record(key)) {
            return Err(RefusalKind::Invalid.because("a key is reserved for transactions"));
        }
        let id = if writes.is_empty() { None } else { id };
        // Mutation: `id` → `id.filter(|_| false)` fails `resent_transaction`.
        let receipt = id.map(|id| receipt_key(id.origin, id.number));
        let deadline = call_deadline();
        let mut transaction = Transaction::new(self, deadline);
        loop {
            let compared = comparisons.iter().map(|comparison| &comparison.key[..]);
            transaction.begin(compared.chain(written.iter().copied()))?;
            let (mut versions, differing) = self.compare(comparisons, &transaction, deadline)?;
            // The receipt is read last, because an earlier attempt may be why a comparison has failed.
            if let Some(key) = &receipt
                && let Some(entry) = self.fetcher.fetch_until(key, deadline, Purpose::Value)?
                && let Some(result) = entry.value
            {
                return Ok(str::from_utf8(&result).ok().and_then(|it| it.parse().ok()));
            }
            // A full store can still delete.
            if receipt.is_some() && !writes.iter().all(WriteRequest::is_deletion) {
                self.storage.check_room_for_receipt()?;
            }
            let mut attempt =
                Vec::from_iter(receipt.iter().map(|key| self.receipt(key, differing)));
            if differing.is_some() {
                versions.clear();
            } else {
                attempt.extend(writes.iter().map(|write| WriteRequest {
                    condition: versions.remove(&write.key).map(Condition::Version),
                    ..write.clone()
                }));
            }
            let seen = Vec::from_iter(
                versions
                    .into_iter()
                    .map(|(key, version)| Seen { key, version }),
            );
            if transaction.commit(&seen, attempt)? == Outcome::Committed {
                return Ok(differing);
            }
        }
    }

    /// Returns the versions of the compared keys, and the position of the first comparison that does not hold.
    fn compare(
        &self,
        comparisons: &[Comparison],
        transaction: &Transaction<'_>,
        deadline: Instant,
    ) -> Result<(BTreeMap<KeyBytes, i64>, Option<usize>), StoreError> {
        let mut by_key = BTreeMap::<&KeyBytes, Vec<usize>>::new();
        for (position, comparison) in comparisons.iter().enumerate() {
            by_key.entry(&comparison.key).or_default().push(position);
        }
        let keys = Vec::from_iter(by_key.keys().map(|key| Key::new(key)));
        let (mut versions, mut differing) = (BTreeMap::new(), BTreeSet::new());
        self.read_each(&keys, deadline, |key, mut entry| {
            // A value of another length differs in any form.
            let size = entry.as_ref().map(Entry::size);
            let has_size = |nth: &usize| matches!(&comparisons[*nth].expected, Expected::Value(it) if Some(it.len()) == size);
            if let Some(entry) = entry.as_mut().filter(|_| by_key[&KeyBytes::from(key.bytes)].iter().any(has_size)) {
                entry.value = entry.value.take().map(|value| to_flat(value, MAX_VALUE)).transpose()?;
            }
            let Seen { key, version } = Seen::of(key.bytes, entry.as_ref());
            let counted = transaction.version_without_attempts(&key, version);
            let fails = |nth: &&usize| !comparisons[**nth].expected.is_met(entry.as_ref(), counted);
            differing.extend(by_key[&key].iter().filter(fails).copied());
            versions.insert(key, version);
            Ok(())
        })?;
        Ok((versions, differing.pop_first()))
    }

    /// Returns the write of a receipt. It is also made if a comparison fails, so that no delayed attempt succeeds.
    fn receipt(&self, key: &[u8], differing: Option<usize>) -> WriteRequest {
        let result = differing.map_or_else(String::new, |position| position.to_string());
        let terms = Terms {
            update: Some(Update::Step(Step::Record)),
            ..Terms::expiring(RECEIPT_LIFE, Some(0))
        };
        self.writer
            .undated_request(key, Some(result.into_bytes().into()), terms)
    }

    /// Reads `keys` as a client would, and passes each entry to `visit`.
    fn read_each(
        &self,
        mut keys: &[Key<'_>],
        deadline: Instant,
        mut visit: impl FnMut(Key<'_>, Option<Entry>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        while !keys.is_empty() {
            for entry in self.fetcher.fetch_first(keys, deadline, Purpose::Version)? {
                visit(keys[0], entry)?;
                keys = &keys[1..];
            }
        }
        Ok(())
    }
}
