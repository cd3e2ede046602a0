//! Tests the metrics that show where reads are answered.

use crate::common::http::{get, http_of, metric};
use crate::common::stores::Stores;
use crate::{REDIS, connect};

#[test]
fn the_replicas_of_a_key_count_its_reads_as_local_and_other_nodes_as_forwarded() {
    let options = ["--http", "0", "--replicas", "2"].into_iter().chain(REDIS);
    let stores = Stores::start(3, &Vec::from_iter(options));
    let mut counts = Vec::new();
    for node in &stores.nodes {
        let mut client = connect(node);
        for command in ["GET key", "EXISTS key", "TTL key", "SET other value"] {
            client.call(command);
        }
        let metrics = get(&http_of(node), "/metrics").body;
        let count = |kind| metric(&metrics, &format!("thrifty_store_{kind}_reads_total")) as u64;
        counts.push(["local", "forwarded"].map(count));
    }
    counts.sort_unstable();
    assert_eq!(counts, [[0, 3], [3, 0], [3, 0]]);
}
