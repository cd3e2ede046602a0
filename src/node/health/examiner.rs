//! The examiner's side of a health check: it probes a member beside its peers, and casts a vote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::diagnosis::{Diagnosis, Fault, Sample, Summary, diagnose};
use super::news::printable_fault;
use super::timing::{EXAMINATION_TIMEOUT, PROBE_SPACING, PROBES, VOTE_TIME};
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::locator::HealthFinding;
use crate::node::Node;
use crate::sys::{Condvar, Instant, Mutex, thread, wait_while};

/// The number of peers with which a member is compared, besides the examiner itself.
const BASELINE_SIZE: usize = 3;

/// The number of members that a node examines at the same time.
const MAX_EXAMINATIONS: usize = 2;

/// A node's state as an examiner.
#[derive(Default)]
pub(super) struct Examiner {
    /// The examinations in progress, each with a slot for its result. Accusers of the same member share one
    /// examination, so that the probes do not multiply with the size of the cluster.
    running: Mutex<BTreeMap<Location, Arc<Mutex<Option<Diagnosis>>>>>,
    /// Notified when an examination has ended.
    ended: Condvar,
    vote: Mutex<Vote>,
}

/// An examiner's vote for removing a member.
#[derive(Default)]
struct Vote {
    /// The member that this node last voted to remove, and when it did so.
    cast: Option<(Location, Instant)>,
    /// A faulty member that sorts before that member and was refused the vote, and when it was refused.
    waiting: Option<(Location, Instant)>,
}

impl Vote {
    /// Votes for removing `member`. Returns false if the vote belongs to another member.
    fn cast_for(&mut self, member: &Location) -> bool {
        // If two members are faulty, the examiners could split their votes and renew them forever. So all of
        // them let their vote expire in favour of the member that sorts first.
        if let Some((first, refused_at)) = &self.waiting
            && first < member
            && refused_at.elapsed() < VOTE_TIME
        {
            return false;
        }
        if let Some((other, cast_at)) = &self.cast
            && other != member
            && cast_at.elapsed() < VOTE_TIME
        {
            if member < other {
                self.waiting = Some((member.clone(), Instant::now()));
            }
            return false;
        }
        self.cast = Some((member.clone(), Instant::now()));
        true
    }

    /// Returns the members that hold the vote or wait for it.
    fn claimants(&self) -> Vec<Location> {
        let claims = self.cast.iter().chain(&self.waiting);
        let current = claims.filter(|(_, at)| at.elapsed() < VOTE_TIME);
        current.map(|(member, _)| member.clone()).collect()
    }

    /// Drops the claims that `member` had before it recovered, so that they do not keep a faulty member in service.
    fn release(&mut self, member: &Location, recovered_at: Instant) {
        for claim in [&mut self.cast, &mut self.waiting] {
            claim.take_if(|(claimant, at)| claimant == member && *at <= recovered_at);
        }
    }
}

impl Node {
    /// Examines `member` for an accuser in the cluster named `cluster`, and returns this node's finding.
    /// `admitted` is a fault that the member has reported itself, or empty. `can_spare` says whether the
    /// service can do without the member. Blocks for some seconds.
    ///
    /// # Errors
    /// Fails if the accuser belongs to another cluster, or if `member` is not known here.
    pub(crate) fn answer_examination(
        &self,
        cluster: &str,
        member: &Location,
        admitted: &str,
        can_spare: impl FnOnce() -> bool,
    ) -> thrift::Result<HealthFinding> {
        // Only members are probed. Otherwise any caller could make this node connect to any address.
        let is_known = self.read(|it| it.fits_network(cluster) && it.status_of(member).is_some());
        if !is_known || member == self.location() {
            return Err(format!("{member} is not another member of this node's cluster").into());
        }
        let fault = if admitted.is_empty() {
            match self.examine(member) {
                Diagnosis::Healthy => {
                    // A member that the cluster needs does not have to wait for the end of its probation.
                    let can_stay_out = self.is_on_probation(member) && can_spare();
                    return Ok(HealthFinding::new(true, None, can_stay_out));
                }
                Diagnosis::Inconclusive => None,
                Diagnosis::Faulty(fault) => Some(fault.to_string()),
            }
        } else if !self.is_fit_to_examine()
            || !self.has_contact()
            || self.shared.health.reconnections.lock().is_flapping()
        {
            // The member does not stand out if this node has the same trouble.
            None
        } else {
            Some(printable_fault(admitted))
        };
        let can_be_spared = fault.is_some() && can_spare() && self.agrees_to_spare(member);
        Ok(HealthFinding::new(false, fault, can_be_spared))
    }

    /// Examines `member`, or waits for the result if an examination of it is in progress.
    pub(super) fn examine(&self, member: &Location) -> Diagnosis {
        let examiner = &self.shared.health.examiner;
        let mut running = examiner.running.lock();
        if let Some(result) = running.get(member).cloned() {
            let deadline = Instant::now() + EXAMINATION_TIMEOUT;
            wait_while(&examiner.ended, &mut running, deadline, |_| {
                result.lock().is_none()
            });
            return result.lock().unwrap_or(Diagnosis::Inconclusive);
        }
        if running.len() >= MAX_EXAMINATIONS || !self.is_fit_to_examine() {
            return Diagnosis::Inconclusive;
        }
        let result = running.entry(member.clone()).or_default().clone();
        drop(running);

        let diagnosis = self.compare_with_peers(member);
        *result.lock() = Some(diagnosis);
        examiner.running.lock().remove(member);
        examiner.ended.notify_all();
        diagnosis
    }

    /// Probes `member`, this node and a few peers, and compares the results. Also frees this node's vote if the
    /// member that claims it has recovered.
    fn compare_with_peers(&self, member: &Location) -> Diagnosis {
        let me = self.location();
        let is_absent = !self.ring().contains(member) && !self.is_on_probation(member);
        // All examiners pick nearly the same peers. These then bear the same load of probes as the member,
        // which would otherwise look slower than they are on a narrow link.
        let mut peers = self.panel_for(member);
        let cut_links = self.cut_links();
        peers.retain(|peer| peer != member && peer != me && !cut_links.contains(peer));
        peers.truncate(BASELINE_SIZE);

        let vote = &self.shared.health.examiner.vote;
        let (claimants, began) = (vote.lock().claimants(), Instant::now());
        let targets = [member, me].into_iter().chain(&peers).chain(&claimants);
        let samples = self.probe_together(targets.collect());
        for (target, samples) in &samples {
            let is_good = |sample: &Sample| *sample != Sample::Unknown && sample.is_flawless();
            if samples.iter().all(is_good) {
                vote.lock().release(target, began);
            }
        }

        let summary_of = |target: &Location| Summary::of(samples.get(target)?.clone());
        let Some(mut summary) = summary_of(member) else {
            return Diagnosis::Inconclusive;
        };
        summary.is_on_probation = self.is_on_probation(member);
        let baseline: Vec<Summary> = peers.iter().filter_map(summary_of).collect();
        match diagnose(summary, summary_of(me), &baseline) {
            slow_disk @ Diagnosis::Faulty(Fault::SlowDisk { .. }) => slow_disk,
            // The member has exited, or is behind a partition that may heal before a verdict arrives.
            Diagnosis::Faulty(Fault::AcceptsNoConnections) if is_absent => Diagnosis::Inconclusive,
            // Without a third node, nobody can tell which end of a bad link is at fault.
            Diagnosis::Faulty(_) if peers.is_empty() && !summary.is_on_probation => {
                Diagnosis::Inconclusive
            }
            diagnosis => diagnosis,
        }
    }

    /// Probes all `targets` at the same moments, and returns the samples of each.
    fn probe_together(&self, targets: BTreeSet<&Location>) -> BTreeMap<Location, Vec<Sample>> {
        let targets = Vec::from_iter(targets);
        let delays: Vec<Duration> = (0..PROBES).map(|nth| PROBE_SPACING * nth).collect();
        // A round starts its threads only when it is due, because the allocator keeps a stack and a heap for each
        // thread that has run at the same time as the others.
        let rounds = parallel_map(&delays, delays.len(), |delay| {
            thread::sleep(*delay);
            parallel_map(&targets, targets.len(), |target| {
                (*target, self.probe_health(target))
            })
        });
        let mut samples: BTreeMap<Location, Vec<Sample>> = BTreeMap::new();
        for (target, sample) in rounds.concat() {
            samples.entry(target.clone()).or_default().push(sample);
        }
        samples
    }

    fn is_on_probation(&self, member: &Location) -> bool {
        self.read(|membership| membership.faults().contains_key(member))
    }

    /// Returns true if this node agrees that the cluster continues without the faulty `member`.
    fn agrees_to_spare(&self, member: &Location) -> bool {
        if self.is_on_probation(member) {
            return true;
        }
        let (keeps_most, ring) = (self.keeps_most_members_without(member), self.ring());
        let mut vote = self.shared.health.examiner.vote.lock();
        // A member that is off the ring already counts as absent when another one is to be spared.
        vote.cast.take_if(|(other, _)| !ring.contains(other));
        keeps_most && vote.cast_for(member)
    }

    /// Returns true if more than half of the members stay in service without `member`. If half of them seem faulty,
    /// the cause is probably something that they share, such as the load.
    pub(super) fn keeps_most_members_without(&self, member: &Location) -> bool {
        self.read(|membership| {
            let others = membership.live().filter(|(other, _)| *other != member);
            others.count() > membership.faults().len() + 1
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_is_not_renewed_while_a_member_that_sorts_earlier_waits_for_it() {
        let [first, second] = [1, 2].map(|port| Location::new("10.0.0.1", port).unwrap());
        let mut vote = Vote::default();
        assert!(vote.cast_for(&first) && !vote.cast_for(&second) && vote.cast_for(&first));
        let mut vote = Vote::default();
        assert!(vote.cast_for(&second) && !vote.cast_for(&first));
        assert!(!vote.cast_for(&second));
        vote.release(&first, Instant::now());
        assert!(vote.cast_for(&second));
    }
}
