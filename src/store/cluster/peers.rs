//! `Peers`: the connection pools for calls to other nodes, and the handling of calls that fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::view::View;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::StoreSyncClient;
use crate::membership::Failure;
use crate::protocol::placement::ProcessId;
use crate::protocol::types::{
    Client, PAGE_TIMEOUTS, PEER_TIMEOUTS, PRIMARY_TIMEOUTS, SplitStoreClient, WAIT_TIMEOUTS,
    split_client,
};
use crate::protocol::wire::refused;
use crate::rpc::pool::Pool;
use crate::sys::{Instant, Mutex};

/// A leaving node that has not replied for this long is assumed to have exited or to hang, unless another member
/// reaches it.
const LEAVER_SILENCE: Duration = Duration::from_secs(3);

/// The connection pools, one for each kind of call. Shared between threads.
pub(crate) struct Peers {
    view: Arc<View>,
    /// Connections for forwarding writes to their primaries.
    pub primaries: Arc<Pool<SplitStoreClient>>,
    /// Connections for forwarding reads and for replicating writes.
    pub owners: Arc<Pool<SplitStoreClient>>,
    /// Connections for waiting for a turn.
    pub turns: Pool<Client>,
    /// Connections for the messages between Redis ports.
    pub bus: Pool<Client>,
    /// Connections for fetching pages of keys during a rebalance.
    pages: Pool<Client>,
    /// Connections for all other calls.
    calls: Pool<Client>,
    /// The processes that have recently failed to reply, with the times of the first and the latest failure.
    /// The lock is held only briefly.
    silences: Mutex<BTreeMap<ProcessId, (Instant, Instant)>>,
}

impl Peers {
    pub fn new(view: &Arc<View>) -> Arc<Peers> {
        let dialer = || view.node.member_dialer();
        Arc::new(Peers {
            view: view.clone(),
            primaries: Arc::new(Pool::new(dialer(), split_client, PRIMARY_TIMEOUTS)),
            owners: Arc::new(Pool::new(dialer(), split_client, PEER_TIMEOUTS)),
            pages: Pool::new(
                dialer().for_slow_links(),
                StoreSyncClient::new,
                PAGE_TIMEOUTS,
            ),
            turns: Pool::new(dialer(), StoreSyncClient::new, WAIT_TIMEOUTS),
            bus: Pool::new(
                dialer().for_slow_links(),
                StoreSyncClient::new,
                PEER_TIMEOUTS,
            ),
            calls: Pool::new(dialer(), StoreSyncClient::new, PEER_TIMEOUTS),
            silences: Mutex::default(),
        })
    }

    /// Calls `peer`, and reports it to the membership layer if it is unreachable. Blocks until the call
    /// returns or times out.
    pub fn call<T>(
        &self,
        peer: &ProcessId,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.on_result(peer, self.calls.call(&peer.location, body))
    }

    /// Like [`call`](Peers::call), but with the longer timeouts that fetching a page of keys needs.
    pub fn pull<T>(
        &self,
        peer: &ProcessId,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.on_result(peer, self.pull_from(&peer.location, body))
    }

    /// Like [`ask`](Peers::ask), but with the timeouts of [`pull`](Peers::pull).
    pub fn pull_from<T>(
        &self,
        location: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        // The check runs after the connection has been taken, when `cancel_pulls` can already find it. With
        // an earlier check, a stop in between would be missed, and the shutdown would wait for the page.
        let body = |client: &mut Client| {
            if self.view.is_stopped() {
                return Err(refused("this node is shutting down"));
            }
            body(client)
        };
        self.pages.call(location, body)
    }

    fn on_result<T>(&self, peer: &ProcessId, result: Result<T, Error>) -> Result<T, Error> {
        match &result {
            Err(error) if error.is_unreachable() => self.on_unreachable(peer, error),
            Err(_) => (),
            Ok(_) => _ = self.silences.lock().remove(peer),
        }
        result
    }

    /// Calls whichever process is listening at `location`. Unlike [`call`](Peers::call), it does not report a
    /// failure to the membership layer.
    pub fn ask<T>(
        &self,
        location: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.calls.call(location, body)
    }

    /// Reports to the membership layer and the rebalance that a call could not reach `peer`.
    pub fn on_unreachable(&self, peer: &ProcessId, error: &Error) {
        self.view.node.report_unreachable(&peer.location, error);
        self.on_no_reply(peer, error.refuses_connections());
    }

    /// Records that `peer` did not reply, or that it refused the connection if `is_refused` is true. If the
    /// peer is leaving and appears to have exited, marks it as gone.
    pub fn on_no_reply(&self, peer: &ProcessId, is_refused: bool) {
        let is_silent_too_long = {
            let now = Instant::now();
            let mut silences = self.silences.lock();
            silences.retain(|_, (_, last)| now - *last < LEAVER_SILENCE);
            let (first, last) = silences.entry(peer.clone()).or_insert((now, now));
            *last = now;
            now - *first >= LEAVER_SILENCE
        };
        // The failure detector never declares a leaving node down, so without this check a rebalance could wait
        // for it forever. The fault may be in the link alone. This node would then write without the leaving
        // node while other members still read from it, so the helpers must have failed to reach it too.
        let Some(failure) = self.view.node.failure_of_leaver(&peer.location) else {
            return;
        };
        let has_exited = is_refused && matches!(failure, Failure::Refused | Failure::Rejected);
        if (has_exited || is_silent_too_long) && self.view.rebalance().mark_gone(peer) {
            self.close_connections(&peer.location);
        }
    }

    /// Closes all connections to `location`. Calls that are in progress fail immediately instead of waiting
    /// for their timeouts.
    pub fn close_connections(&self, location: &Location) {
        self.primaries.close_all(location);
        self.owners.close_all(location);
        self.pages.close_all(location);
        self.calls.close_all(location);
        self.bus.close_all(location);
        self.turns.close_all(location);
    }

    /// Aborts all page fetches that are in progress.
    pub fn cancel_pulls(&self) {
        for source in self.pages.slow(Duration::ZERO) {
            self.pages.close_all(&source);
        }
    }

    /// Returns the members of the current placement that are holding up writes. A call to such a member has
    /// either just failed, or is about to time out.
    pub fn stalling(&self) -> BTreeSet<Location> {
        let routing = self.view.routing();
        let slow = self.owners.slow(PEER_TIMEOUTS.reply * 3 / 4);
        let silences = self.silences.lock();
        let has_just_failed = |member: &ProcessId| {
            let silence = silences.get(member);
            silence.is_some_and(|(_, last)| last.elapsed() < PEER_TIMEOUTS.reply * 2)
        };
        let members = routing.current().members();
        let stalling =
            members.filter(|member| has_just_failed(member) || slow.contains(&member.location));
        stalling.map(|member| member.location.clone()).collect()
    }

    /// Returns the nodes to which a call has been in progress for longer than `time`.
    pub fn slow(&self, time: Duration) -> BTreeSet<Location> {
        let split = [&self.primaries, &self.owners].map(|pool| pool.slow(time));
        let plain = [&self.pages, &self.calls].map(|pool| pool.slow(time));
        split.into_iter().chain(plain).flatten().collect()
    }
}
