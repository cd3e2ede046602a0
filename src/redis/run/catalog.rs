//! `TableCatalog`: lists the keys of the leader's table, while no frame is in flight.

use std::cell::{Cell, RefCell};

use crate::base::budget::Reservation;
use crate::protocol::databases::{Database, is_listed};
use crate::protocol::placement::Key;
use crate::protocol::scan::pages::Priority;
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::operation::procedure::{Catalog, KeyList, Keys, RingPage};
use crate::redis::state::engine::ValueLimits;
use crate::redis::wire::reply::{OK, Outcome, Reply};
use crate::store::local::{Databases, Local};
use crate::store::table::{Listed, Row, Span};

/// The most keys and bytes of keys in a page.
const PAGE_KEYS: usize = 50_000;
const PAGE_BYTES: usize = 1 << 20;

pub(super) struct TableCatalog<'a> {
    pub local: &'a Local,
    pub now: i64,
    pub limits: ValueLimits,
    /// The databases that the frame has emptied. A flush adds to them.
    pub flushed: Cell<Databases>,
    /// The keys that were left out because they have expired. They must be deleted, or a member with a slower clock
    /// could serve them afterwards.
    pub expired: RefCell<KeyList>,
}

impl TableCatalog<'_> {
    /// Returns the bytes that a row adds to a listing of `prefix`, if it belongs there.
    fn select(&self, row: &Row<'_>, prefix: &[u8]) -> Option<usize> {
        let key = row.key().bytes;
        (is_listed(key, prefix) && !self.flushed.get().has_key(key)).then_some(key.len())
    }

    fn unexpired(&self, entries: Vec<(Vec<u8>, Listed)>) -> KeyList {
        let mut keys = Vec::with_capacity(entries.len());
        for (key, listed) in entries {
            if listed.has_expired(self.now) {
                self.expired.borrow_mut().push(key);
            } else {
                keys.push(key);
            }
        }
        keys
    }

    /// Returns the keys with a prefix from `first` on in byte order, and the first key that the page does not cover.
    fn sorted(&self, prefix: &[u8], first: &[u8], limit: usize) -> (KeyList, Option<Vec<u8>>) {
        let (span, table) = (
            Span {
                prefix,
                first,
                limit: None,
            },
            &self.local.table,
        );
        let page = table.sorted_page(span, (limit, PAGE_BYTES), |row| self.select(row, prefix));
        (self.unexpired(page.entries), page.next)
    }
}

impl Catalog for TableCatalog<'_> {
    fn walk(
        &self,
        prefix: &[u8],
        _: Priority,
        visit: &mut dyn FnMut(KeyList) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        let mut next = Some(Vec::new());
        while let Some(first) = next {
            let keys;
            (keys, next) = self.sorted(prefix, &first, PAGE_KEYS);
            visit(keys)?;
        }
        Ok(())
    }

    fn list_if_few(&self, prefix: &[u8], limit: usize) -> Result<Option<KeyList>, Reply> {
        let (keys, next) = self.sorted(prefix, b"", limit);
        Ok(next.is_none().then_some(keys))
    }

    fn list_from(&self, first: Key<'_>, prefix: &[u8], limit: usize) -> Result<RingPage, Reply> {
        let (sizes, table) = ((limit.min(PAGE_KEYS), PAGE_BYTES), &self.local.table);
        let (page, next) = table.page_from(first, sizes, |row| self.select(row, prefix));
        let keys = self.unexpired(page.entries);
        Ok(RingPage { keys, next })
    }

    fn of_type(&self, mut keys: KeyList, wanted: &str, _: Reservation) -> Result<KeyList, Reply> {
        keys.retain(|key| {
            let entry = self.local.table.read(Key::new(key));
            KeyState::new(entry, self.now, self.limits).type_name() == wanted
        });
        Ok(keys)
    }

    fn count(&self, database: Database) -> Result<i64, Reply> {
        if self.flushed.get().has(database) {
            return Ok(0);
        }
        Ok(self.local.count()[database.number()].keys)
    }

    fn idle_time(&self, key: &[u8]) -> Outcome {
        let time = self.local.table.idle_time(Key::new(key), self.now);
        Ok(match time {
            Some(time) if !self.flushed.get().has_key(key) => Reply::Integer(time.as_secs() as i64),
            _ => Reply::Nil,
        })
    }

    fn flush(&self, database: Option<Database>, transaction: Option<&mut dyn Keys>) -> Outcome {
        let databases = database.map_or(Databases::ALL, Databases::only);
        self.flushed.update(|flushed| flushed.and(databases));
        // The frame may have written keys since an earlier flush, or before this one.
        let keys = transaction.expect("the leader runs every command on the keys of its frame");
        for change in keys.changes() {
            if databases.has_key(&change.key) {
                let blank = keys.blank();
                keys.write(&change.key, &blank)?;
            }
        }
        Ok(OK)
    }
}
