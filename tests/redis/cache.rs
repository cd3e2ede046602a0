//! Tests eviction under a real load, and how it is configured and reported.

use crate::common::http::{get, http_of, metric};
use crate::common::stores::Stores;
use crate::common::{SOON, eventually, run};
use crate::{REDIS, connect};

const LIMIT: usize = 500_000;

#[test]
fn a_cache_takes_ten_times_its_limit_at_full_speed() {
    let options = format!("--http 0 --max-memory {LIMIT} --evict-db 1 --never-evict lock:");
    let stores = Stores::start(3, &Vec::from_iter(options.split(' ').chain(REDIS)));
    let mut client = connect(&stores.nodes[0]);
    let first = ["SET session v", "SELECT 1", "SET lock:job v NX EX 3600"];
    assert_eq!(client.pipeline(&first), ["+OK"; 3]);
    let mut written = 0;
    for size in [crate::long::amount(3_000, 300), 100_000] {
        let (count, value) = (10 * LIMIT / size, "v".repeat(size));
        let writes =
            Vec::from_iter((0..count).map(|number| format!("SET {size}:{number} {value}")));
        let replies = client.pipeline(&writes);
        assert_eq!(replies.iter().find(|reply| *reply != "+OK"), None);
        written += count;
    }
    let pushes = Vec::from_iter(
        (0..100).map(|number| format!("RPUSH list:{number} {}", "v".repeat(LIMIT / 50))),
    );
    assert_eq!(client.pipeline(&pushes), [":1"; 100]);
    written += pushes.len();

    let of_nodes = |name| {
        stores
            .nodes
            .iter()
            .map(move |node| metric(&get(&http_of(node), "/metrics").body, name) as usize)
    };
    let mut evicted = 0;
    eventually("every key to be held or counted as evicted", SOON, || {
        let has_room =
            of_nodes("thrifty_store_memory_used_bytes").all(|used| used <= LIMIT / 16 * 15);
        evicted = of_nodes("thrifty_store_evicted_keys_total").sum();
        has_room && of_nodes("thrifty_store_keys").all(|keys| keys + evicted == written + 2)
    });
    assert_eq!(
        client.pipeline(&["EXISTS lock:job", "SELECT 0", "EXISTS session"]),
        [":1", "+OK", ":1"]
    );
    let info = client.call("INFO");
    assert!(
        info.contains("maxmemory_policy:allkeys-lru") && !info.contains("evicted_keys:0"),
        "{info}"
    );
    let status = run("storestatus", &["-h", stores.nodes[0].at()]);
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(
        status.status.success() && text.contains(" keys from the cache"),
        "{text}"
    );
    assert_eq!(get(&http_of(&stores.nodes[0]), "/readyz").status, 200);
}

#[test]
fn a_declaration_of_a_cache_that_is_likely_a_mistake_is_refused() {
    for (options, words) in [
        ("--evict-db=1", "--max-memory"),
        ("--max-memory=9 --evict-db=16", "0..16"),
        ("--max-memory=9 --evict-prefix=", "an empty prefix"),
        ("--max-memory=9 --never-evict=lock:", "--evict-prefix"),
    ] {
        let output = run("storeserver", &Vec::from_iter(options.split(' ')));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains(words),
            "{error}"
        );
    }
}
