//! `Founder`: the first member, while it collects the reports from which it decides the epoch.

use std::collections::BTreeMap;

use super::member::Refusal;
use crate::store::local::{Identity, Index};
use crate::store::log::message::{Process, Report};

pub(super) struct Configuration {
    pub identity: Identity,
    /// The members besides the leader, in the order of their seats.
    pub followers: Vec<Process>,
    pub cut: Index,
}

pub(super) struct Founder {
    /// The identity of the cluster if it is new.
    fresh: Identity,
    reports: BTreeMap<Process, Report>,
}

impl Founder {
    pub fn new(fresh: Identity) -> Founder {
        let reports = BTreeMap::new();
        Founder { fresh, reports }
    }

    pub fn add(&mut self, from: Process, report: Report) {
        self.reports.insert(from, report);
    }

    /// Drops the report of a process that may have ended. It reports again if it has not.
    pub fn forget(&mut self, process: Process) {
        self.reports.remove(&process);
    }

    /// Returns None while reports are missing.
    pub fn decide(&self, own: Report) -> Option<Result<Configuration, Refusal>> {
        if self.reports.len() + 1 != self.fresh.size {
            return None;
        }
        let all = || self.reports.values().chain([&own]);
        let identity = all().find_map(|it| it.identity).unwrap_or(self.fresh);
        let is_foreign = |report: &Report| report.identity.is_some_and(|it| it != identity);
        if identity.size != self.fresh.size || all().any(is_foreign) {
            return Some(Err(Refusal::OtherCluster));
        }
        // A frame commits only when all members have it, so no acknowledged write lies after the smallest last frame.
        let cut = all().map(|it| it.last).min()?;
        // That holds only for the directories that took part. A disk learns of a commit with the next frame, so an
        // empty directory is suspect even if no commit is known.
        let has_lost_disk = all().any(|it| it.identity.is_none()) && all().any(|it| it.last > 0);
        if has_lost_disk || all().any(|it| it.committed > cut) {
            return Some(Err(Refusal::Behind));
        }
        Some(Ok(Configuration {
            identity,
            followers: self.reports.keys().copied().collect(),
            cut,
        }))
    }
}
