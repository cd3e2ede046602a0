//! Tests in which order the waiters of a lock are served, and what that costs.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thrifty_p2p::client::{Lock, RingClient};

use crate::cluster::{Cluster, location};
use crate::kernel::{
    self, Host, Link, ProcessId, any, eventually, ms, now, sleep, wait_for_call,
    without_late_packets,
};
use crate::lockers::{LOCK, Lockers};
use crate::run::simulate;
use crate::scene::owners;

const WAITERS: Host = 101;

/// A cluster of three nodes, with a lock that the test holds at first.
struct Queue {
    cluster: Cluster,
    primary: Host,
    peer: Host,
    gate: Option<Lock>,
    lockers: Arc<Lockers>,
    /// The numbers of the waiters that have had the lock.
    served: Arc<Mutex<Vec<usize>>>,
}

impl Queue {
    fn new(options: &str) -> Queue {
        let cluster = Cluster::of(3, options);
        let [primary, peer] = owners(str::from_utf8(LOCK).unwrap());
        let store = RingClient::connect(&location(peer)).unwrap();
        let gate = Some(store.lock(LOCK, Lock::DEFAULT_TTL).unwrap());
        Queue {
            cluster,
            primary,
            peer,
            gate,
            lockers: Arc::default(),
            served: Arc::default(),
        }
    }

    /// Starts a waiter for each number, one after another. Each takes the lock so many `times`.
    fn add(&self, numbers: Range<usize>, times: usize) -> Vec<ProcessId> {
        let start = |number| {
            let (lockers, served, peer) = (
                self.lockers.clone(),
                self.served.clone(),
                location(self.peer),
            );
            let waiter = kernel::start(WAITERS, move || {
                let store = RingClient::connect(&peer).unwrap();
                for _ in 0..times {
                    let lock = store.lock(LOCK, Lock::DEFAULT_TTL).unwrap();
                    served.lock().push(number);
                    assert!(lockers.hold(lock, ms(any(&[0, 10]))));
                }
            });
            sleep(ms(400));
            waiter
        };
        numbers.map(start).collect()
    }

    /// Releases the lock, and waits until it has been taken `count` times. Returns how long that took.
    fn serve(&mut self, count: usize) -> Duration {
        let began = now();
        self.gate = None;
        assert!(eventually(ms(60_000), || self.served.lock().len() == count));
        self.lockers.check();
        now() - began
    }

    /// A waiter whose turn comes between two of its long polls is overtaken.
    fn assert_roughly_in_order(&self) {
        let served = self.served.lock();
        let is_near = |(place, number): (usize, &usize)| place.abs_diff(*number) <= 2;
        assert!(served.iter().enumerate().all(is_near), "{served:?}");
    }
}

#[test]
fn each_waiter_writes_only_when_it_is_next() {
    simulate(2, || {
        without_late_packets(|| {
            let mut queue = Queue::new("");
            queue.add(0..30, 1);
            queue.gate = None;
            let mut calls = 0;
            while wait_for_call("write_as_primary", ms(200)).is_some() {
                calls += 1;
            }
            // A waiter asks for the primary's clock, takes the lock and releases it.
            assert!((2 * 30..=3 * 30).contains(&calls), "{calls}");
            queue.serve(30);
            queue.assert_roughly_in_order();
        })
    });
}

#[test]
fn waiters_keep_their_order_across_a_failover() {
    simulate(3, || {
        without_late_packets(|| {
            let mut queue = Queue::new("");
            queue.add(0..20, 1);
            any(&[Cluster::kill, Cluster::cut_power, Cluster::stop])(&queue.cluster, queue.primary);
            sleep(ms(18_000));
            queue.serve(20);
            queue.assert_roughly_in_order();
        })
    });
}

#[test]
fn waiters_that_cannot_reach_the_primary_queue_through_another_node() {
    simulate(2, || {
        without_late_packets(|| {
            let mut queue = Queue::new("");
            queue
                .cluster
                .spoil(&[WAITERS], &[queue.primary], Link::Rejects);
            queue.add(0..20, 1);
            queue.serve(20);
            queue.assert_roughly_in_order();
        })
    });
}

#[test]
fn a_holder_that_comes_back_at_once_does_not_overtake_a_distant_waiter() {
    simulate(2, || {
        without_late_packets(|| {
            let mut queue = Queue::new("");
            queue
                .cluster
                .spoil(&[WAITERS], &[queue.primary], Link::Delays(ms(20)));
            queue.add(0..1, 1);
            let store = RingClient::connect(&location(queue.peer)).unwrap();
            queue.gate = None;
            let _again = store.lock(LOCK, Lock::DEFAULT_TTL).unwrap();
            assert_eq!(*queue.served.lock(), [0]);
        })
    });
}

#[test]
fn waiters_that_were_killed_delay_nobody() {
    simulate(2, || {
        without_late_packets(|| {
            let mut queue = Queue::new("");
            queue
                .add(0..11, 1)
                .into_iter()
                .take(10)
                .for_each(kernel::kill);
            let time = queue.serve(1);
            assert!(time < ms(200), "{time:?}");
        })
    });
}

#[test]
fn many_waiters_that_hang_delay_the_next_one_only_briefly() {
    simulate(2, || {
        without_late_packets(|| {
            let mut queue = Queue::new("");
            queue
                .add(0..31, 1)
                .into_iter()
                .take(30)
                .for_each(kernel::stop);
            let time = queue.serve(1);
            assert!(time < ms(1_500), "{time:?}");
        })
    });
}

#[test]
fn waiters_beyond_the_limit_on_watchers_keep_trying() {
    simulate(2, || {
        let mut queue = Queue::new("--max-connections 60");
        queue.add(0..40, 2);
        queue.serve(80);
    });
}

#[test]
fn more_waiters_than_their_host_may_have_connections_wait_calmly() {
    long_test!();
    simulate(2, || {
        let mut queue = Queue::new("--max-connections-per-ip 20");
        queue.add(0..70, 1);
        // Each waiter without a place calls about once a second.
        let began = now();
        for _ in 0..200 {
            wait_for_call("wait_for_lock", ms(5_000)).unwrap();
        }
        assert!(now() - began > ms(2_000), "{:?}", now() - began);
        queue.serve(70);
    });
}
