//! `TableCatalog`: lists the keys of the holders' tables for the leader, while no frame is in flight.

use std::cell::{Cell, RefCell};

use crate::base::budget::Reservation;
use crate::protocol::databases::Database;
use crate::protocol::placement::Key;
use crate::protocol::scan::pages::Priority;
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::operation::procedure::{Catalog, KeyList, Keys, RingPage};
use crate::redis::engine::ValueLimits;
use crate::redis::wire::reply::{OK, Outcome, Reply};
use crate::store::holders::Listing;
use crate::store::local::Databases;
use crate::store::log::Draft;

/// The most keys in a page.
const PAGE_KEYS: usize = 50_000;

pub(super) struct TableCatalog<'a> {
    pub draft: &'a Draft<'a>,
    pub limits: ValueLimits,
    /// The databases that the frame has emptied. A flush adds to them.
    pub flushed: Cell<Databases>,
    /// The keys that were left out because they have expired. They must be deleted, or a member with a slower clock
    /// could serve them afterwards.
    pub expired: RefCell<KeyList>,
}

impl TableCatalog<'_> {
    /// Returns keys with a prefix from `first` on, in the order of the ring if it has a `point`, and else of the bytes.
    fn page(
        &self,
        prefix: &[u8],
        (point, first): (Option<u32>, &[u8]),
        limit: usize,
    ) -> Result<RingPage, Reply> {
        let page = self.draft.list(&Listing {
            prefix: prefix.to_vec().into(),
            first: first.to_vec().into(),
            point,
            limit: limit.min(PAGE_KEYS),
        })?;
        let (mut keys, next) = (
            Vec::with_capacity(page.keys.len()),
            page.next.map(|it| it.into_vec()),
        );
        for (key, expiry) in page.keys {
            if self.flushed.get().has_key(&key) {
                continue;
            } else if expiry.is_some_and(|time| time <= self.draft.time) {
                self.expired.borrow_mut().push(key.into_vec());
            } else {
                keys.push(key.into_vec());
            }
        }
        Ok(RingPage { keys, next })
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
            let page = self.page(prefix, (None, &first), PAGE_KEYS)?;
            next = page.next;
            visit(page.keys)?;
        }
        Ok(())
    }

    fn list_if_few(&self, prefix: &[u8], limit: usize) -> Result<Option<KeyList>, Reply> {
        let RingPage { keys, next } = self.page(prefix, (None, b""), limit)?;
        Ok(next.is_none().then_some(keys))
    }

    fn list_from(&self, first: Key<'_>, prefix: &[u8], limit: usize) -> Result<RingPage, Reply> {
        self.page(prefix, (Some(first.point), first.bytes), limit)
    }

    fn of_type(&self, mut keys: KeyList, wanted: &str, _: Reservation) -> Result<KeyList, Reply> {
        self.draft.prefetch(|| keys.iter().collect());
        keys.retain(|key| {
            let entry = self.draft.get(Key::new(key));
            KeyState::new(entry, self.draft.time, self.limits).type_name() == wanted
        });
        Ok(keys)
    }

    fn count(&self, database: Database) -> Result<i64, Reply> {
        if self.flushed.get().has(database) {
            return Ok(0);
        }
        Ok(self.draft.count()?[database.number()].keys)
    }

    fn idle_time(&self, key: &[u8]) -> Outcome {
        Ok(match self.draft.idle_time(Key::new(key)) {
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
