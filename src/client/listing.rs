//! The methods of `RingClient` that list and count keys.

use super::ring::RingClient;
use super::scan::{Scan, list_through_node};
use crate::base::error::Error;
use crate::diststore::KeyPage;
use crate::protocol::scan::list::{PageLimits, list};
use crate::protocol::scan::network_scan::SETTLE_TIMEOUT;
use crate::protocol::scan::sorted_scan::SortedScan;
use crate::sys::Instant;

/// The maximum total size of the keys in one page of a listing, in bytes.
const MAX_LISTED_BYTES: usize = 256 * 1024 * 1024;

/// The page size of a command that reads all pages. Small pages let its output start at once.
const PAGE_OF_MANY: usize = 10_000;

impl RingClient {
    /// Returns one page of the keys that start with `prefix`, in byte order. A page holds at most `max_keys`
    /// keys, and never more than 256 MiB. Pass an empty `cursor` for the first page, and the cursor of the
    /// previous page after that.
    ///
    /// A key that has a value during the whole listing appears in exactly one page. The cost of a call
    /// depends on the size of its page. During a rebalance, the call waits for up to two minutes.
    ///
    /// # Errors
    /// Fails if a member does not reply or does not finish rebalancing in time, or if some keys may be on the
    /// other side of a network partition.
    pub fn list(&self, prefix: &[u8], cursor: &[u8], max_keys: usize) -> Result<KeyPage, Error> {
        let limits = PageLimits::new(max_keys, MAX_LISTED_BYTES);
        let deadline = || Instant::now() + SETTLE_TIMEOUT;
        match list(
            SortedScan::new(self, (prefix, cursor), false),
            limits,
            deadline,
        ) {
            Err(Error::NoPeer(_)) if self.router.is_relayed() => {
                list_through_node(self, prefix, cursor, max_keys)
            }
            page => page,
        }
    }

    /// Works like [`list`](RingClient::list), with the page size that suits a caller that reads all pages.
    pub(crate) fn list_next(&self, prefix: &[u8], cursor: &[u8]) -> Result<KeyPage, Error> {
        self.list(prefix, cursor, PAGE_OF_MANY)
    }

    /// Returns true if the cluster has legacy nodes, whose own keys no listing includes.
    pub(crate) fn has_legacy(&self) -> bool {
        self.router.topology().has_legacy
    }

    /// Counts the keys that start with `prefix`. Like [`list`](RingClient::list), it waits during a rebalance.
    ///
    /// # Errors
    /// Fails in the same cases as [`list`](RingClient::list).
    pub fn count(&self, prefix: &[u8]) -> Result<u64, Error> {
        let (mut scan, mut count) = (Scan::new(self, prefix, false), 0);
        while let Some(keys) = scan.next_keys()? {
            count += keys.len() as u64;
        }
        Ok(count)
    }
}
