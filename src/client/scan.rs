//! `Scan`: reads all keys with a prefix, from the members if possible and otherwise through one node. Without
//! a prefix, it reads the keys of all databases.
//!
//! A [`SortedScan`] reads only the keys with the prefix. A [`NetworkScan`] walks through all keys, which is cheaper
//! if there is no prefix. Both call every member. If the client relays, it lets its node collect pages of keys instead,
//! and then reads their values.
//!
//! A scan can change to the next of these three ways at any point. It then skips the keys and the stripes that it
//! has already covered, so a key that exists during the whole scan is still read exactly once.

use std::collections::VecDeque;
use std::mem::replace;

use log::warn;

use super::refusals::is_unavailable;
use super::ring::RingClient;
use super::topology::{Access, KeyBatch, MAX_BATCH_SIZE};
use crate::base::batches::fitting;
use crate::base::error::Error;
use crate::diststore::{KeyPage, KeyRange, ListedKey, TStoreSyncClient};
use crate::protocol::databases::MARKER;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::scan::network_scan::{Chunk, NetworkScan, RETRY, SETTLE_TIMEOUT, WARN_AFTER};
use crate::protocol::scan::sorted_scan::SortedScan;
use crate::protocol::stripes::{STRIPES, stripe_of};
use crate::sys::{Instant, thread};

/// A scan in progress.
pub(crate) struct Scan<'a> {
    client: &'a RingClient,
    prefix: &'a [u8],
    with_values: bool,
    has_all_databases: bool,
    /// The scan that is used until it fails. `direct` then continues where it has stopped.
    sorted: Option<SortedScan<'a, RingClient>>,
    direct: NetworkScan<'a, RingClient>,
    /// The state of the listing that has replaced `direct`, if one has.
    listing: Option<Listing<'a>>,
}

struct Listing<'a> {
    prefix: &'a [u8],
    /// The keys that have been listed but not yet returned.
    keys: VecDeque<ListedKey>,
    /// Where the next page starts, or `None` after the last page.
    cursor: Option<Vec<u8>>,
}

impl<'a> Scan<'a> {
    /// Creates a scan of the keys that start with `prefix`. It also reads their values if `with_values` is true.
    pub fn new(client: &'a RingClient, prefix: &'a [u8], with_values: bool) -> Scan<'a> {
        if prefix.is_empty() {
            Scan::by_stripes(client, prefix, with_values)
        } else {
            Scan::by_keys(client, prefix, with_values)
        }
    }

    /// Works like [`new`](Scan::new), but an empty prefix needs no right to other databases than 0, and may omit them.
    pub fn by_keys(client: &'a RingClient, prefix: &'a [u8], with_values: bool) -> Scan<'a> {
        Scan {
            sorted: Some(SortedScan::new(client, (prefix, b""), with_values)),
            has_all_databases: false,
            ..Scan::by_stripes(client, prefix, with_values)
        }
    }

    /// Works like [`new`](Scan::new), but always walks through the stripes of all keys, which are in ring order.
    pub fn by_stripes(client: &'a RingClient, prefix: &'a [u8], with_values: bool) -> Scan<'a> {
        let range = KeyRange {
            accepts_links: with_values.then_some(true),
            prefix: Some(prefix.to_vec()),
            ..KeyRange::default()
        };
        let direct = NetworkScan::new(client, range, with_values);
        Scan {
            sorted: None,
            has_all_databases: prefix.is_empty(),
            client,
            prefix,
            with_values,
            direct,
            listing: None,
        }
    }

    /// Returns the next keys, or `None` at the end. The stripes of all chunks add up to [`STRIPES`].
    ///
    /// # Errors
    /// Fails in the same cases as [`RingClient::list`].
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, Error> {
        let mut chunk = self.next_with_links()?;
        if let Some(Chunk { keys, .. }) = chunk.as_mut().filter(|_| self.with_values) {
            for listed in keys.iter_mut().filter(|listed| needs_pieces(listed)) {
                self.client.download_latest(listed)?;
            }
            keys.retain(|listed| listed.value.is_some());
        }
        Ok(chunk)
    }

    /// Works like [`next_chunk`](Scan::next_chunk), but the values that need pieces are links or are missing.
    fn next_with_links(&mut self) -> Result<Option<Chunk>, Error> {
        if let Some(sorted) = &mut self.sorted {
            match sorted.next_keys(usize::MAX, Instant::now() + SETTLE_TIMEOUT) {
                Ok(keys) => {
                    // Keys in byte order do not follow the stripes, so all stripes end with the last key.
                    let stripes = if sorted.next.is_none() { STRIPES } else { 0 };
                    return Ok(keys.map(|keys| Chunk { keys, stripes }));
                }
                Err(Error::NoPeer(_)) if self.client.router.is_relayed() => (),
                Err(e) => return Err(e),
            }
            self.direct.range.first = sorted.next.take();
            self.sorted = None;
        }
        if self.listing.is_none() {
            match self.direct.next_chunk(Instant::now() + SETTLE_TIMEOUT) {
                Err(Error::NoPeer(_)) if self.client.router.is_relayed() => (),
                chunk => return chunk,
            }
        }
        let first_stripe = self.direct.next_stripe();
        let listing = self.listing.get_or_insert_with(|| Listing {
            prefix: self.prefix,
            keys: VecDeque::new(),
            cursor: Some(self.direct.range.first.clone().unwrap_or_default()),
        });
        if listing.keys.is_empty() {
            let Some(cursor) = &listing.cursor else {
                return Ok(None);
            };
            let mut page = list_through_node(self.client, listing.prefix, cursor, usize::MAX)?;
            page.keys
                .retain(|listed| stripe_of(Key::new(&listed.key)) >= first_stripe);
            (listing.keys, listing.cursor) = (page.keys.into(), page.cursor);
            if listing.cursor.is_none() && listing.prefix.is_empty() && self.has_all_databases {
                (listing.prefix, listing.cursor) = (MARKER, Some(Vec::new()));
            }
        }
        let sizes = listing
            .keys
            .iter()
            .map(|listed| listed.bytes.max(0) as usize);
        let count = fitting(sizes, MAX_BATCH_SIZE);
        let mut keys: Vec<ListedKey> = listing.keys.drain(..count).collect();
        // A key that needs pieces fills a batch by itself.
        if self.with_values && !keys.iter().any(needs_pieces) {
            keys = add_values(self.client, keys)?;
        }
        // Pages do not follow the stripes, so the remaining stripes are complete only with the last key.
        let is_last = listing.keys.is_empty() && listing.cursor.is_none();
        let stripes = if is_last { STRIPES - first_stripe } else { 0 };
        Ok(Some(Chunk { keys, stripes }))
    }
}

fn needs_pieces(listed: &ListedKey) -> bool {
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
    let (router, limit) = (
        &client.router,
        i32::try_from(max_keys.max(1)).unwrap_or(i32::MAX),
    );
    let list = |batch: &KeyBatch<'_>| {
        let page = router.proxies.call(batch.target.location(), |(node, _)| {
            node.list_keys(prefix.to_vec(), cursor.to_vec(), limit)
        })?;
        Ok(vec![Some(page)])
    };
    let (began, mut has_warned) = (Instant::now(), false);
    loop {
        // Any node can collect the page, so the key that selects the node does not matter.
        let error = match router.retry_until_done(&[Key::new(prefix)], Access::Read, |_| 0, list) {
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
