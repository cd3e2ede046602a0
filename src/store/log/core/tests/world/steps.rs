//! Takes the steps of the world, and carries out what the cores ask for.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Job, Step, World, member, points};
use crate::base::rng::Rng;
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::store::consensus::barrier::{Barrier, Obstacle};
use crate::store::consensus::configuration::Configuration;
use crate::store::consensus::layout::{Claim, Stage};
use crate::store::local::{Frame, Record};
use crate::store::log::core::{Core, Fate, Invitation, Output, Patience};
use crate::store::log::message::{Language, Mail};

impl World {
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
}
