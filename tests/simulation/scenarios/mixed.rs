//! Tests clusters of our nodes and legacy nodes that go through one change at a time. Afterwards, every node
//! must answer for every key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::hash_ring::HashRing;
use thrifty_p2p::location::Location;
use thrifty_p2p::locator::TLocatorSyncClient;

use super::original::Original;
use crate::cluster::{Cluster, call, client, location};
use crate::kernel::{self, Host, Link, any, below, eventually, ms, now, one_in, sleep, up_to};
use crate::run::simulate_seeds;
use crate::scene::{CLIENT, owners};
use crate::story::has_logged;

/// How long it may take until all is right again.
const BOUND: Duration = ms(5_000);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    /// So many at once.
    OursJoin(usize),
    OriginalsJoin(usize),
    /// So many at most, one after another.
    OursLeave(usize),
    OriginalsLeave(usize),
    OursIsKilled,
    OriginalIsKilled,
    OriginalRestarts,
    OriginalHangs,
}

const EVENTS: [Event; 12] = [
    Event::OursLeave(usize::MAX),
    Event::OursJoin(1),
    Event::OursJoin(2),
    Event::OriginalsJoin(1),
    Event::OriginalsJoin(2),
    Event::OursLeave(1),
    Event::OriginalsLeave(1),
    Event::OriginalsLeave(usize::MAX),
    Event::OursIsKilled,
    Event::OriginalIsKilled,
    Event::OriginalRestarts,
    Event::OriginalHangs,
];

/// The value of each key, empty after a deletion, and the original that alone holds it.
type Expected = Arc<Mutex<BTreeMap<String, (String, Option<Location>)>>>;

struct Mixed {
    ours: Cluster,
    originals: Vec<Original>,
    /// The host of the next original.
    next: Host,
    /// Hosts whose node may have been declared down.
    disturbed: Vec<Host>,
    expected: Expected,
}

/// Writes or deletes a key at one of our nodes. Returns whether the write was acknowledged.
fn change(expected: &Expected, host: Host, key: String) -> bool {
    let value = any(&["", "a", "b", "c"]).repeat(1 + below(9));
    let done = match value.is_empty() {
        true => client(host).delete(key.as_bytes()).map(drop),
        false => client(host).put(key.as_bytes(), value.as_bytes()),
    };
    log::debug!("{key} = {value:?}: {done:?}");
    match done {
        Ok(()) => expected.lock().unwrap().insert(key, (value, None)),
        Err(_) => expected.lock().unwrap().remove(&key),
    };
    done.is_ok()
}

impl Mixed {
    fn hosts(&self) -> Vec<Host> {
        let originals = self.originals.iter().map(|original| original.host);
        originals.chain(self.ours.running()).collect()
    }

    fn join(&mut self, is_ours: bool, count: usize) {
        let peer = (!self.hosts().is_empty()).then(|| any(&self.hosts()));
        for _ in 0..count {
            if is_ours {
                let option = peer.map_or("--bootstrap".into(), |it| format!("-h {}", location(it)));
                self.ours.start_with(self.ours.new_host(), &option);
            } else {
                self.originals.push(Original::start(self.next, peer));
                self.next += 1;
            }
        }
        sleep(ms(700));
    }

    /// Stores some keys through every node.
    fn prime(&self) {
        let ring: HashRing<Location> = self.hosts().into_iter().map(location).collect();
        for (number, host) in (0..24).zip(self.hosts().into_iter().cycle()) {
            if self.ours.running().contains(&host) {
                assert!(change(&self.expected, host, format!("written {number}")));
                continue;
            }
            let key = format!("put {number}");
            call(host, |node| node.put(key.clone().into(), b"value".into())).unwrap();
            let put = ("value".into(), ring.owner(key.as_bytes()).cloned());
            self.expected.lock().unwrap().insert(key, put);
        }
        // A put has no reply.
        sleep(ms(2_000));
    }

    /// Originals alone do not always agree, and what only one of ours has dies with it.
    fn bears(&self, event: Event) -> bool {
        let ours = self.ours.running().len();
        match event {
            Event::OursJoin(_) => true,
            Event::OriginalsJoin(_) => ours > 0,
            Event::OursIsKilled => ours > 1,
            _ => ours > 0 && !self.originals.is_empty(),
        }
    }

    fn happen(&mut self, event: Event) {
        let ours = self.ours.running();
        match event {
            Event::OursJoin(count) => self.join(true, count),
            Event::OriginalsJoin(count) => self.join(false, count),
            Event::OursLeave(count) => ours.iter().take(count).for_each(|it| self.ours.leave(*it)),
            Event::OriginalsLeave(count) => {
                let leaving = self.originals.drain(..count.min(self.originals.len()));
                leaving.for_each(Original::leave);
            }
            // The survivor of two needs proof of the exit.
            Event::OursIsKilled if ours.len() == 2 => self.ours.kill_with_proof(&ours[..1]),
            Event::OursIsKilled => self.ours.kill(ours[0]),
            Event::OriginalIsKilled | Event::OriginalRestarts => {
                let Original { host, process, .. } = self.originals.remove(0);
                kernel::kill(process);
                let lost = Some(location(host));
                self.expected.lock().unwrap().retain(|_, it| it.1 != lost);
                if event == Event::OriginalRestarts {
                    self.originals
                        .push(Original::start(host, Some(any(&self.hosts()))));
                    self.disturbed.push(host);
                }
            }
            Event::OriginalHangs => self.hang(ours[0]),
        }
    }

    /// Lets an original hang until it is down. Reads wait little for it, and not when it is suspected.
    fn hang(&mut self, at: Host) {
        self.disturbed.push(self.originals[0].host);
        kernel::stop(self.originals[0].process);
        for number in 0..24 {
            let (key, began) = (format!("written {number}"), now());
            client(at).get(key.as_bytes()).unwrap();
            assert!(now() - began < ms(if number < 12 { 1_200 } else { 500 }));
            assert!(change(&self.expected, at, key));
            sleep(ms(300));
        }
        kernel::resume(self.originals[0].process);
    }

    /// Lets it happen, half of the time beside writes at the node of ours that is the last to leave.
    fn step(&mut self, event: Event) {
        self.prime();
        self.check();
        log::info!("{event:?}");
        let (ours, expected) = (self.ours.running(), self.expected.clone());
        let may_refuse = matches!(event, Event::OursLeave(count) if count >= ours.len());
        if let Some(&host) = ours.last().filter(|_| one_in(2)) {
            kernel::start(CLIENT, move || {
                for round in 0..40 {
                    if !change(&expected, host, format!("load {}", round % 12)) {
                        return assert!(may_refuse, "a write is refused");
                    }
                    _ = call(host, |node| {
                        node.put(vec![round as u8 % 5], b"noise".into())
                    });
                    sleep(up_to(1 + 2 * round));
                }
            });
        } else {
            drop(expected);
        }
        self.happen(event);
        assert!(eventually(ms(30_000), || Arc::strong_count(&self.expected) == 1));
        self.check();
    }

    /// The first wrong answer of a node.
    fn wrong_at(&self, host: Host) -> Option<String> {
        let ring = call(host, |node| node.get_all()).unwrap_or_default();
        let ring: BTreeSet<Location> = ring.iter().flat_map(TryInto::try_into).collect();
        if ring != self.hosts().into_iter().map(location).collect() {
            return Some(format!("the ring {ring:?}"));
        }
        let mut expected = self.expected.lock().unwrap().clone().into_iter();
        expected.find_map(|(key, (value, _))| {
            let found = call(host, |node| node.get(key.clone().into()));
            let is_right = found.as_ref().is_ok_and(|it| it == value.as_bytes());
            (!is_right).then(|| format!("{found:?} for {key}, not {value:?}"))
        })
    }

    fn check(&self) {
        let deadline = now() + BOUND;
        for host in self.hosts() {
            while let Some(wrong) = self.wrong_at(host) {
                assert!(now() < deadline, ".{host} has {wrong}");
                sleep(ms(250));
            }
            let down = format!("removed {}: it is down", location(host));
            let is_down = self.ours.running().iter().any(|at| has_logged(*at, &down));
            assert!(!is_down || self.disturbed.contains(&host), "{down}");
        }
    }
}

#[test]
fn every_key_is_read_through_every_node_whatever_happens() {
    simulate_seeds(crate::long::amount(2, 48), |seed| {
        let mut mixed = Mixed {
            ours: Cluster::new(""),
            originals: Vec::new(),
            next: 50,
            disturbed: Vec::new(),
            expected: Expected::default(),
        };
        for is_ours in any(&[[true, false], [false, true]]) {
            (0..=below(3)).for_each(|_| mixed.join(is_ours, 1));
        }
        mixed.check();
        for event in [EVENTS[seed as usize % 12], any(&EVENTS), any(&EVENTS)] {
            mixed.step(if mixed.bears(event) {
                event
            } else {
                Event::OursJoin(1)
            });
        }
    });
}

#[test]
fn the_last_node_hands_over_a_key_whose_write_waits_for_a_dead_replica() {
    simulate_seeds(4, |seed| {
        let (cluster, key) = (Cluster::of(2, ""), format!("key{seed}"));
        let [primary, other] = owners(&key);
        let original = Original::start(50, Some(primary));
        sleep(BOUND);
        client(primary).put(key.as_bytes(), b"old").unwrap();

        // Only the original sees the exit. It has one thread, which would wait forever on a dead connection.
        cluster.spoil(&[other], &[primary], Link::Drops);
        cluster.kill(other);
        let written = key.clone();
        kernel::start(CLIENT, move || {
            _ = client(primary).put(written.as_bytes(), b"new")
        });
        sleep(ms(500));
        cluster.interrupt(primary);
        cluster.kill_with_proof(&[other]);
        assert_eq!(cluster.wait_for_end(primary), 0);

        let found = call(original.host, |node| node.get(key.clone().into())).unwrap();
        assert!(found == b"old" || found == b"new", "{found:?}");
    });
}
