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

use self::codec::{put_fetched, split_fetch};
use super::log::{OPEN_LINK, accept_call};
use super::log_store::LogStore;
use crate::node::Node;
use crate::node::endpoint::Endpoint;
use crate::protocol::SERVICE;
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
        _defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        if let Some((sequence, key, rest)) = split_fetch(call) {
            put_fetched(sequence, &self.fetch_one(key), reply);
            return Some(call.len() - rest.len());
        }
        let (peer, length) = accept_call(call, self.log.process, reply)?;
        let log = self.log.clone();
        takeover::request(move |stream| log.accept(peer, stream));
        Some(length)
    }
}
