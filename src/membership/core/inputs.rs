//! The inputs of the state machine. The driver calls these methods when time passes, a call finishes,
//! or a message arrives.

use std::time::Duration;

use super::{Membership, Now};
use crate::base::location::Location;
use crate::membership::action::{Action, Call, Failure, Outcome, Purpose, Reply, Token};
use crate::membership::config;
use crate::membership::event::EventKind;
use crate::membership::gossip::Gossip;
use crate::membership::member::Status;

/// The longest time that it takes to tell all nodes that a member was declared gone. Nodes that have
/// not been told yet keep gossiping its record, so the record is ignored for this long.
const DECLARING_TIME: Duration = Duration::from_mins(1);

impl Membership {
    /// Adds a seed, which the node calls whenever the seed is not a live member.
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
        self.confirm_cut_links();
        self.probe_queued();
        self.probe();
        self.reconnect();
        self.gossip();
        self.take_actions()
    }

    /// Returns the monotonic time at which the next tick is needed. The time may be in the past, and
    /// any other input can make it earlier.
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
            self.doubted_links.values().map(|(_, due)| *due).min(),
        ]
        .into_iter()
        .flatten()
        .fold(self.probe_at.min(self.reconnect_at), Duration::min)
    }

    /// Handles the outcome of a call, and returns the calls that follow from it. The outcome is ignored
    /// if the call is not in flight.
    pub fn reply(&mut self, now: Now, token: Token, outcome: Outcome) -> Vec<Action> {
        self.advance_to(now);
        if let Some(call) = self.calls.remove(&token) {
            match outcome {
                Ok(Reply::Gossip(gossip)) => self.on_exchange_reply(call, gossip),
                Ok(Reply::PingReq(reached)) => {
                    if let Purpose::PingReq(target) = &call.purpose {
                        self.local_health.on_answer(call.called_at);
                        self.on_ping_req_reply(target, &call.peer, Some(reached));
                    }
                }
                Ok(Reply::All(locations)) => self.on_legacy_reply(&call, &locations),
                Ok(Reply::Done) => {}
                Err(Failure::UnknownMethod) => self.on_unknown_method(&call),
                Err(failure) => self.on_failure(&call, failure),
            }
        }
        self.take_actions()
    }

    /// Handles an incoming `exchange` by merging the request, and returns the reply.
    ///
    /// This method makes no call, so two nodes can never wait for each other. Any follow-up calls are
    /// made in the next tick. A node from another cluster gets a reply with this cluster's name and no
    /// records.
    pub fn on_exchange(&mut self, now: Now, request: Gossip) -> Gossip {
        self.advance_to(now);
        self.on_exchange_request(request)
    }

    /// Cancels a call that the driver could not make because the process lacks the resources.
    pub fn lose_call(&mut self, now: Now, token: Token) {
        self.advance_to(now);
        if let Some(call) = self.calls.remove(&token) {
            self.on_lost_call(&call);
        }
    }

    /// Handles the legacy methods `join` and `add`, by which `location` asks to become a member or a
    /// peer reports it as one. Unless it is already live, it is called in the next tick with
    /// `exchange`, or with `get_all` if it does not know that method. It only becomes a member when it
    /// replies itself.
    pub fn add(&mut self, now: Now, location: Location) {
        self.advance_to(now);
        self.add_candidate(&location);
    }

    /// Handles the legacy method `remove`, by which a peer reports that `location` is gone. A member on
    /// the ring is probed in the next tick, and stays on the ring if it replies. If `location` is this
    /// node, all legacy nodes are probed, and any of them that does not list this node is sent an
    /// `add`.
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

    /// Reports that a call by the service to a member has failed. The member is probed in the next
    /// tick. If both the direct and the indirect probe fail, the member gets the urgent
    /// suspect timeouts of [`config`]. The result is visible in
    /// [`status_of`](Membership::status_of) and in the events. A member that has left is probed only to
    /// find a route around a cut link, or to learn that there is none.
    pub fn report_unreachable(&mut self, now: Now, location: &Location, failure: Failure) {
        self.advance_to(now);
        if *location != self.me && self.may_be_called(location) {
            self.urgent.insert(location.clone());
            if failure == Failure::NoReply {
                // A member that is already SUSPECT gets no second indirect probe, so shorten its
                // timeout here.
                self.limit_suspicion(location, self.suspect_timeout(location));
            }
            self.probe_soon(location);
        }
    }

    /// Records that this node was slow to answer its own call.
    pub(crate) fn report_own_delay(&mut self) {
        self.local_health.degrade();
    }

    /// Records the local kernel's proof that the process of this generation has exited. If the member
    /// was out of reach, it now counts as exited, and the other members are told. A suspect
    /// that the service has reported becomes DOWN at the next tick.
    pub fn process_ended(&mut self, now: Now, location: &Location, generation: i64) {
        self.advance_to(now);
        let record = self.table.get(location);
        let is_known = record.is_some_and(|member| member.generation == generation);
        // The suspect cannot refute any more, and the service is waiting.
        if is_known && self.urgent.contains(location) {
            self.limit_suspicion(location, Duration::ZERO);
        }
        if is_known && self.on_proof(location) {
            self.add_rumor(location);
        }
    }

    /// Makes the node remember members that are out of reach until there is proof that they have
    /// exited. A store needs this. Otherwise each side of a network partition
    /// would eventually forget the other members and consider itself the whole cluster.
    pub fn keep_out_of_reach(&mut self) {
        self.keeps_out_of_reach = true;
    }

    /// Handles an operator's declaration that a member which is out of reach has exited or will never
    /// return, and drops the member's record. Returns false if the member is not out of reach.
    pub fn declare_gone(&mut self, now: Now, location: &Location) -> bool {
        self.advance_to(now);
        let is_out_of_reach = self.out_of_reach.contains_key(location);
        if is_out_of_reach && let Some(member) = self.table.get(location) {
            let ignored = (member.incarnation, now.monotonic + DECLARING_TIME);
            self.declared_gone.insert(location.clone(), ignored);
            self.forget(location);
            self.push_event(location, EventKind::DeclaredGone);
        }
        is_out_of_reach
    }

    /// Marks this node LEFT and immediately starts to spread that record as a rumor. The driver must
    /// keep serving and ticking until [`left`](Membership::left) returns true. A second call does
    /// nothing.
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

    /// Returns true once a leaving process may exit. That is the case when `LEAVE_LINGER` has passed
    /// and the node has become cold because the other members know. If it stays hot, it may exit one
    /// `CALL_TIMEOUT` later.
    pub fn left(&self, now: Now) -> bool {
        let wait = match self.gossip_at {
            Some(_) => config::LEAVE_LINGER + config::CALL_TIMEOUT,
            None => config::LEAVE_LINGER,
        };
        let end = self.leaving_since.map(|since| since + wait);
        end.is_some_and(|end| now.monotonic >= end)
    }

    /// Sets the cluster id, unless the node already has one.
    pub fn found(&mut self, id: &str) {
        if !self.network.contains('/') {
            self.network = format!("{}/{id}", self.network).into();
        }
    }

    /// Starts the protocol's timers. This is the first input after a node has waited for its peer, and
    /// it keeps that wait from being mistaken for a pause of the process.
    pub fn begin(&mut self, now: Now) {
        self.now = now;
        self.running_since = now.monotonic;
        self.probe_at = self.probe_at.max(now.monotonic);
        self.reconnect_at = now.monotonic;
    }

    /// Returns true if this process has been paused for at least `length`, and has run for less than that since.
    pub(crate) fn has_just_resumed(&mut self, now: Now, length: Duration) -> bool {
        self.advance_to(now);
        self.last_pause >= length && now.monotonic < self.running_since + length
    }

    /// Sets the time. Every input calls this first. A late input means that the process was
    /// paused.
    pub(super) fn advance_to(&mut self, now: Now) {
        let expected = self.wake_at().max(self.now.monotonic);
        self.now = now;
        let late = now.monotonic.saturating_sub(expected);
        if late > config::PAUSE_THRESHOLD {
            self.on_pause(late);
        }
    }

    /// Extends all timers by the length of the pause, because a timeout that expired during the pause
    /// is no evidence against another member.
    fn on_pause(&mut self, length: Duration) {
        (self.running_since, self.last_pause) = (self.now.monotonic, length);
        self.timers.postpone(length);
        self.doubted_links.clear();
        for since in self.suspect_since.values_mut() {
            *since += length;
        }
        self.local_health.degrade();
        self.push_event(&self.me.clone(), EventKind::ProcessPaused(length));
        // Members that are kept for ever are forgotten by a declaration, which can come at any time.
        let remembered_for = if self.keeps_out_of_reach {
            DECLARING_TIME
        } else {
            self.config.down_retention
        };
        if length > remembered_for / 2 && !self.is_alone() {
            // The other members may have declared this node down and since forgotten it, in which case
            // they cannot tell it. Take a new generation to be safe.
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

    /// Handles a call that was not made or whose outcome is unknown. That is no evidence against the
    /// peer, but indirect probes and candidates must not wait for the outcome forever.
    fn on_lost_call(&mut self, call: &Call) {
        if let Purpose::PingReq(target) = &call.purpose {
            self.on_ping_req_reply(target, &call.peer, None);
        } else if self.table.get(&call.peer).is_none() {
            self.on_candidate_failure(&call.peer);
        }
    }
}
