//! `Arrivals`: finds the group for a job, and keeps the job until that group's next round.
//!
//! A group is known by the first key of its first job. It also *claims* the keys of its jobs on several keys, so that
//! jobs whose keys overlap share their rounds instead of competing.
//!
//! A job whose keys belong to several groups joins the one with the lowest key. Before its next round, that group
//! *gives way*: it hands all its jobs to one of the others. It does not if one of them has been handed on before,
//! because that job could otherwise starve.

use std::collections::HashMap;
use std::mem;

use foldhash::fast::RandomState;

use super::group::{Group, Waiting};
use super::task::{Job, Progress};
use crate::base::collector::Collector;
use crate::protocol::placement::KeyBytes;
use crate::sys::Instant;

/// The most keys that one job claims, because the claims are renewed under a lock in every round.
const MAX_CLAIMS: usize = 256;

#[derive(Default)]
pub(super) struct Arrivals {
    /// The jobs for the next round of each group.
    waiting: HashMap<KeyBytes, Vec<Waiting>, RandomState>,
    /// The key of the group that has claimed each key.
    claims: HashMap<KeyBytes, KeyBytes, RandomState>,
}

impl Arrivals {
    /// Queues a job, and returns a new group if none has any of its keys.
    pub fn add(&mut self, job: Job, collector: &Collector<Progress>) -> Option<Group> {
        let found = self.groups_of(&job).min().cloned();
        let waiting = Waiting {
            job,
            since: Instant::now(),
            has_given_way: false,
            progress: collector.add_slot(),
        };
        if let Some(key) = found {
            self.queue(waiting, &key);
            return None;
        }
        let mut group = Group::new(waiting.job.key().clone());
        self.waiting.insert(group.key.clone(), Vec::new());
        group.jobs.push_back(waiting);
        self.renew_claims(&mut group);
        Some(group)
    }

    /// Lets the new jobs join a group. Returns false, and ends the group, if it has no jobs.
    pub fn refill(&mut self, group: &mut Group) -> bool {
        let waiting = self.waiting.get_mut(&group.key);
        group
            .jobs
            .extend(waiting.map(mem::take).unwrap_or_default());
        self.renew_claims(group);
        if group.jobs.is_empty() {
            self.waiting.remove(&group.key);
        }
        !group.jobs.is_empty()
    }

    /// Hands the jobs of a group that has just been refilled to a group that has one of their keys, if there is one.
    pub fn give_way(&mut self, group: &mut Group) {
        if group.jobs.iter().any(|waiting| waiting.has_given_way) {
            return;
        }
        let groups = group.jobs.iter().flat_map(|it| self.groups_of(&it.job));
        let Some(other) = groups.filter(|key| **key != group.key).min().cloned() else {
            return;
        };
        let jobs = mem::take(&mut group.jobs);
        self.renew_claims(group);
        for mut waiting in jobs {
            waiting.has_given_way = true;
            self.queue(waiting, &other);
        }
    }

    pub fn is_claimed(&self, key: &[u8]) -> bool {
        self.claims.contains_key(key)
    }

    /// Yields the keys of the groups that have a key of `job`.
    fn groups_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a KeyBytes> {
        job.keys().take(MAX_CLAIMS).filter_map(|key| {
            if self.waiting.contains_key(key) {
                return Some(key);
            }
            self.claims.get(key)
        })
    }

    fn queue(&mut self, waiting: Waiting, group: &KeyBytes) {
        self.claim(&waiting.job, group, |_| ());
        let queue = self.waiting.get_mut(group).expect("the group exists");
        queue.push(waiting);
    }

    /// Limits the claims of a group to the keys of its present jobs. No job may be waiting to join it.
    fn renew_claims(&mut self, group: &mut Group) {
        for key in group.claimed.drain(..) {
            self.claims.remove(&key);
        }
        for Waiting { job, .. } in &group.jobs {
            self.claim(job, &group.key, |key| group.claimed.push(key.clone()));
        }
    }

    /// Claims the keys of `job` that belong to no other group, and passes each to `on_claimed`. A job on one key claims
    /// nothing, or a busy key would never return to its faster path.
    fn claim(&mut self, job: &Job, group: &KeyBytes, mut on_claimed: impl FnMut(&KeyBytes)) {
        if job.other_keys.is_empty() {
            return;
        }
        for key in job.keys().take(MAX_CLAIMS) {
            if key != group && self.waiting.contains_key(key) {
                continue;
            }
            let owner = self.claims.entry(key.clone());
            if owner.or_insert_with(|| group.clone()) == group {
                on_claimed(key);
            }
        }
    }
}
