//! `Walk`: lists all keys of the cluster that have a prefix, a part at a time and in no particular order.

use super::lister::Replicas;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyRange, ListedKey};
use crate::protocol::scan::network_scan::NetworkScan;
use crate::protocol::scan::pages::Priority;
use crate::protocol::scan::sorted_scan::SortedScan;
use crate::protocol::types::call_deadline;

/// About the number of keys in a part that comes from the index.
const SORTED_PART: usize = 4096;

/// A key that exists throughout the walk is listed exactly once.
pub(crate) enum Walk<'a> {
    ByKey(SortedScan<'a, Replicas>),
    ByPoint(NetworkScan<'a, Replicas>),
}

impl<'a> Walk<'a> {
    /// An empty prefix covers all databases.
    pub fn new(cluster: &'a Replicas, prefix: &'a [u8], priority: Priority) -> Walk<'a> {
        if !prefix.is_empty() {
            let mut scan = SortedScan::new(cluster, (prefix, b""), false);
            scan.priority = priority;
            return Walk::ByKey(scan);
        }
        let mut scan = NetworkScan::new(
            cluster,
            KeyRange {
                prefix: Some(prefix.to_vec()),
                first: Some(Vec::new()),
                ..KeyRange::default()
            },
            false,
        );
        scan.priority = priority;
        Walk::ByPoint(scan)
    }

    /// Returns the next keys, or None at the end. Blocks for about ten seconds at most.
    pub fn next_part(&mut self) -> Result<Option<Vec<ListedKey>>, StoreError> {
        let part = match self {
            Walk::ByKey(scan) => scan.next_keys(SORTED_PART, call_deadline()),
            Walk::ByPoint(scan) => scan
                .next_chunk(call_deadline())
                .map(|chunk| Some(chunk?.keys)),
        };
        part.map_err(|e| RefusalKind::Unavailable.because(e.to_string()))
    }
}
