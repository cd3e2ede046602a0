//! Makes single calls to other nodes, and decides what a failed call says about the peer.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::debug;

use super::{Node, hangups};
use crate::auth::Right;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::locator::{LocatorSyncClient, TBaseSyncClient, TLocatorSyncClient};
use crate::membership::{Failure, Gossip, config};
use crate::rpc::dialer::{Input, Output, Timeouts, call_over};
use crate::rpc::stream::Stream;
use crate::rpc::{caller, tunnel};

/// How long one attempt to check a peer may take.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A Thrift client for calling a peer.
pub(super) type Peer = LocatorSyncClient<Input, Output>;

impl Node {
    /// Makes one call, with the same timeout to connect and to receive the reply.
    pub(super) fn call<T>(
        &self,
        timeout: Duration,
        peer: &Location,
        body: impl FnOnce(&mut Peer) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let (reply, _) = self.call_on_new_connection(timeout, peer, body)?;
        Ok(reply)
    }

    /// Works like [`call`](Node::call), but keeps the connection open if it is needed to notice the peer's exit. The
    /// call must be one that a legacy node fails, because such a node serves only one connection at a time.
    pub(super) fn call_and_watch<T>(
        &self,
        timeout: Duration,
        peer: &Location,
        body: impl FnOnce(&mut Peer) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let (reply, stream) = self.call_on_new_connection(timeout, peer, body)?;
        let (shared, ring) = (&self.shared, self.ring());
        let has_better_sign =
            shared.requires_proof.load(Relaxed) || shared.local_peers.is_local(peer);
        if ring.contains(peer) && ring.len() <= hangups::MAX_MEMBERS && !has_better_sign {
            shared.hangups.watch(peer, stream);
        }
        Ok(reply)
    }

    /// Returns true if `member` is this node, or a process of this host whose exit the kernel would prove.
    pub(crate) fn shares_host_with(&self, member: &Location) -> bool {
        member == self.location() || self.shared.local_peers.is_local(member)
    }

    /// Makes one call, and returns the reply together with the connection, which is still open.
    fn call_on_new_connection<T>(
        &self,
        timeout: Duration,
        peer: &Location,
        body: impl FnOnce(&mut Peer) -> thrift::Result<T>,
    ) -> Result<(T, Stream), Error> {
        let timeouts = Timeouts {
            connect: timeout,
            reply: timeout,
        };
        let stream = self.member_dialer().open(timeouts, peer)?;
        let reply = call_over(&stream, timeouts, Peer::new, peer, body)?;
        Ok((reply, stream))
    }

    /// Classifies a failed call for the failure detector.
    ///
    /// A closed connection does not count as a refusal, because a server that is short of threads closes connections
    /// but may still answer other callers. A refusal suggests an exit only if the peer has also hung up,
    /// which a firewall does not do. If the node requires proof of an exit, nothing less counts.
    pub(super) fn failure_of(&self, peer: &Location, error: &Error) -> Failure {
        if error.is_unknown_method() {
            Failure::UnknownMethod
        } else if !error.refuses_connections() {
            Failure::NoReply
        } else if self.shared.local_peers.ended(peer).is_some() {
            Failure::Refused
        } else if self.shared.requires_proof.load(Relaxed) {
            Failure::NoReply
        } else if self.shared.hangups.has_hung_up(peer) {
            Failure::Refused
        } else {
            Failure::Rejected
        }
    }

    /// Fetches the peer's member records. If the peer has not joined yet, the result also names the
    /// node that it is joining through.
    pub(super) fn state_of(&self, peer: &Location) -> Result<Gossip, Error> {
        let gossip = self.call(CHECK_TIMEOUT, peer, |peer| peer.members())?;
        Gossip::try_from(gossip).map_err(Error::NoPeer)
    }

    /// Returns true if `location` replies and does not deny this node. Blocks for up to the timeout of an indirect
    /// probe.
    ///
    /// # Errors
    /// Fails without a call unless `location` is a known member or may be a joining caller. An answer of false would
    /// keep a joiner out, whereas an error only makes it skip its check.
    pub(crate) fn ping_for_caller(&self, location: &Location) -> Result<bool, StoreError> {
        if self
            .read(|membership| membership.status_of(location))
            .is_none()
        {
            caller::check("ping_req to a node that is no member", Right::Node)?;
            let is_callers = caller::address()
                .is_some_and(|ip| location.address().parse() == Ok(ip.to_canonical()));
            if !is_callers && !self.dialer().has_identity() {
                let why =
                    format_args!("{location} is neither a member nor at the caller's address");
                return Err(StoreError::denied(why));
            }
        }
        let timeout = config::PING_REQ_TIMEOUT * self.patience();
        Ok(self.ping_as_node(timeout, location).is_ok())
    }

    /// Checks that `peer` replies, and that it takes this node for a node.
    pub(super) fn ping_as_node(&self, timeout: Duration, peer: &Location) -> Result<(), Error> {
        if !self.dialer().has_identity() {
            return self.call(timeout, peer, |client| client.ping());
        }
        // Anybody may ping. A tunnel from a node to itself is declined as quickly, but only a node may ask for it.
        match self.call(timeout, peer, |client| client.tunnel(peer.into())) {
            // A node in another language may not have the method.
            Ok(_) | Err(Error::Remote(..)) => Ok(()),
            Err(e) => Err(e),
        }
    }

    /// Opens a tunnel for a caller that cannot reach a member directly. Connects to the member and
    /// links the new connection to the connection that this thread is serving. Returns false if that is
    /// not possible. Blocks for up to the timeout of an indirect probe, plus a TLS handshake.
    pub(crate) fn open_tunnel(&self, location: &Location) -> bool {
        let timeouts = Timeouts {
            connect: config::PING_REQ_TIMEOUT,
            ..Timeouts::default()
        };
        let is_member = self.read(|membership| membership.may_be_called(location));
        // The target takes the calls for this node's own, so they must not come from a client that it may not trust.
        let is_for_member = self.dialer().has_identity()
            || caller::address().is_some_and(|host| self.trust().runs_member(host));
        if !is_member || !is_for_member || location == self.location() {
            return false;
        }
        match self.member_dialer().open(timeouts, location) {
            Ok(target) if self.dialer().has_identity() || !target.is_local() => {
                tunnel::hand_over(target);
                true
            }
            Ok(_) => false,
            Err(e) => {
                debug!("cannot open a tunnel: {e}");
                false
            }
        }
    }
}
