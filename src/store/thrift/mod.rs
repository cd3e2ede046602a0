//! Serves a [`LogStore`] over Thrift, on top of the locator service.
//!
//! | part | job |
//! |---|---|
//! | this file | Connects the store to the life of its node, and answers the most frequent calls. |
//! | `methods` | Decodes all other calls, and encodes their replies. |
//! | `large_values` | Reads and writes large values in parts. |
//! | `status`, `metrics` | Report the state of the node over Thrift and HTTP. |
//! | `rights`, `tariffs` | Say which right and which memory each call needs. |
//! | `codec` | Reads and writes the most frequent calls without the generated code. |

pub(super) mod codec;
mod large_values;
mod methods;
mod metrics;
pub(super) mod rights;
mod status;
pub(super) mod tariffs;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use self::codec::{
    increment_reply, put_fetched, put_refused, put_reply_header, split_fetch, split_increment,
    split_write, write_reply,
};
use self::methods::{expiring, on_terms};
use self::metrics::VisibleStore;
use super::cluster::survey::{check_protocols, survey};
use super::consensus::Host;
use super::keys::{Change, Write};
use super::local::Disk;
use super::log_store::LogStore;
use crate::auth::{Action, Right};
use crate::base::budget::Use;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::membership::Event;
use crate::node::endpoint::Endpoint;
use crate::node::{Node, Vitals};
use crate::protocol::SERVICE;
use crate::protocol::ranges::Ranges;
use crate::protocol::request::Executed;
use crate::protocol::rights::to_key;
use crate::protocol::wire::primary_call;
use crate::rpc::binary::{Reader, is_incomplete, put_reply};
use crate::rpc::call_memory::{ELEMENT, Tariff, for_handler};
use crate::rpc::caller;
use crate::rpc::dispatch::FastPath;
use crate::rpc::message::grown_size;
use crate::rpc::responder::Responder;
use crate::service::handler::{BaseHandler, LocatorHandler, service_chain};
use crate::service::http::Source;
use log::info;

impl BaseHandler for LogStore {
    fn endpoint(&self) -> &Endpoint {
        self.node.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base", "locator.Locator", SERVICE])
    }

    fn oneway_methods(&self) -> Vec<String> {
        service_chain(&["put"])
    }

    fn member_methods(&self) -> Vec<String> {
        service_chain(&["report", "open_link", "ask", "claim_address"])
    }

    fn local_methods(&self) -> Vec<String> {
        service_chain(&["retire"])
    }

    fn method_rights(&self) -> &[(Right<'static>, &str)] {
        &rights::METHODS
    }

    fn debug(&self) {
        self.node.debug();
        let table = &self.local().table;
        info!(
            "{} in {} bytes",
            counted(table.keys(), "key"),
            table.bytes()
        );
    }

    fn fast_path(&self) -> Option<Arc<dyn FastPath>> {
        Some(Arc::new(self.clone()))
    }
}

impl LocatorHandler for LogStore {
    fn node(&self) -> &Node {
        &self.node
    }

    fn may_join(&self, peer: &Location) -> Result<(), Error> {
        // A failure is ignored here, because joining detects an unreachable peer later.
        let Ok(stats) = self
            .node
            .dialer()
            .call(StoreSyncClient::new, peer, |peer| peer.stats(false))
        else {
            return Ok(());
        };
        check_protocols(
            &self.node,
            &survey(&self.node, SERVICE, &[peer.clone()].into()),
        )?;
        let (ours, theirs) = (
            self.log.claim().offer.replicas,
            stats.replicas.filter(|it| *it > 0).map(|it| it as usize),
        );
        // A node without a directory would take over the vote of an absent member, and lose it at its next restart.
        if stats.cluster_size > Some(1) && self.log.disk.is_none() {
            Err(Error::Usage(format!(
                "cannot join {peer}: its cluster keeps its keys on disk, so every member needs a data directory. \
                 Start this node with --data DIR"
            )))
        } else if let Some((ours, theirs)) =
            ours.zip(theirs).filter(|(ours, theirs)| ours != theirs)
        {
            Err(Error::Usage(format!(
                "cannot join {peer}: its cluster keeps {} of each key, but this node requires {ours}. Start this node \
                 with --replicas {theirs}",
                counted(theirs, "replica")
            )))
        } else {
            Ok(())
        }
    }

    fn source(&self) -> Arc<dyn Source> {
        let (store, status) = (self.clone(), Default::default());
        Arc::new(VisibleStore { store, status })
    }

    fn joined(&self, bootstrapped: bool) {
        self.start(bootstrapped);
    }

    fn ring_changed(&self, _: &[Event]) {
        self.legacy.on_ring_change();
    }

    fn vitals(&self) -> Vitals {
        let space = self.log.disk.as_ref().map(|disk| disk.space(self.local()));
        Vitals {
            sync_time: self
                .log
                .disk
                .as_ref()
                .map_or(Duration::ZERO, Disk::measure_sync_time),
            is_transferring: self.received.load(Relaxed) > 0,
            has_spare_room: space.is_none_or(|(free, reserve)| free / 2 >= reserve),
        }
    }

    fn can_spare_member(&self, member: &Location) -> bool {
        let (Some(status), Some(epoch)) =
            (self.members.agreement.lease_status(), self.local().epoch())
        else {
            return false;
        };
        let ring = self.node.ring();
        let others = epoch.locations().zip(&epoch.layout.shares);
        let others = Vec::from_iter(others.filter(|(at, _)| *at != member && ring.contains(at)));
        let held = Ranges::from_iter(others.iter().map(|(_, share)| &share.held));
        (&held | &epoch.closed).is_all() && !status.configuration.is_too_few(others.len())
    }

    fn declare_member_gone(&self, location: &Location) -> bool {
        self.members.declare_gone(location) | self.node.declare_gone(location)
    }

    fn cleanup(&self) {
        let handed_over = self.leave();
        self.watches.close();
        // The commands in progress need the log for their results.
        if let Some(port) = self.node.endpoint().redis_server.get() {
            port.wait_for_connections();
        }
        self.log.drain();
        handed_over.unwrap_or_else(|e| self.log.fail(e));
    }

    fn stopped(&self) {
        self.stop();
    }
}

impl FastPath for LogStore {
    fn try_handle(
        &self,
        call: &[u8],
        reply: &mut Vec<u8>,
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        self.try_fetch(call, reply)
            .or_else(|| self.try_write(call, defer))
            .or_else(|| self.try_increment(call, defer))
            .or_else(|| self.try_batch(call, reply))
    }

    fn awaits_rest(&self, call: &[u8]) -> bool {
        // Without free memory, the generated code waits for it before it reads on.
        is_incomplete(call, primary_call::METHOD, primary_call::read_call)
            && tariffs::of_primary(&self.work_memory).try_cover(grown_size(call.len()), Use::Buffer)
    }

    fn tariff(&self, method: &str) -> Option<Tariff<'_>> {
        tariffs::of_method(&self.work_memory, method)
    }
}

/// Each of these returns the length of the call, if it has handled it. A call that must be denied is left to the
/// generated code.
impl LogStore {
    fn try_fetch(&self, call: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
        let (sequence, key, rest) = split_fetch(call)?;
        put_fetched(sequence, &self.fetch_one(key), reply);
        Some(call.len() - rest.len())
    }

    /// The thread that commits the frame sends the reply, so the thread of the connection need not be woken.
    fn try_write(
        &self,
        call: &[u8],
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        let (sequence, (key, value), rest) = split_write(call)?;
        // Beside legacy nodes, a write takes a second request.
        may_write(key).filter(|()| !self.node.has_legacy())?;
        let (write, responder) = (Write::plain(key, Change::Put(value)), defer()?);
        self.keys.start_write(write, move |written| {
            let version = written.as_ref().map(|done| done.outcome.version);
            responder.reply(&write_reply(sequence, version), version.is_err());
        });
        Some(call.len() - rest.len())
    }

    fn try_increment(
        &self,
        call: &[u8],
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        let (sequence, asked, rest) = split_increment(call)?;
        may_write(asked.key)?;
        let write = expiring(asked.key, Change::Increment(asked.amount), asked.ttl);
        let responder = defer()?;
        self.keys.start_write(write, move |written| {
            let sum = written.and_then(Executed::sum);
            let reply = increment_reply(sequence, sum.as_ref().copied());
            responder.reply(&reply, sum.is_err());
        });
        Some(call.len() - rest.len())
    }

    fn try_batch(&self, call: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
        let mut reader = Reader::new(call);
        let batch = primary_call::read_call(&mut reader)?;
        let length = call.len() - reader.rest.len();
        let longest = batch
            .writes
            .iter()
            .filter_map(|(_, value, _)| value.map(<[u8]>::len))
            .max();
        let memory = for_handler(length + batch.writes.len() * ELEMENT, longest.unwrap_or(0));
        if !tariffs::of_primary(&self.work_memory).try_cover(memory + grown_size(length), Use::Step)
        {
            return None;
        }
        let latest = self.keys.latest_deadline();
        let writes = batch.writes.iter().map(|(key, value, terms)| {
            on_terms(
                key,
                value.map_or(Change::Delete, Change::Put),
                terms,
                latest,
            )
        });
        match self.write_apart(writes.collect()) {
            Ok(results) => put_reply(primary_call::METHOD, batch.sequence, &results, reply),
            Err(error) => {
                put_reply_header(primary_call::METHOD, batch.sequence, reply);
                put_refused(&error, reply);
            }
        }
        Some(length)
    }
}

fn may_write(key: &[u8]) -> Option<()> {
    caller::has(to_key(Action::Write, key)).then_some(())
}
