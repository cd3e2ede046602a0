//! The HTTP interface of a node: a status page, metrics for Prometheus, and health checks.
//!
//! | path | response |
//! |---|---|
//! | `/` | A web page with a live view of the cluster. |
//! | `/status.json` | What `storestatus` or `locationstatus` prints with `--json`. `here` adds the local view. |
//! | `/key.json?KEY` | The position of a key on the ring, its replicas, and the version that each replica has. |
//! | `/metrics` | This node's metrics, in the format that the `Accept` header asks for. |
//! | `/livez` | Succeeds whenever the process responds. |
//! | `/servingz` | Succeeds if the node has joined its cluster and is serving clients. It is for load balancers. |
//! | `/readyz` | Like `/servingz`, but also fails if the node is faulty or has an [alarm](Source::alarm). |
//!
//! The interface is read-only and accepts only GET and HEAD requests. The HTTP port is disabled by default. It
//! uses the same server code and TLS settings as the Thrift port, but has tighter limits
//! ([`http_limits`](crate::rpc::limits::http_limits)).
//!
//! The three health checks also answer a caller without access, such as a kubelet. Such a caller does not learn why
//! a check fails, gets one response for each connection, and is evicted first if the port is full.
//!
//! The web page polls `/status.json`. The status is computed on demand and cached for at least a second, so the
//! load on the cluster does not depend on the number of open pages.

mod cache;
pub mod metrics;
mod page;
mod request;
mod server;

use serde_json::{Value, json};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::hashing::hash_ring::point;
use crate::node::Node;
use crate::status::network::NetworkStatus;
use metrics::Metrics;

pub(crate) use server::HttpService;

/// Provides the data that the HTTP interface shows. [`Node`] implements this trait, and your own service can
/// implement it to show more.
///
/// The methods are called from the threads that serve HTTP connections, so they may run concurrently. They may
/// block for a few seconds.
pub trait Source: Send + Sync {
    /// Returns the node on which the service runs.
    fn node(&self) -> &Node;

    /// Returns true if the service is able to serve clients, assuming that its node has joined the cluster.
    fn is_serving(&self) -> bool {
        true
    }

    /// Describes a problem that blocks part of the service's work until an operator fixes it, or returns `None`
    /// if there is no such problem. While there is an alarm, `/readyz` fails and returns its text, but
    /// `/servingz` still succeeds.
    fn alarm(&self) -> Option<String> {
        None
    }

    /// Returns the status of the whole cluster as a JSON object.
    ///
    /// # Errors
    /// Fails if the node cannot be called.
    fn status(&self) -> Result<Value, Error> {
        let node = self.node();
        Ok(NetworkStatus::ask_once(node.dialer(), node.location())?.json())
    }

    /// Returns a key's position on the ring and its owners as a JSON object.
    ///
    /// # Errors
    /// An implementation that calls the node fails if that call fails. The default implementation never fails.
    fn key(&self, key: &[u8]) -> Result<Value, Error> {
        let ring = self.node().ring();
        let owners: Vec<&str> = ring.owner(key).into_iter().map(Location::name).collect();
        let text = String::from_utf8_lossy(key);
        Ok(json!({ "key": text, "point": point(key), "owners": owners }))
    }

    /// Adds the service's own metrics to the metrics that every node exports.
    fn add_metrics(&self, _metrics: &mut Metrics) {}
}

impl Source for Node {
    fn node(&self) -> &Node {
        self
    }
}
