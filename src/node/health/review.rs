//! The accuser's side of a health check: it collects the findings of the examiners, and delivers the verdict.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use log::debug;

use super::diagnosis::{Diagnosis, Fault, Sample, Summary, diagnose};
use super::panel::Tally;
use super::timing::{
    EXAMINATIONS, MAX_REVIEW_PAUSE, PERSISTENCE, PROBE_TIMEOUT, REVIEW_PAUSE_PER_MEMBER,
    SCREENING_PAUSE, VOTE_TIME,
};
use crate::base::location::Location;
use crate::locator::TLocatorSyncClient;
use crate::node::Node;
use crate::sys::{Instant, thread};

/// The number of reviews that a node runs at the same time.
const MAX_REVIEWS: usize = 4;

/// The reviews that a node has started, by member.
#[derive(Default)]
pub(super) struct Reviews(BTreeMap<Location, Stage>);

enum Stage {
    Running,
    /// The member is to go out of service for this fault, and may not know that yet.
    Delivering(String),
    /// The review ended at this time.
    Ended(Instant),
}

impl Reviews {
    /// Registers a new review of `member`. Returns false if none may start now. `pause` is the time that must
    /// have passed since the last review of that member.
    fn begin(&mut self, member: &Location, pause: Duration) -> bool {
        self.0
            .retain(|_, stage| !matches!(stage, Stage::Ended(at) if at.elapsed() >= pause));
        let running = self
            .0
            .values()
            .filter(|stage| !matches!(stage, Stage::Ended(_)));
        if self.0.contains_key(member) || running.count() >= MAX_REVIEWS {
            return false;
        }
        self.0.insert(member.clone(), Stage::Running);
        true
    }
}

impl Node {
    /// Starts a review of `member`, which may be this node, on a thread of its own. Does nothing if such a
    /// review is running or has just ended. Does not block.
    pub(crate) fn request_review(&self, member: &Location) {
        // A node that asks for its own review has no other accusers, and makes no probes itself.
        let is_own = member == self.location();
        if !is_own && !self.is_fit_to_examine() {
            return;
        }
        let accusers = if is_own { 1 } else { self.ring().len() as u32 };
        let pause = MAX_REVIEW_PAUSE.min(REVIEW_PAUSE_PER_MEMBER * accusers);
        if !self.may_review(member) || !self.shared.health.reviews.lock().begin(member, pause) {
            return;
        }
        let (node, reviewed) = (self.clone(), member.clone());
        let review = move || {
            node.review(&reviewed);
            node.set_stage(&reviewed, Stage::Ended(Instant::now()));
        };
        if let Err(e) = thread::Builder::new().name("review".into()).spawn(review) {
            debug!("cannot start a thread to review {member}: {e}");
            self.set_stage(member, Stage::Ended(Instant::now()));
        }
    }

    /// Returns this node's location if its callers should review it, because it cannot call the examiners itself or
    /// because its disk is full.
    pub(in crate::node) fn review_hint(&self) -> Option<&Location> {
        let wants_review = !self.has_contact() || self.is_disk_full();
        (wants_review && !self.is_out_of_service()).then(|| self.location())
    }

    /// Returns the fault for which `peer` must go out of service, if this node is trying to tell it so. The reply to
    /// the peer's own gossip gets through even if the peer accepts no connections, or accepts them too late.
    pub(in crate::node) fn verdict_for(&self, peer: &Location) -> Option<String> {
        match self.shared.health.reviews.lock().0.get(peer)? {
            Stage::Delivering(fault) => Some(fault.clone()),
            Stage::Running | Stage::Ended(_) => None,
        }
    }

    /// Returns true if this node and `member` are both in service, and `member` can act on a verdict. A member that is
    /// leaving serves until it has handed its keys over, so it is reviewed too.
    pub(super) fn may_review(&self, member: &Location) -> bool {
        let state = self.shared.state.lock();
        let membership = &state.membership;
        let is_in_service =
            membership.may_be_called(member) && membership.is_on_ring(self.location());
        state.has_joined && !state.stopped && is_in_service && !membership.is_legacy(member)
    }

    /// Returns true if the review of `member` can go on, which it also does after the member has been declared down.
    ///
    /// The failure detector may remove a half-alive member sooner than a review does. But the member then
    /// refutes that and stalls the cluster again. If each removal ended the review, none would ever finish.
    fn may_go_on(&self, member: &Location) -> bool {
        let is_running = !self.shared.state.lock().stopped && !self.is_out_of_service();
        self.may_review(member) || (is_running && self.silent_members().contains(member))
    }

    /// Runs one review from start to finish.
    fn review(&self, member: &Location) {
        let (is_own, began) = (member == self.location(), Instant::now());
        let mut accusation = None;
        if !is_own {
            accusation = self.find_fault_alone(member);
            if accusation.is_none() {
                return;
            }
        }
        let (mut tally, mut polled_at) = (Tally::default(), began);
        // The accuser of another member has already made one examination by itself.
        for examination in usize::from(!is_own)..2 * EXAMINATIONS {
            if !self.may_go_on(member) {
                return;
            }
            polled_at = Instant::now();
            let findings = if examination == 0 {
                self.poll_reachable_examiners()
            } else {
                self.poll_examiners(member, None)
            };
            let previous = mem::replace(&mut tally, findings);
            if tally.agreed_fault().is_none() {
                return;
            }
            // A node cannot screen itself once more before the verdict, so its own review is never cut short.
            let has_persisted =
                examination + 1 >= EXAMINATIONS || (!is_own && polled_at - began >= PERSISTENCE);
            // Brief faults of the network and of the disk do not add up to a lasting one.
            let is_same_fault = tally.blames_disk() == previous.blames_disk();
            if has_persisted && is_same_fault && !tally.lacks_votes() {
                break;
            }
        }
        let Some(fault) = tally.agreed_fault() else {
            return;
        };
        let (can_be_spared, deadline) = (tally.allows_removal(), polled_at + VOTE_TIME);
        if let Some(accusation) = accusation {
            self.deliver_verdict(member, accusation, fault, can_be_spared, deadline);
        } else {
            self.accept_verdict(fault, can_be_spared);
        }
    }

    /// Sends the verdict to `member`. A faulty member is hard to reach, so this may take several attempts.
    /// They end at `deadline`, before the examiners are free to vote for removing another member. `accusation` is
    /// the fault that this node found at the start of the review.
    fn deliver_verdict(
        &self,
        member: &Location,
        accusation: Fault,
        fault: &str,
        can_be_spared: bool,
        deadline: Instant,
    ) {
        while self.may_go_on(member)
            && Instant::now() < deadline
            && let Some(generation) = self.generation_of(member)
        {
            // The findings are some seconds old. A member that has only hung may have recovered since then. It
            // gets a moment to regain contact, and must then still look faulty.
            thread::sleep(SCREENING_PAUSE);
            let Some(present) = self.screen_member(member) else {
                return;
            };
            // A partition looks like a closed port. Once it has healed, a slow reply does not confirm that finding.
            let closed_port = Fault::AcceptsNoConnections;
            if accusation == closed_port && present != closed_port {
                return;
            }
            if can_be_spared {
                self.set_stage(member, Stage::Delivering(fault.to_owned()));
            }
            let delivered = self.call(PROBE_TIMEOUT, member, |client| {
                client.health_verdict(generation, fault.to_owned(), can_be_spared)
            });
            match delivered {
                Err(e) if e.is_unreachable() => debug!("cannot deliver a verdict yet: {e}"),
                Err(e) => return debug!("a verdict was refused: {e}"),
                Ok(()) => return,
            }
        }
    }

    /// Returns the fault that this node finds in `member` by itself. Most calls are slow for other reasons,
    /// and these cheaper checks keep them from occupying the examiners.
    fn find_fault_alone(&self, member: &Location) -> Option<Fault> {
        if self.screen_member(member).is_none() || !self.may_go_on(member) {
            return None;
        }
        // A member behind a cut link fails every probe, and accusing it would take this node's vote from a faulty
        // member. That is checked last, because the first failed call comes before the search for a relay.
        match self.examine(member) {
            Diagnosis::Faulty(fault) if !self.cut_links().contains(member) => Some(fault),
            _ => None,
        }
    }

    /// Returns the fault that either of two quick probes suggests in `member`.
    fn screen_member(&self, member: &Location) -> Option<Fault> {
        if let Some(fault) = self.compare_with_this_node(member) {
            return Some(fault);
        }
        thread::sleep(SCREENING_PAUSE);
        self.compare_with_this_node(member)
    }

    /// Compares a single probe of `member` with a single probe of this node.
    fn compare_with_this_node(&self, member: &Location) -> Option<Fault> {
        // A member that is off the ring and cannot be reached has exited, or is behind a partition. The ring is read
        // first, because the partition may heal while the probe waits.
        let is_on_ring = self.ring().contains(member);
        let sample = self.probe_health(member);
        let is_gone = !is_on_ring && sample == Sample::NoConnection;
        if sample.is_flawless() || is_gone {
            return None;
        }
        let own = Summary::of(vec![self.probe_health(self.location())]);
        match diagnose(Summary::of(vec![sample])?, own, &[]) {
            Diagnosis::Faulty(fault) => Some(fault),
            Diagnosis::Healthy | Diagnosis::Inconclusive => None,
        }
    }

    fn set_stage(&self, member: &Location, stage: Stage) {
        self.shared
            .health
            .reviews
            .lock()
            .0
            .insert(member.clone(), stage);
    }
}
