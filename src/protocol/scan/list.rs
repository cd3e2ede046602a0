//! Listing: returns the keys of a store that start with a prefix, sorted by their bytes.
//!
//! A page is the beginning of a `SortedScan`, so its cost depends on its size and not on the size of the store. A
//! node keeps no state between two pages.
//!
//! Version 0.1.0 cannot look up keys in byte order. If a client calls such a cluster, each page takes a scan of all
//! keys on all members ([`NetworkScan`]). The client keeps the smallest keys from the cursor on, as many as fit in
//! the page. It tells the members where the page ends so far, and they leave out the keys beyond that point.
//!
//! A cursor is the smallest key that the next page may contain. Pages do not overlap, and each page contains
//! every key in its range that had a value throughout its scan. A key that has a value during the whole listing
//! is therefore listed exactly once.

use super::network_scan::{Network, NetworkScan};
use super::pages::size;
use super::sorted_scan::SortedScan;
use crate::base::batches::fitting;
use crate::base::error::Error;
use crate::diststore::{KeyPage, KeyRange, ListedKey};
use crate::protocol::databases::is_listed;
use crate::sys::Instant;

/// The limits on the size of a page. One key always fits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageLimits {
    pub keys: usize,
    /// Replaces `keys` if the page takes a scan of all keys. A caller that wants all pages sets it much higher.
    pub keys_if_unsorted: usize,
    pub bytes: usize,
}

impl PageLimits {
    pub fn new(keys: usize, bytes: usize) -> PageLimits {
        PageLimits {
            keys,
            keys_if_unsorted: keys,
            bytes,
        }
    }
}

/// The smallest keys that a scan has found so far, limited to the size of one page.
struct Selection {
    keys: Vec<ListedKey>,
    /// The total size of `keys` in a message.
    bytes: usize,
    max_keys: usize,
    max_bytes: usize,
    /// The smallest key that did not fit. It becomes the cursor of the next page.
    end: Option<Vec<u8>>,
}

impl Selection {
    fn new(max_keys: usize, max_bytes: usize) -> Selection {
        Selection {
            keys: Vec::new(),
            bytes: 0,
            max_keys: max_keys.max(1),
            max_bytes,
            end: None,
        }
    }

    /// Adds keys, which must all be smaller than `end`, and drops the largest keys if the page overflows by far.
    fn add(&mut self, keys: Vec<ListedKey>) {
        self.bytes += keys.iter().map(size).sum::<usize>();
        self.keys.extend(keys);
        // If every small overflow led to a sort, the work would grow with the square of the number of keys.
        let is_far_above = |size: usize, max: usize| size.saturating_sub(max) > max / 4;
        if is_far_above(self.keys.len(), self.max_keys) || is_far_above(self.bytes, self.max_bytes)
        {
            self.leave_out_the_largest();
        }
    }

    /// Returns true if a key has been found that does not fit into the page.
    fn overflows(&self) -> bool {
        let has_too_many_bytes = self.bytes > self.max_bytes && self.keys.len() > 1;
        self.end.is_some() || self.keys.len() > self.max_keys || has_too_many_bytes
    }

    fn into_page(mut self) -> KeyPage {
        self.leave_out_the_largest();
        KeyPage::new(self.keys, self.end)
    }

    /// Drops the largest keys until the remaining keys fit in a page, and moves `end` accordingly.
    fn leave_out_the_largest(&mut self) {
        self.keys.sort_unstable();
        let sizes = self.keys.iter().take(self.max_keys).map(size);
        let count = fitting(sizes, self.max_bytes);
        let left_out = self.keys.split_off(count);
        self.bytes -= left_out.iter().map(size).sum::<usize>();
        // The first key always stays, even if it alone is larger than a page, so nothing may have been dropped.
        if let Some(first) = left_out.into_iter().next() {
            self.end = Some(first.key);
        }
    }
}

/// Returns the first keys that start with `prefix` and are not smaller than `cursor`.
///
/// Blocks until all members have answered. `deadline` is called before each step of the scan, and returns the time
/// by which that step must be done.
///
/// # Errors
/// Fails for the same reasons as [`NetworkScan::next_chunk`].
pub(crate) fn list(
    network: &impl Network,
    (prefix, cursor): (&[u8], &[u8]),
    limits: PageLimits,
    deadline: impl Fn() -> Instant,
) -> Result<KeyPage, Error> {
    let mut selection = Selection::new(limits.keys, limits.bytes);
    let mut scan = SortedScan::new(network, (prefix, cursor), false);
    // The scan reads one key beyond the page. That key is the cursor, and its absence marks the last page.
    while !selection.overflows() {
        let lacking = selection.max_keys - selection.keys.len();
        match scan.next_keys(lacking, deadline()) {
            Ok(Some(keys)) => selection.add(keys),
            Ok(None) => break,
            Err(e) if e.is_unknown_method() => {
                return list_unsorted(network, (prefix, cursor), limits, deadline);
            }
            Err(e) => return Err(e),
        }
    }
    Ok(selection.into_page())
}

/// Works like [`list`], but scans all keys, which members of every release support.
fn list_unsorted(
    network: &impl Network,
    (prefix, cursor): (&[u8], &[u8]),
    limits: PageLimits,
    deadline: impl Fn() -> Instant,
) -> Result<KeyPage, Error> {
    let mut selection = Selection::new(limits.keys_if_unsorted, limits.bytes);
    let range = KeyRange::new(prefix.to_vec(), cursor.to_vec(), None);
    let mut scan = NetworkScan::new(network, range, false);
    while let Some(mut chunk) = scan.next_chunk(deadline())? {
        chunk.keys.retain(|listed| is_listed(&listed.key, prefix));
        selection.add(chunk.keys);
        // Keys beyond the end cannot be part of this page, so the members need not send them.
        scan.range.limit = selection.end.clone();
    }
    Ok(selection.into_page())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::scan::pages::OVERHEAD;

    fn keys(names: impl IntoIterator<Item = &'static str>) -> Vec<ListedKey> {
        let key = |name: &str| ListedKey::new(name.into(), 1, 1, None, None);
        names.into_iter().map(key).collect()
    }

    fn select(max_keys: usize, max_bytes: usize) -> (Vec<ListedKey>, Option<Vec<u8>>) {
        let mut selection = Selection::new(max_keys, max_bytes);
        for mut chunk in [["f", "b"], ["a", "e"], ["d", "c"]].map(keys) {
            chunk.retain(|key| selection.end.as_ref().is_none_or(|end| key.key < *end));
            selection.add(chunk);
        }
        let page = selection.into_page();
        (page.keys, page.cursor)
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
