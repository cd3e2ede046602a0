//! Serves a [`LogStore`] over Thrift, on top of the locator service.
//!
//! | part | job |
//! |---|---|
//! | this file | Connects the store to the life of its node, and answers the most frequent calls. |
//! | `methods` | Decodes all other calls, and encodes their replies. |
//! | `codec` | Reads and writes the most frequent calls without the generated code. |

pub(super) mod codec;
mod methods;

use std::sync::Arc;

use self::codec::{
    increment_reply, put_fetched, put_refused, put_reply_header, split_fetch, split_increment,
    split_write, write_reply,
};
use self::methods::{expiring, on_terms, plain};
use super::keys::Change;
use super::log::{OPEN_LINK, accept_call};
use super::log_store::LogStore;
use crate::node::Node;
use crate::node::endpoint::Endpoint;
use crate::protocol::SERVICE;
use crate::protocol::request::Executed;
use crate::protocol::wire::primary_call;
use crate::rpc::binary::{Reader, is_incomplete, put_reply};
use crate::rpc::dispatch::FastPath;
use crate::rpc::responder::Responder;
use crate::rpc::takeover;
use crate::service::handler::{BaseHandler, LocatorHandler, service_chain};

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
        service_chain(&[OPEN_LINK])
    }

    fn fast_path(&self) -> Option<Arc<dyn FastPath>> {
        Some(Arc::new(self.clone()))
    }
}

impl LocatorHandler for LogStore {
    fn node(&self) -> &Node {
        &self.node
    }

    fn joined(&self, _bootstrapped: bool) {
        self.start();
    }

    fn cleanup(&self) {
        // The commands in progress need the log for their results.
        if let Some(port) = self.node.endpoint().redis_server.get() {
            port.wait_for_connections();
        }
        self.log.drain();
        self.node.leave();
    }

    fn stopped(&self) {
        self.log.stop();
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
            .or_else(|| self.try_open_link(call, reply))
    }

    fn awaits_rest(&self, call: &[u8]) -> bool {
        is_incomplete(call, primary_call::METHOD, primary_call::read_call)
    }
}

/// Each of these returns the length of the call, if it has handled it.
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
        let (write, responder) = (plain(key, Change::Put(value)), defer()?);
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
        let writes = batch.writes.iter().map(|(key, value, terms)| {
            on_terms(key, value.map_or(Change::Delete, Change::Put), terms)
        });
        match self.write_each(writes.collect()) {
            Ok(results) => put_reply(
                primary_call::METHOD,
                batch.sequence,
                &self.with_clock(results),
                reply,
            ),
            Err(error) => {
                put_reply_header(primary_call::METHOD, batch.sequence, reply);
                put_refused(&error, reply);
            }
        }
        Some(call.len() - reader.rest.len())
    }

    fn try_open_link(&self, call: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
        let (peer, length) = accept_call(call, self.log.process, reply)?;
        let log = self.log.clone();
        takeover::request(move |stream| log.accept(peer, stream));
        Some(length)
    }
}
