//! A node of the `visits` service, which shows how to build your own service on a thrifty-p2p cluster.
//!
//! Each page is counted by the node that owns its name on the hash ring. When a page gets a new owner, because a node
//! joins or leaves, its count moves there. The counts are kept in memory, so a node that crashes loses its own.
//!
//! Two nodes can briefly disagree about an owner. A node therefore refuses pages that it does not own, and the caller
//! tries again. Otherwise a count could arrive just after the others have moved, and stay on the wrong node.

mod counts;

use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use thrifty_p2p::membership::Event;
use thrifty_p2p::rpc::dialer::{Input, Output, Timeouts};
use thrifty_p2p::{BaseHandler, Endpoint, Error, Location, LocatorHandler, Node};
use thrifty_p2p::{run_service_with, service_chain};
use visits::visits::{NotOwner, TVisitsSyncClient, VisitsSyncClient};
use visits::visits::{VisitsSyncHandler, VisitsSyncProcessor};

use crate::counts::{Counts, Pages};

/// How long a leaving node keeps trying to hand over its counts.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause before a call is repeated.
const PAUSE: Duration = Duration::from_millis(50);

/// The options that this service has besides those of every node.
#[derive(clap::Args)]
struct Options {
    /// How long to wait for a page's owner
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    owner_timeout: u16,
}

/// The state of one node. The library clones the handler, and all clones share the same counts.
#[derive(Clone)]
struct Handler {
    node: Node,
    timeout: Duration,
    counts: Arc<Mutex<Counts>>,
}

impl Handler {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn call<T>(
        &self,
        owner: &Location,
        body: impl FnOnce(&mut VisitsSyncClient<Input, Output>) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let millis = self.timeout.as_millis() as u64;
        let (dialer, timeouts) = (self.node.dialer(), Timeouts::of_millis(millis, millis));
        dialer.call_with_timeouts(timeouts, VisitsSyncClient::new, owner, body)
    }

    /// Counts a visit on the node that owns the page according to this node's ring.
    fn count_at_owner(&self, page: &str) -> thrift::Result<i64> {
        match self.node.ring().owner(page.as_bytes()) {
            Some(owner) if owner != self.node.location() => {
                match self.call(owner, |node| node.count(page.into())) {
                    Err(Error::Remote(_, reply)) if is_refusal(&reply) => Err(reply),
                    counted => counted.map_err(|e| e.to_string().into()),
                }
            }
            _ => self.handle_count(page.into()),
        }
    }

    /// Sends the counts that belong to other nodes, and drops each of them when its owner has confirmed it.
    fn move_counts(&self) -> Result<(), Error> {
        loop {
            let ring = self.node.ring();
            let moves = self.counts().moves(&ring, self.node.location());
            if moves.is_empty() {
                return Ok(());
            }
            let mut result = Ok(());
            for (owner, pages) in moves {
                let taken = self.call(&owner, |node| node.take(pages.clone()));
                let mut counts = self.counts();
                // If the ring has changed, a page may have come back and been visited.
                if taken.is_ok() && Arc::ptr_eq(&ring, &self.node.ring()) {
                    counts.remove(&pages);
                }
                result = result.and(taken);
            }
            result?;
        }
    }
}

fn is_refusal(error: &thrift::Error) -> bool {
    matches!(error, thrift::Error::User(e) if e.is::<NotOwner>())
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

    fn ring_changed(&self, _changes: &[Event]) {
        // After Ctrl-C, `hand_over` takes over, and it waits for this method to return.
        while self.move_counts().is_err() && !self.endpoint().shutdown().wait_for(PAUSE) {}
    }

    fn hand_over(&self) -> Result<(), Error> {
        // The last node has nobody to hand over to.
        if self.node.ring().is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + HANDOFF_TIMEOUT;
        while let Err(e) = self.move_counts() {
            if Instant::now() >= deadline {
                return Err(e);
            }
            thread::sleep(PAUSE);
        }
        if !self.counts().is_empty() {
            return Err(Error::NoPeer("no member is left to take the counts".into()));
        }
        Ok(())
    }
}

// Several threads call these methods at the same time.
impl VisitsSyncHandler for Handler {
    fn handle_visit(&self, page: String) -> thrift::Result<i64> {
        let deadline = Instant::now() + self.timeout;
        while Instant::now() < deadline {
            match self.count_at_owner(&page) {
                Err(e) if is_refusal(&e) => thread::sleep(PAUSE),
                counted => return counted,
            }
        }
        Err(format!("the nodes disagree about the owner of {page}").into())
    }

    fn handle_count(&self, page: String) -> thrift::Result<i64> {
        // The ring is checked under the lock, so that `move_counts` sees every visit from before a change.
        let mut counts = self.counts();
        if !self.node.owns(&page) {
            return Err(NotOwner::new().into());
        }
        Ok(counts.count(page))
    }

    fn handle_take(&self, pages: Pages) -> thrift::Result<()> {
        let mut counts = self.counts();
        if !pages.keys().all(|page| self.node.owns(page)) {
            return Err(NotOwner::new().into());
        }
        counts.take(pages);
        Ok(())
    }
}

fn main() -> ExitCode {
    // `run_service_with` parses the options, sets up logging and signals, joins the cluster, serves calls, leaves
    // the cluster, and returns the exit status.
    run_service_with(
        "Counts page visits. Each page is counted by the node that owns it",
        "visits.Visits",
        |node, options: Options| Handler {
            node,
            timeout: Duration::from_secs(options.owner_timeout.into()),
            counts: Arc::new(Mutex::new(Counts::new())),
        },
        VisitsSyncProcessor::new,
    )
}
