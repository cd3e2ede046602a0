//! Reads the values that this node holds, without asking any other node. That also works without a majority.
//!
//! The values may be stale, and the keys of which this node is no replica are missing.
//!
//! - A pending write counts, because it may have been acknowledged before its primary could say so.
//! - An intent counts as its new value if this node holds the commit record and the round has committed. Otherwise it
//!   counts as its old value. A node that is a replica of all keys therefore has all or none of each transaction.
//! - A node that has restarted keeps its entries on disk until its cluster is back, so those entries count too.

use std::collections::BTreeMap;
use std::io;

use crate::protocol::placement::Key;
use crate::protocol::scan::pages::{OVERHEAD, PAGE};
use crate::protocol::stripes::{Cursor, STRIPES, points_of};
use crate::protocol::transactions::{Intent, Record, Round, Verdict, is_record};
use crate::protocol::versions::Entry;
use crate::store::storage::Storage;
use crate::store::table::{Listed, Page};

/// Returns the next values of the cursor's stripe whose keys `is_wanted` selects, in ring order. `now` is the cluster
/// time. The next cursor names no key that is not in the page, because the caller may have no right to other keys.
pub(super) fn page(
    storage: &Storage,
    cursor: &Cursor,
    is_wanted: impl Fn(&[u8]) -> bool + Sync,
    now: i64,
) -> io::Result<Page<Listed>> {
    let (stripe, after) = cursor.place();
    let wanted = |key: Key<'_>| Some(key) > after && !is_record(key.bytes) && is_wanted(key.bytes);
    // The disk is read first, or an entry that is restored in between would be missed in both places.
    let recovered = storage.recovered.load_full();
    let mut rows = Vec::new();
    if let Some(recovered) = &recovered {
        rows = recovered.rows_in(points_of(stripe), wanted)?;
    }
    rows.extend(storage.table.rows_of(stripe, wanted));
    // A key's highest version is inserted last, and so replaces the others.
    rows.sort_by_key(|(_, entry)| entry.version);
    let mut latest = BTreeMap::new();
    for (key, entry) in rows {
        latest.insert((Key::new(&key).point, key), entry);
    }

    let (mut page, mut bytes) = (Page::default(), 0);
    for ((_, key), mut entry) in latest {
        if let Some(recovered) = &recovered
            && let Some(value) = &entry.value
            && value.attachment().is_none()
        {
            entry = recovered.with_contents(Key::new(&key), entry)?;
        }
        if let Some(intent) = Intent::of(Some(&entry)) {
            entry.value = intent.value_after(verdict(storage, intent.round)?, &key, now);
        }
        if entry.is_tombstone() || entry.has_expired(now) {
            continue;
        }
        bytes += key.len() + entry.size() + OVERHEAD;
        page.entries.push((key.clone(), entry.into()));
        if bytes >= PAGE {
            let after = Some(key);
            page.next = Some(Cursor { stripe, after });
            return Ok(page);
        }
    }
    if stripe + 1 < STRIPES {
        let (stripe, after) = (stripe + 1, None);
        page.next = Some(Cursor { stripe, after });
    }
    Ok(page)
}

/// Returns the verdict of a round as far as this node knows it. An undecided round counts as aborted.
fn verdict(storage: &Storage, round: Round) -> io::Result<Verdict> {
    let key = round.record.key();
    let key = Key::new(&key);
    let mut copies: Vec<Entry> = Vec::new();
    if let Some(recovered) = storage.recovered.load_full() {
        let rows = recovered.rows_in(key.point..=key.point, |other| other == key)?;
        copies.extend(rows.into_iter().map(|(_, entry)| entry));
    }
    copies.extend(storage.table.read(key));
    let record = copies.into_iter().max_by_key(|entry| entry.version);
    let number = record.and_then(|record| Record::number_of(&record.value?));
    if number == Some(round.number) {
        Ok(Verdict::Committed)
    } else {
        Ok(Verdict::Aborted)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::protocol::limits::StoreLimits;
    use crate::protocol::transactions::{RecordId, receipt_key};
    use crate::protocol::versions::Value;

    const NOW: i64 = 1_000;

    fn storage() -> Arc<Storage> {
        Storage::new(StoreLimits::default())
    }

    fn entry(version: i64, value: Option<Value>) -> Entry {
        Entry { version, value }
    }

    fn text(text: &str) -> Value {
        text.as_bytes().into()
    }

    /// Returns `key=value` for all keys, sorted.
    fn pairs(storage: &Storage) -> Vec<String> {
        let (mut pairs, mut next) = (Vec::new(), Some(Cursor::default()));
        while let Some(cursor) = next {
            let page = page(storage, &cursor, |_| true, NOW).unwrap();
            for (key, entry) in page.entries {
                let value = entry.value.unwrap();
                pairs.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
            }
            next = page.next;
        }
        pairs.sort();
        pairs
    }

    #[test]
    fn pending_writes_count_but_deletions_expired_values_and_receipts_do_not() {
        let storage = storage();
        let put = |key: &[u8], value| storage.table.apply(Key::new(key), entry(1, value));
        put(b"deleted", None);
        put(b"expired", Some(text("1").until(Some(NOW))));
        put(b"expiring", Some(text("2").until(Some(NOW + 1))));
        put(&receipt_key(1, 1), Some(text("")));
        let pending = entry(1, Some(text("3")));
        storage
            .table
            .apply_replicated(Key::new(b"pending"), pending);
        assert_eq!(pairs(&storage), ["expiring=2", "pending=3"]);
    }

    #[test]
    fn intents_count_as_their_new_values_only_if_the_record_has_their_round() {
        let storage = storage();
        let record = RecordId {
            coordinator: 1,
            name: 1,
        };
        let round = Round { record, number: 2 };
        let (old, new) = (entry(1, Some(text("old"))), text("new"));
        for (key, old, new) in [
            ("changed", Some(&old), Some(&new)),
            ("created", None, Some(&new)),
            ("deleted", Some(&old), None),
        ] {
            let intent = Intent::new(round, old, new, None, NOW).encode(key.as_bytes());
            let key = Key::new(key.as_bytes());
            storage.table.apply(key, entry(2, Some(intent)));
        }
        let before = ["changed=old", "deleted=old"];
        assert_eq!(pairs(&storage), before);
        for (number, expected) in [
            (1, before),
            (2, ["changed=new", "created=new"]),
            (3, before),
        ] {
            let keys = Vec::new();
            let value = Some(Record { number, keys }.encode());
            storage
                .table
                .apply(Key::new(&record.key()), entry(number, value));
            assert_eq!(pairs(&storage), expected, "the record has round {number}");
        }
    }

    #[test]
    fn a_stripe_that_exceeds_a_page_is_continued_after_its_last_key() {
        let storage = storage();
        // Keys of 32 hexadecimal digits are not hashed, so these are all in the first stripe.
        let keys = Vec::from_iter((0..3).map(|number| format!("{number:032x}").into_bytes()));
        for key in &keys {
            let value = Some(vec![b'v'; PAGE / 2].into());
            storage.table.apply(Key::new(key), entry(1, value));
        }
        let first = page(&storage, &Cursor::default(), |_| true, NOW).unwrap();
        assert_eq!(first.next.unwrap().after.as_ref(), Some(&keys[1]));
        assert_eq!(pairs(&storage).len(), 3);
    }
}
