//! `LocalScan`: reads the pairs that one node holds, even while that node refuses reads. They may be stale.

use super::large_values::download;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{KeyRange, ScannedKeys, StoreSyncClient, TStoreSyncClient};
use crate::protocol::large::Link;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::scan::network_scan::Chunk;
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::types::PAGE_TIMEOUTS;
use crate::rpc::dialer::Dialer;
use crate::rpc::pool::Pool;

/// Returns a page of one node's pairs, with whole values.
pub(crate) type ReadPage<'a> = dyn Fn(&Cursor, &KeyRange) -> Result<ScannedKeys, Error> + 'a;

/// Returns the [`ReadPage`] that calls `node`.
pub(crate) fn pages_of(
    dialer: &Dialer,
    node: Location,
) -> impl Fn(&Cursor, &KeyRange) -> Result<ScannedKeys, Error> + use<> {
    let pool = Pool::new(dialer.for_slow_links(), StoreSyncClient::new, PAGE_TIMEOUTS);
    move |cursor, range| {
        // A local scan needs no placement.
        let mut page = pool.call(&node, |it| it.scan(0, cursor.into(), range.clone(), true))?;
        for listed in &mut page.keys {
            if listed.bytes > MAX_VALUE as i64
                && let Some(link) = listed.value.as_deref().and_then(Link::within)
            {
                listed.value = Some(download(&node, &listed.key, link, |read| {
                    pool.call(&node, read)
                })?);
            }
        }
        Ok(page)
    }
}

/// Yields the pairs in ring order, and ends after an error.
pub(super) struct LocalScan<'a> {
    read_page: &'a ReadPage<'a>,
    range: KeyRange,
    /// Where the next page starts, or `None` at the end.
    next: Option<Cursor>,
}

impl<'a> LocalScan<'a> {
    /// Creates a scan of the keys that start with `prefix`. Without a prefix, it reads the keys of all databases.
    pub fn new(read_page: &'a ReadPage<'a>, prefix: &[u8]) -> LocalScan<'a> {
        LocalScan {
            read_page,
            range: KeyRange {
                prefix: Some(prefix.to_vec()),
                accepts_links: Some(true),
                is_local: Some(true),
                ..KeyRange::default()
            },
            next: Some(Cursor::default()),
        }
    }

    fn read(&mut self, cursor: &Cursor) -> Result<Chunk, Error> {
        let page = (self.read_page)(cursor, &self.range)?;
        let mut end = STRIPES;
        if let Some(next) = page.next_page {
            // The cursor must advance, or a faulty node could keep the scan running forever.
            match Cursor::try_from(next) {
                Ok(next) if next.place() > cursor.place() => end = self.next.insert(next).stripe,
                _ => {
                    return Err(Error::Data(
                        "invalid reply to a scan: the cursor did not advance".into(),
                    ));
                }
            }
        }
        let (keys, stripes) = (page.keys, end - cursor.stripe);
        Ok(Chunk { keys, stripes })
    }
}

impl Iterator for LocalScan<'_> {
    type Item = Result<Chunk, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let cursor = self.next.take()?;
        Some(self.read(&cursor))
    }
}
