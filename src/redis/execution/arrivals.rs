//! `Arrivals`: finds the group for a job, and keeps the job until that group's next round.
//!
//! A group is known by the first key of its first job. It also *claims* the other keys of its jobs, so that jobs whose
//! keys overlap share their rounds. A job whose keys belong to several groups competes with all but one. It joins the
//! one with the lowest key, so that groups which keep meeting drain into one.

use std::collections::HashMap;
use std::mem;

use foldhash::fast::RandomState;

use super::group::{Group, Waiting};
use super::task::{Job, Progress};
use crate::base::collector::Collector;
use crate::protocol::placement::KeyBytes;
use crate::sys::Instant;

/// The most keys that one job claims. Busy keys tend to come in small numbers.
const MAX_CLAIMS: usize = 64;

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
        let found = job
            .keys()
            .take(MAX_CLAIMS)
            .filter_map(|key| self.group_of(key))
            .min();
        let (is_new, key) = (found.is_none(), found.unwrap_or(job.key()).clone());
        self.claim(&job, &key, |_| ());
        let waiting = Waiting {
            job,
            since: Instant::now(),
            progress: collector.add_slot(),
        };
        if !is_new {
            self.waiting.entry(key).or_default().push(waiting);
            return None;
        }
        let mut group = Group::new(key.clone());
        self.waiting.insert(key, Vec::new());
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

    fn group_of<'a>(&'a self, key: &'a KeyBytes) -> Option<&'a KeyBytes> {
        if self.waiting.contains_key(key) {
            return Some(key);
        }
        self.claims.get(key)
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

    /// Claims the keys of `job` that belong to no other group, and passes each to `on_claimed`.
    fn claim(&mut self, job: &Job, group: &KeyBytes, mut on_claimed: impl FnMut(&KeyBytes)) {
        for key in job.keys().take(MAX_CLAIMS) {
            if key != group
                && !self.waiting.contains_key(key)
                && self
                    .claims
                    .entry(key.clone())
                    .or_insert_with(|| group.clone())
                    == group
            {
                on_claimed(key);
            }
        }
    }
}
