//! The driver passes the time to the membership state machine and makes the calls that it asks for.

use std::io;
use std::time::Duration;

use log::{debug, warn};

use super::Node;
use super::activity::Count;
use super::calls::Peer;
use super::health::HealthNews;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::TLocatorSyncClient;
use crate::membership::{Action, Event, Failure, Outcome, Reply, Request, config};
use crate::sys::thread;

/// After this long without contact, a node compares clocks before it serves again, because a machine
/// that was suspended may not know how much time has passed.
const LONG_SILENCE: Duration = Duration::from_mins(1);

impl Node {
    /// Starts the node's background threads. Events that happened earlier are discarded, except ring
    /// changes.
    pub(super) fn start(&self, on_change: impl Fn(&[Event]) + Send + 'static) -> io::Result<()> {
        let is_change = Event::is_ring_change;
        let mut state = self.shared.state.lock();
        state.has_started = true;
        state.membership.begin(self.shared.now());
        state.new_events.retain(is_change);
        // The driver publishes only when there are events, so nobody must wait for the discarded ones.
        if state.new_events.is_empty() {
            state.published = state.collected;
        }
        drop(state);
        let (driver, events) = (self.clone(), self.clone());
        let thread = |name: &str| thread::Builder::new().name(name.into());
        let driver = thread("driver").spawn(move || driver.drive())?;
        let events = thread("events").spawn(move || events.deliver_events(on_change))?;
        let node = self.clone();
        let timekeeper = thread("timekeeper").spawn(move || node.keep_time())?;
        self.shared
            .threads
            .lock()
            .extend([driver, events, timekeeper]);
        Ok(())
    }

    /// Stops the node's background threads and waits for them. The server can still answer calls from
    /// the last known state.
    pub(crate) fn stop(&self) {
        self.shared.state.lock().stopped = true;
        self.shared.changed.notify_all();
        self.shared.event_added.notify_all();
        self.shared.activity.history.stop();
        self.shared.hangups.retain(|_| false);
        let threads = std::mem::take(&mut *self.shared.threads.lock());
        for thread in threads {
            if thread.join().is_err() {
                warn!("a thread of the node at {} has panicked", self.location());
            }
        }
    }

    /// Returns true once [`stop`](Node::stop) has been called.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.state.lock().stopped
    }

    /// Runs the driver thread until the node stops. The thread sleeps until the membership needs its
    /// next tick.
    fn drive(&self) {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        while !state.stopped {
            let now = shared.now();
            let actions = state.membership.tick(now);
            shared.collect(&mut state);
            state = shared.publish(state);
            if actions.is_empty() {
                let sleep = state.membership.wake_at().saturating_sub(now.monotonic);
                shared.changed.wait_for(&mut state, sleep);
            } else {
                drop(state);
                let is_gossip = |action: &Action| matches!(action.request, Request::Exchange(_));
                let rounds = actions.iter().any(is_gossip).into();
                shared.activity.add(Count::Rounds, rounds);
                self.dispatch(actions);
                state = shared.state.lock();
            }
        }
    }

    /// Makes each call on a thread of its own. The membership limits how many are in flight.
    pub(super) fn dispatch(&self, actions: Vec<Action>) {
        for action in actions {
            let node = self.clone();
            let token = action.token;
            let call = move || node.call_and_report(&action);
            if let Err(e) = thread::Builder::new().name("caller".into()).spawn(call) {
                warn!("skipped a call to a peer because no thread could be started: {e}");
                self.decide(|membership, now| membership.lose_call(now, token));
            }
        }
    }

    fn call_and_report(&self, action: &Action) {
        let began = self.shared.millis();
        let mut news = HealthNews::default();
        let Some(outcome) = self.perform(action, &mut news) else {
            return self.decide(|membership, now| membership.lose_call(now, action.token));
        };
        let has_contact = matches!(outcome, Ok(Reply::Gossip(_)));
        let has_failed = matches!(outcome, Err(failure) if failure != Failure::UnknownMethod);
        let peers = &self.shared.local_peers;
        let ended = outcome.is_err().then(|| peers.ended(&action.peer));
        let more = self.merge_with_news(news, |membership, now| {
            let more = membership.reply(now, action.token, outcome);
            if let Some(generation) = ended.flatten() {
                membership.process_ended(now, &action.peer, generation);
            }
            more
        });
        if has_failed {
            self.request_review(&action.peer);
        }
        let mut ended_isolation = None;
        if has_contact {
            if self.shared.silence_at(began) > LONG_SILENCE {
                self.compare_clocks();
            }
            ended_isolation = self.shared.record_contact(began);
        }
        self.dispatch(more);
        if let Some(silence) = ended_isolation {
            self.on_reconnected(silence);
        }
    }

    /// Makes one call. Returns `None` if this process lacks the resources for the call, or if the
    /// request was built for an earlier generation of this node. Neither case says anything about the
    /// peer's health. What a reply says about the health of members is stored in `news`.
    fn perform(&self, action: &Action, news: &mut HealthNews) -> Option<Outcome> {
        let peer = &action.peer;
        let timeout = config::CALL_TIMEOUT * self.patience();
        let to_wire = |all: &[Location]| all.iter().map(Into::into).collect();
        let mut agreed = Ok(());
        if let Request::Exchange(gossip) = &action.request {
            agreed = self.take_time(peer);
            let own = gossip
                .members
                .iter()
                .find(|member| member.location == gossip.sender);
            if own.is_some_and(|own| own.generation != self.generation()) {
                return None;
            }
        }
        let request = |client: &mut Peer| match &action.request {
            Request::Exchange(gossip) => {
                let (gossip, activity) = (self.encode_gossip(gossip), &self.shared.activity);
                activity.add_sent(&gossip);
                let reply = client.exchange(gossip)?;
                activity.add_received(&reply);
                let health = HealthNews::of_reply(&reply);
                let (reply, _) = self.decode_gossip(reply)?;
                *news = health;
                Ok(Reply::Gossip(reply))
            }
            Request::PingReq(target) => client.ping_req(target.into()).map(Reply::PingReq),
            Request::GetAll => {
                let all = client.get_all()?;
                self.follow_trust_list(peer, client);
                let locations = all.iter().filter_map(|l| l.try_into().ok());
                Ok(Reply::All(locations.collect()))
            }
            Request::Add(location, authorities) => {
                client.add(location.into(), to_wire(authorities))?;
                Ok(Reply::Done)
            }
            Request::Remove(location, authorities) => {
                client.remove(location.into(), to_wire(authorities))?;
                Ok(Reply::Done)
            }
        };
        let outcome = agreed.and_then(|()| match action.request {
            Request::Exchange(_) => self.call_and_watch(timeout, peer, request),
            _ => self.call(timeout, peer, request),
        });
        if matches!(action.request, Request::Exchange(_)) {
            self.shared.denials.record(peer, outcome.as_ref().err());
        }
        // A helper denies the probe of a joiner or leaver that it does not know. If that counted as silence, this
        // node would take itself for cut off.
        if matches!(action.request, Request::PingReq(_))
            && outcome.as_ref().is_err_and(Error::is_denied)
        {
            return Some(Ok(Reply::PingReq(false)));
        }
        if let Err(Error::Io(e)) = &outcome {
            warn!("skipped a call to {peer} because of a local error: {e}");
            return None;
        }
        Some(outcome.map_err(|e| {
            debug!("{e}");
            let was_accepted = matches!(e, Error::Timeout(..));
            self.decide(|membership, _| membership.note_connection(peer, was_accepted));
            self.failure_of(peer, &e)
        }))
    }
}
