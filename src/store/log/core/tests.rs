//! Runs three cores over a network that loses, repeats and reorders their messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Core, Output, Patience, Refusal};
use crate::base::rng::Rng;
use crate::store::local::{Frame, Identity, Index, Recovered};
use crate::store::log::message::{Language, Mail, Message, Process};

const IDENTITY: Identity = Identity { id: 7, size: 3 };

/// A member's process is its position. A caller is the number in the body of its request.
struct Cluster {
    cores: Vec<Core<u8>>,
    in_flight: Vec<(usize, usize, Message)>,
    /// For each member, the last frame that its disk has been given, has synced, and that it has committed.
    written: [Option<Index>; 3],
    synced: [Option<Index>; 3],
    committed: [Index; 3],
    run: Vec<u8>,
    answered: Vec<u8>,
    refusal: Option<Refusal>,
}

impl Cluster {
    fn new(disks: [Recovered; 3]) -> Cluster {
        let mut cluster = Cluster {
            committed: disks.each_ref().map(|disk| disk.committed),
            cores: disks.map(Core::new).into(),
            in_flight: Vec::new(),
            written: [None; 3],
            synced: [None; 3],
            run: Vec::new(),
            answered: Vec::new(),
            refusal: None,
        };
        cluster.cores[0].found(IDENTITY);
        cluster.settle();
        cluster
    }

    fn take_outputs(&mut self) {
        for nth in 0..3 {
            while let Some(output) = self.cores[nth].next_output() {
                match output {
                    Output::Send(to, message) => self.in_flight.push((nth, to as usize, message)),
                    Output::Start { cut, .. } => self.written[nth] = Some(cut),
                    Output::Store { frame, .. } => self.written[nth] = Some(frame.index),
                    Output::Commit(committed) => {
                        self.committed[nth] += 1;
                        let index = committed.slice.frame.index;
                        assert_eq!(index, self.committed[nth]);
                        let is_everywhere = self.synced.iter().all(|it| *it >= Some(index));
                        assert!(is_everywhere || self.synced[nth].is_none());
                        self.answered.extend(committed.callers.iter().flatten());
                    }
                    Output::GiveUp(_) | Output::StoreCommit(_) => unreachable!("no time passes"),
                    Output::Refuse(refusal) => self.refusal = Some(refusal),
                }
            }
        }
    }

    fn deliver(&mut self, (from, to, message): (usize, usize, Message)) {
        self.cores[to].on_message(from as Process, message);
    }

    fn sync(&mut self, nth: usize) {
        if self.written[nth] != self.synced[nth] {
            self.synced[nth] = self.written[nth];
            self.cores[nth].on_stored(self.written[nth].unwrap());
        }
    }

    fn reconnect(&mut self, follower: usize) {
        self.cores[follower].on_dialed(0);
        self.cores[0].on_accepted(follower as Process);
    }

    fn execute(&mut self) {
        let leader = &mut self.cores[0];
        if leader.has_work() {
            let mut mail = Vec::from_iter((0..3).map(|_| Mail::default()));
            for received in leader.take_requests() {
                self.run.push(received.request.body[0]);
                let reply = (received.request.sequence, Ok(Default::default()));
                mail[received.origin].replies.push(reply);
            }
            let (last, version) = leader.end();
            leader.propose(Frame::new(last + 1, version + 1), mail);
        }
    }

    /// Repairs the links, and lets everything finish.
    fn settle(&mut self) {
        (1..3).for_each(|follower| self.reconnect(follower));
        for _ in 0..20 {
            self.take_outputs();
            (0..3).for_each(|nth| self.sync(nth));
            self.execute();
            for message in std::mem::take(&mut self.in_flight) {
                self.deliver(message);
            }
        }
    }
}

fn disk(committed: Index, last: Index) -> Recovered {
    let frames = (committed + 1..=last).map(|index| Arc::new(Frame::new(index, 0)));
    Recovered {
        identity: Some(IDENTITY),
        committed,
        version: 0,
        tail: frames.collect(),
    }
}

#[test]
fn every_request_runs_once_and_in_the_order_of_its_origin_whatever_the_network_does() {
    for seed in 0..300 {
        let (mut cluster, mut random) = (Cluster::new(Default::default()), Rng::new(seed));
        for number in 0..90 {
            let body = Arc::new(vec![number].into());
            let request = (Language::Keys, body, Patience::Limited(number));
            cluster.cores[usize::from(number % 3)].submit([request]);
            for _ in 0..random.below(20) {
                cluster.take_outputs();
                let count = cluster.in_flight.len();
                let any = random.below(count.max(1));
                match random.below(12) {
                    0 | 1 => cluster.sync(random.below(3)),
                    2 | 3 => cluster.execute(),
                    4 => cluster.reconnect(1 + random.below(2)),
                    _ if count == 0 => (),
                    5 => _ = cluster.in_flight.remove(any),
                    6 => cluster.deliver(cluster.in_flight[any].clone()),
                    _ => {
                        let message = cluster.in_flight.remove(any);
                        cluster.deliver(message);
                    }
                }
            }
        }
        cluster.settle();
        for origin in 0..3 {
            let own = cluster.run.iter().copied().filter(|it| it % 3 == origin);
            assert!(own.eq((origin..90).step_by(3)), "{:?}", cluster.run);
        }
        assert_eq!(BTreeSet::from_iter(&cluster.answered).len(), 90);
        assert_eq!(cluster.answered.len(), 90);
    }
}

#[test]
fn an_epoch_begins_after_the_last_frame_that_all_members_have() {
    let cluster = Cluster::new([disk(3, 6), disk(4, 5), disk(2, 7)]);
    assert_eq!((cluster.committed, cluster.synced), ([5; 3], [Some(5); 3]));
    assert!(cluster.cores.iter().all(|core| core.end().0 == 5));
}

#[test]
fn a_member_that_is_idle_stores_its_last_commit_once() {
    let mut cluster = Cluster::new(Default::default());
    let body = Arc::new(vec![0].into());
    cluster.cores[1].submit([(Language::Keys, body, Patience::Limited(0))]);
    cluster.settle();
    for core in &mut cluster.cores {
        (0..5).for_each(|_| core.tick());
        assert!(matches!(core.next_output(), Some(Output::StoreCommit(1))));
        assert!(core.next_output().is_none());
    }
}

#[test]
fn no_epoch_begins_from_directories_that_could_lose_a_write() {
    let foreign = |identity| Recovered {
        identity: Some(identity),
        ..disk(0, 1)
    };
    let (other, smaller) = (Identity { id: 8, size: 3 }, Identity { id: 7, size: 1 });
    for (disks, refusal) in [
        ([disk(4, 5), disk(2, 3), disk(4, 5)], Refusal::Behind),
        (
            [disk(0, 1), Recovered::default(), disk(0, 1)],
            Refusal::Behind,
        ),
        (
            [disk(0, 1), disk(0, 1), foreign(other)],
            Refusal::OtherCluster,
        ),
        ([smaller; 3].map(foreign), Refusal::OtherCluster),
    ] {
        let cluster = Cluster::new(disks);
        assert_eq!(
            (cluster.refusal, cluster.written),
            (Some(refusal), [None; 3])
        );
    }
}
