//! The inputs of the core: what the driver calls when time passes, a call ends, or a message
//! arrives.

use std::time::Duration;

use super::{Membership, Now};
use crate::location::Location;
use crate::membership::action::{Action, Call, Failure, Outcome, Purpose, Reply, Token};
use crate::membership::config;
use crate::membership::event::EventKind;
use crate::membership::gossip::Gossip;
use crate::membership::member::Status;

/// How long it takes at most until all nodes are told that a member is gone. Until then they gossip its record.
const DECLARING_TIME: Duration = Duration::from_secs(60);

impl Membership {
    /// Adds a seed: the node calls it until it is live, and again whenever it is not.
    pub fn seed(&mut self, now: Now, location: Location) {
        self.advance_to(now);
        self.seeds.entry(location).or_insert(None);
        self.reconnect_at = now.monotonic;
    }

    /// Does everything that is due and returns the calls to make. An early tick does nothing.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        self.advance_to(now);
        self.expire_calls();
        self.declared_gone
            .retain(|_, (_, until)| now.monotonic < *until);
        self.run_timers();
        self.probe_queued();
        self.probe();
        self.reconnect();
        self.gossip();
        self.take_actions()
    }

    /// When the next tick is needed, by the monotonic clock. May be in the past. Any other input
    /// can bring it forward.
    pub fn wake_at(&self) -> Duration {
        let queued_probe = self.probe_queue.earliest().filter(|_| self.can_call());
        let lifetime = config::CALL_LIFETIME;
        let oldest_call = self.calls.values().next();
        let call_expiry = oldest_call.map(|call| call.called_at + lifetime);
        [
            self.gossip_at,
            queued_probe,
            call_expiry,
            self.timers.earliest(),
        ]
        .into_iter()
        .flatten()
        .fold(self.probe_at.min(self.reconnect_at), Duration::min)
    }

    /// Takes the outcome of a call and returns the calls that follow from it. The outcome of a
    /// call that is not in flight is ignored.
    pub fn reply(&mut self, now: Now, token: Token, outcome: Outcome) -> Vec<Action> {
        self.advance_to(now);
        if let Some(call) = self.calls.remove(&token) {
            match outcome {
                Ok(Reply::Gossip(gossip)) => self.on_exchange_reply(call, gossip),
                Ok(Reply::PingReq(reached)) => {
                    if let Purpose::PingReq(target) = &call.purpose {
                        self.on_ping_req_reply(target, &call.peer, Some(reached));
                    }
                }
                Ok(Reply::All(locations)) => self.on_legacy_reply(&call.peer, &locations),
                Ok(Reply::Done) => {}
                Err(Failure::UnknownMethod) => self.on_unknown_method(&call),
                Err(failure) => self.on_failure(&call, failure),
            }
        }
        self.take_actions()
    }

    /// Serves an `exchange`: merges the request and returns the reply.
    ///
    /// It makes no call, so no two nodes can wait for each other; calls that follow are made in
    /// the next tick. The reply to another network has this network's name and no records.
    pub fn on_exchange(&mut self, now: Now, request: Gossip) -> Gossip {
        self.advance_to(now);
        self.on_exchange_request(request)
    }

    /// Takes a call back that the driver could not make, because the process lacks the resources.
    pub fn lose_call(&mut self, now: Now, token: Token) {
        self.advance_to(now);
        if let Some(call) = self.calls.remove(&token) {
            self.on_lost_call(&call);
        }
    }

    /// Serves the original's `join` and `add`: `location` asks to become a member, or a peer names
    /// it as one. If it is not live, it is called in the next tick, by `exchange` or, if it does
    /// not know that, by `get_all`. Only its own reply makes it a member.
    pub fn add(&mut self, now: Now, location: Location) {
        self.advance_to(now);
        self.add_candidate(&location);
    }

    /// Serves the original's `remove`: a peer names `location` as gone. A member on the ring
    /// is probed in the next tick, and stays if it replies. If the location is this node's own,
    /// all legacy nodes are called, and those that miss this node get an `add`.
    pub fn remove(&mut self, now: Now, location: Location) {
        self.advance_to(now);
        if location == self.me {
            let legacy: Vec<Location> = self.table.legacy().iter().cloned().collect();
            for peer in &legacy {
                self.probe_soon(peer);
            }
        } else if self.ring.contains(&location) {
            self.probe_soon(&location);
        }
    }

    /// Reports a failed call of the layer above. The member is probed in the next tick. If that
    /// fails and no indirect probe succeeds, it is DOWN after `URGENT_REFUSED_SUSPECT_TIMEOUT` or
    /// `URGENT_SUSPECT_TIMEOUT`. [`status_of`](Membership::status_of) and the events show the
    /// result.
    pub fn report_unreachable(&mut self, now: Now, location: &Location, failure: Failure) {
        self.advance_to(now);
        if *location != self.me && self.ring.contains(location) {
            self.urgent.insert(location.clone());
            if failure == Failure::NoReply {
                // A member that is SUSPECT already gets no second indirect probe.
                self.limit_suspicion(location, self.suspect_timeout(location));
            }
            self.probe_soon(location);
        }
    }

    /// The kernel of this host says that the process of that generation has ended. If the member is
    /// out of reach, it is not any more, and the others are told.
    pub fn process_ended(&mut self, now: Now, location: &Location, generation: i64) {
        self.advance_to(now);
        let record = self.table.get(location);
        let is_known = record.is_some_and(|member| member.generation == generation);
        if is_known && self.on_proof(location) {
            self.add_rumor(location);
        }
    }

    /// From now on a member out of reach is not forgotten until there is proof of its end. Where
    /// a split stops the layer above, a smaller side would take itself for all members otherwise.
    pub fn keep_out_of_reach(&mut self) {
        self.keeps_out_of_reach = true;
    }

    /// An operator declares a member out of reach gone: its process has ended, or will never return. Its
    /// record is dropped. False if the member is not out of reach.
    pub fn declare_gone(&mut self, now: Now, location: &Location) -> bool {
        self.advance_to(now);
        let is_out_of_reach = self.out_of_reach.contains_key(location);
        if is_out_of_reach && let Some(member) = self.table.get(location) {
            let ignored = (member.incarnation, now.monotonic + DECLARING_TIME);
            self.declared_gone.insert(location.clone(), ignored);
            self.forget(location);
            self.push_event(location, EventKind::DeclaredGone);
        } else if let Some(member) = self.table.get(location).filter(|it| self.has_ended(it)) {
            // Probes would give it back to older nodes, which ignore the proof.
            let untold = (
                member.incarnation,
                now.monotonic + self.config.down_retention,
            );
            self.declared_gone.insert(location.clone(), untold);
        }
        is_out_of_reach
    }

    /// Writes LEFT, which spreads as other rumors do, and at once. The node continues to reply and
    /// to tick until [`left`](Membership::left). A second call does nothing.
    pub fn leave(&mut self, now: Now) -> Vec<Action> {
        self.advance_to(now);
        if self.leaving_since.is_none() {
            self.leaving_since = Some(now.monotonic);
            let left = self.own_record().with_status(Status::Left);
            self.apply(left);
            self.notify_legacy_of_leave();
            self.gossip_at = Some(now.monotonic);
            self.gossip();
        }
        self.take_actions()
    }

    /// May the process end? True after `LEAVE_LINGER`, as soon as the node is cold because the
    /// others know, and one `CALL_TIMEOUT` later in any case.
    pub fn left(&self, now: Now) -> bool {
        let wait = match self.gossip_at {
            Some(_) => config::LEAVE_LINGER + config::CALL_TIMEOUT,
            None => config::LEAVE_LINGER,
        };
        let end = self.leaving_since.map(|since| since + wait);
        end.is_some_and(|end| now.monotonic >= end)
    }

    /// Starts a new network with this id, unless it has one already.
    pub fn found(&mut self, id: &str) {
        if !self.network.contains('/') {
            self.network = format!("{}/{id}", self.network).into();
        }
    }

    /// The first input of a node that waited for its peer: that wait is no pause.
    pub fn begin(&mut self, now: Now) {
        self.now = now;
        self.running_since = now.monotonic;
        self.probe_at = self.probe_at.max(now.monotonic);
        self.reconnect_at = now.monotonic;
    }

    /// Sets the time. Every input calls this first. A late input means that the process was
    /// paused.
    fn advance_to(&mut self, now: Now) {
        let expected = self.wake_at().max(self.now.monotonic);
        self.now = now;
        let late = now.monotonic.saturating_sub(expected);
        if late > config::PAUSE_THRESHOLD {
            self.on_pause(late);
        }
    }

    /// Extends all timers by the length of the pause: a timeout that expired during it is no
    /// evidence against another member.
    fn on_pause(&mut self, length: Duration) {
        self.running_since = self.now.monotonic;
        self.timers.postpone(length);
        for since in self.suspect_since.values_mut() {
            *since += length;
        }
        self.degrade_health();
        self.push_event(&self.me.clone(), EventKind::ProcessPaused(length));
        if length > self.config.down_retention / 2 && !self.is_alone() {
            // The others may have forgotten that they declared this node down.
            let own = self.own_record();
            self.refute(own.clone(), own.incarnation, true);
        }
        // Other nodes may suspect this one by now: exchange with them soon.
        self.become_hot();
    }

    /// Drops the calls that the driver has not reported within `CALL_LIFETIME`.
    fn expire_calls(&mut self) {
        while let Some(oldest) = self.calls.first_entry()
            && oldest.get().called_at + config::CALL_LIFETIME <= self.now.monotonic
        {
            let call = oldest.remove();
            self.on_lost_call(&call);
        }
    }

    /// A call was not made, or nobody knows how it ended. That is no evidence against the peer, but
    /// indirect probes and candidates must not wait forever.
    fn on_lost_call(&mut self, call: &Call) {
        if let Purpose::PingReq(target) = &call.purpose {
            self.on_ping_req_reply(target, &call.peer, None);
        } else if self.table.get(&call.peer).is_none() {
            self.on_candidate_failure(&call.peer);
        }
    }
}
