//! Tests locks whose holder crashes, sleeps or is cut off, and locks whose replicas are slow or fail.

use std::sync::Arc;
use std::time::Duration;

use thrifty_p2p::client::{Lock, RingClient};
use thrifty_p2p::testing::parallel_map;

use crate::cluster::{Cluster, client, location};
use crate::kernel::{
    self, Host, Link, ProcessId, any, eventually, ms, now, sleep, up_to, wait_for_call,
};
use crate::lockers::{Holding, LOCK, Lockers};
use crate::run::simulate;
use crate::scene::owners;

const NODES: [Host; 3] = [1, 2, 3];
const HOLDER: Host = 101;
const WAITER: Host = 102;
const TTL: Duration = ms(3_000);
const FOREVER: Duration = ms(600_000);

/// A cluster of three nodes, and the contenders for one lock.
struct Contest {
    cluster: Cluster,
    lockers: Arc<Lockers>,
    primary: Host,
    others: [Host; 2],
}

impl Contest {
    fn new() -> Contest {
        let [primary, others @ ..] = owners::<3>(str::from_utf8(LOCK).unwrap());
        let cluster = Cluster::of(3, "");
        Contest {
            cluster,
            lockers: Arc::default(),
            primary,
            others,
        }
    }

    /// Starts a process that takes the lock and passes it to `then`.
    fn contend(
        &self,
        host: Host,
        ttl: Duration,
        then: impl FnOnce(&Lockers, Lock) + Send + 'static,
    ) -> ProcessId {
        let (lockers, peer) = (self.lockers.clone(), location(self.others[0]));
        kernel::start(host, move || {
            let store = RingClient::connect(&peer).unwrap();
            then(&lockers, store.lock(LOCK, ttl).unwrap());
        })
    }

    /// Starts a holder, and waits until it has the lock. At the end of `time` it must still have it if `keeps`
    /// is true, and must have lost it otherwise.
    fn start_holder(&self, ttl: Duration, time: Duration, keeps: bool) -> ProcessId {
        let hold = move |lockers: &Lockers, lock| assert_eq!(lockers.hold(lock, time), keeps);
        let holder = self.contend(HOLDER, ttl, hold);
        assert!(eventually(ms(5_000), || client(1)
            .get(LOCK)
            .unwrap()
            .is_some()));
        sleep(ms(100));
        holder
    }

    fn start_waiter(&self) {
        self.contend(WAITER, TTL, |lockers, lock| {
            assert!(lockers.hold(lock, ms(100)))
        });
    }

    /// Lets an outage last until every call has failed, and checks that the key is deleted soon after its end.
    fn frees_the_lock_when_healed(&self) {
        let is_free = || client(1).get(LOCK).unwrap().is_none();
        sleep(ms(40_000));
        assert!(!is_free());
        self.cluster.heal();
        assert!(eventually(ms(10_000), is_free));
    }

    /// Waits for the contenders to exit, lets the judge check them, and returns their holdings.
    fn finish<const N: usize>(&self) -> [Holding; N] {
        let have_exited = || Arc::strong_count(&self.lockers) == 1;
        assert!(
            eventually(ms(90_000), have_exited),
            "a contender does not exit"
        );
        self.lockers.check().try_into().unwrap()
    }
}

#[test]
fn a_lock_renews_itself_and_passes_to_a_waiter_at_once() {
    simulate(2, || {
        let contest = Contest::new();
        contest.start_holder(TTL, 3 * TTL, true);
        contest.start_waiter();
        let [first, second] = contest.finish();
        assert!(second.from - first.until < ms(300), "{first:?} {second:?}");
    });
}

#[test]
fn a_waiter_for_a_lock_does_not_poll() {
    simulate(1, || {
        let contest = Contest::new();
        contest.start_holder(ms(600_000), ms(5_000), true);
        contest.start_waiter();
        sleep(ms(1_000));
        for method in ["wait_for_lock", "write_as_primary", "fetch"] {
            assert_eq!(wait_for_call(method, ms(1_000)), None, "{method}");
        }
        contest.finish::<2>();
    });
}

#[test]
fn a_holder_that_is_cut_off_gives_up_well_before_the_next_one_starts() {
    simulate(3, || {
        let contest = Contest::new();
        contest.start_holder(TTL, FOREVER, false);
        contest.start_waiter();
        sleep(up_to(2_000));
        contest
            .cluster
            .spoil(&[HOLDER], &NODES, any(&[Link::Drops, Link::Rejects]));
        let [first, second] = contest.finish();
        // The simulated clocks agree, so the whole margin for clock errors must be left.
        assert!(second.from - first.until > ms(450), "{first:?} {second:?}");
    });
}

#[test]
fn a_holder_on_the_small_side_of_a_partition_loses_its_lock_in_time() {
    simulate(3, || {
        let contest = Contest::new();
        contest.start_holder(ms(any(&[1_000, 9_000])), FOREVER, false);
        contest.start_waiter();
        sleep(up_to(2_000));
        let (small, [one, other]) = ([contest.primary, HOLDER], contest.others);
        let (large, link) = ([one, other, WAITER], any(&[Link::Drops, Link::Rejects]));
        contest.cluster.spoil(&small, &large, link);
        contest.cluster.spoil(&large, &small, link);
        contest.finish::<2>();
    });
}

#[test]
fn a_lock_whose_grant_arrives_late_still_ends_before_its_key_expires() {
    simulate(2, || {
        let contest = Contest::new();
        let slow = Link::DelaysCalls("replicate", ms(900));
        contest
            .cluster
            .spoil(&[contest.primary], &contest.others, slow);
        let holder = contest.contend(HOLDER, TTL, |lockers, lock| {
            // The process is cut off before its first renewal is complete.
            NODES
                .iter()
                .for_each(|node| kernel::set_link(HOLDER, *node, Link::Drops));
            lockers.hold_and_crash(lock, Duration::ZERO);
        });
        assert!(eventually(ms(5_000), || kernel::status(holder).is_some()));
        contest.cluster.heal();
        // A renewal that is still on its way would postpone the expiry.
        contest.cluster.spoil(&[HOLDER], &NODES, Link::Drops);
        contest.start_waiter();
        contest.finish::<2>();
    });
}

#[test]
fn a_lock_that_is_taken_during_a_failover_has_most_of_its_time_left() {
    simulate(2, || {
        let contest = Contest::new();
        contest.contend(HOLDER, TTL, |lockers, lock| {
            assert!(lock.time_left() > TTL / 4, "{lock:?}");
            assert!(lockers.hold(lock, TTL));
        });
        wait_for_call("write_as_primary", ms(5_000)).unwrap();
        contest.cluster.stop(contest.others[1]);
        contest.finish::<1>();
    });
}

#[test]
fn a_lock_and_its_waiter_outlast_the_failure_of_the_primary() {
    simulate(3, || {
        let contest = Contest::new();
        contest.start_holder(Lock::DEFAULT_TTL, ms(40_000), true);
        contest.start_waiter();
        wait_for_call("replicate", ms(10_000)).unwrap();
        sleep(up_to(2));
        any(&[Cluster::kill, Cluster::cut_power, Cluster::stop])(&contest.cluster, contest.primary);
        contest.finish::<2>();
    });
}

#[test]
fn a_holder_keeps_its_lock_if_only_the_version_changes() {
    simulate(2, || {
        let contest = Contest::new();
        // The first change comes before a renewal, and the second one before the release.
        contest.start_holder(ms(12_000), ms(3_500), true);
        for _ in 0..2 {
            // This is what a rollback does.
            let value = client(1).get(LOCK).unwrap().unwrap();
            client(1)
                .put_expiring(LOCK, &value, ms(12_000), None)
                .unwrap();
            sleep(ms(2_500));
        }
        contest.finish::<1>();
        assert_eq!(client(1).get(LOCK).unwrap(), None);
    });
}

#[test]
fn a_holder_learns_that_its_key_was_overwritten_and_leaves_the_key_alone() {
    simulate(2, || {
        let contest = Contest::new();
        // The holder finds out either when it renews or when it releases.
        contest.start_holder(ms(12_000), any(&[ms(1_000), FOREVER]), false);
        client(1).put(LOCK, b"other").unwrap();
        let overwritten_at = now();
        contest.finish::<1>();
        assert!(now() - overwritten_at < ms(3_000));
        assert_eq!(client(1).get(LOCK).unwrap().unwrap(), b"other");
    });
}

#[test]
fn a_holder_whose_machine_has_slept_knows_at_once_that_its_lock_is_lost() {
    simulate(2, || {
        let contest = Contest::new();
        let holder = contest.start_holder(TTL, FOREVER, false);
        contest.start_waiter();
        kernel::suspend(holder, 2 * TTL);
        sleep(2 * TTL);
        kernel::resume(holder);
        assert!(eventually(ms(300), || kernel::status(holder).is_some()));
        contest.finish::<2>();
    });
}

#[test]
fn a_lock_is_renewed_and_released_although_its_connections_fail_unnoticed() {
    long_test!();
    simulate(3, || {
        let contest = Contest::new();
        let lockers = contest.lockers.clone();
        let holder = kernel::start(HOLDER, move || {
            // A busy application has many idle connections.
            let store = RingClient::connect(&location(1)).unwrap();
            let keys = Vec::from_iter((0..30).map(|number| [number]));
            parallel_map(&[(); 10], 10, |_| store.get_many(&keys).unwrap());
            let lock = store.lock(LOCK, Lock::DEFAULT_TTL).unwrap();
            while now() < ms(60_000) {
                // `storelock` would stop its command at five seconds.
                assert!(lock.time_left() > ms(12_000), "{lock:?}");
                sleep(ms(100));
            }
            assert!(lockers.hold(lock, ms(1_000)));
        });
        sleep(ms(2_000) + up_to(10_000));
        kernel::forget_connections(holder);
        contest.start_waiter();
        sleep(ms(60_900) - now());
        kernel::forget_connections(holder);
        let [first, second] = contest.finish();
        assert!(
            second.from - first.until < ms(10_000),
            "{first:?} {second:?}"
        );
    });
}

#[test]
fn a_lock_that_is_released_during_an_outage_becomes_free_after_the_outage() {
    long_test!();
    simulate(2, || {
        let contest = Contest::new();
        contest.contend(HOLDER, FOREVER, |_, lock| {
            sleep(ms(2_000));
            assert!(lock.release());
            sleep(FOREVER);
        });
        sleep(ms(1_500));
        contest.cluster.spoil(&[HOLDER], &NODES, Link::Rejects);
        contest.frees_the_lock_when_healed();
    });
}

#[test]
fn a_contender_that_has_given_up_deletes_what_it_may_have_written() {
    long_test!();
    simulate(2, || {
        let contest = Contest::new();
        kernel::start(HOLDER, || {
            let store = RingClient::connect(&location(1)).unwrap();
            store.try_lock(LOCK, FOREVER, Duration::ZERO).unwrap_err();
            sleep(FOREVER);
        });
        wait_for_call("replicate", ms(5_000)).unwrap();
        contest.cluster.spoil(&NODES, &[HOLDER], Link::Drops);
        contest.frees_the_lock_when_healed();
    });
}

#[test]
fn a_forked_child_neither_holds_nor_releases_the_lock() {
    simulate(1, || {
        let contest = Contest::new();
        let lockers = contest.lockers.clone();
        kernel::start(HOLDER, move || {
            let lock = RingClient::connect(&location(1))
                .unwrap()
                .lock(LOCK, FOREVER)
                .unwrap();
            kernel::fork(move || {
                assert!(!lock.is_held() && lock.wait_until_lost(FOREVER));
                assert!(!lockers.hold(lock, FOREVER));
            });
        });
        contest.finish::<0>();
        assert!(client(1).get(LOCK).unwrap().is_some());
    });
}
