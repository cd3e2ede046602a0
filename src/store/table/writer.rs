//! `TableWriter`: stores the entries of one batch, which share a time stamp.

use super::recency::Stamp;
use super::{Applied, Row, Table, stripe_of};
use crate::protocol::placement::Key;
use crate::protocol::versions::{Entry, Value};

pub(crate) struct TableWriter<'a> {
    table: &'a Table,
    stamp: Stamp,
}

impl TableWriter<'_> {
    pub(super) fn new(table: &Table) -> TableWriter<'_> {
        let stamp = table.stamp();
        TableWriter { table, stamp }
    }

    /// Works like [`Table::apply`].
    pub fn apply(&self, key: Key<'_>, entry: &Entry) -> bool {
        let shared = Row::share(key, entry);
        let (applied, _) = self.apply_row(&mut Row::new(key, entry, shared.as_ref()));
        if applied == Applied::Known(false) {
            self.table.mark_committed(key, entry.version);
        }
        applied == Applied::Kept
    }

    /// Works like [`apply`](TableWriter::apply) for a value that is not large, and copies it only into its row.
    pub fn put(&self, key: Key<'_>, version: i64, value: &[u8], expires_at: Option<i64>) {
        if key.bytes.len() + value.len() < Value::MIN_MAPPED {
            self.apply_row(&mut Row::of_value(key, version, value, expires_at));
        } else {
            let value = Some(Value::of(key.bytes, value).until(expires_at));
            self.apply(key, &Entry { version, value });
        }
    }

    /// Stores a replicated write as pending, unless the table has the same or a higher version. Also returns the key's
    /// previous version, or 0 if it had none.
    pub fn swap_in_replicated(&self, key: Key<'_>, entry: &Entry) -> (Applied, i64) {
        let shared = Row::share(key, entry);
        let mut row = Row::new(key, entry, shared.as_ref());
        row.is_pending = true;
        self.apply_row(&mut row)
    }

    pub(super) fn apply_row(&self, row: &mut Row<'_>) -> (Applied, i64) {
        row.stamp = self.stamp;
        let mut stripe = self.table.stripe(stripe_of(row.key()));
        stripe.put_if_newer(row, |held| {
            let before = held.map_or(0, |held| held.version);
            match held {
                Some(_) if before > row.version => (Applied::Older(before), before),
                Some(held) if before == row.version => {
                    (Applied::Known(held.is_committed()), before)
                }
                _ => {
                    self.table.count_change(Some(row), held);
                    (Applied::Kept, before)
                }
            }
        })
    }
}
