//! `SortedScan`: reads the keys of a store in byte order, even while nodes join and leave.
//!
//! Each step asks all members for their next keys from the same position. A member returns the keys for which it
//! is the primary, and says up to which key its page is complete. The step returns the keys up to the smallest of
//! those ends, and the next step starts there. As in a [`NetworkScan`](super::network_scan::NetworkScan), all
//! members answer a step in the same placement. Every range of keys is thus covered by exactly one step, and a key
//! that exists during the whole scan is read exactly once.

use super::network_scan::{Members, Network};
use crate::base::error::Error;
use crate::diststore::{KeyRange, ListedKey, SortedKeys, TStoreSyncClient};
use crate::protocol::scan::pages::{Priority, SMALL_PAGE, size, yield_to_clients};
use crate::protocol::types::Client;
use crate::sys::{Instant, processor_time};

/// A member is asked for its equal share of the keys, a quarter more, and this many more. The shares of a short
/// page vary widely, and a second step would cost more than the spare keys do.
const SPARE_KEYS: usize = 24;

/// A step with fewer bytes than this puts no noticeable load on the members.
const LARGE_STEP: usize = SMALL_PAGE / 2;

/// A scan in progress.
pub(crate) struct SortedScan<'a, N> {
    members: Members<'a, N>,
    prefix: &'a [u8],
    with_values: bool,
    pub priority: Priority,
    /// The snapshot to read, if any.
    pub snapshot: Option<i64>,
    /// The smallest key that has not been covered yet, or `None` at the end.
    pub next: Option<Vec<u8>>,
}

impl<'a, N: Network> SortedScan<'a, N> {
    /// Creates a scan of the keys that start with `prefix` and are not smaller than `first`. No member is called
    /// yet. A value of more than 16 MiB is returned as a link.
    pub fn new(network: &'a N, (prefix, first): (&'a [u8], &[u8]), with_values: bool) -> Self {
        SortedScan {
            members: Members::new(network),
            prefix,
            with_values,
            priority: Priority::Low,
            snapshot: None,
            next: Some(first.to_vec()),
        }
    }

    /// Returns the next keys in byte order, or `None` at the end. It aims at `wanted` keys, but it may return more
    /// keys, or fewer, or none. Waits until the cluster is settled.
    ///
    /// # Errors
    /// Fails like [`NetworkScan::next_chunk`](super::network_scan::NetworkScan::next_chunk).
    pub fn next_keys(
        &mut self,
        wanted: usize,
        deadline: Instant,
    ) -> Result<Option<Vec<ListedKey>>, Error> {
        let Some(first) = &self.next else {
            return Ok(None);
        };
        let processor_time_before = processor_time();
        let range = KeyRange {
            accepts_links: self.with_values.then_some(true),
            prefix: Some(self.prefix.to_vec()),
            first: Some(first.clone()),
            snapshot: self.snapshot,
            ..KeyRange::default()
        };
        let with_values = self.with_values;
        let pages = self.members.ask(deadline, |network, member, placement| {
            let share = wanted / placement.members().len();
            let limit = share.saturating_add(share / 4 + SPARE_KEYS);
            let limit = i32::try_from(limit).unwrap_or(i32::MAX);
            network.call(member, |node: &mut Client| {
                let id = placement.id() as i64;
                let page = node.scan_sorted(id, range.clone(), limit, with_values)?;
                // The position must advance, or a faulty member could keep the caller's loop running forever.
                if page.next_key.as_ref().is_some_and(|next| next <= first) {
                    return Err("invalid reply to a scan: the cursor did not advance".into());
                }
                Ok(page)
            })
        })?;
        let must_yield = self.priority == Priority::Low && pages.iter().any(|page| page.busy);
        let (keys, next) = merge(pages);
        self.next = next;
        if must_yield && self.next.is_some() && keys.iter().map(size).sum::<usize>() >= LARGE_STEP {
            yield_to_clients(processor_time_before);
        }
        Ok(Some(keys))
    }
}

/// Returns the keys in the range that all pages cover, and the end of that range.
fn merge(pages: Vec<SortedKeys>) -> (Vec<ListedKey>, Option<Vec<u8>>) {
    let ends = pages.iter().filter_map(|page| page.next_key.as_ref());
    let end = ends.min().cloned();
    let mut keys: Vec<ListedKey> = pages.into_iter().flat_map(|page| page.keys).collect();
    // Later keys are read again. If they were kept, they could be returned twice after moving to another member.
    if let Some(end) = &end {
        keys.retain(|listed| listed.key < *end);
    }
    // The stable sort recognizes the sorted pages, and only merges them.
    keys.sort_by(|one, other| one.key.cmp(&other.key));
    (keys, end)
}
