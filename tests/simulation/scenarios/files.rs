//! Tests dumps, listings and loads, including during a rebalance and on a slow store.

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::testing::bulk;

use crate::cluster::{Cluster, client, location};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, below, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::CLIENT;
use crate::story::has_logged;

/// Sorted lines in which all keys have this value.
fn lines(value: &str) -> String {
    (10..70).map(|key| format!("{key}\t{value}\n")).collect()
}

fn load(ring: &RingClient, lines: &str) {
    bulk::load(ring, lines.as_bytes()).unwrap();
}

/// The sorted lines of a dump.
fn dump(ring: &RingClient) -> String {
    let bytes = bulk::dump(ring, b"").unwrap();
    let mut lines: Vec<_> = str::from_utf8(&bytes)
        .unwrap()
        .split_inclusive('\n')
        .collect();
    lines.sort_unstable();
    lines.concat()
}

/// The keys as such lines, in pages from the client and from a node. Other keys come and go between them.
fn list(ring: &RingClient) -> String {
    let (mut lines, mut cursor) = (String::new(), Some(Vec::new()));
    while let Some(from) = cursor {
        let other = format!("{}+", below(70));
        ring.put(other.as_bytes(), b"").unwrap();
        let page = match below(2) {
            0 => ring.list(b"", &from, 25).unwrap(),
            _ => client(1).list(b"", &from, 25).unwrap(),
        };
        ring.delete(other.as_bytes()).unwrap();
        let keys = page.keys.iter().filter(|it| it.key != other.as_bytes());
        lines.extend(keys.map(|it| format!("{}\tvalue\n", it.key.escape_ascii())));
        cursor = page.cursor;
    }
    lines
}

#[test]
fn a_dump_and_a_listing_have_each_key_once_while_keys_move() {
    simulate_seeds(6, |seed| {
        let options = ["--replicas 1", "--replicas 1", "--replicas 2"][seed as usize % 3];
        let (mut cluster, hosts) = (Cluster::of(3, options), [1, 2, 3, 4]);
        let ring = RingClient::connect(&location(1)).unwrap();
        load(&ring, &lines("value"));
        cluster.spoil(&hosts, &hosts, DelaysCalls("pull", ms(300)));
        // One node is scanned before keys move, the others later.
        cluster.spoil(
            &[kernel::host()],
            &[2, 3],
            DelaysCalls(
                ["scan", "scan_sorted"][seed as usize / 3 % 2],
                kernel::up_to(600),
            ),
        );
        match seed % 3 {
            0 => cluster.start(4),
            1 => cluster.interrupt(3),
            _ => cluster.kill(3),
        }
        for _ in 0..3 {
            assert_eq!([dump, list][seed as usize / 3 % 2](&ring), lines("value"));
        }
    });
}

#[test]
fn a_load_goes_on_when_the_store_is_slower_than_a_call_may_be_and_the_last_line_wins() {
    long_test!();
    simulate(2, || {
        let cluster = Cluster::of(2, "");
        let ring = RingClient::connect(&location(1)).unwrap();
        let (began, slow) = (now(), ms(18_000));
        cluster.spoil(&[1, 2], &[1, 2], DelaysCalls("replicate", ms(10_000)));
        kernel::start(CLIENT, move || {
            sleep(slow);
            kernel::heal_links();
        });
        load(&ring, &(lines("first") + &lines("last")));
        assert!(now() - began > slow);
        // The last of the delayed writes reach their replicas.
        sleep(ms(10_000));
        assert_eq!(dump(&ring), lines("last"));
    });
}

#[test]
fn a_loaded_value_expires_on_time_whatever_the_clock_and_then_deletes_no_newer_one() {
    simulate_seeds(2, |seed| {
        Cluster::of(2, "").set_clock(kernel::host(), [3_600_000, -3_600_000][seed as usize % 2]);
        let ring = RingClient::connect(&location(1)).unwrap();
        ring.put_expiring(b"key", b"old", ms(2_000)).unwrap();
        let old = dump(&ring);
        assert!(old.starts_with("key\told\t"), "{old}");
        assert!(ring.delete(b"key").unwrap());
        load(&ring, &old);
        assert!(ring.get(b"key").unwrap().is_some());
        sleep(ms(3_000));
        assert_eq!(ring.get(b"key").unwrap(), None);
        ring.put(b"key", b"new").unwrap();
        load(&ring, &old);
        assert_eq!(dump(&ring), "key\tnew\n");
    });
}

#[test]
fn a_load_names_a_line_that_was_cut_off_or_refused() {
    simulate(1, || {
        Cluster::of(1, "--max-value 5");
        let ring = RingClient::connect(&location(1)).unwrap();
        load(&ring, "11\tvalue\n10\tval");
        assert!(has_logged(
            kernel::host(),
            "(key 10) does not end with a newline"
        ));
        let input = lines("value") + "70\ttoo long\n";
        let stopped = bulk::load(&ring, input.as_bytes());
        assert_eq!(stopped.unwrap_err().line, 61);
        load(&ring, "11\tvalue\n10\told\texpires=18");
        assert_eq!(dump(&ring), lines("value"));
    });
}
