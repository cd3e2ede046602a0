//! Tests the Redis port during failures in the cluster.

#[path = "../../redis/order_workload.rs"]
pub mod order_workload;
#[path = "../../redis/resp.rs"]
pub mod resp;
#[path = "../../redis/transaction_workload.rs"]
pub mod transaction_workload;

use std::io::Write;

use thrifty_p2p::testing::parallel_map;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use self::resp::{Resp, encode};
use crate::cluster::{Cluster, client};
use crate::kernel::{Host, Link, address_of, ms, sleep, up_to};
use crate::long::amount;
use crate::run::{simulate, simulate_seeds};
use crate::scene::{next_call, owners};

pub const OPTIONS: &str = "--redis 0.0.0.0:6379 --redis-unprotected";

pub fn connect(host: Host) -> TcpStream {
    TcpStream::connect_timeout(&(address_of(host), 6379).into(), ms(1_000)).unwrap()
}

#[test]
fn redis_commands_on_one_key_take_effect_once_although_its_primary_is_killed() {
    simulate(3, || {
        let cluster = Cluster::of(4, OPTIONS);
        let [primary, one, two, three] = owners("n");
        parallel_map(&[primary, one, two, three], 4, |host| {
            if *host == primary {
                sleep(up_to(30));
                return cluster.kill(primary);
            }
            let stream = connect(*host);
            let mut client = Resp::new(&stream);
            for _ in 0..5 {
                let commands = [
                    "INCR n",
                    "INCR n",
                    "MULTI",
                    "INCR n",
                    "EXPIRE n 600",
                    "EXEC",
                ];
                let replies = client.pipeline(&commands);
                assert!(!replies.concat().contains('-'), "{replies:?}");
            }
        });
        assert_eq!(Resp::new(&connect(one)).call("GET n"), "\"45");
    });
}

#[test]
fn a_redis_client_gets_back_the_exact_expiry_of_a_forwarded_write() {
    simulate(2, || {
        let _cluster = Cluster::of(2, OPTIONS);
        let [_, other] = owners("k");
        let stream = connect(other);
        let mut client = Resp::new(&stream);
        client.call("SET k v PXAT 9000000000123");
        for _ in 0..20 {
            client.call("APPEND k v");
        }
        assert_eq!(client.call("PEXPIRETIME k"), ":9000000000123");
    });
}

/// Runs `call` at a node while the primary or another replica of the key `k` pauses. The seed chooses which, and
/// whether the pause is long enough for a failover.
fn while_a_replica_pauses(seed: u64, call: impl Fn(Host) + Sync) {
    let cluster = Cluster::of(3, OPTIONS);
    let [primary, other, asked] = owners("k");
    let paused = [primary, other][seed as usize / 2 % 2];
    cluster.stop(paused);
    parallel_map(&[paused, asked], 2, |host| {
        if *host == asked {
            return call(asked);
        }
        sleep(ms([1_500, 8_000][seed as usize / 4 % 2]));
        cluster.resume(paused);
    });
}

/// Checks that the key `k` has this value, and most of one second to live.
fn assert_fresh(host: Host, value: &str) {
    let replies = Resp::new(&connect(host)).pipeline(&["GET k", "PTTL k"]);
    let left: i64 = replies[1][1..].parse().unwrap();
    assert!((500..=1_000).contains(&left), "{replies:?}");
    assert_eq!(replies[0], format!("\"{value}"));
}

#[test]
fn a_counter_that_a_delayed_transaction_creates_has_its_time_to_live() {
    simulate_seeds(8, |seed| {
        while_a_replica_pauses(seed, |host| {
            let commands = ["MULTI", "SET k 0 EX 1 NX", "INCR k", "EXEC"];
            let replies = Resp::new(&connect(host)).pipeline(&commands);
            assert_eq!(replies[3], "[+OK, :1]");
            assert_fresh(host, "1");
        });
    });
}

#[test]
fn a_counter_that_a_delayed_pipeline_creates_has_its_time_to_live() {
    simulate_seeds(8, |seed| {
        while_a_replica_pauses(seed, |host| {
            let replies = Resp::new(&connect(host)).pipeline(&["SET k 0 EX 1 NX", "INCR k"]);
            assert_eq!(replies, ["+OK", ":1"]);
            assert_fresh(host, "1");
        });
    });
}

#[test]
fn a_pipeline_that_sets_an_expiry_and_increments_never_leaves_a_lasting_counter() {
    simulate(2, || {
        let cluster = Cluster::of(3, OPTIONS);
        let [primary, _, asked] = owners("k");
        client(asked).put(b"other", b"").unwrap();
        cluster.spoil(&[asked], &[primary], Link::Delays(ms(40)));
        let stream = connect(asked);
        let mut redis = Resp::new(&stream);
        // The counter expires at every point between the steps of a pipeline.
        for _ in 0..50 {
            // Only commands that arrive together are joined, and the simulator never splits so few bytes.
            (&stream).write_all(b"SET k 0 PX 300 NX\nINCR k\n").unwrap();
            redis.receive().and(redis.receive()).unwrap();
            assert_ne!(redis.call("PTTL k"), ":-1");
            sleep(up_to(300));
        }
    });
}

#[test]
fn a_delayed_write_has_not_expired_when_it_is_acknowledged() {
    simulate_seeds(24, |seed| {
        while_a_replica_pauses(seed, |host| {
            let (client, ttl) = (client(host), ms(1_000));
            match seed / 8 % 3 {
                0 => assert_eq!(Resp::new(&connect(host)).call("SET k 1 EX 1"), "+OK"),
                1 => _ = client.put_expiring(b"k", b"1", ttl, None).unwrap(),
                _ => assert_eq!(client.increment(b"k", 1, Some(ttl)).unwrap(), 1),
            }
            assert_fresh(host, "1");
        });
    });
}

#[test]
fn exec_notices_that_a_watched_missing_key_was_created_and_deleted_while_it_ran() {
    simulate_seeds(2, |seed| {
        let cluster = Cluster::of(3, OPTIONS);
        let [primary, _, asked] = owners("k");
        if seed % 2 == 1 {
            client(primary).delete(b"k").unwrap();
        }
        let stream = connect(asked);
        let mut redis = Resp::new(&stream);
        assert_eq!(redis.pipeline(&["WATCH k", "MULTI", "SET k 1"])[0], "+OK");
        cluster.spoil(&[asked], &[primary], Link::Delays(ms(100)));
        parallel_map(&[primary, asked], 2, |host| {
            if *host == asked {
                return assert_eq!(Resp::new(&stream).call("EXEC"), "*-1");
            }
            // Both writes come after the read of EXEC has arrived, and before its write does.
            next_call("fetch_as_owner");
            sleep(ms(110));
            let other = connect(primary);
            let mut other = Resp::new(&other);
            other.call("SET k 2");
            other.call("DEL k");
        });
        let undisturbed = redis.pipeline(&["WATCH k", "MULTI", "SET k 1", "EXEC"]);
        assert_eq!(undisturbed[3], "[+OK]");
    });
}

#[test]
fn a_redis_client_may_be_idle_for_long_and_then_send_over_a_slow_link() {
    long_test!();
    simulate(1, || {
        let _cluster = Cluster::of(1, OPTIONS);
        let mut stream = &connect(1);
        sleep(ms(700_000));
        for piece in encode(&format!("SET k {}", "x".repeat(100_000))).chunks(2_000) {
            stream.write_all(piece).unwrap();
            sleep(ms(1_000));
        }
        assert_eq!(Resp::new(stream).receive().unwrap(), "+OK");
    });
}

#[test]
fn a_flush_empties_only_its_database_although_a_node_is_killed_meanwhile() {
    simulate_seeds(2, |seed| {
        let cluster = Cluster::of(3, OPTIONS);
        let (stream, flushed) = (connect(1), seed % 2);
        let mut redis = Resp::new(&stream);
        let pairs = String::from_iter((0..amount(500, 5_000)).map(|number| format!(" {number} v")));
        let filled = redis.pipeline(&[
            "SELECT 2",
            "SET kept v",
            &format!("SELECT {flushed}"),
            &format!("MSET{pairs}"),
        ]);
        assert_eq!(filled, ["+OK"; 4]);
        writeln!(&stream, "FLUSHDB").unwrap();
        next_call("replicate");
        cluster.kill(2);
        assert_eq!(redis.receive().unwrap(), "+OK");
        assert_eq!(
            redis.pipeline(&["KEYS *", "SELECT 2", "KEYS *"]),
            ["[]", "+OK", "[\"kept]"]
        );
    });
}

#[test]
fn the_idle_time_of_a_key_ends_with_a_read_at_any_node() {
    simulate(1, || {
        let _cluster = Cluster::of(4, OPTIONS);
        let call = |host, command| Resp::new(&connect(host)).call(command);
        call(1, "SET k v EX 20");
        for reader in 1..=4 {
            sleep(ms(3_100));
            assert_eq!(
                [1, 2, 3, 4].map(|host| call(host, "OBJECT IDLETIME k")),
                [":3"; 4]
            );
            call(reader, "GET k");
        }
        sleep(ms(8_000));
        assert_eq!(call(1, "OBJECT IDLETIME k"), "$-1");
        let commands = ["MULTI", "SET k v", "OBJECT IDLETIME k", "EXEC"];
        assert_eq!(Resp::new(&connect(1)).pipeline(&commands)[3], "[+OK, :0]");
    });
}
