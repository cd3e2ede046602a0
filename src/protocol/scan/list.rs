//! Listing: returns the keys of a store that start with a prefix, sorted by their bytes.
//!
//! A page is the beginning of a `SortedScan`, so its cost depends on its size and not on the size of the store. A
//! node keeps no state between two pages.
//!
//! A cursor is the smallest key that the next page may contain. Pages do not overlap, and each page contains
//! every key in its range that had a value throughout its scan. A key that has a value during the whole listing
//! is therefore listed exactly once.

use super::network_scan::Network;
use super::pages::size;
use super::sorted_scan::SortedScan;
use crate::base::batches::fitting;
use crate::base::error::Error;
use crate::diststore::{KeyPage, ListedKey};
use crate::sys::Instant;

/// The limits on the size of a page. One key always fits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageLimits {
    pub keys: usize,
    pub bytes: usize,
}

impl PageLimits {
    pub fn new(keys: usize, bytes: usize) -> PageLimits {
        PageLimits {
            keys: keys.max(1),
            bytes,
        }
    }

    /// Returns the page that begins with these sorted keys. The first key that does not fit becomes its cursor.
    fn page(self, mut keys: Vec<ListedKey>) -> KeyPage {
        let count = fitting(keys.iter().take(self.keys).map(size), self.bytes);
        let cursor = keys.drain(count..).next().map(|listed| listed.key);
        KeyPage::new(keys, cursor)
    }
}

/// Returns the first keys of a scan.
///
/// Blocks until all members have answered. `deadline` is called before each step of the scan, and returns the time
/// by which that step must be done.
///
/// # Errors
/// Fails for the same reasons as [`SortedScan::next_keys`].
pub(crate) fn list(
    mut scan: SortedScan<'_, impl Network>,
    limits: PageLimits,
    deadline: impl Fn() -> Instant,
) -> Result<KeyPage, Error> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    // The scan reads one key beyond the page. That key is the cursor, and its absence marks the last page.
    while keys.len() <= limits.keys
        && (bytes <= limits.bytes || keys.len() < 2)
        && let Some(more) = scan.next_keys(limits.keys - keys.len(), deadline())?
    {
        bytes += more.iter().map(size).sum::<usize>();
        keys.extend(more);
    }
    Ok(limits.page(keys))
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
        let page = PageLimits::new(max_keys, max_bytes).page(keys(["a", "b", "c", "d", "e", "f"]));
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
