//! The failure detector turns failed calls into the statuses SUSPECT and DOWN.
//!
//! 1. A call to a member fails.
//! 2. The node sends `ping_req` to three other members, the helpers, which probe the member too. This
//!    is needed because the fault may lie with this node or with the network path (SWIM).
//! 3. If no helper reaches the member, it becomes SUSPECT. It stays on the ring, and the suspicion
//!    spreads to all members including the suspect.
//! 4. The suspect refutes the suspicion with a higher incarnation, or it becomes DOWN when the suspect
//!    timeout expires.
//!
//! If a helper does reach the member, either the direct link is cut or one of the two nodes was merely
//! slow. The node calls the member once more to tell these cases apart. If the link is cut, it remembers
//! the helper, so that the service can reach the member through it, and probes the member once a second
//! until it replies. This also applies to a member that is leaving, which is never suspected. The timers
//! of a suspicion are in `apply.rs`.
//!
//! # What proves that a process has exited
//!
//! A DOWN member is *out of reach* until there is proof that its process has exited. Until then it may
//! be running on the other side of a network partition, so it still counts when a quorum is computed,
//! and its data may still exist. Any of the following is proof:
//!
//! - The member's own LEFT record, or the record of a new process at its location.
//! - A reply from a different process at its location.
//! - A report from the kernel of its host, obtained by another member on that host
//!   ([`process_ended`](Membership::process_ended)). One such witness is enough, because it tells the
//!   other members, and they repeat the news in their probes.
//! - An operator's declaration ([`declare_gone`](Membership::declare_gone)).
//!
//! A refused connection is not proof. A host refuses connections after the process has exited, but so does a
//! firewall that rejects packets with ICMP or a TCP reset. The end of an established connection is not proof either,
//! because a FIN can come from a proxy or tunnel that stops, or from a process that closes the connection and keeps
//! running. Both together make an exit likely, and make the member DOWN sooner.

use std::mem;
use std::time::Duration;

use super::{Contact, IndirectProbe, Membership};
use crate::base::location::Location;
use crate::membership::action::{Call, Failure, Purpose, Request};
use crate::membership::config;
use crate::membership::event::EventKind;
use crate::membership::member::{Member, Status};
use crate::membership::tags::Tags;

impl Membership {
    /// Records whether the connection was established for a call to `peer` that has just failed.
    pub(crate) fn note_connection(&mut self, peer: &Location, was_accepted: bool) {
        if was_accepted && self.may_be_called(peer) {
            self.accepting.insert(peer.clone());
        } else {
            self.accepting.remove(peer);
        }
    }

    /// Records that `caller` has called this node's service at the monotonic time `now`. That counts only after a
    /// leave. Such calls use old connections, so if no node could open new ones, each would otherwise blame itself.
    pub(crate) fn note_service_call(&mut self, now: Duration, caller: &Location) {
        if self.leaving_since.is_some() && self.ring.contains(caller) {
            self.local_health.on_call(now);
        }
    }

    /// Handles a failed call.
    pub(super) fn on_failure(&mut self, call: &Call, failure: Failure) {
        if self.ring.contains(&call.peer) {
            self.local_health.on_failure();
        }
        match &call.purpose {
            Purpose::PingReq(target) => return self.on_ping_req_reply(target, &call.peer, None),
            Purpose::LegacyNotify => return,
            Purpose::Gossip => self.count_exchange(false),
            Purpose::Probe | Purpose::ProbeLegacy => {}
        }
        if self.accepting.contains(&call.peer) {
            self.on_late_reply(&call.peer);
        }
        if self.cut_links.contains_key(&call.peer) {
            self.probe_later(&call.peer, config::PROBE_INTERVAL);
        }
        // A timeout that expired while this process was paused is no evidence against the peer.
        let was_paused = failure == Failure::NoReply && call.called_at < self.running_since;
        match self.table.get(&call.peer).cloned() {
            None => self.on_candidate_failure(&call.peer),
            Some(_) if was_paused => {}
            Some(member) if member.status.is_live() || self.is_needed_leaver(&member) => {
                self.start_indirect_probe(&member, failure, call.called_at);
            }
            Some(member) if member.status == Status::Down && failure != Failure::NoReply => {
                self.end_grace(&member.location);
            }
            Some(_) => {}
        }
    }

    /// Returns true if `member` has left, and the service has failed to call it or uses a detour to it.
    fn is_needed_leaver(&self, member: &Member) -> bool {
        let location = &member.location;
        member.status == Status::Left
            && (self.urgent.contains(location) || self.cut_links.contains_key(location))
    }

    /// Handles a helper's reply about `target`. `reached` is `None` if the helper itself did not reply.
    pub(super) fn on_ping_req_reply(
        &mut self,
        target: &Location,
        helper: &Location,
        reached: Option<bool>,
    ) {
        // A helper that is out of service may have been the first to reply, but is the worse relay.
        let relay = self.cut_links.get(target);
        let has_faulty_relay = relay.is_some_and(|it| self.faults.contains_key(it));
        if has_faulty_relay && reached == Some(true) && self.ring.contains(helper) {
            self.on_cut_link(target, helper);
        }
        let Some(probe) = self.indirect_probes.get_mut(target) else {
            return;
        };
        probe.awaited -= 1;
        probe.is_cut_off &= reached.is_none();
        if reached == Some(true) {
            let (called_at, started_at) = (probe.called_at, probe.started_at);
            self.indirect_probes.remove(target);
            self.urgent.remove(target);
            self.unreachable_leavers.remove(target);
            if !self.has_contact_since(target, called_at) {
                self.doubt_link(target, helper, started_at);
            }
        } else if probe.awaited == 0 {
            self.finish_indirect_probe(target);
        }
    }

    /// Calls `peer` once more after it has replied to `helper`, which was asked at `asked_at`.
    fn doubt_link(&mut self, peer: &Location, helper: &Location, asked_at: Duration) {
        if self.cut_links.contains_key(peer) {
            return self.on_cut_link(peer, helper);
        }
        // On a busy host, a call can time out although the link works, and a detour would only add load.
        // The helper's reply needed two calls, so it shows how long a single call can take at present.
        let now = self.now.monotonic;
        let chance = if self.accepting.contains(peer) {
            config::BUSY_CHANCE
        } else {
            config::SECOND_CHANCE.max((now - asked_at) * 2)
        };
        let mut due = now + chance * self.local_health.patience();
        if let Some((_, earlier)) = self.doubted_links.get(peer) {
            due = due.min(*earlier);
        }
        self.doubted_links
            .insert(peer.clone(), (helper.clone(), due));
        self.probe_soon(peer);
    }

    /// Marks the doubted links as cut whose members have not replied in time.
    pub(super) fn confirm_cut_links(&mut self) {
        for (peer, (helper, due)) in mem::take(&mut self.doubted_links) {
            if due <= self.now.monotonic {
                self.on_cut_link(&peer, &helper);
            } else {
                self.doubted_links.insert(peer, (helper, due));
            }
        }
    }

    /// Records that `peer` replies to `helper` but not to this node.
    fn on_cut_link(&mut self, peer: &Location, helper: &Location) {
        let before = self.cut_links.insert(peer.clone(), helper.clone());
        if before.as_ref() != Some(helper) {
            self.push_event(peer, EventKind::LinkCut(helper.clone()));
            self.probe_later(peer, config::PROBE_INTERVAL);
        }
    }

    /// Records proof that the member's process has exited. Returns true if the member was out of reach
    /// until now.
    pub(super) fn on_proof(&mut self, location: &Location) -> bool {
        let was_out_of_reach = self.out_of_reach.remove(location).is_some();
        if was_out_of_reach {
            self.faults.remove(location);
            self.fastest_exchanges.remove(location);
            self.push_event(location, EventKind::Exited);
        }
        was_out_of_reach
    }

    /// Sends `ping_req` to helpers after a call to a member has failed. Starts no new probe if a
    /// message from the member has arrived since the call, or if an indirect probe is already running.
    fn start_indirect_probe(&mut self, member: &Member, failure: Failure, called_at: Duration) {
        let peer = &member.location;
        // Another missing reply from a SUSPECT member adds no information.
        let is_known = member.status == Status::Suspect && failure == Failure::NoReply;
        if is_known || self.has_contact_since(peer, called_at) {
            return;
        }
        if let Some(probe) = self.indirect_probes.get_mut(peer) {
            if probe.failure != Failure::Refused && failure != Failure::NoReply {
                probe.failure = failure;
            }
            return;
        }
        if !self.can_call() {
            // No member is suspected without an indirect probe: repeat the probe later.
            self.probe_soon(peer);
            return;
        }
        let helpers = self.sample_helpers(peer);
        let probe = IndirectProbe {
            failure,
            called_at,
            started_at: self.now.monotonic,
            incarnation: member.incarnation,
            awaited: helpers.len(),
            // A helper that is out of service may be silent because of its own fault.
            is_cut_off: helpers.iter().any(|helper| self.ring.contains(helper)),
        };
        self.indirect_probes.insert(peer.clone(), probe);
        for helper in &helpers {
            let purpose = Purpose::PingReq(peer.clone());
            self.call(helper, purpose, Request::PingReq(peer.clone()));
        }
        if helpers.is_empty() {
            self.finish_indirect_probe(peer);
        }
    }

    /// Suspects the target of an indirect probe that no helper could reach.
    fn finish_indirect_probe(&mut self, target: &Location) {
        let Some(probe) = self.indirect_probes.remove(target) else {
            return;
        };
        let Some(member) = self.table.get(target).cloned() else {
            return;
        };
        if member.status == Status::Left {
            // The leaving process has probably exited, so stop probing it.
            self.end_cut_link(target);
            // If no helper has replied, the fault may be this node's.
            if !probe.is_cut_off {
                self.unreachable_leavers
                    .insert(target.clone(), probe.failure);
            }
            return;
        }
        let has_refuted = member.incarnation != probe.incarnation;
        if has_refuted || self.has_contact_since(target, probe.called_at) || !self.may_suspect() {
            return;
        }
        if probe.is_cut_off {
            self.local_health.degrade();
        }
        // If no helper replies either, even a refused connection may be this node's fault.
        let timeout = match probe.failure {
            _ if probe.is_cut_off => self.suspect_timeout(target),
            Failure::Refused if self.urgent.contains(target) => {
                config::URGENT_REFUSED_SUSPECT_TIMEOUT
            }
            Failure::Refused => config::REFUSED_SUSPECT_TIMEOUT,
            Failure::Rejected => config::REJECTED_SUSPECT_TIMEOUT,
            Failure::NoReply | Failure::UnknownMethod => self.suspect_timeout(target),
        };
        self.suspect(&member, timeout);
    }

    fn suspect(&mut self, member: &Member, timeout: Duration) {
        if member.status == Status::Alive {
            self.apply(member.with_status(Status::Suspect));
            self.push_event(&member.location, EventKind::Suspected);
        }
        self.limit_suspicion(&member.location, timeout);
    }

    /// Shortens the suspect timeout of a SUSPECT member to at most `timeout` from now.
    pub(super) fn limit_suspicion(&mut self, location: &Location, timeout: Duration) {
        if self.status_of(location) == Some(Status::Suspect) {
            let deadline = self.now.monotonic + timeout;
            self.timers.shorten(location, deadline);
        }
    }

    /// Records that `call` has been answered by the member that was called.
    pub(super) fn record_answer(&mut self, call: &Call) {
        self.local_health.on_answer(call.called_at);
        self.last_answer = Some((call.peer.clone(), call.called_at));
        let duration = self.now.monotonic.saturating_sub(call.called_at);
        let fastest = self
            .fastest_exchange(&call.peer)
            .unwrap_or(duration)
            .min(duration);
        if self.ring.contains(&call.peer) {
            self.fastest_exchanges.insert(call.peer.clone(), fastest);
        }
        // The time that the distance to a member explains does not make its reply late.
        if duration >= fastest + config::CALL_TIMEOUT {
            self.on_late_reply(&call.peer);
        } else if call.purpose == Purpose::Probe {
            self.local_health
                .on_timely_reply(self.now.monotonic, self.ring.len());
        }
    }

    fn on_late_reply(&mut self, peer: &Location) {
        if self.ring.contains(peer) {
            self.local_health
                .on_late_reply(self.now.monotonic, peer, self.ring.len());
        }
    }

    /// Returns true if a message from `peer` has arrived after `time`.
    fn has_contact_since(&self, peer: &Location, time: Duration) -> bool {
        self.contacts
            .get(peer)
            .is_some_and(|contact| contact.at > time)
    }

    /// Chooses up to `PING_REQ_FANOUT` ALIVE members that know `ping_req`. If there are too few, members that are out
    /// of service make up the number.
    fn sample_helpers(&mut self, target: &Location) -> Vec<Location> {
        let free_calls = config::MAX_CALLS.saturating_sub(self.calls.len());
        let wanted = config::PING_REQ_FANOUT.min(free_calls);
        let alive = self.ring.iter().filter(|&member| {
            *member != self.me
                && member != target
                && !self.is_legacy(member)
                && self.status_of(member) == Some(Status::Alive)
        });
        let alive = alive.cloned().collect();
        let mut helpers = self.rng.sample(alive, wanted);
        let withdrawn = self.faults.keys().filter(|member| **member != self.me);
        helpers.extend(withdrawn.take(wanted - helpers.len()).cloned());
        helpers
    }

    /// Schedules another call to a candidate, which may still be starting. After `MAX_ATTEMPTS`
    /// failures the candidate is recorded as DOWN with incarnation 0, which any real process at that
    /// location supersedes.
    pub(super) fn on_candidate_failure(&mut self, location: &Location) {
        let Some(attempts) = self.candidates.get_mut(location) else {
            return;
        };
        *attempts += 1;
        if *attempts < config::MAX_ATTEMPTS {
            let delay = config::RECONNECT_INTERVAL / 4 * *attempts;
            self.probe_later(location, delay);
        } else {
            self.candidates.remove(location);
            self.apply(Member {
                location: location.clone(),
                incarnation: 0,
                status: Status::Down,
                generation: 0,
                tags: Tags::default(),
            });
        }
    }

    /// Records that a message from `sender` has arrived, which shows that its process is running.
    pub(super) fn record_contact(&mut self, sender: &Location, digest: Option<u64>) {
        self.keep_if_withdrawn(sender);
        if *sender != self.me && self.ring.contains(sender) {
            let at = self.now.monotonic;
            self.urgent.remove(sender);
            self.contacts.insert(sender.clone(), Contact { digest, at });
        }
    }
}
