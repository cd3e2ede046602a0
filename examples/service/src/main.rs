//! A node of the `visits` service, which shows how to build your own service on a thrifty-p2p cluster.
//!
//! Each page is counted by the node that owns its name on the hash ring. The counts are kept in memory, so
//! they are lost when their node exits, and a count restarts from zero when its page gets a new owner.

use std::collections::HashMap;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};

use thrifty_p2p::{BaseHandler, Endpoint, LocatorHandler, Node, run_service, service_chain};
use visits::visits::{TVisitsSyncClient, VisitsSyncClient};
use visits::visits::{VisitsSyncHandler, VisitsSyncProcessor};

/// The state of one node. The library clones the handler, and all clones share the same counts.
#[derive(Clone)]
struct Handler {
    node: Node,
    counts: Arc<Mutex<HashMap<String, i64>>>,
}

impl BaseHandler for Handler {
    fn endpoint(&self) -> &Endpoint {
        self.node.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base", "locator.Locator", "visits.Visits"])
    }
}

impl LocatorHandler for Handler {
    fn node(&self) -> &Node {
        &self.node
    }
}

// Several threads call these methods at the same time.
impl VisitsSyncHandler for Handler {
    fn handle_visit(&self, page: String) -> thrift::Result<i64> {
        let ring = self.node.ring();
        match ring.owner(page.as_bytes()) {
            Some(owner) if owner != self.node.location() => {
                let dialer = self.node.dialer();
                let counted = dialer.call(VisitsSyncClient::new, owner, |node| node.count(page));
                counted.map_err(|e| e.to_string().into())
            }
            _ => self.handle_count(page),
        }
    }

    fn handle_count(&self, page: String) -> thrift::Result<i64> {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(page).or_default();
        *count += 1;
        Ok(*count)
    }
}

fn main() -> ExitCode {
    // `run_service` parses the options, sets up logging and signals, joins the cluster, serves calls, leaves
    // the cluster, and returns the exit status.
    run_service(
        "Counts page visits. Each page is counted by the node that owns it",
        "visits.Visits",
        |node| Handler {
            node,
            counts: Arc::default(),
        },
        VisitsSyncProcessor::new,
    )
}
