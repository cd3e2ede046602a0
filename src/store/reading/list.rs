//! Listing: the keys of a store that start with a prefix, in the order of their bytes.
//!
//! A table is ordered by hashes, so no node can look up the next key. A page of a listing is found
//! by a scan of all keys of all members ([`NetworkScan`]), from which the one who asks keeps the
//! smallest keys from the cursor on, as many as the page may have. Members are told where the page
//! ends so far, and leave out what lies beyond.
//!
//! So a node holds nothing between two pages, a key costs nothing until somebody lists it, and the
//! memory is bounded by the page. The price: a page of any size takes a walk through all keys. An
//! index in the order of bytes would make pages cheap, but every small key a third larger and
//! every write slower; snapshots of listings would have to be bounded in number, size and time.
//! `storelist` reads two million keys at a time, so most stores are walked once.
//!
//! A cursor is a key, the first one that may be in the next page. Pages are disjoint, and each has
//! every key of its part that had a value during the scan. So a key that has one all the while is
//! listed exactly once.

use std::sync::Arc;

use super::network_scan::{Network, NetworkScan};
use super::scan::OVERHEAD;
use crate::batches::fitting;
use crate::diststore::{KeyPage, KeyRange, ListedKey};
use crate::error::Error;
use crate::location::Location;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::placement::Placement;
use crate::store::types::{Client, call_deadline};
use crate::sys::{Instant, Mutex};

/// The most keys in a page of a node: the longest list in a message.
const MAX_PAGE_KEYS: usize = 65_536;

/// The most bytes of keys in it.
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The smallest keys seen so far, as many as a page may have.
struct Selection {
    keys: Vec<ListedKey>,
    /// The size of all these keys.
    bytes: usize,
    max_keys: usize,
    max_bytes: usize,
    /// The smallest key that was left out.
    end: Option<Vec<u8>>,
}

impl Selection {
    /// Adds keys before the end.
    fn add(&mut self, keys: Vec<ListedKey>) {
        self.bytes += keys.iter().map(size).sum::<usize>();
        self.keys.extend(keys);
        if self.keys.len() > self.max_keys || self.bytes > self.max_bytes {
            self.leave_out_the_largest();
        }
    }

    fn leave_out_the_largest(&mut self) {
        self.keys.sort_unstable();
        let sizes = self.keys.iter().take(self.max_keys).map(size);
        let count = fitting(sizes, self.max_bytes);
        let left_out = self.keys.split_off(count);
        self.bytes -= left_out.iter().map(size).sum::<usize>();
        // A single key may be larger than a page.
        if let Some(first) = left_out.into_iter().next() {
            self.end = Some(first.key);
        }
    }
}

fn size(listed: &ListedKey) -> usize {
    listed.key.len() + OVERHEAD
}

/// Lists the keys with that prefix from `cursor` on: the first ones, at most `max_keys` and
/// `max_bytes` of them, but at least one. `deadline` tells until when each step must be done. Blocks.
///
/// # Errors
/// As for [`NetworkScan::next_chunk`].
pub(crate) fn list(
    network: &impl Network,
    (prefix, cursor): (&[u8], &[u8]),
    (max_keys, max_bytes): (usize, usize),
    deadline: impl Fn() -> Instant,
) -> Result<KeyPage, Error> {
    let mut selection = Selection {
        keys: Vec::new(),
        bytes: 0,
        max_keys: max_keys.max(1),
        max_bytes,
        end: None,
    };
    let range = KeyRange::new(prefix.to_vec(), cursor.to_vec(), None);
    let mut scan = NetworkScan::new(network, range, false);
    while let Some(chunk) = scan.next_chunk(deadline())? {
        selection.add(chunk.keys);
        scan.range.limit = selection.end.clone();
    }
    selection.keys.sort_unstable();
    Ok(KeyPage::new(selection.keys, selection.end))
}

/// Lists the keys of the network for clients that know one node only. Shared by threads.
pub(crate) struct Lister {
    view: Arc<View>,
    peers: Arc<Peers>,
    guard: Arc<PartitionGuard>,
    /// Held while a page is read from all members, so that this is done for one caller at a time. Guards
    /// nothing else, and no other request takes it.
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

    /// A page of the keys of the network with that prefix, from `cursor` on. Blocks for some ten
    /// seconds at most.
    ///
    /// # Errors
    /// The limit is not positive; another listing takes long; a member does not answer in time.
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
        let time = deadline.saturating_duration_since(Instant::now());
        let permit = self.listing.try_lock_for(time);
        let _permit = permit.ok_or(
            RefusalKind::Unavailable.because("this node is busy with another listing; try again"),
        )?;
        let limits = (max_keys, MAX_PAGE_BYTES);
        list(self, (prefix, cursor), limits, || deadline)
            .map_err(|e| RefusalKind::Unavailable.because(e.to_string()))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: impl IntoIterator<Item = &'static str>) -> Vec<ListedKey> {
        let key = |name: &str| ListedKey::new(name.into(), 1, 1, None, None);
        names.into_iter().map(key).collect()
    }

    fn select(max_keys: usize, max_bytes: usize) -> (Vec<ListedKey>, Option<Vec<u8>>) {
        let mut selection = Selection {
            keys: Vec::new(),
            bytes: 0,
            max_keys,
            max_bytes,
            end: None,
        };
        for mut chunk in [["f", "b"], ["a", "e"], ["d", "c"]].map(keys) {
            chunk.retain(|key| selection.end.as_ref().is_none_or(|end| key.key < *end));
            selection.add(chunk);
        }
        selection.keys.sort_unstable();
        (selection.keys, selection.end)
    }

    #[test]
    fn a_page_has_the_smallest_keys_that_fit_and_ends_before_the_next_one() {
        let all = ["a", "b", "c", "d", "e", "f"];
        let end = |index: usize| all.get(index).map(|key| key.as_bytes().to_vec());
        for count in 1..=7 {
            let some = keys(all.into_iter().take(count));
            assert_eq!(select(count, usize::MAX), (some.clone(), end(count)));
            let bytes = count * (OVERHEAD + 1);
            assert_eq!(select(usize::MAX, bytes), (some, end(count)));
        }
        assert_eq!(select(1, 0), (keys(["a"]), end(1)), "one key always fits");
    }
}
