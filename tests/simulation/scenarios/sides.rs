//! Tests the sides of a network partition. Once the partition has healed, every key must hold its last
//! acknowledged write.

use std::time::Duration;

use log::info;
use thrifty_p2p::diststore::{Copy, TStoreSyncClient};
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::testing::protocol::next_version;

use crate::cluster::{Cluster, call, client, location};
use crate::judge::{Judge, value_of};
use crate::kernel::{Host, Link, any, below, eventually, ms, now, one_in, sleep, up_to};
use crate::linearizable::Kind;
use crate::long::amount;
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_REPLICATION, RESEND_TIME, Scene, next_call, owners};
use crate::workload::{CLIENTS, Workload};

/// After this time, each side has declared the other side down.
pub const DETECTION: Duration = ms(9_000);
pub const HOUR: Duration = ms(3_600_000);

/// A node has stopped retrying a write after this time.
const RETRY_TIME: Duration = ms(10_500);

fn ring_size(host: Host) -> usize {
    call(host, |node| node.get_all()).unwrap().len()
}

#[test]
fn a_side_without_writers_does_not_expire_a_value_that_the_other_side_has_kept() {
    simulate_seeds(6, |seed| {
        let (scene, hosts) = Scene::of::<3>("");
        let (alone, key) = (any(&hosts), scene.key.as_bytes());
        let other = client(hosts.into_iter().find(|host| *host != alone).unwrap());
        other.put_expiring(key, b"old", ms(15_000), None).unwrap();
        scene.split(&[alone], Link::Drops);
        sleep(DETECTION);
        let kept = if seed % 2 == 0 {
            assert!(other.touch(key, Some(HOUR)).unwrap());
            b"old"
        } else {
            other.put(key, b"new").unwrap();
            b"new"
        };
        sleep(ms(6_010));
        // Neither a read nor a touch that finds no value is a client's write.
        match seed / 2 % 3 {
            0 => sleep(ms(5_000)),
            1 => assert!(!matches!(client(alone).get(key), Ok(Some(_)))),
            _ => assert!(!matches!(client(alone).touch(key, None), Ok(true))),
        }
        scene.heal();
        scene.settle();
        assert_eq!(client(alone).get(key).unwrap().unwrap(), kept);
    });
}

#[test]
fn the_keys_of_a_side_that_has_not_noticed_a_partition_are_not_missing_afterwards() {
    simulate(4, || {
        let (scene, [one, two, alone]) = Scene::of("--replicas 2");
        // The two replicas hang, so they declare nobody down.
        scene.stop(one);
        scene.stop(two);
        sleep(DETECTION);
        scene.spoil(&[alone], &[one, two], Link::DelaysCalls("pull", ms(900)));
        scene.resume(one);
        scene.resume(two);
        for _ in 0..100 {
            sleep(ms(20));
            scene.begin(&[any(&[one, two])], Judge::read);
        }
        scene.finish();
    });
}

#[test]
fn a_forwarded_write_that_was_stuck_in_a_partition_does_not_run_again_when_it_heals() {
    simulate(4, || {
        let (scene, [primary, one, _]) = Scene::of("");
        assert!(scene.put(one));
        scene.split(&[primary], Link::Drops);
        // Two waiting calls make each side declare the other side down, while the write is still unsent.
        scene.begin(&[primary], |_, client, _| client.put(b"alone", b""));
        scene.begin(&[one], Judge::read);
        sleep(ms(1_500));
        assert!(scene.put(one));
        assert!(scene.put(one));
        sleep(ms(2_000));
        // Packets now reach the primary, but it does not learn yet that it was declared down.
        scene.spoil(&[one], &[primary], Link::Delays(ms(0)));
        sleep(ms(4_000));
        scene.finish();
    });
}

#[test]
fn a_replica_keeps_to_its_memory_limit_while_a_member_is_out_of_reach() {
    simulate(1, || {
        let mut cluster = Cluster::of(2, "");
        cluster.start_with(3, &format!("-h {} --max-memory 100000", location(1)));
        cluster.settle();
        client(1).put(b"lock", b"one").unwrap();
        cluster.cut_power(2);
        sleep(DETECTION);
        let put = |nth: &usize| client(1).put(format!("key{nth}").as_bytes(), &[0; 10_000]);
        let stored = (0..50).filter(|nth| put(nth).is_ok()).count();
        assert!((9..=10).contains(&stored), "{stored} values are stored");
        client(1).put(b"lock", b"two").unwrap();
    });
}

#[test]
fn a_value_is_not_missing_while_a_dead_primarys_renewal_can_still_take_effect() {
    simulate(2, || {
        let (scene, [dies, next, last]) = Scene::of("");
        let key = scene.key.as_bytes();
        let ttl = ms(200);
        client(dies).put_expiring(key, b"1", ttl, None).unwrap();
        scene.write_neighbor(dies);
        scene.spoil(&[dies, last], &[next], NO_REPLICATION);
        scene.begin(&[dies], |_, client, key| client.touch(key.as_bytes(), None));
        next_call("replicate");
        sleep(ms(100));
        scene.kill(dies);
        sleep(ms(6_000));
        let first = client(next).get(key);
        scene.heal();
        sleep(RESEND_TIME);
        scene.settle();
        let second = client(next).get(key).unwrap();
        assert!(
            !matches!(first, Ok(None)) || second.is_none(),
            "the value has come back"
        );
    });
}

#[test]
fn a_touch_that_is_retried_across_a_partition_does_not_delete_a_value_of_the_other_side() {
    simulate(2, || {
        let (scene, [primary, _, alone]) = Scene::of("");
        let key = scene.key.as_bytes();
        client(alone)
            .put_expiring(key, b"1", ms(500), None)
            .unwrap();
        scene.split(&[alone], Link::Drops);
        scene.begin(&[alone], |_, client, key| {
            client.touch(key.as_bytes(), None)
        });
        client(primary).put(key, b"2").unwrap();
        scene.wait_for_calls();
        scene.heal();
        scene.settle();
        assert_eq!(client(alone).get(key).unwrap().unwrap(), b"2");
    });
}

#[test]
fn an_expiry_cancels_a_renewal_that_only_a_hanging_replica_holds() {
    long_test!();
    simulate(1, || {
        let (scene, [dies, next, hangs, ..]) = Scene::of::<5>("");
        let key = scene.key.as_bytes();
        client(dies).put_expiring(key, b"1", ms(200), None).unwrap();
        scene.write_neighbor(dies);
        scene.spoil(&[dies], &[next], NO_REPLICATION);
        scene.begin(&[dies], |_, client, key| client.touch(key.as_bytes(), None));
        next_call("replicate");
        sleep(ms(100));
        scene.stop(hangs);
        scene.kill(dies);
        sleep(DETECTION);
        assert_eq!(client(next).get(key).unwrap(), None);
        scene.resume(hangs);
        sleep(ms(3_000));
        scene.settle();
        assert_eq!(client(next).get(key).unwrap(), None);
    });
}

#[test]
fn a_missing_key_can_be_touched_although_one_replica_still_has_its_tombstone() {
    simulate(1, || {
        let (_scene, [primary, _, keeps]) = Scene::of("");
        let key = (0..)
            .map(|nth| format!("deleted{nth}"))
            .find(|key| owners::<3>(key)[0] == primary)
            .unwrap();
        // Replicas drop a tombstone at different times. This call leaves one at a single replica.
        let tombstone = Copy {
            key: Some(key.clone().into()),
            version: Some(next_version(1_000, 0, 0)),
            ..Copy::new(
                None, None, 0, 0, None, false, false, false, false, None, None, None, None, None,
            )
        };
        let sent = call(keeps, |node| {
            let mut members = node.topology()?.members.unwrap().into_iter();
            let sender = members.find(|it| it.location == Some((&location(primary)).into()));
            node.replicate(sender.unwrap(), vec![tombstone], 0, 1)
        });
        assert_eq!(sent.unwrap().rejections, Some(Vec::new()));
        assert!(!client(primary).touch(key.as_bytes(), None).unwrap());
    });
}

/// A cluster under load, whose judged clients are all on one side of each partition.
struct Sides {
    cluster: Cluster,
    workload: Workload,
    /// The nodes that the clients can reach.
    near: Vec<Host>,
    far: Vec<Host>,
}

impl Sides {
    fn start(nodes: Host, options: &str) -> Sides {
        let cluster = Cluster::of(nodes, options);
        let workload = Workload::start(&cluster, Duration::ZERO);
        Sides {
            near: cluster.running(),
            far: Vec::new(),
            cluster,
            workload,
        }
    }

    /// Puts any nodes on the far side, and cuts the clients off from them.
    fn choose_sides(&mut self) {
        (self.near, self.far) = (self.cluster.running(), Vec::new());
        for _ in 0..=below(self.near.len() - 1) {
            self.far.push(self.near.swap_remove(below(self.near.len())));
        }
        info!("the clients stay with {:?}", self.near);
        self.workload.use_nodes(&self.near);
        self.keep_clients_near();
        // A call that a far node is still working on would be a client's write on that side.
        sleep(RETRY_TIME);
    }

    fn keep_clients_near(&self) {
        self.cluster.spoil(&CLIENTS, &self.far, Link::Rejects);
        self.cluster.spoil(&self.far, &CLIENTS, Link::Rejects);
    }

    /// Writes values that expire during the partition, unless the near side renews or replaces them first.
    fn start_sessions(&self) {
        for _ in 0..6 {
            let near = any(&self.near);
            self.workload.spawn(any(&CLIENTS), move |workload| {
                let (ttl, pause) = (ms(6_000) + up_to(8_000), ms(1_000) + up_to(8_000));
                if one_in(2) {
                    _ = workload.judge().put_and_renew(&client(near), ttl, pause);
                    return;
                }
                let (judge, client) = (workload.judge(), client(near));
                let key = format!("replaced{}", judge.new_value());
                _ = judge.put_expiring(&client, &key, ttl, ms(5));
                sleep(pause);
                _ = judge.put(&client, &key);
            });
        }
        sleep(ms(100));
    }

    /// Uses the far side as a client that writes only keys of its own. Its reads may be stale, but they must not
    /// harm the keys of the near side.
    fn visit_far_side(&self) {
        let (judge, visitor) = (self.workload.judge(), client(any(&self.far)));
        for key in judge.keys() {
            if key.starts_with("re") && one_in(2) && visitor.get(key.as_bytes()).is_err() {
                break;
            }
        }
        // The judge learns of this key only at the end, because the near side would list it as missing.
        let (start, value) = (now(), judge.new_value());
        let key = format!("far{value}");
        if visitor
            .put(key.as_bytes(), value.to_string().as_bytes())
            .is_ok()
        {
            self.cluster.heal();
            self.keep_clients_near();
            self.cluster.settle();
            let found = value_of(&visitor.get(key.as_bytes()).unwrap());
            assert_eq!(found, Some(value), "{key} is lost");
            judge.record(&key, start, Kind::Write(value), true);
        }
    }

    /// Cuts the far side off, or lets it crash, and repairs that later.
    fn run_episode(&mut self) {
        self.choose_sides();
        self.start_sessions();
        self.workload.rush();
        sleep(up_to(20));
        let crashes = self.cluster.has_disks() && one_in(3);
        if crashes {
            self.far.iter().for_each(|host| self.cluster.kill(*host));
        } else {
            let link = any(&[Link::Drops, Link::Rejects]);
            self.cluster.split(&self.far, link);
        }
        for _ in 0..=below(4) {
            sleep(up_to(8_000));
            self.workload.rush();
        }
        // A near node that still counted on a far primary would forward writes to it when the links heal.
        let has_noticed = |host: &Host| ring_size(*host) <= self.near.len();
        assert!(eventually(ms(60_000), || self.near.iter().all(has_noticed)));
        if crashes {
            for host in self.far.clone() {
                self.cluster.start(host);
                self.workload.rush();
                sleep(up_to(any(&[10, 2_000])));
            }
        } else if one_in(2) {
            self.visit_far_side();
        }
        self.cluster.heal();
        self.keep_clients_near();
        self.cluster.settle();
        self.cluster.heal();
    }
}

#[test]
fn promises_hold_while_the_clients_are_on_one_side_of_a_partition() {
    long_test!();
    simulate_seeds(amount(2, 8), |seed| {
        let (nodes, replicas) = (any(&[3, 4, 5]), any(&[2, 3]));
        let options = format!(
            "--replicas {replicas} {}",
            ["", "--data"][seed as usize % 2]
        );
        let mut sides = Sides::start(nodes, &options);
        for _ in 0..2 {
            sides.run_episode();
        }
        sides.workload.finish(&sides.cluster);
    });
}
