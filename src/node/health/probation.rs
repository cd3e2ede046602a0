//! The faulty member's side of a health check: it goes out of service, and returns after a probation.
//!
//! The member also returns if the cluster comes to need it, if no other member is left in service, or if no member
//! has been able to examine it for a while. A member that is called by the others but cannot call them stays out.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use log::{Level, warn};

use super::diagnosis::FULL_DISK;
use super::news::printable_fault;
use super::timing::{
    EXAMINATION_PAUSE, FIRST_PROBATION, HANG_TIME, MAX_PROBATION, PROBATION_GROWTH, RELAPSE_TIME,
    UNJUDGED_TIME, WARNING_TIME,
};
use crate::node::Node;
use crate::sys::{Instant, thread};

/// A node's own fault and its history.
#[derive(Default)]
pub(super) struct OwnHealth {
    state: State,
    /// The length of the last probation, and when it ended.
    last_probation: Option<(Duration, Instant)>,
}

#[derive(Default)]
enum State {
    #[default]
    Healthy,
    /// The node was found faulty at this time, but stays in service because the cluster cannot spare it.
    Needed {
        fault: String,
        found_at: Instant,
    },
    OutOfService {
        fault: String,
    },
}

impl OwnHealth {
    fn fault(&self) -> Option<&String> {
        match &self.state {
            State::Needed { fault, found_at } if found_at.elapsed() < WARNING_TIME => Some(fault),
            State::OutOfService { fault } => Some(fault),
            State::Healthy | State::Needed { .. } => None,
        }
    }

    /// Returns how long the node must be healthy before it returns from a fault that was found just now.
    fn next_probation(&self) -> Duration {
        match self.last_probation {
            Some((length, ended_at)) if ended_at.elapsed() < RELAPSE_TIME => {
                (length * PROBATION_GROWTH).min(MAX_PROBATION)
            }
            _ => FIRST_PROBATION,
        }
    }
}

/// What the examiners say about a member that is out of service.
#[derive(PartialEq, Eq)]
enum Condition {
    Healthy,
    /// The cluster has lost other members, and is worse off without this one even if it is still faulty.
    Needed,
    Faulty,
    /// No examiner has answered, or none could tell.
    Unknown,
}

impl Node {
    /// Returns the fault that its peers have found in this node, if there is one. The node may still be in
    /// service, if the cluster cannot do without it.
    pub fn fault(&self) -> Option<String> {
        self.shared.health.own.lock().fault().cloned()
    }

    /// Records that this node serves under its present generation, so that verdicts on earlier ones do not apply.
    pub(in crate::node) fn enter_service(&self) {
        let health = &self.shared.health;
        health.serving_since.store(self.generation(), SeqCst);
        health.is_out_of_service.store(false, SeqCst);
    }

    /// Handles a verdict from an accuser, after checking what this node can check itself. Does not block.
    pub(crate) fn answer_verdict(&self, generation: i64, fault: &str, can_be_spared: bool) {
        // A faulty node is often declared down, so it may have taken a new generation since the verdict was sent.
        let serving_since = self.shared.health.serving_since.load(SeqCst);
        let own = self.generation();
        if !self.has_joined() || !(serving_since.min(own)..=own).contains(&generation) {
            return;
        }
        // The verdict may have waited in a socket while this process hung. It then says nothing about the present.
        if self.decide(|membership, now| membership.has_just_resumed(now, HANG_TIME)) {
            return;
        }
        let can_be_spared = can_be_spared && self.keeps_most_members_without(self.location());
        self.accept_verdict(fault, can_be_spared);
    }

    /// Acts on the examiners' verdict. Does not block.
    pub(super) fn accept_verdict(&self, fault: &str, can_be_spared: bool) {
        let fault = printable_fault(fault);
        let mut own = self.shared.health.own.lock();
        if matches!(own.state, State::OutOfService { .. }) {
            return;
        }
        if !can_be_spared {
            // The service reports a full disk itself, and a warning from here would outlast the repair.
            if fault == FULL_DISK {
                return;
            }
            let is_news = own.fault().is_none();
            let text = format!(
                "this node is faulty, but stays in service because the cluster needs it: {fault}"
            );
            own.state = State::Needed {
                fault,
                found_at: Instant::now(),
            };
            drop(own);
            if is_news {
                self.log_notice(Level::Warn, self.location(), text);
            }
            return;
        }
        let probation = own.next_probation();
        own.state = State::OutOfService {
            fault: fault.clone(),
        };
        drop(own);
        // The thread that withdraws the node is the one that brings it back, so the node cannot get stuck
        // for lack of a thread.
        let node = self.clone();
        let thread = thread::Builder::new().name("probation".into());
        if let Err(e) = thread.spawn(move || node.stay_out_of_service(fault, probation)) {
            warn!(
                "this node is faulty, but cannot start a thread to take itself out of service: {e}"
            );
            self.shared.health.own.lock().state = State::Healthy;
        }
    }

    /// Withdraws this node from its cluster, and brings it back once it has been healthy for `probation`.
    fn stay_out_of_service(&self, fault: String, probation: Duration) {
        let health = &self.shared.health;
        let text = format!(
            "this node is out of service: {fault}. It will return after it has been healthy for {probation:?}"
        );
        // The node stops serving before any peer can learn that it is down and continue without it.
        health.is_out_of_service.store(true, SeqCst);
        self.decide(|membership, now| membership.withdraw(now, fault.clone()));
        self.log_notice(Level::Warn, self.location(), text);

        let Some(reason) = self.wait_until_fit(&fault, probation) else {
            return;
        };
        // The new generation comes first. What the node holds under the old one is stale.
        if !self.decide(|membership, now| membership.reinstate(now)) {
            return;
        }
        self.enter_service();
        *health.own.lock() = OwnHealth {
            state: State::Healthy,
            last_probation: Some((probation, Instant::now())),
        };
        let text = format!("this node is returning to service, because {reason}");
        self.log_notice(Level::Info, self.location(), text);
    }

    /// Has this node examined until it may return, and returns the reason why it may. Returns `None` if the
    /// node shuts down first.
    fn wait_until_fit(&self, fault: &str, probation: Duration) -> Option<&'static str> {
        let (mut healthy_since, mut was_unfit) = (None, false);
        let (mut isolations, mut judged_at) = (self.isolations(), Instant::now());
        while !self.endpoint().shutdown().wait_for(EXAMINATION_PAUSE) {
            if self.snapshot().live.is_empty() {
                return Some("no other member is in service");
            }
            let polled_at = Instant::now();
            let condition = self.own_condition();
            if condition == Condition::Needed {
                return Some("the cluster needs it");
            }
            // A node that cannot call its examiners, although they call it, needs nobody to tell it that it is faulty.
            if condition != Condition::Unknown || self.is_unheard() {
                judged_at = Instant::now();
            } else if judged_at.elapsed() >= probation.max(UNJUDGED_TIME) {
                return Some("no member has been able to examine it");
            }
            // A node that hangs from time to time only asks for examinations while it runs, and may pass them all.
            let has_lost_contact = !self.has_contact() || self.isolations() != isolations;
            isolations = self.isolations();
            // The examiners excuse a full disk once their own disks fill up, but its return would stop their writes.
            let is_still_full = fault == FULL_DISK && self.is_disk_full();
            // A single bad result may be noise. If it restarted the probation, a long one would never end.
            let is_unfit = condition != Condition::Healthy;
            if has_lost_contact || is_still_full || (is_unfit && was_unfit) {
                healthy_since = None;
            } else if !is_unfit && healthy_since.get_or_insert(polled_at).elapsed() >= probation {
                return Some("it has passed its probation");
            }
            was_unfit = is_unfit;
        }
        None
    }

    /// Has this node examined once. Blocks for some seconds.
    fn own_condition(&self) -> Condition {
        let tally = self.poll_examiners(self.location(), None);
        if tally.healthy == 0 && tally.faults.is_empty() {
            return Condition::Unknown;
        }
        if tally.can_spare == 0 {
            return Condition::Needed;
        }
        // A minority that finds a fault may have bad links. But the majority may have restarted, and take this node's
        // slowness for distance. A probe of this node by itself crosses no link, so it shows who is right.
        let is_confirmed = || self.probe_health(self.location()).is_too_slow_to_return();
        if tally.faults.len() >= tally.healthy || (!tally.faults.is_empty() && is_confirmed()) {
            Condition::Faulty
        } else {
            Condition::Healthy
        }
    }
}
