//! Sends individual write attempts, so that a scenario can force batches and retries that our clients produce
//! only by chance.

use thrifty_p2p::diststore::{TStoreSyncClient, Write, WriteId, WriteResult};

use crate::cluster::call;
use crate::kernel::Host;

/// A write, or a deletion. Those with one number are attempts of the same write.
pub fn write(number: i64, key: &str, value: Option<&[u8]>, if_version: Option<i64>) -> Write {
    let (key, value) = (Vec::from(key), value.map(Vec::from));
    let id = WriteId::new(7, number, None);
    Write {
        if_version,
        ..Write::new(key, value, id, None, None, None, None, None)
    }
}

/// Sends writes in one call, which must be answered.
pub fn attempt<const N: usize>(host: Host, writes: [Write; N]) -> [WriteResult; N] {
    let results = call(host, |node| node.write_many(writes.into()));
    log::info!("has written at .{host}: {results:?}");
    results.unwrap().try_into().unwrap()
}
