//! Calls between hosts: requests, replies, refusals and timeouts.

use std::time::Duration;

use thrifty_p2p::location::Location;
use thrifty_p2p::testing::membership::{
    Action, CALL_TIMEOUT, Failure, Gossip, Outcome, PING_REQ_TIMEOUT, Reply, Request, Token,
};

use super::event_queue::{ProcessId, SimEvent};
use super::{Id, Process, Simulator, wire_size};

impl Simulator {
    /// Sends the request of a call.
    pub(super) fn make_call(&mut self, from: Id, action: Action) {
        let host = &mut self.hosts[from];
        host.calls += 1;
        host.calls_in_flight += 1;
        host.bytes_sent += wire_size::request(&action.request);
        let caller = self.process_id(from);
        let delay = self.network.delay(&mut self.rng);
        let called_at = self.clock;
        match self.id_of(&action.peer) {
            Some(to) => self.schedule(
                delay,
                SimEvent::Request {
                    caller,
                    to,
                    called_at,
                    action,
                },
            ),
            None => self.send_reply(caller, action.token, Err(Failure::Refused), delay),
        }
    }

    /// Delivers the outcome of a call after `delay`.
    fn send_reply(&mut self, caller: ProcessId, token: Token, outcome: Outcome, delay: Duration) {
        let event = SimEvent::Reply {
            caller,
            token,
            outcome,
        };
        self.schedule(delay, event);
    }

    pub(super) fn on_request(
        &mut self,
        caller: ProcessId,
        to: Id,
        called_at: Duration,
        action: Action,
    ) {
        let token = action.token;
        let timeout = (called_at + CALL_TIMEOUT).saturating_sub(self.clock);
        let is_lost = self.network.loses(&mut self.rng);
        // Of a lost call, either the request or the reply is lost.
        let has_arrived = !is_lost || self.rng.below(2) == 0;
        let connects = has_arrived && self.network.connects(caller.host, to);
        let process = self.process_id(to);
        let host = &mut self.hosts[to];
        if connects && host.is_paused {
            host.backlog.push(SimEvent::LateRequest(process, action));
            return self.send_reply(caller, token, Err(Failure::NoReply), timeout);
        }
        let reply = if connects && self.is_running(to) {
            self.serve(to, &action)
        } else if self.is_refused(caller.host, to) {
            Some((Err(Failure::Refused), Duration::ZERO))
        } else {
            None
        };
        let delay = self.network.delay(&mut self.rng);
        match reply {
            Some((outcome, work)) if !is_lost && work + delay < timeout => {
                self.send_reply(caller, token, outcome, work + delay);
            }
            _ => self.send_reply(caller, token, Err(Failure::NoReply), timeout),
        }
    }

    /// Returns whether this connection is refused, by a firewall or by a host without a process.
    fn is_refused(&self, from: Id, to: Id) -> bool {
        match self.network.connects(from, to) {
            true => !self.is_running(to) && self.hosts[to].refuses,
            false => self.network.rejects,
        }
    }

    /// Serves a request. Returns the outcome and how long it takes.
    pub(super) fn serve(&mut self, id: Id, action: &Action) -> Option<(Outcome, Duration)> {
        if self.is_legacy(id) {
            let outcome = self.serve_as_legacy(id, &action.request);
            return Some((outcome, Duration::ZERO));
        }
        let outcome = match &action.request {
            Request::Exchange(gossip) => Ok(Reply::Gossip(self.serve_exchange(id, gossip)?)),
            Request::PingReq(target) => return Some(self.serve_ping_req(id, target)),
            Request::GetAll => Ok(Reply::All(self.get_all(id))),
            Request::Add(location, _) => {
                self.receive_add(id, location.clone());
                Ok(Reply::Done)
            }
            Request::Remove(location, _) => {
                self.receive_remove(id, location.clone());
                Ok(Reply::Done)
            }
        };
        Some((outcome, Duration::ZERO))
    }

    /// The locations that a host returns from `get_all`.
    pub(super) fn get_all(&self, id: Id) -> Vec<Location> {
        match &self.hosts[id].process {
            Process::Node(node) => node.live().map(|(location, _)| location.clone()).collect(),
            Process::Legacy(legacy) => legacy.ring.iter().cloned().collect(),
            Process::Absent => Vec::new(),
        }
    }

    fn serve_exchange(&mut self, id: Id, request: &Gossip) -> Option<Gossip> {
        let mut reply = None;
        self.step(id, |node, now| {
            reply = Some(node.on_exchange(now, request.clone()));
            Vec::new()
        });
        let mut reply = reply?;
        if let Some(tamper) = self.tamper {
            tamper(request, &mut reply);
        }
        self.hosts[id].bytes_sent += wire_size::exchange(&reply);
        Some(reply)
    }

    fn serve_ping_req(&mut self, id: Id, target: &Location) -> (Outcome, Duration) {
        self.hosts[id].bytes_sent += wire_size::ping_req_reply();
        let Some(target) = self.id_of(target) else {
            return (Ok(Reply::PingReq(false)), Duration::ZERO);
        };
        let is_lost = self.network.loses(&mut self.rng);
        let connects = self.network.connects(id, target) && !is_lost;
        let replies = self.is_running(target) && !self.hosts[target].is_paused;
        if (connects && replies) || (!is_lost && self.is_refused(id, target)) {
            let replies = connects && replies;
            let round_trip = self.network.delay(&mut self.rng) * 2;
            (Ok(Reply::PingReq(replies)), round_trip)
        } else {
            (Ok(Reply::PingReq(false)), PING_REQ_TIMEOUT)
        }
    }

    pub(super) fn on_reply(&mut self, caller: ProcessId, token: Token, outcome: Outcome) {
        if !self.is_current(caller) {
            return;
        }
        let host = &mut self.hosts[caller.host];
        if host.is_paused {
            // After the pause the caller's timeout may be noticed before the reply.
            let outcome = if self.rng.below(2) == 0 {
                Err(Failure::NoReply)
            } else {
                outcome
            };
            host.backlog.push(SimEvent::Reply {
                caller,
                token,
                outcome,
            });
            return;
        }
        host.calls_in_flight -= 1;
        self.step(caller.host, |node, now| node.reply(now, token, outcome));
    }
}
