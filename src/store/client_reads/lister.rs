//! `Lister`: collects a page of keys, or their number, from all members, on behalf of a client.

use std::sync::Arc;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyPage, RingKeys, TStoreSyncClient};
use crate::protocol::databases::DATABASES;
use crate::protocol::placement::{Key, Placement};
use crate::protocol::scan::list::{PageLimits, list};
use crate::protocol::scan::network_scan::{Members, Network};
use crate::protocol::types::{Client, call_deadline};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::table::Count;
use crate::sys::{Instant, Mutex};

/// The maximum number of keys in a page that a node returns. It equals the longest list that a message may have.
const MAX_PAGE_KEYS: usize = 65_536;

/// The maximum size of the keys in a page that a node returns, in bytes.
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Pages with up to this many keys are cheap, so a node builds any number of them at the same time. Larger pages
/// are built one at a time.
const SMALL_PAGE_KEYS: usize = 1_000;

/// Lists the keys of the whole cluster for clients that talk to only one node. Shared between threads.
pub(crate) struct Lister {
    view: Arc<View>,
    peers: Arc<Peers>,
    guard: Arc<PartitionGuard>,
    /// Held while a large page is collected from all members, so that this node builds one at a time. It guards
    /// no data, and no other kind of request takes it.
    listing: Mutex<()>,
}

impl Lister {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>, guard: &Arc<PartitionGuard>) -> Lister {
        Lister {
            view: view.clone(),
            peers: peers.clone(),
            guard: guard.clone(),
            listing: Mutex::default(),
        }
    }

    /// Returns a page of at most `limit` keys that start with `prefix`, beginning at `cursor`. Blocks for about
    /// ten seconds at most.
    ///
    /// # Errors
    /// Fails if `limit` is not positive, if this node may not serve clients, if another listing on this node
    /// takes too long, or if the members cannot be scanned in time.
    pub fn list_keys(
        &self,
        prefix: &[u8],
        cursor: &[u8],
        limit: i32,
    ) -> Result<KeyPage, StoreError> {
        self.guard.admit_call()?;
        let max_keys = usize::try_from(limit).unwrap_or(0).min(MAX_PAGE_KEYS);
        if max_keys == 0 {
            return Err(RefusalKind::Invalid
                .because(format!("the page limit is {limit}; it must be at least 1")));
        }
        let deadline = call_deadline();
        let page_of = |max_keys| {
            let limits = PageLimits::new(max_keys, MAX_PAGE_BYTES);
            list(self, (prefix, cursor), limits, || deadline)
                .map_err(|e| RefusalKind::Unavailable.because(e.to_string()))
        };
        if max_keys <= SMALL_PAGE_KEYS {
            return page_of(max_keys);
        }
        if let Some(_permit) = self.listing.try_lock() {
            return page_of(max_keys);
        }
        // Callers often ask for a large page although few keys match. They need not wait for another listing.
        let small = page_of(SMALL_PAGE_KEYS)?;
        if small.cursor.is_none() {
            return Ok(small);
        }
        let time_left = deadline.saturating_duration_since(Instant::now());
        let Some(_permit) = self.listing.try_lock_for(time_left) else {
            let reason = "this node is busy with another listing; try again";
            return Err(RefusalKind::Unavailable.because(reason));
        };
        page_of(max_keys)
    }

    /// Returns up to `max_keys` keys of `prefix` in ring order, from `first` on.
    pub fn list_from(
        &self,
        first: Key<'_>,
        prefix: &[u8],
        max_keys: usize,
    ) -> Result<RingKeys, StoreError> {
        // Neighbours on the ring mostly have the same primary, so any member may have to fill the whole page.
        let limit = max_keys.min(MAX_PAGE_KEYS) as i32;
        let pages = self.ask_all(call_deadline(), |member, id| {
            member.scan_from(
                id,
                first.point as i32,
                first.bytes.into(),
                prefix.into(),
                limit,
            )
        })?;
        let ends = pages.iter().filter_map(|page| page.next_key.as_deref());
        let end = ends.map(Key::new).min();
        let mut keys = Vec::new();
        for page in &pages {
            let of_page = page.keys.iter().map(|key| Key::new(key));
            keys.extend(of_page.take_while(|key| end.is_none_or(|end| *key < end)));
        }
        keys.sort();
        let next = keys.get(max_keys).copied().or(end);
        let keys = keys.iter().take(max_keys).map(|key| key.bytes.to_vec());
        Ok(RingKeys::new(
            keys.collect(),
            next.map(|key| key.bytes.to_vec()),
        ))
    }

    /// Counts the keys of each database, with their expiries as dates.
    pub fn count_keys(&self, deadline: Instant) -> Result<[Count; DATABASES], StoreError> {
        let mut totals = [Count::default(); DATABASES];
        for counts in self.ask_all(deadline, |member, id| member.count_keys(id))? {
            for (total, count) in totals.iter_mut().zip(counts) {
                let date = self.view.node.date_of(count.average_expiry.unwrap_or(0));
                total.add(Count {
                    keys: count.keys,
                    expiring: count.expiring,
                    expiries: i128::from(date) * i128::from(count.expiring),
                });
            }
        }
        Ok(totals)
    }

    /// Calls all members with the id of a placement in which they are settled.
    fn ask_all<T: Send>(
        &self,
        deadline: Instant,
        call: impl Fn(&mut Client, i64) -> thrift::Result<T> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        self.guard.admit_call()?;
        let answers = Members::new(self).ask(deadline, |lister, member, placement| {
            lister.call(member, |client| call(client, placement.id() as i64))
        });
        answers.map_err(|e| RefusalKind::Unavailable.because(e.to_string()))
    }
}

impl Network for Lister {
    fn placement(&self) -> Placement {
        Placement::clone(self.view.routing().current())
    }

    fn call<T>(
        &self,
        member: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.peers.ask(member, body)
    }
}
