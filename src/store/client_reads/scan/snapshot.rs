//! Takes this node's part of a snapshot, and turns the pages of a scan back to that instant.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Scanner;
use crate::base::batches::fitting;
use crate::diststore::SnapshotStep;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::scan::pages::{OVERHEAD, PAGE};
use crate::protocol::stripes::{Cursor, stripe_of};
use crate::protocol::wire::refused;
use crate::store::intents::resolver::Held;
use crate::store::table::{Listed, Page};
use crate::sys::Instant;

/// The bytes that a snapshot may keep in addition to the size of the table, because it must also remember new keys.
const SPARE_ROOM: usize = 256 << 20;

/// The pause before a snapshot looks for intents again.
const INTENT_PAUSE: Duration = Duration::from_millis(1);

impl Scanner {
    /// Takes one step of the snapshot `id`, as `storage::snapshots` describes.
    pub fn take_snapshot(
        &self,
        placement_id: u64,
        id: i64,
        step: SnapshotStep,
    ) -> thrift::Result<()> {
        let (snapshots, table) = (&self.storage.snapshots, &self.storage.table);
        if step != SnapshotStep::HOLD && step != SnapshotStep::KEEP {
            snapshots.end(id);
            return Ok(());
        }
        let routing = self.settled_in(placement_id)?;
        if step == SnapshotStep::KEEP {
            let room = (self.storage.limits.memory / 4).min(table.bytes() + SPARE_ROOM);
            return Ok(snapshots.keep(id, room)?);
        }
        let until = snapshots.hold(id)?;
        let may_commit = |key: &KeyBytes| {
            let key = Key::new(key);
            routing.primary(key) == Some(routing.me())
                && Held::of(key, table.read(key).as_ref())
                    .is_some_and(|held| self.resolver.stays_aborted(&held, until) != Ok(true))
        };
        let mut is_quiet = routing.sequence().finish_begun(until).is_some();
        while is_quiet && table.internal.keys().iter().any(may_commit) {
            self.view.rest(INTENT_PAUSE);
            is_quiet = Instant::now() < until;
        }
        if !is_quiet {
            return Err(refused(
                "a write or a transaction at this node has not ended in time",
            ));
        }
        Ok(())
    }

    /// Turns a page that begins at `cursor` into that page of a snapshot. The page may then end earlier.
    pub(super) fn turn_back(
        &self,
        page: &mut Page<Listed>,
        snapshot: i64,
        cursor: &Cursor,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<(), String> {
        let is_within = |next: &Option<Cursor>, key: Key<'_>| {
            next.as_ref()
                .is_none_or(|next| (stripe_of(key), Some(key)) <= next.place())
        };
        // The table has been read first, and an entry is kept before it leaves the table.
        let (mut kept, mut bytes) = (BTreeMap::new(), 0);
        self.storage
            .snapshots
            .visit(snapshot, cursor, |key, entry| {
                if !is_within(&page.next, key) {
                    return false;
                }
                if is_wanted(key.bytes) {
                    kept.insert(key.bytes.to_vec(), Listed::from(entry.clone()));
                    bytes += key.bytes.len() + entry.value_len() + OVERHEAD;
                    if bytes >= PAGE {
                        let (stripe, after) = (stripe_of(key), Some(key.bytes.to_vec()));
                        page.next = Some(Cursor { stripe, after });
                    }
                }
                true
            })?;
        page.entries
            .retain(|(key, _)| !kept.contains_key(key) && is_within(&page.next, Key::new(key)));
        page.pending.retain(|(key, _)| !kept.contains_key(key));
        // An intent that no kept entry precedes belongs to an aborted round.
        self.resolve_intents(&mut page.entries)?;
        page.entries
            .extend(kept.into_iter().filter(|(_, entry)| entry.value.is_some()));
        let now = self.view.node.time();
        page.entries.retain(|(_, entry)| !entry.has_expired(now));
        page.entries
            .sort_by_cached_key(|(key, _)| (Key::new(key).point, key.clone()));
        // A page of kept entries can be as large again as a page of the table.
        let sizes = page
            .entries
            .iter()
            .map(|(key, entry)| key.len() + entry.value_len + OVERHEAD);
        let count = fitting(sizes, PAGE);
        if count < page.entries.len() {
            page.entries.truncate(count);
            let last = &page.entries[count - 1].0;
            let (stripe, after) = (stripe_of(Key::new(last)), Some(last.clone()));
            page.next = Some(Cursor { stripe, after });
        }
        Ok(())
    }
}
