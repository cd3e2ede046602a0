//! `Peers`: the connections to other nodes, and what follows when a call on one fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::view::View;
use crate::diststore::StoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::rpc::pool::Pool;
use crate::store::placement::NodeId;
use crate::store::types::{
    Client, PAGE_TIMEOUTS, PEER_TIMEOUTS, PRIMARY_TIMEOUTS, SplitStoreClient, split_client,
};
use crate::store::wire::refused;
use crate::sys::{Instant, Mutex};

/// A leaving node that has not replied for so long has ended or hangs, and serves no more.
const LEAVER_SILENCE: Duration = Duration::from_secs(3);

/// The pools of connections. Shared by threads.
pub(crate) struct Peers {
    view: Arc<View>,
    /// For forwarded writes.
    pub primaries: Arc<Pool<SplitStoreClient>>,
    /// For forwarded reads, and for copies.
    pub owners: Arc<Pool<SplitStoreClient>>,
    /// For keys that move.
    pages: Pool<Client>,
    /// For all other calls.
    calls: Pool<Client>,
    /// Processes without a reply to any call lately: since when, and when last. Held briefly.
    silences: Mutex<BTreeMap<NodeId, (Instant, Instant)>>,
}

impl Peers {
    pub fn new(view: &Arc<View>) -> Arc<Peers> {
        let dialer = || view.node.dialer().clone();
        Arc::new(Peers {
            view: view.clone(),
            primaries: Arc::new(Pool::new(dialer(), split_client, PRIMARY_TIMEOUTS)),
            owners: Arc::new(Pool::new(dialer(), split_client, PEER_TIMEOUTS)),
            pages: Pool::new(dialer(), StoreSyncClient::new, PAGE_TIMEOUTS),
            calls: Pool::new(dialer(), StoreSyncClient::new, PEER_TIMEOUTS),
            silences: Mutex::default(),
        })
    }

    /// Calls a process, and tells the membership if it cannot be reached. Blocks for the timeouts of a call.
    pub fn call<T>(
        &self,
        peer: &NodeId,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.on_result(peer, self.calls.call(&peer.location, body))
    }

    /// [`call`](Peers::call) with the time that a page needs.
    pub fn pull<T>(
        &self,
        peer: &NodeId,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        // Checked with the connection in hand: from then on `cancel_pulls` finds it.
        let body = |client: &mut Client| match self.view.is_stopped() {
            true => Err(refused("this node has stopped")),
            false => body(client),
        };
        self.on_result(peer, self.pages.call(&peer.location, body))
    }

    fn on_result<T>(&self, peer: &NodeId, result: Result<T, Error>) -> Result<T, Error> {
        match &result {
            Err(error) if error.is_unreachable() => self.on_unreachable(peer, error),
            Err(_) => (),
            Ok(_) => _ = self.silences.lock().remove(peer),
        }
        result
    }

    /// Calls whichever process is at that location. A failure has no consequence.
    pub fn ask<T>(
        &self,
        location: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.calls.call(location, body)
    }

    /// A call did not reach that process.
    pub fn on_unreachable(&self, peer: &NodeId, error: &Error) {
        self.view.node.report_unreachable(&peer.location, error);
        self.on_no_reply(peer, error.refuses_connections());
    }

    /// A process did not reply, or the connection `is_refused`. If it was leaving, the membership does not
    /// watch it any more. It has said that it will exit: so it has if it refuses, or if it has not
    /// replied for longer than a node serves without contact.
    pub fn on_no_reply(&self, peer: &NodeId, is_refused: bool) {
        let is_over = {
            let now = Instant::now();
            let mut silences = self.silences.lock();
            silences.retain(|_, (_, last)| now - *last < LEAVER_SILENCE);
            let (first, last) = silences.entry(peer.clone()).or_insert((now, now));
            *last = now;
            now - *first >= LEAVER_SILENCE
        };
        if (is_refused || is_over) && self.view.rebalance().mark_gone(peer) {
            self.close_connections(&peer.location);
        }
    }

    /// Closes the connections to a node that is gone. Calls in progress fail instead of waiting for their
    /// timeouts.
    pub fn close_connections(&self, location: &Location) {
        self.primaries.close_all(location);
        self.owners.close_all(location);
        self.pages.close_all(location);
        self.calls.close_all(location);
    }

    /// Lets the calls for pages fail that are in progress.
    pub fn cancel_pulls(&self) {
        for source in self.pages.slow(Duration::ZERO) {
            self.pages.close_all(&source);
        }
    }

    /// The nodes to which a call has been in progress for longer than `time`.
    pub fn slow(&self, time: Duration) -> BTreeSet<Location> {
        let split = [&self.primaries, &self.owners].map(|pool| pool.slow(time));
        let plain = [&self.pages, &self.calls].map(|pool| pool.slow(time));
        split.into_iter().chain(plain).flatten().collect()
    }
}
