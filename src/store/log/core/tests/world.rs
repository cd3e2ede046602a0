//! `World`: cores, disks and a network, in which a test chooses each step.
//!
//! A write is a transaction on two points of the ring, and a table is a set of points. The consensus is one atomic
//! choice by the real barrier, from any seals that were ever reported. A node has a lease until it is removed.

mod checks;
mod steps;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::location::Location;
use crate::protocol::placement::ProcessId;
use crate::protocol::ranges::Ranges;
use crate::store::consensus::barrier::{self, SealedCopy};
use crate::store::consensus::configuration::{Configuration, VotingMember};
use crate::store::consensus::layout::{Claim, Layout, Offer, Seat, Stage};
use crate::store::local::{Checkpoint, Record};
use crate::store::log::core::Core;
use crate::store::log::message::Message;

/// A point has the number of its write in its lowest byte, and counts the runs of that write in the next one.
type Table = BTreeSet<u32>;

fn points(write: u8, run: u32) -> [u32; 2] {
    let spread = |half: u32| (u32::from(write) * 2 + half).wrapping_mul(0x9e37_0000) & 0xffff_0000;
    [0, 1].map(|half| spread(half) | run << 8 | u32::from(write))
}

#[derive(Clone)]
enum Job {
    Record(Record),
    Checkpoint(Box<Checkpoint>, Table),
}

#[derive(Clone, Default)]
struct Disk {
    table: Table,
    end: Checkpoint,
}

impl Disk {
    fn sync(&mut self, job: Job) {
        match job {
            Job::Checkpoint(end, table) => *self = Disk { table, end: *end },
            Job::Record(Record::Interval) => unreachable!("only a real disk writes it"),
            Job::Record(Record::Commit(index)) => self.commit_until(index),
            Job::Record(Record::Frame { frame, committed }) => {
                self.commit_until(committed);
                self.end.tail.push_back(frame);
            }
            Job::Record(Record::Start(start)) => {
                self.commit_until(start.keep);
                self.table.retain(|point| !start.emptied.contains(*point));
                (self.end.committed, self.end.version) = (start.cut, start.version);
                (self.end.standing, self.end.tail) = (start.standing, VecDeque::new());
            }
        }
    }

    fn commit_until(&mut self, index: u64) {
        while let Some(frame) = self.end.tail.pop_front_if(|it| it.index <= index) {
            self.table.extend(frame.points());
            (self.end.committed, self.end.version) = (frame.index, frame.version);
        }
    }
}

#[derive(Clone)]
struct Node {
    /// None while the power is off.
    core: Option<Core<u8>>,
    /// A paused node takes no step, and the others go on without it.
    is_paused: bool,
    generation: i64,
    /// The position of its configuration among all, and its seat there.
    epoch: Option<usize>,
    seat: Option<Seat>,
    table: Table,
    disk: Disk,
    unsynced: VecDeque<Job>,
    /// The seals that it has reported in the latest epoch, with its generation at the time.
    reports: Vec<(i64, Claim)>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Deliver(usize),
    Sync(usize),
    Execute(usize),
    Seal(usize),
    Learn(usize),
    Move(usize),
    CopySealed(usize),
    Choose,
}

#[derive(Clone)]
pub struct World {
    nodes: Vec<Node>,
    configurations: Vec<Configuration>,
    /// Each message with its epoch, the seat of its sender, and its receiver.
    network: Vec<(usize, Seat, usize, Message)>,
    copies: Vec<SealedCopy>,
    /// Set once the barrier has found that nothing can be chosen from the present reports.
    is_stuck: bool,
    runs: u32,
    /// The points that any node has committed.
    seen: BTreeSet<u32>,
    pub answered: BTreeSet<u8>,
    refused: BTreeSet<u8>,
}

fn member(node: usize, generation: i64) -> VotingMember {
    let location = Location::new("host", 1 + node as u16).unwrap();
    VotingMember {
        voter: node as u64,
        node: ProcessId::new(location, generation),
        is_durable: true,
        is_leaving: false,
        is_retiring: false,
    }
}

impl World {
    /// Returns a world in which the first `founders` of `size` nodes have chosen a configuration.
    pub fn new(size: usize, founders: usize, replicas: usize) -> World {
        let members = Vec::from_iter((0..founders).map(|node| member(node, 1)));
        let offer = Offer {
            replicas: Some(replicas),
            ..Offer::default()
        };
        let node = Node {
            core: Some(Core::new(Checkpoint::default())),
            is_paused: false,
            generation: 1,
            epoch: None,
            seat: None,
            table: Table::new(),
            disk: Disk::default(),
            unsynced: VecDeque::new(),
            reports: Vec::new(),
        };
        let first = Configuration {
            layout: Some(Arc::new(barrier::found(
                7,
                &members,
                &[offer],
                &Default::default(),
            ))),
            members,
            cluster_size: 3,
            ..Configuration::default()
        };
        World {
            nodes: vec![node; size],
            configurations: vec![first],
            network: Vec::new(),
            copies: Vec::new(),
            is_stuck: false,
            runs: 0,
            seen: BTreeSet::new(),
            answered: BTreeSet::new(),
            refused: BTreeSet::new(),
        }
    }

    /// The node loses all that it has not synced. With `is_torn`, it may also have lost what it has acknowledged.
    pub fn cut_power(&mut self, node: usize, is_torn: bool) {
        let node = &mut self.nodes[node];
        (node.core, node.epoch, node.seat, node.is_paused) = (None, None, None, false);
        node.disk.end.standing.is_sure &= !is_torn;
        node.unsynced.clear();
        self.is_stuck = false;
    }

    pub fn pause(&mut self, node: usize) {
        (self.nodes[node].is_paused, self.is_stuck) = (true, false);
    }

    /// Restarts a node without power, or resumes a paused one.
    pub fn revive(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        (node.is_paused, self.is_stuck) = (false, false);
        if node.core.is_none() {
            (node.core, node.table) = (
                Some(Core::new(node.disk.end.clone())),
                node.disk.table.clone(),
            );
            node.generation += 1;
        }
    }

    fn latest(&self) -> (&Configuration, &Layout) {
        let configuration = self.configurations.last().unwrap();
        (configuration, configuration.layout.as_ref().unwrap())
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Node, &Core<u8>)> {
        let nodes = self.nodes.iter().enumerate().filter(|it| !it.1.is_paused);
        nodes.filter_map(|(index, node)| Some((index, node, node.core.as_ref()?)))
    }

    fn wanted(&self, node: &Node) -> Ranges {
        let layout = node
            .epoch
            .and_then(|it| self.configurations[it].layout.as_ref());
        layout
            .zip(node.seat)
            .map_or(Ranges::NONE, |(layout, seat)| {
                layout.shares[seat].wanted.clone()
            })
    }

    fn needs_barrier(&self) -> bool {
        let (configuration, layout) = self.latest();
        let running = self
            .running()
            .map(|(index, node, _)| member(index, node.generation));
        let current = Some(self.configurations.len() - 1);
        let stage = |(_, node, core): (_, &Node, &Core<u8>)| {
            (node.epoch == current).then(|| core.stage(&self.wanted(node)))
        };
        let stages = Vec::from_iter(self.running().map(stage));
        !running.eq(configuration.members.iter().cloned())
            || stages.iter().any(|it| matches!(it, Some(Stage::Sealed(_))))
            || (!layout.is_settled() && stages.iter().all(|it| *it == Some(Stage::Complete)))
    }

    fn possible_steps(&self) -> Vec<Step> {
        let (current, needs_barrier) = (Some(self.configurations.len() - 1), self.needs_barrier());
        // A message waits for its link, and so for those before it.
        let mut links = BTreeSet::new();
        let firsts = self
            .network
            .iter()
            .enumerate()
            .filter(|(_, it)| links.insert((it.0, it.1, it.2)));
        let ready = firsts.filter(|(_, (epoch, _, to, _))| {
            !self.nodes[*to].is_paused && self.nodes[*to].epoch >= Some(*epoch)
        });
        let mut steps = Vec::from_iter(ready.map(|(position, _)| Step::Deliver(position)));
        for (index, node, core) in self.running() {
            let is_free = node.epoch == current && !core.is_checkpointing();
            let is_moving = !core.is_sealed() && core.stage(&self.wanted(node)) == Stage::Busy;
            let possible = [
                (Step::Sync(index), !node.unsynced.is_empty()),
                (Step::Execute(index), core.has_work()),
                (
                    Step::Seal(index),
                    needs_barrier && node.epoch == current && !core.is_sealed(),
                ),
                (Step::Learn(index), node.epoch != current),
                (
                    Step::Move(index),
                    is_free && is_moving && self.sources(index).is_some(),
                ),
                (
                    Step::CopySealed(index),
                    is_free && self.sealed_copy(index).is_some(),
                ),
            ];
            steps.extend(possible.into_iter().filter(|it| it.1).map(|it| it.0));
        }
        let has_quorum = 2 * self.running().count() > self.nodes.len();
        let all_reported = self
            .running()
            .all(|(_, node, _)| node.reports.iter().any(|it| it.0 == node.generation));
        if needs_barrier && has_quorum && all_reported && !self.is_stuck {
            steps.push(Step::Choose);
        }
        steps
    }

    /// Returns the holders from which a node can copy its wanted ranges now.
    fn sources(&self, index: usize) -> Option<Vec<(usize, Ranges)>> {
        let (node, (configuration, layout)) = (&self.nodes[index], self.latest());
        let own = node.core.as_ref()?.end();
        let (mut left, mut sources) = (&self.wanted(node) - &own.standing.held, Vec::new());
        for (member, share) in configuration.members.iter().zip(&layout.shares) {
            let source = &self.nodes[member.voter as usize];
            let is_level = source
                .core
                .as_ref()
                .is_some_and(|it| it.end().committed == own.committed);
            if source.epoch == node.epoch && is_level {
                sources.push((member.voter as usize, &left & &share.held));
                left -= &share.held;
            }
        }
        left.is_empty().then_some(sources)
    }

    fn sealed_copy(&self, index: usize) -> Option<(SealedCopy, usize)> {
        let (node, core) = (&self.nodes[index], self.nodes[index].core.as_ref()?);
        let Stage::Sealed(seal) = core.stage(&Ranges::NONE) else {
            return None;
        };
        let copy = self.copies.iter().find(|it| it.to == index as u64)?;
        let source = usize::from(copy.from.port() - 1);
        let is_void = copy.until.is_some_and(|(until, _)| seal.last < until);
        let end = self.nodes[source].core.as_ref()?.end();
        let frames = end.committed..=end.committed + end.tail.len() as u64;
        let is_there = self.nodes[source].epoch == node.epoch
            && end.standing.held.covers(&copy.ranges)
            && copy.until.is_none_or(|(until, _)| frames.contains(&until));
        (is_there && (is_void || !seal.held.covers(&copy.ranges))).then(|| (copy.clone(), source))
    }
}
