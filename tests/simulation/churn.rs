//! Lets keys come and go in a small cache, and checks that their tombstones do not stay.

use std::time::Duration;

use crate::cluster::{Cluster, client, stats};
use crate::kernel::{Host, eventually, ms, now};

/// The options of a cluster with a cache.
pub const CACHE: &str = "--max-memory 100000 --evict-prefix cache:";

/// The limit, and the tombstones that a node keeps for another side.
const BOUND: i64 = 100_000 + 100_000 / 8;

/// Writes more than the cache can hold on each of the `sides`, so that the nodes soon drop some tombstones.
pub fn overfill_caches(cluster: &Cluster, sides: &[&[Host]]) {
    for side in sides {
        cluster.settle_among(side);
        let client = client(side[0]);
        for number in 0..12 * side.len().max(2) {
            let key = format!("cache:{:?}{number:08000}", now());
            client.put(key.as_bytes(), b"").unwrap();
        }
    }
}

/// Overfills the caches, lets `time` pass, and waits until the nodes have dropped their tombstones. Only a node that
/// lacks keys may keep some. The pause makes the nodes of a side rejoin, which also repairs their replicas.
pub fn forget_deletions(cluster: &Cluster, sides: &[&[Host]], time: Duration) {
    overfill_caches(cluster, sides);
    cluster.skip(time);
    for side in sides {
        cluster.settle_among(side);
    }
    for host in sides.concat() {
        let is_bounded =
            || stats(host).is_some_and(|it| it.bytes <= Some(BOUND) || it.lacks_keys == Some(true));
        assert!(
            eventually(ms(80_000), is_bounded),
            ".{host} keeps its tombstones"
        );
    }
}
