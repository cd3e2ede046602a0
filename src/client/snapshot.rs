//! Reads the pairs of a store as they were at one instant.
//!
//! For the whole store, the client takes a [`snapshot`] and scans all members itself. For a prefix, and if the client
//! relays, it lets a node do that, because taking a snapshot needs the right to all keys and a call to every member.

use std::mem;

use log::warn;

use super::ring::RingClient;
use super::scan::{collect_through_node, needs_pieces};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::RefusalKind;
use crate::diststore::{KeyRange, ListedKey, TStoreSyncClient};
use crate::protocol::placement::Key;
use crate::protocol::scan::network_scan::{Chunk, NetworkScan, SETTLE_TIMEOUT};
use crate::protocol::scan::pages::size;
use crate::protocol::scan::snapshot;
use crate::protocol::stripes::STRIPES;
use crate::sys::Instant;

/// How often a reader starts with a new snapshot before it gives up.
const MAX_ATTEMPTS: usize = 10;

/// The bytes of pairs from a node that make one chunk. A dump sorts each chunk in memory.
const CHUNK_SIZE: usize = 32 * 1024 * 1024;

/// Whether a reader accepts that the keys which only legacy nodes hold are missing. Those nodes cannot list their keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LegacyKeys {
    Needed,
    Skipped,
}

/// Runs `read`, which calls [`RingClient::read_snapshot`], and runs it again if its snapshot is lost.
pub(crate) fn restarting<T>(mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 1..MAX_ATTEMPTS {
        match read() {
            Err(e) if e.refusal_kind() == Some(RefusalKind::Aborted) => {
                warn!("starting again: {e}")
            }
            result => return result,
        }
    }
    read()
}

impl RingClient {
    /// Passes the pairs whose keys start with `prefix` to `visit`. Without a prefix, these are the pairs of all
    /// databases.
    ///
    /// # Errors
    /// Fails with [`RefusalKind::Aborted`] if the snapshot is lost, and in the same cases as [`RingClient::list`].
    pub(crate) fn read_snapshot(
        &self,
        prefix: &[u8],
        legacy_keys: LegacyKeys,
        mut visit: impl FnMut(Chunk) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let check_legacy = |has_legacy: bool| {
            if has_legacy && legacy_keys == LegacyKeys::Needed {
                return Err(Error::Data(
                    "the cluster has legacy nodes, which cannot list the keys that only they hold: stop them with \
                     ctrl-C, so that they hand their keys over, or use --skip-legacy to dump all other keys"
                        .into(),
                ));
            }
            Ok(())
        };
        if prefix.is_empty() {
            match snapshot::take(self, Instant::now() + SETTLE_TIMEOUT) {
                Err(Error::NoPeer(_)) if self.router.is_relayed() => (),
                taken => {
                    let id = taken?;
                    let read = check_legacy(self.router.refresh().has_legacy)
                        .and_then(|()| self.scan_members(id, &mut visit));
                    snapshot::release(self, id);
                    return read;
                }
            }
        }
        let mut next = Some(KeyRange {
            prefix: Some(prefix.to_vec()),
            ..KeyRange::default()
        });
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while let Some(range) = next {
            let mut page = collect_through_node(self, |node| node.list_pairs(range.clone(), true))?;
            check_legacy(page.has_legacy)?;
            self.download_all(&mut page.pairs)?;
            bytes += page.pairs.iter().map(size).sum::<usize>();
            keys.append(&mut page.pairs);
            next = page.next_range;
            if next.is_none() || bytes >= CHUNK_SIZE {
                // Keys in byte order do not follow the stripes, so all stripes end with the last key.
                let stripes = if next.is_none() { STRIPES } else { 0 };
                let keys = mem::take(&mut keys);
                visit(Chunk { keys, stripes })?;
                bytes = 0;
            }
        }
        Ok(())
    }

    fn scan_members(
        &self,
        id: i64,
        mut visit: impl FnMut(Chunk) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let range = KeyRange {
            snapshot: Some(id),
            accepts_links: Some(true),
            ..KeyRange::default()
        };
        let mut scan = NetworkScan::new(self, range, true);
        loop {
            let mut chunk = match scan.next_chunk(Instant::now() + SETTLE_TIMEOUT) {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(()),
                Err(Error::Remote(member, thrift::Error::Application(e))) => {
                    return Err(lost(member, e.message));
                }
                // The next attempt goes through a node.
                Err(Error::NoPeer(why)) if self.router.is_relayed() => {
                    return Err(lost(self.router.topology().contact().clone(), why));
                }
                Err(e) => return Err(e),
            };
            self.download_all(&mut chunk.keys)?;
            visit(chunk)?;
        }
    }

    /// Replaces the links among the values of a snapshot by their contents.
    fn download_all(&self, pairs: &mut [ListedKey]) -> Result<(), Error> {
        for pair in pairs.iter_mut().filter(|pair| needs_pieces(pair)) {
            if self.download_listed(pair)? {
                continue;
            }
            // The node no longer holds that version, or never has. Any node can fetch the latest one.
            let version = pair.version;
            self.download_latest(pair)?;
            if pair.version != version {
                let why = format!("the large value of {} has changed", Key::new(&pair.key));
                return Err(lost(self.router.topology().contact().clone(), why));
            }
        }
        Ok(())
    }
}

/// Returns the error that makes a reader start again with a new snapshot.
fn lost(node: Location, why: String) -> Error {
    Error::Remote(node, RefusalKind::Aborted.because(why).into())
}
