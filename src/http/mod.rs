//! What a node shows by HTTP: a page for people, metrics for Prometheus, and its health.
//!
//! | path | answer |
//! |---|---|
//! | `/` | a page that shows the network live |
//! | `/status.json` | what `storestatus --json` (or `locationstatus --json`) prints, and `here`: what only this node knows |
//! | `/key.json?KEY` | where a key lies and who holds which version of it |
//! | `/metrics` | this node's counters, in the format that `Accept` asks for |
//! | `/livez`, `/readyz` | does the process answer; has it joined, and does it serve? |
//!
//! Nothing can be changed here: only GET and HEAD are answered. The port is off by default. It
//! has the same server as Thrift calls, with tighter limits ([`http_limits`](crate::rpc::limits::http_limits)) and the same TLS.
//!
//! The page polls `/status.json`. A status is computed on demand, and not again for a second
//! (`cache`), so the number of open pages does not matter.

mod cache;
pub mod metrics;
mod request;
mod server;

use serde_json::{Value, json};

use crate::error::Error;
use crate::hash_ring::point;
use crate::location::Location;
use crate::node::Node;
use crate::node::status::network::NetworkStatus;
use metrics::Metrics;

pub(crate) use server::HttpService;

/// What a service shows. A [`Node`] is a source; a service of your own may show more.
///
/// Called on threads of connections, some at the same time. May block for some seconds.
pub trait Source: Send + Sync {
    /// The node of the service.
    fn node(&self) -> &Node;

    /// Does the service serve its clients, if it has joined?
    fn is_serving(&self) -> bool {
        true
    }

    /// What keeps the service from a part of its work until an operator acts. It is not ready then.
    fn alarm(&self) -> Option<String> {
        None
    }

    /// The status of the whole network, a JSON object.
    ///
    /// # Errors
    /// The node cannot be called.
    fn status(&self) -> Result<Value, Error> {
        let node = self.node();
        Ok(NetworkStatus::ask_once(node.dialer(), node.location())?.json())
    }

    /// Where a key lies, a JSON object.
    ///
    /// # Errors
    /// The node cannot be called.
    fn key(&self, key: &[u8]) -> Result<Value, Error> {
        let ring = self.node().ring();
        let owners: Vec<&str> = ring.owner(key).into_iter().map(Location::name).collect();
        let text = String::from_utf8_lossy(key);
        Ok(json!({ "key": text, "point": point(key), "owners": owners }))
    }

    /// Adds metrics to those that every node has.
    fn add_metrics(&self, _metrics: &mut Metrics) {}
}

impl Source for Node {
    fn node(&self) -> &Node {
        self
    }
}
