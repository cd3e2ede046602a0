//! `Scan`: reads all keys with a prefix in byte order, from the members if possible and otherwise through one node.
//!
//! A [`SortedScan`] calls every member. If the client relays, it lets its node collect pages of keys instead, and then
//! reads their values. A scan can change to that way at any point. It goes on at the same key, so a key that exists
//! during the whole scan is still read exactly once.

use std::collections::VecDeque;
use std::mem::replace;

use log::warn;

use super::refusals::is_unavailable;
use super::ring::RingClient;
use super::topology::{Access, KeyBatch, MAX_BATCH_SIZE};
use crate::base::batches::fitting;
use crate::base::error::Error;
use crate::diststore::{KeyPage, ListedKey, TStoreSyncClient};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::scan::network_scan::{RETRY, SETTLE_TIMEOUT, WARN_AFTER};
use crate::protocol::scan::sorted_scan::SortedScan;
use crate::protocol::types::Client;
use crate::sys::{Instant, thread};

/// A scan in progress.
pub(crate) struct Scan<'a> {
    client: &'a RingClient,
    prefix: &'a [u8],
    with_values: bool,
    /// The scan that is used until the client relays.
    sorted: Option<SortedScan<'a, RingClient>>,
    /// From then on, the keys that a node has listed but that have not been returned yet.
    listed: VecDeque<ListedKey>,
    /// Where the node's next page starts, or `None` after the last page.
    cursor: Option<Vec<u8>>,
}

impl<'a> Scan<'a> {
    /// Creates a scan of the keys that start with `prefix`. It also reads their values if `with_values` is true.
    pub fn new(client: &'a RingClient, prefix: &'a [u8], with_values: bool) -> Scan<'a> {
        Scan {
            client,
            prefix,
            with_values,
            sorted: Some(SortedScan::new(client, (prefix, b""), with_values)),
            listed: VecDeque::new(),
            cursor: None,
        }
    }

    /// Returns the next keys, or `None` at the end.
    ///
    /// # Errors
    /// Fails in the same cases as [`RingClient::list`].
    pub fn next_keys(&mut self) -> Result<Option<Vec<ListedKey>>, Error> {
        let mut next = self.next_with_links()?;
        if let Some(keys) = &mut next
            && self.with_values
        {
            for listed in keys.iter_mut().filter(|listed| needs_pieces(listed)) {
                self.client.download_latest(listed)?;
            }
            keys.retain(|listed| listed.value.is_some());
        }
        Ok(next)
    }

    /// Works like [`next_keys`](Scan::next_keys), but the values that need pieces are links or are missing.
    fn next_with_links(&mut self) -> Result<Option<Vec<ListedKey>>, Error> {
        if let Some(sorted) = &mut self.sorted {
            match sorted.next_keys(usize::MAX, Instant::now() + SETTLE_TIMEOUT) {
                Err(Error::NoPeer(_)) if self.client.router.is_relayed() => (),
                keys => return keys,
            }
            self.cursor = sorted.next.take();
            self.sorted = None;
        }
        if self.listed.is_empty() {
            let Some(cursor) = &self.cursor else {
                return Ok(None);
            };
            let page = list_through_node(self.client, self.prefix, cursor, usize::MAX)?;
            (self.listed, self.cursor) = (page.keys.into(), page.cursor);
        }
        let sizes = self
            .listed
            .iter()
            .map(|listed| listed.bytes.max(0) as usize);
        let count = fitting(sizes, MAX_BATCH_SIZE);
        let mut keys: Vec<ListedKey> = self.listed.drain(..count).collect();
        // A key that needs pieces fills a batch by itself.
        if self.with_values && !keys.iter().any(needs_pieces) {
            keys = add_values(self.client, keys)?;
        }
        Ok(Some(keys))
    }
}

pub(super) fn needs_pieces(listed: &ListedKey) -> bool {
    listed.bytes > MAX_VALUE as i64
}

/// Reads the values of `keys`, and leaves out the keys that have been deleted since they were listed.
fn add_values(client: &RingClient, keys: Vec<ListedKey>) -> Result<Vec<ListedKey>, Error> {
    let keys: Vec<Vec<u8>> = keys.into_iter().map(|listed| listed.key).collect();
    let values = client.read_many(&keys)?;
    let mut pairs = Vec::new();
    for (key, read) in keys.into_iter().zip(values) {
        if let Some(value) = read.value {
            pairs.push(ListedKey {
                key,
                bytes: value.len() as i64,
                version: read.version,
                expires_at: read.expires_at,
                value: Some(value),
            });
        }
    }
    Ok(pairs)
}

/// Lets a node collect a page of keys from all members. Waits for up to two minutes during a rebalance.
pub(super) fn list_through_node(
    client: &RingClient,
    prefix: &[u8],
    cursor: &[u8],
    max_keys: usize,
) -> Result<KeyPage, Error> {
    let limit = i32::try_from(max_keys.max(1)).unwrap_or(i32::MAX);
    collect_through_node(client, |node| {
        node.list_keys(prefix.to_vec(), cursor.to_vec(), limit)
    })
}

/// Makes a call for which any node collects a page from all members, and repeats it as [`list_through_node`] does.
pub(super) fn collect_through_node<T: Send>(
    client: &RingClient,
    collect: impl Fn(&mut Client) -> thrift::Result<T> + Sync,
) -> Result<T, Error> {
    let router = &client.router;
    let list = |batch: &KeyBatch<'_>| {
        let page = router
            .proxies
            .call(batch.target.location(), |(node, _)| collect(node))?;
        Ok(vec![Some(page)])
    };
    let (began, mut has_warned) = (Instant::now(), false);
    loop {
        // Any node can collect the page, so the key that selects the node does not matter.
        let error = match router.retry_until_done(&[Key::new(b"")], Access::Read, |_| 0, list) {
            Ok((mut pages, failure)) => match pages.pop().flatten() {
                Some(page) => return Ok(page),
                None => failure.unwrap_or_else(|| router.no_primary()),
            },
            Err(error) => error,
        };
        if !is_unavailable(&error) || began.elapsed() > SETTLE_TIMEOUT {
            return Err(error);
        }
        if began.elapsed() > WARN_AFTER && !replace(&mut has_warned, true) {
            warn!("waiting until all keys can be read: {error}");
        }
        thread::sleep(RETRY);
    }
}
