//! `Lister`: collects a page of keys or pairs, or the number of keys, from all members, on behalf of a client.

use std::sync::Arc;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyPage, KeyRange, PairPage, RingKeys, TStoreSyncClient};
use crate::node::Node;
use crate::protocol::databases::{DATABASES, MARKER};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, Placement};
use crate::protocol::scan::list::{PageLimits, list};
use crate::protocol::scan::network_scan::{Members, Network};
use crate::protocol::scan::snapshot;
use crate::protocol::scan::sorted_scan::SortedScan;
use crate::protocol::types::{Client, call_deadline};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::table::Count;
use crate::sys::{Instant, Mutex};

/// The maximum number of keys in a page that a node returns. It equals the longest list that a message may have.
const MAX_PAGE_KEYS: usize = 65_536;

/// The same for a page with values, whose elements have more fields.
const MAX_PAGE_PAIRS: usize = 16_384;

/// The maximum size of the keys and values in a page that a node returns, in bytes.
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Pages with up to this many keys are cheap, so a node builds any number of them at the same time. Larger pages
/// are built one at a time.
const SMALL_PAGE_KEYS: usize = 1_000;

/// The members of a store, as one of them reaches them.
pub(crate) trait Cluster: Network + Sync {
    /// Fails if this node may not serve clients.
    fn admit_call(&self) -> Result<(), StoreError>;
    fn node(&self) -> &Node;
}

/// The members of a store that replicates each key by itself.
pub(crate) struct Replicas {
    pub view: Arc<View>,
    pub peers: Arc<Peers>,
    pub guard: Arc<PartitionGuard>,
}

/// Lists the keys of the whole cluster for clients that talk to only one node. Shared between threads.
pub(crate) struct Lister<C = Replicas> {
    pub cluster: C,
    /// Held while a large page is collected from all members, so that this node builds one at a time. It guards
    /// no data, and no other kind of request takes it.
    listing: Mutex<()>,
    /// Held in the same way while a snapshot is taken, because two attempts at once make each other fail.
    taking_snapshot: Mutex<()>,
}

impl<C: Cluster> Lister<C> {
    pub fn new(cluster: C) -> Lister<C> {
        Lister {
            cluster,
            listing: Mutex::default(),
            taking_snapshot: Mutex::default(),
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
        self.cluster.admit_call()?;
        let max_keys = usize::try_from(limit).unwrap_or(0).min(MAX_PAGE_KEYS);
        if max_keys == 0 {
            return Err(RefusalKind::Invalid
                .because(format!("the page limit is {limit}; it must be at least 1")));
        }
        let deadline = call_deadline();
        let page_of = |max_keys| {
            let limits = PageLimits::new(max_keys, MAX_PAGE_BYTES);
            list(
                SortedScan::new(&self.cluster, (prefix, cursor), false),
                limits,
                || deadline,
            )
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

    /// Answers `list_pairs`. `within_budget` reads the page, and may do so more than once.
    pub fn list_pairs(
        &self,
        range: KeyRange,
        has_all_databases: bool,
        within_budget: impl FnOnce(
            &dyn Fn() -> Result<KeyPage, StoreError>,
        ) -> Result<KeyPage, StoreError>,
    ) -> Result<PairPage, StoreError> {
        self.cluster.admit_call()?;
        let deadline = call_deadline();
        let id = range
            .snapshot
            .map_or_else(|| self.take_snapshot(deadline), Ok)?;
        let (prefix, first) = (
            range.prefix.unwrap_or_default(),
            range.first.unwrap_or_default(),
        );
        let page = within_budget(&|| {
            let mut scan = SortedScan::new(&self.cluster, (&prefix, &first), true);
            scan.snapshot = Some(id);
            let limits = PageLimits::new(MAX_PAGE_PAIRS, MAX_PAGE_BYTES);
            list(scan, limits, || deadline).map_err(snapshot_refusal)
        });
        // A caller that has not got its first page cannot go on with the snapshot.
        if page.is_err() && range.snapshot.is_none() {
            snapshot::release(&self.cluster, id);
        }
        let KeyPage { keys, mut cursor } = page?;
        // The snapshot must keep the content of a link until the caller has read it, so an empty page follows.
        if cursor.is_none() && keys.iter().any(|pair| pair.bytes > MAX_VALUE as i64) {
            cursor = keys.last().map(|last| [&last.key[..], b"\0"].concat());
        }
        let from = |prefix: &[u8], first| KeyRange {
            prefix: Some(prefix.into()),
            first,
            snapshot: Some(id),
            ..KeyRange::default()
        };
        let next = if cursor.is_some() {
            Some(from(&prefix, cursor))
        } else if has_all_databases && prefix.is_empty() {
            Some(from(MARKER, None))
        } else {
            snapshot::release(&self.cluster, id);
            None
        };
        Ok(PairPage::new(keys, next, self.cluster.node().has_legacy()))
    }

    fn take_snapshot(&self, deadline: Instant) -> Result<i64, StoreError> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let Some(_turn) = self.taking_snapshot.try_lock_for(time_left) else {
            let reason = "this node is busy with other snapshots; try again";
            return Err(RefusalKind::Unavailable.because(reason));
        };
        snapshot::take(&self.cluster, deadline).map_err(snapshot_refusal)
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
                let date = self
                    .cluster
                    .node()
                    .date_of(count.average_expiry.unwrap_or(0));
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
        self.cluster.admit_call()?;
        let answers = Members::new(&self.cluster).ask(deadline, |lister, member, placement| {
            lister.call(member, |client| call(client, placement.id() as i64))
        });
        answers.map_err(|e| RefusalKind::Unavailable.because(e.to_string()))
    }
}

/// Tells the caller whether to repeat its call, or to start again with a new snapshot.
fn snapshot_refusal(error: Error) -> StoreError {
    let kind = if snapshot::is_exception(&error) {
        RefusalKind::Aborted
    } else {
        RefusalKind::Unavailable
    };
    kind.because(error.to_string())
}

impl Cluster for Replicas {
    fn admit_call(&self) -> Result<(), StoreError> {
        self.guard.admit_call()
    }

    fn node(&self) -> &Node {
        &self.view.node
    }
}

impl Network for Replicas {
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
