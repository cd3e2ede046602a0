//! `World`: cores, disks and a network, in which a test chooses each step.
//!
//! A write is a transaction on two points of the ring, and a table is a set of points. The consensus is one atomic
//! choice by the real barrier, from any seals that were ever reported. A node has a lease until it is removed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::location::Location;
use crate::base::rng::Rng;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::ranges::Ranges;
use crate::store::consensus::barrier::{self, Barrier, Obstacle, SealedCopy};
use crate::store::consensus::configuration::{Configuration, VotingMember};
use crate::store::consensus::layout::{Claim, Layout, Offer, Seat, Stage};
use crate::store::local::{Checkpoint, Frame, Record};
use crate::store::log::core::{Core, Fate, Invitation, Output, Patience};
use crate::store::log::message::{Language, Mail, Message};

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
pub enum Step {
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

    pub fn submit(&mut self, node: usize, write: u8) {
        if let Some(core) = &mut self.nodes[node].core {
            core.submit([(
                Language::Keys,
                Arc::new(vec![write].into()),
                Patience::Limited(write),
            )]);
            core.send();
            self.take_outputs(node);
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

    /// Makes a member seal for no reason.
    pub fn alarm(&mut self, node: usize) {
        self.take(Step::Seal(node), &mut Rng::new(0));
    }

    /// Takes any step that is possible, and returns false if there is none.
    pub fn step(&mut self, random: &mut Rng) -> bool {
        let steps = self.possible_steps();
        if !steps.is_empty() {
            self.take(steps[random.below(steps.len())], random);
            self.check_holders();
        }
        !steps.is_empty()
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

    fn core(&mut self, node: usize) -> &mut Core<u8> {
        self.nodes[node].core.as_mut().unwrap()
    }

    fn take(&mut self, step: Step, random: &mut Rng) {
        let node = match step {
            Step::Choose => return self.choose(random),
            Step::Deliver(position) => self.deliver(position),
            Step::Sync(node) | Step::Execute(node) | Step::Seal(node) => node,
            Step::Learn(node) | Step::Move(node) | Step::CopySealed(node) => node,
        };
        match step {
            Step::Choose | Step::Deliver(_) => (),
            Step::Sync(_) => self.sync(node),
            Step::Execute(_) => self.execute(node),
            Step::Seal(_) => self.nodes[node].core.iter_mut().for_each(Core::seal),
            Step::Learn(_) => self.learn(node),
            Step::Move(_) => {
                let sources = self.sources(node).unwrap();
                sources
                    .iter()
                    .for_each(|(source, ranges)| self.copy(*source, node, ranges));
                self.core(node)
                    .on_copied(&sources.iter().map(|it| &it.1).collect());
            }
            Step::CopySealed(_) => self.copy_sealed(node),
        }
        self.take_outputs(node);
    }

    fn deliver(&mut self, position: usize) -> usize {
        let (epoch, from, to, message) = self.network.remove(position);
        if self.nodes[to].epoch == Some(epoch) {
            self.core(to).on_message(from, message);
        }
        to
    }

    fn sync(&mut self, node: usize) {
        let job = self.nodes[node].unsynced.pop_front().unwrap();
        match job {
            Job::Record(_) => self.core(node).on_stored(1),
            Job::Checkpoint(..) => self.core(node).on_checkpointed(),
        }
        self.nodes[node].disk.sync(job);
    }

    fn execute(&mut self, node: usize) {
        let layout = self.configurations[self.nodes[node].epoch.unwrap()]
            .layout
            .clone()
            .unwrap();
        let (closed, end) = (layout.closed(), self.core(node).end());
        let index = end.committed + end.tail.len() as u64 + 1;
        let version = end.tail.back().map_or(end.version, |it| it.version) + 1;
        let (mut frame, mut mail) = (
            Frame::new(index, version),
            vec![Mail::default(); layout.shares.len()],
        );
        for received in self.core(node).take_requests() {
            self.runs += 1;
            let points = points(received.request.body[0], self.runs);
            let reply = if points.iter().any(|it| closed.contains(*it)) {
                Err(String::new())
            } else {
                points
                    .into_iter()
                    .for_each(|point| frame.delete(Key { point, bytes: b"" }, version));
                Ok(Default::default())
            };
            mail[received.origin]
                .replies
                .push((received.request.sequence, reply));
        }
        let frame = Arc::new(frame);
        let slices = layout.shares.iter().map(|it| frame.select(&it.followed()));
        assert!(self.core(node).propose(slices.zip(mail).collect()));
    }

    fn learn(&mut self, index: usize) {
        let configuration = self.latest().0.clone();
        let layout = configuration.layout.as_ref().unwrap();
        let (epoch, node) = (self.configurations.len() - 1, &mut self.nodes[index]);
        let core = node.core.as_mut().unwrap();
        (node.epoch, node.seat) = (Some(epoch), None);
        if core.standing().epoch == Some((layout.identity, configuration.id)) {
            return;
        }
        let members = configuration.members.iter().zip(&layout.shares);
        let mut shares = members.chain(configuration.absent.iter().zip(&layout.absent));
        let share = shares
            .find(|(it, _)| it.voter == index as u64)
            .map(|it| it.1);
        let seat = configuration.seat_of(&member(index, node.generation).node);
        node.seat = core.start(&Invitation {
            epoch: configuration.id,
            layout,
            share,
            seat,
        });
        assert_eq!(node.seat, seat, "a node has what it has reported");
        assert!(share.is_none_or(|it| it.held == core.standing().held));
        core.greet(None);
        if seat == Some(layout.leader) {
            (0..layout.shares.len())
                .filter(|it| *it != layout.leader)
                .for_each(|it| core.on_link(it, true));
        }
    }

    fn copy(&mut self, from: usize, to: usize, ranges: &Ranges) {
        let rows = self.nodes[from].table.clone();
        self.nodes[to]
            .table
            .retain(|point| !ranges.contains(*point));
        self.nodes[to]
            .table
            .extend(rows.into_iter().filter(|it| ranges.contains(*it)));
    }

    fn copy_sealed(&mut self, node: usize) {
        let ((copy, source), closed) = (self.sealed_copy(node).unwrap(), self.latest().1.closed());
        self.copy(source, node, &copy.ranges);
        let Some(until) = copy.until else {
            return self.core(node).on_copied(&copy.ranges);
        };
        let mut end = self.core(source).end();
        end.tail
            .iter_mut()
            .for_each(|frame| *frame = frame.select(&copy.ranges));
        self.core(node).prepare_copy(until.0, &closed);
        self.core(node).adopt(&copy.ranges, end, until);
    }

    fn choose(&mut self, random: &mut Rng) {
        let current = self.latest().0;
        let (mut members, mut claims, mut are_latest) = (Vec::new(), BTreeMap::new(), true);
        for (index, node, _) in self.running() {
            let own = Vec::from_iter(node.reports.iter().filter(|it| it.0 == node.generation));
            let chosen = random.below(own.len());
            are_latest &= chosen == own.len() - 1;
            members.push(member(index, node.generation));
            claims.insert(index as u64, &own[chosen].1);
        }
        let mut next = Configuration {
            members,
            ..current.clone()
        };
        next.id.epoch += 1;
        let exit_statuses = &Default::default();
        match (Barrier {
            current,
            next,
            exit_statuses,
        })
        .decide(|it| claims.get(&it.voter).copied())
        {
            Ok(next) => {
                self.configurations.push(next);
                self.nodes.iter_mut().for_each(|node| node.reports.clear());
                self.copies.clear();
            }
            Err(Obstacle::Copies(copies)) => (self.copies, self.is_stuck) = (copies, are_latest),
            Err(_) => self.is_stuck = are_latest,
        }
    }

    fn take_outputs(&mut self, index: usize) {
        let (latest, node) = (self.configurations.len() - 1, &mut self.nodes[index]);
        let Some(core) = &mut node.core else {
            return;
        };
        let mut newly_seen = Vec::new();
        while let Some(output) = core.next_output() {
            match output {
                Output::Send(seat, message) => {
                    let epoch = node.epoch.unwrap();
                    let to = self.configurations[epoch].members[seat].voter as usize;
                    self.network.push((epoch, node.seat.unwrap(), to, message));
                }
                Output::Store(record) => {
                    if let Record::Start(start) = &record {
                        node.table.retain(|point| !start.emptied.contains(*point));
                    }
                    node.unsynced.push_back(Job::Record(record));
                }
                Output::Checkpoint(end) => node
                    .unsynced
                    .push_back(Job::Checkpoint(end.into(), node.table.clone())),
                Output::Commit(committed) => {
                    node.table.extend(committed.slice.frame.points());
                    let points = committed.slice.frame.points();
                    newly_seen.extend(points.filter(|it| self.seen.insert(*it)));
                    for ((_, reply), caller) in
                        committed.slice.mail.replies.iter().zip(committed.callers)
                    {
                        let callers = if reply.is_ok() {
                            &mut self.answered
                        } else {
                            &mut self.refused
                        };
                        callers.extend(caller);
                    }
                }
                Output::CatchUp(frame) => node.table.extend(frame.points()),
                Output::GiveUp((write, Fate::NotRun)) => _ = self.refused.insert(write),
                Output::GiveUp((_, Fate::Unknown)) | Output::Skip(_) | Output::Gap => (),
            }
        }
        let (epoch, stage) = (core.standing().epoch, core.stage(&Ranges::NONE));
        let report = (
            node.generation,
            Claim {
                epoch,
                stage,
                ..Claim::default()
            },
        );
        if let Stage::Sealed(seal) = &report.1.stage
            && node.epoch == Some(latest)
            && node.reports.last() != Some(&report)
        {
            let synced = node.disk.end.committed + node.disk.end.tail.len() as u64;
            assert!(
                seal.last <= synced,
                "a seal names a frame that is not synced"
            );
            node.reports.push(report);
            self.is_stuck = false;
        }
        newly_seen.into_iter().for_each(|it| self.check_disks(it));
    }

    /// Rule 7: a point is on two disks before anybody sees it.
    fn check_disks(&self, point: u32) {
        let has_point = |Node { disk, .. }: &&Node| {
            let mut tail = disk.end.tail.iter().flat_map(|it| it.points());
            disk.table.contains(&point) || tail.any(|it| it == point)
        };
        let disks = self.nodes.iter().filter(has_point).count();
        assert!(
            disks >= self.latest().1.replicas.min(2),
            "a write is seen from {disks} disks"
        );
    }

    /// Rule 4: a holder with a lease has in its table or its tail all that anybody has seen.
    fn check_holders(&self) {
        for (index, node, core) in self.running() {
            let me = member(index, node.generation).node;
            let Some((epoch, seat)) = node.epoch.zip(node.seat) else {
                continue;
            };
            if self.configurations[epoch..]
                .iter()
                .all(|it| it.contains(&me))
            {
                let held = &self.configurations[epoch].layout.as_ref().unwrap().shares[seat].held;
                let tail = Table::from_iter(core.end().tail.iter().flat_map(|it| it.points()));
                let lacks = |it: &&u32| {
                    held.contains(**it) && !node.table.contains(it) && !tail.contains(it)
                };
                assert_eq!(
                    self.seen.iter().find(lacks),
                    None,
                    "node {index} would serve a stale read"
                );
            }
        }
    }

    /// Returns true if the running nodes take writes of all keys.
    pub fn is_serving(&self) -> bool {
        !self.needs_barrier() && self.latest().1.absent.is_empty()
    }

    /// Checks that the running nodes have settled, and that each write is whole, at most once, and there if answered.
    pub fn check_end(&self) {
        let (configuration, layout) = self.latest();
        assert!(
            self.is_serving() && layout.is_settled(),
            "the store does not settle"
        );
        for (member, share) in configuration.members.iter().zip(&layout.shares) {
            let held = |table: &Table| {
                Table::from_iter(table.iter().copied().filter(|it| share.held.contains(*it)))
            };
            assert_eq!(
                held(&self.nodes[member.voter as usize].table),
                held(&self.seen)
            );
        }
        for write in 0..=u8::MAX {
            let found = self
                .seen
                .iter()
                .filter(|point| **point as u8 == write)
                .count();
            let possible: &[usize] = match (
                self.answered.contains(&write),
                self.refused.contains(&write),
            ) {
                (true, _) => &[2],
                (_, true) => &[0],
                _ => &[0, 2],
            };
            assert!(
                possible.contains(&found),
                "write {write} has {found} effects"
            );
        }
    }
}
