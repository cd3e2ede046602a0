//! `OrderWorkload`: Redis clients that depend on order, for real and simulated nodes.
//!
//! * Lockers update a key under a lock, and release the lock in the same pipeline. No update may be lost.
//! * Writers increment a counter and publish it in one script. A subscriber must see consecutive numbers.
//! * A publisher sends numbers through one node after another. A subscriber must get all acknowledged ones in order.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use parking_lot::Mutex;
use thrifty_p2p::testing::parallel_map;

use super::resp::{Resp, encode, eval};

const COUNT: &str = "redis.call('publish', 'count', redis.call('incr', KEYS[1]))";

/// No lock is held while a thread blocks.
#[derive(Default)]
pub struct OrderWorkload {
    is_over: AtomicBool,
    /// Names the lock and its data. A locker that fails may leave the lock taken, so it moves everybody on.
    epoch: AtomicUsize,
    updates: Mutex<Vec<(usize, usize)>>,
    next_number: AtomicUsize,
    acknowledged: Mutex<BTreeSet<usize>>,
    subscriptions: Mutex<Vec<Subscription>>,
}

/// What one connection has received.
#[derive(Debug, Default)]
struct Subscription {
    /// It must have the acknowledged numbers in this range.
    owed: (usize, usize),
    numbers: Vec<usize>,
    counts: Vec<usize>,
}

fn number_in(reply: &str) -> Option<usize> {
    reply.rsplit_once('"')?.1.trim_end_matches(']').parse().ok()
}

impl OrderWorkload {
    /// Runs the clients while `faults` runs, and checks what they have seen. `connect` gets a number below `nodes`.
    pub fn check<S: Read + Write>(
        nodes: usize,
        connect: impl Fn(usize) -> io::Result<Resp<S>> + Sync,
        pause: impl Fn() + Sync,
        faults: impl FnOnce(&OrderWorkload) + Send,
    ) {
        let (load, faults) = (OrderWorkload::default(), Mutex::new(Some(faults)));
        let roles = Vec::from_iter(0..3 * nodes + 2);
        let ended = parallel_map(&roles, roles.len(), |role| {
            if *role == 3 * nodes + 1 {
                let _end = SetOnDrop(&load.is_over);
                return faults.lock().take().unwrap()(&load);
            }
            let mut node = role % nodes;
            while !load.is_over.load(SeqCst) {
                let goes_on = || {
                    pause();
                    !load.is_over.load(SeqCst)
                };
                if let Ok(mut redis) = connect(node) {
                    match role / nodes {
                        0 => while goes_on() && load.update(&mut redis) {},
                        1 => while goes_on() && redis.try_call(&eval(COUNT, "1 n")).is_ok() {},
                        2 => load.subscribe(&mut redis, goes_on),
                        _ => load.publish(&mut redis),
                    }
                }
                if *role == 3 * nodes {
                    node = (node + 1) % nodes;
                }
                pause();
            }
        });
        assert_eq!(ended.len(), roles.len());
        load.judge();
    }

    /// Returns a number that grows while both the lockers and the publisher succeed.
    pub fn progress(&self) -> usize {
        let updates = self.updates.lock().len();
        updates.min(self.acknowledged.lock().len())
    }

    /// Returns false if the connection should be replaced.
    fn update(&self, redis: &mut Resp<impl Read + Write>) -> bool {
        let epoch = self.epoch.load(SeqCst);
        let is_released = self.update_in(epoch, redis).unwrap_or(false);
        if !is_released {
            self.epoch.fetch_max(epoch + 1, SeqCst);
        }
        is_released
    }

    fn update_in(&self, epoch: usize, redis: &mut Resp<impl Read + Write>) -> io::Result<bool> {
        let locked = redis.try_call(&format!("SET lock{epoch} mine NX"))?;
        if locked != "+OK" {
            return Ok(locked == "$-1" || locked.starts_with("-UNAVAILABLE"));
        }
        let old = redis.try_call(&format!("GET data{epoch}"))?;
        if old.starts_with('-') {
            return Ok(false);
        }
        let new = number_in(&old).unwrap_or(0) + 1;
        let commands = [format!("SET data{epoch} {new}"), format!("DEL lock{epoch}")];
        redis
            .0
            .get_mut()
            .write_all(&commands.map(|it| encode(&it)).concat())?;
        if redis.receive()? != "+OK" {
            return Ok(false);
        }
        self.updates.lock().push((epoch, new));
        Ok(redis.receive()? == ":1")
    }

    fn publish(&self, redis: &mut Resp<impl Read + Write>) {
        let number = self.next_number.fetch_add(1, SeqCst);
        let script = "return redis.call('publish', 'number', ARGV[1])";
        let command = match number % 5 {
            0 => eval(script, &format!("0 {number}")),
            1 => eval(script, &format!("1 n {number}")),
            _ => format!("PUBLISH number {number}"),
        };
        if redis.try_call(&command).is_ok_and(|it| it.starts_with(':')) {
            self.acknowledged.lock().insert(number);
        }
    }

    /// Listens until the connection ends. A pong vouches for all that was acknowledged before its ping.
    fn subscribe(&self, redis: &mut Resp<impl Read + Write>, goes_on: impl Fn() -> bool) {
        if !redis
            .try_call("PSUBSCRIBE *")
            .is_ok_and(|it| it.starts_with('['))
        {
            return;
        }
        let (mut seen, first) = (Subscription::default(), self.next_number.load(SeqCst));
        seen.owed = (first, first);
        while goes_on() {
            let end = self.acknowledged.lock().last().map_or(0, |last| last + 1);
            let mut reply = redis.try_call("PING").unwrap_or_default();
            while let Some(number) = number_in(&reply) {
                if reply.contains("count") {
                    seen.counts.push(number);
                } else {
                    seen.numbers.push(number);
                    seen.owed.1 = seen.owed.1.max(number);
                }
                reply = redis.receive().unwrap_or_default();
            }
            if !reply.contains("pong") {
                break;
            }
            seen.owed.1 = seen.owed.1.max(end);
        }
        self.subscriptions.lock().push(seen);
    }

    fn judge(self) {
        let (mut updates, acknowledged) =
            (self.updates.into_inner(), self.acknowledged.into_inner());
        updates.sort_unstable();
        let lost = updates.windows(2).find(|pair| pair[0] == pair[1]);
        assert_eq!(lost, None, "an update under the lock was lost");
        let subscriptions = self.subscriptions.into_inner();
        assert!(
            subscriptions
                .iter()
                .any(|it| it.counts.len().min(it.numbers.len()) > 1)
        );
        for mut seen in subscriptions {
            let gap = seen.counts.windows(2).find(|pair| pair[1] != pair[0] + 1);
            assert_eq!(gap, None, "the messages do not follow the writes");
            seen.numbers.retain(|number| acknowledged.contains(number));
            assert!(seen.numbers.is_sorted_by(|a, b| a < b), "{seen:?}");
            let mut owed = acknowledged.range(seen.owed.0..seen.owed.1);
            let missed = owed.find(|number| seen.numbers.binary_search(number).is_err());
            assert_eq!(missed, None, "a subscriber has missed a message: {seen:?}");
        }
    }
}

/// Ends the clients even if the faults panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}
