//! Tests what a change of a large value costs, and that such a value moves without holding up other keys. `random`
//! changes large values under all faults.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::{TStoreSyncClient, Write};
use thrifty_p2p::testing::bulk;

use super::redis::resp::{Resp, encode, eval};
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, together};
use super::transactions::{call, key_of};
use crate::cluster::{self, Cluster, DATABASE, client, location, stats};
use crate::kernel::{self, Host, Link, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_REPLICATION, next_call, owners};
use crate::trial::assert_nobody_was_removed;

/// Returns `count` names of 100 bytes, each between `before` and `after`.
fn items(count: usize, before: &str, after: &str) -> String {
    String::from_iter((0..count).map(|number| format!(" {before}{number:0100}{after}")))
}

fn fill_list(host: Host, key: &str, count: usize) {
    assert_eq!(
        call(host, &format!("RPUSH {key}{}", items(count, "", ""))),
        format!(":{count}")
    );
}

/// Runs `event` while each of these hosts writes other keys, and checks that none of those writes has to wait.
fn assert_others_go_on(hosts: &[Host], event: impl Fn() + Sync) {
    let is_over = AtomicBool::new(false);
    together(hosts.len() + 1, |number| {
        let Some(host) = hosts.get(number) else {
            event();
            return is_over.store(true, Relaxed);
        };
        for key in (0..20).cycle().take_while(|_| !is_over.load(Relaxed)) {
            let began = now();
            client(*host)
                .put(format!("other{key}").as_bytes(), b"")
                .unwrap();
            assert!(
                now() - began < ms(1_500),
                "a write has taken {:?}",
                now() - began
            );
            sleep(ms(50));
        }
    });
}

#[test]
fn a_change_of_a_large_value_sends_little_from_any_node() {
    simulate_seeds(2, |seed| {
        // A call that is late would be sent again.
        kernel::end_random_delays();
        let _cluster = cluster_of(4, ["", "--data"][seed as usize % 2]);
        for fill in [
            format!("RPUSH l{}", items(2_000, "", "")),
            format!("HSET h{}", items(2_000, "", " v")),
            format!("SADD s{}", items(2_000, "", "")),
            format!("ZADD z{}", items(2_000, "1 ", "")),
            "SETBIT b 1600000 1".into(),
        ] {
            assert!(call(1, &fill).starts_with(':'));
        }
        let script = eval(
            "return redis.call('RPUSH', KEYS[2], redis.call('SPOP', KEYS[1]))",
            "2 s l",
        );
        let changes: [&[&str]; 14] = [
            &["RPUSH l x"],
            &["LPOP l"],
            &["LSET l 1000 x"],
            &["HINCRBY h f 1"],
            &["SADD s x"],
            &["ZINCRBY z 1 x"],
            &["ZPOPMIN z"],
            &["SETBIT b 800000 1"],
            &["SETRANGE b 5000 text"],
            &["APPEND b text"],
            &["EXPIRE z 1000"],
            &["EXPIRE b 1000"],
            &[&script],
            &["MULTI", "HSET h f 0", "LPUSH l x", "EXEC"],
        ];
        for host in 1..=4 {
            for change in changes {
                let send = |_| {
                    let before = kernel::bytes_sent();
                    let replies = Resp::new(&connect(host)).pipeline(change);
                    assert!(!replies.concat().contains('-'), "{replies:?}");
                    kernel::bytes_sent() - before
                };
                // Now and then, the nodes test their links with large packets.
                let sent = (0..3).map(send).min().unwrap();
                assert!(sent < 50_000, "{change:?} at .{host} has sent {sent} bytes");
            }
        }
    });
}

#[test]
fn a_large_value_that_is_slow_to_copy_holds_up_no_other_key() {
    simulate_seeds(4, |seed| {
        let mut cluster = cluster_of(3, ["", "--data"][seed as usize % 2]);
        let key = key_of("list", [[4, 1, 2, 3], [1, 2, 4, 3]][seed as usize / 2 % 2]);
        fill_list(1, &key, 100);
        cluster.spoil(&[4], &[1, 2, 3], Link::DelaysCalls("read_piece", ms(150)));
        // A change of the list is under way when the new node arrives.
        cluster.spoil(&[1], &[2], Link::DelaysCalls("replicate", ms(100)));
        let stream = connect(1);
        (&stream)
            .write_all(&encode(&format!("RPUSH {key} x")))
            .unwrap();
        next_call("replicate");
        cluster.start_with(4, &format!("-h {}", location(1)));
        let pushed = together(2, |number| {
            if number == 0 {
                assert_others_go_on(&[1, 2, 3], || sleep(ms(15_000)));
                return Vec::new();
            }
            assert_eq!(Resp::new(&stream).receive().unwrap(), ":101");
            (0..4).map(|_| call(2, &format!("RPUSH {key} x"))).collect()
        });
        let length = 101
            + pushed
                .concat()
                .iter()
                .filter(|it| it.starts_with(':'))
                .count();
        cluster.settle();
        assert_nobody_was_removed();
        cluster.kill_with_proof(&[1]);
        cluster.settle();
        let found: usize = call(4, &format!("LLEN {key}"))[1..].parse().unwrap();
        assert!((length..=105).contains(&found), "{found} of {length}");
    });
}

#[test]
fn a_push_that_is_acknowledged_as_a_node_returns_is_on_two_disks() {
    simulate_seeds(4, |seed| {
        let options = format!("{OPTIONS} --data --cluster-size 3");
        let mut cluster = Cluster::of(3, &options);
        let [lost, stopped, returning] = owners("list");
        cluster.kill(returning);
        cluster.settle();
        fill_list(lost, "list", 100);
        cluster.spoil(
            &[returning],
            &[lost],
            Link::DelaysCalls("read_piece", ms([20, 150][seed as usize / 2 % 2])),
        );
        if seed % 2 == 0 {
            cluster.kill(stopped);
        } else {
            cluster.cut_power(stopped);
        }
        let stream = connect(lost);
        (&stream).write_all(&encode("RPUSH list last")).unwrap();
        sleep(ms(500));
        cluster.start(returning);
        // The store may refuse the push, or leave its outcome open, for as long as it has only one copy of the list.
        let (mut client, mut tries, began) = (Resp::new(&stream), 0, now());
        let mut reply = client.receive().unwrap();
        while !reply.starts_with(':') {
            // Until the returning node has joined, the log refuses at once.
            assert!(tries < 20 || now() - began < ms(2_000), "{reply}");
            (reply, tries) = (client.call("RPUSH list last"), tries + 1);
        }
        cluster.kill(lost);
        cluster.start(stopped);
        cluster.settle();
        assert_eq!(call(stopped, "LLEN list"), reply);
    });
}

#[test]
fn a_change_that_begins_early_in_a_join_holds_up_no_other_key() {
    simulate_seeds(2, |seed| {
        let mut cluster = cluster_of(3, ["", "--data"][seed as usize % 2]);
        let key = key_of("list", [1, 2, 4, 3]);
        fill_list(1, &key, 100);
        // With a consensus, the new node counts a recurrence as it joins. The primary hears of that after the change.
        let late = Link::DelaysCalls("rebalance_status", ms(1_000));
        cluster.spoil(&[1], &[2, 3, 4], late);
        cluster.spoil(&[2, 3, 4], &[1], late);
        let placement = || stats(1).unwrap().placement_id;
        let before = placement();
        cluster.start_with(4, &format!("-h {}", location(2)));
        assert!(eventually(ms(10_000), || placement() != before));
        let stream = connect(1);
        (&stream)
            .write_all(&encode(&format!("RPUSH {key} x")))
            .unwrap();
        sleep(ms(50));
        cluster.heal();
        cluster.spoil(&[4], &[1], Link::DelaysCalls("read_piece", ms(150)));
        sleep(ms(1_000));
        assert_others_go_on(&[1, 2, 3], || sleep(ms(10_000)));
        cluster.settle();
        assert_eq!(call(4, &format!("LLEN {key}")), ":101");
    });
}

#[test]
fn a_change_that_waits_for_a_newcomer_ends_although_its_placement_recurs() {
    simulate_seeds(2, |seed| {
        let mut cluster = cluster_of(3, ["", "--data"][seed as usize % 2]);
        let [key, other] = ["list", "other"].map(|name| key_of(name, [1, 2, 4, 3, 5]));
        fill_list(1, &key, 20);
        let begin = |command: String| {
            let stream = connect(1);
            (&stream).write_all(&encode(&command)).unwrap();
            sleep(ms(200));
            stream
        };
        // An earlier write keeps the primary from becoming drained, so the new replica stays a newcomer.
        cluster.spoil(&[1], &[2], NO_REPLICATION);
        let _set = begin(format!("SET {other} x"));
        cluster.start_with(4, &format!("-h {}", location(1)));
        sleep(ms(1_000));
        let push = begin(format!("RPUSH {key} x"));
        cluster.start_with(5, &format!("-h {}", location(1)));
        sleep(ms(1_000));
        cluster.kill_with_proof(&[5]);
        sleep(ms(2_000));
        cluster.heal();
        cluster.settle();
        assert_eq!(Resp::new(&push).receive().unwrap(), ":21");
        cluster.kill_with_proof(&[1]);
        cluster.settle();
        assert_eq!(call(4, &format!("LLEN {key}")), ":21");
    });
}

#[test]
fn a_restart_holds_up_no_other_key_while_a_large_value_is_copied() {
    simulate_seeds(4, |seed| {
        let mut cluster = cluster_of(4, "");
        let [primary, next, third, outsider] = owners("list");
        fill_list(primary, "list", 100);
        let slow = Link::DelaysCalls("read_piece", ms(150));
        cluster.spoil(
            &[primary, outsider],
            &[primary, next, third, outsider],
            slow,
        );
        // The replicas replay the last push, or the next primary makes one. Either waits for the outsider's copy.
        let is_replayed = seed % 2 == 0;
        cluster.spoil(
            &[primary],
            &[next, third],
            Link::DelaysCalls("mark_committed", ms(5_000)),
        );
        assert_eq!(call(primary, "RPUSH list x"), ":101");
        if !is_replayed {
            sleep(ms(6_000));
        }
        cluster.kill_with_proof(&[primary]);
        let stream = connect(next);
        (&stream).write_all(&encode("RPUSH list x")).unwrap();
        sleep(ms(3_000));
        cluster.start_with(primary, &format!("-h {}", location(next)));
        assert_others_go_on(&[next, third], || sleep(ms(8_000)));
        let least = 101 + usize::from(Resp::new(&stream).receive().unwrap() == ":102");
        cluster.heal();
        cluster.settle();
        cluster.kill_with_proof(&[next]);
        cluster.settle();
        let found: usize = call(primary, "LLEN list")[1..].parse().unwrap();
        assert!((least..=102).contains(&found), "{found} of {least}");
    });
}

#[test]
fn a_large_value_that_stays_pending_holds_up_no_key_of_its_batch() {
    simulate(4, || {
        let mut cluster = cluster_of(3, "");
        let [primary, next, third] = owners("list");
        let other = key_of("other", [primary, next, third]);
        fill_list(primary, "list", 100);
        cluster.spoil(
            &[primary],
            &[next, third],
            Link::DelaysCalls("mark_committed", ms(5_000)),
        );
        assert_eq!(call(primary, "RPUSH list x"), ":101");
        // The replicas learn of the end only from the next process, so their replays wait for its copy.
        cluster.kill(primary);
        cluster.spoil(
            &[primary],
            &[next, third],
            Link::DelaysCalls("read_piece", ms(150)),
        );
        cluster.start_with(primary, &format!("-h {}", location(next)));
        sleep(ms(2_000));
        let began = now();
        let writes = [&b"list"[..], other.as_bytes()].map(|key| {
            Write::new(
                key.to_vec(),
                b"new".to_vec(),
                None,
                false,
                None,
                None,
                None,
                None,
            )
        });
        together(2, |number| {
            if number == 0 {
                return drop(cluster::call(primary, |node| {
                    node.write_many(writes.to_vec())
                }));
            }
            assert!(eventually(ms(800), || call(third, &format!("GET {other}")) == "\"new"));
        });
        assert!(now() - began > ms(2_000), "the list has not been pending");
    });
}

#[test]
fn a_change_is_acknowledged_only_when_every_replica_has_the_whole_value() {
    simulate(4, || {
        let cluster = cluster_of(3, "--replicas 2");
        let [primary, replica, other] = owners("list");
        fill_list(primary, "first", 20);
        let source = key_of("source", [primary, other, replica]);
        assert_eq!(call(primary, &format!("RENAME first {source}")), "+OK");
        sleep(ms(15_000));
        cluster.spoil(
            &[replica],
            &[primary],
            Link::DelaysCalls("read_piece", ms(100)),
        );
        assert_eq!(call(primary, &format!("COPY {source} list")), ":1");
        cluster.kill_with_proof(&[primary]);
        cluster.settle();
        assert_eq!(call(other, "LINDEX list -1"), format!("\"{:0100}", 19));
    });
}

#[test]
fn a_node_that_is_no_replica_reads_one_version_although_its_source_dies() {
    simulate(4, || {
        let cluster = cluster_of(4, "");
        let [primary, one, two, outsider] = owners("list");
        fill_list(primary, "list", 50);
        let all = call(primary, "LRANGE list 0 -1");
        cluster.spoil(
            &[outsider],
            &[primary, one, two],
            Link::DelaysCalls("read_chunk", ms(20)),
        );
        together(2, |number| {
            if number == 0 {
                return assert_eq!(call(outsider, "LRANGE list 0 -1"), all);
            }
            let (_, source) = next_call("read_chunk");
            sleep(up_to(40));
            cluster.kill(source);
        });
    });
}

#[test]
fn a_node_that_is_no_replica_copies_a_value_although_a_piece_fails() {
    simulate(4, || {
        let cluster = cluster_of(5, "--replicas 2");
        let [one, two, ..] = owners::<5>("source");
        let mut copies = (0..).map(|number| format!("copy{number}"));
        let is_apart = |key: &String| {
            !owners::<5>(key)[..2]
                .iter()
                .any(|it| [one, two].contains(it))
        };
        let copy = copies.find(is_apart).unwrap();
        let others = &owners::<5>(&copy)[2..];
        let outsider = *others.iter().find(|it| ![one, two].contains(it)).unwrap();
        fill_list(one, "source", 30);
        let command = format!("COPY source {copy} REPLACE");
        cluster.spoil(
            &[outsider],
            &[one, two],
            Link::DelaysCalls("read_piece", ms(50)),
        );
        together(2, |number| {
            if number == 0 {
                return assert!(eventually(ms(30_000), || call(outsider, &command) == ":1"));
            }
            while ![one, two].contains(&next_call("read_piece").1) {}
            cluster.spoil(&[outsider], &[one, two], Link::Breaks(1));
            sleep(ms(300));
            cluster.heal();
        });
        assert_eq!(call(outsider, &format!("LLEN {copy}")), ":30");
    });
}

#[test]
fn a_snapshot_needs_room_only_for_the_replaced_parts_of_a_large_value() {
    simulate(2, || {
        kernel::end_random_delays();
        let cluster = cluster_of(1, "--max-memory 1mb");
        let ring = RingClient::connect(&location(1)).unwrap();
        fill_list(1, "list", 4_000);
        let dump_during = |change: &str| {
            let dumps = together(2, |number| {
                if number == 0 {
                    return Some(bulk::dump(&ring, b"").unwrap().escape_ascii().to_string());
                }
                sleep(ms(300));
                assert!(!call(1, change).starts_with('-'));
                None
            });
            dumps.into_iter().flatten().next().unwrap()
        };
        cluster.spoil(
            &[kernel::host()],
            &[1],
            Link::DelaysCalls("scan", ms(1_200)),
        );
        let lines = dump_during("RPUSH list later");
        assert!(lines.contains("03999") && !lines.contains("later"));
        // The node keeps the dumped version for a while.
        sleep(ms(15_000));
        assert!(!dump_during("LTRIM list 0 9").contains("03999"));
        let restart = "more has been overwritten";
        assert!(crate::story::has_logged(kernel::host(), restart));
    });
}

#[test]
fn a_power_cut_in_the_middle_of_changes_keeps_those_that_were_acknowledged() {
    simulate_seeds(4, |seed| {
        let mut cluster = cluster_of(3, ["--data", DATABASE][seed as usize % 2]);
        fill_list(1, "list", 10);
        let mut length = 10;
        for _ in 0..3 {
            let stream = connect(2);
            let acknowledged = together(2, |number| {
                if number == 0 {
                    sleep(up_to(400));
                    (1..=3).for_each(|host| cluster.cut_power(host));
                    return 0;
                }
                stream.set_read_timeout(Some(ms(1_000))).unwrap();
                let mut redis = Resp::new(&stream);
                let push =
                    |number: &usize| redis.try_call(&format!("RPUSH list {number:0100}")).is_ok();
                (length..).take_while(push).count()
            });
            length += acknowledged.iter().sum::<usize>();
            (1..=3).for_each(|host| cluster.start_with(host, ""));
            cluster.settle();
            let found = call(3, "LRANGE list 0 -1").replace(['[', ']', '"', ','], "");
            length += usize::from(found.split(' ').count() > length);
            assert_eq!(found, items(length, "", "")[1..]);
        }
    });
}

#[test]
fn a_load_replaces_a_large_value_although_its_primary_dies_between_the_pieces() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(4, ["", "--data"][seed as usize % 2]);
        let [primary, .., outsider] = owners::<4>("list");
        fill_list(primary, "list", 30);
        let all = call(primary, "LRANGE list 0 -1");
        let ring = RingClient::connect(&location(outsider)).unwrap();
        let lines = bulk::dump(&ring, b"").unwrap();
        assert_eq!(call(primary, "LTRIM list 0 9"), "+OK");
        together(2, |number| {
            if number == 0 {
                return bulk::load(&ring, &lines[..]).unwrap();
            }
            next_call(["write_piece", "write_link"][seed as usize / 2 % 2]);
            sleep(up_to(5));
            cluster.kill(primary);
        });
        cluster.settle();
        assert_eq!(call(outsider, "LRANGE list 0 -1"), all);
    });
}

#[test]
fn a_full_collection_warns_first_and_still_shrinks() {
    simulate(2, || {
        let _cluster = cluster_of(4, "--max-value 10000");
        let [primary, .., outsider] = owners::<4>("list");
        let warnings = || stats(primary).unwrap().size_warnings.unwrap_or_default();
        fill_list(outsider, "list", 70);
        assert!(warnings().is_empty());
        let push = |host| call(host, &format!("RPUSH list{}", items(20, "", "")));
        assert_eq!(push(primary), ":90");
        assert!(warnings()[0].contains("list"), "{:?}", warnings());
        for host in [primary, outsider] {
            let reply = push(host);
            assert!(
                reply.starts_with("-ERR") && reply.contains("--max-value"),
                "{reply}"
            );
        }
        assert_eq!(call(outsider, "LTRIM list 30 -1"), "+OK");
        assert!(warnings().is_empty());
    });
}
