//! The handler traits that your own service implements, and [`serve()`], which runs the service.
//!
//! In the original Python program, a service extends a handler class and overrides its methods. Here
//! the handlers are traits with default methods, and blanket implementations provide the traits that
//! Thrift generates. A service whose interface extends `locator.Locator` looks like this:
//!
//! ```no_run
//! use thrifty_p2p::endpoint::{BindOptions, Endpoint};
//! use thrifty_p2p::handler::{BaseHandler, LocatorHandler, serve, service_chain};
//! use thrifty_p2p::node::Node;
//! # use thrifty_p2p::locator::LocatorSyncProcessor as MineSyncProcessor;
//!
//! #[derive(Clone)]
//! struct MyHandler { node: Node }
//!
//! impl BaseHandler for MyHandler {
//!     fn endpoint(&self) -> &Endpoint { self.node.endpoint() }
//!     fn service_types(&self) -> Vec<String> {
//!         service_chain(&["locator.Base", "locator.Locator", "mine.Mine"])
//!     }
//! }
//! impl LocatorHandler for MyHandler {
//!     fn node(&self) -> &Node { &self.node }
//! }
//! // impl MineSyncHandler for MyHandler { … }, the trait generated from your interface
//!
//! let node = Node::bind(&BindOptions::default_ports(40), "mine.Mine")?;
//! serve(MyHandler { node }, MineSyncProcessor::new, &[])?;
//! # Ok::<(), thrifty_p2p::error::Error>(())
//! ```
//!
//! # Threads
//!
//! The server runs each call on the thread of the connection that it arrived on, so several threads may
//! call your methods at the same time. The methods may block and may call other nodes. The library
//! holds none of its locks while they run.
//!
//! The library itself calls [`joined`](LocatorHandler::joined),
//! [`ring_changed`](LocatorHandler::ring_changed), [`cleanup`](LocatorHandler::cleanup) and
//! [`hand_over`](LocatorHandler::hand_over). The documentation of each method says which thread calls it
//! and whether it may block.
//!
//! # Errors
//!
//! An exception that your interface declares is sent as an ordinary reply. Any other error that a
//! method returns is sent as a Thrift application exception, which the server also logs.
//!
//! # Calls to other nodes
//!
//! Use [`Node::dialer`] to call other nodes. It presents the node's certificate if the cluster uses
//! TLS.

mod generated;
mod serve;

use std::sync::Arc;

use log::info;

use crate::auth::Right;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::membership::Event;
use crate::node::endpoint::Endpoint;
use crate::node::{Node, Vitals};
use crate::rpc::dispatch::FastPath;
use crate::service::http::Source;

pub use serve::serve;

/// Converts a list of service types into the form that [`BaseHandler::service_types`] returns.
pub fn service_chain(types: &[&str]) -> Vec<String> {
    types.iter().map(ToString::to_string).collect()
}

/// A service that extends `locator.Base`.
pub trait BaseHandler: Send + Sync {
    /// Returns the endpoint, which holds the service's port and its shutdown flag. Any thread may call
    /// this method, and it must not block.
    fn endpoint(&self) -> &Endpoint;

    /// Returns the type of the service and the types that it extends, with the base type first. The
    /// server calls this method when a peer probes the service, and [`serve()`] calls it too. It must
    /// not block.
    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base"])
    }

    /// Returns the service's own type, which is the last of its
    /// [`service_types`](BaseHandler::service_types).
    fn service_type(&self) -> String {
        self.service_types().pop().unwrap_or_default()
    }

    /// Returns the names of the oneway methods of your own interface. The server never replies to these
    /// methods, even if a client sends them as ordinary calls. Called once, before the server starts.
    fn oneway_methods(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the names of the methods of your own interface that are restricted to callers on this machine
    /// or, with TLS, to those with a valid certificate. With `--users`, a caller also needs the right `admin`. `die`
    /// and `debug` are always restricted. Called once, before the server starts.
    fn local_methods(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the names of the service's methods that only other members call, and that never wait for long. A
    /// connection that starts with such a call may use the threads that are kept from clients.
    #[doc(hidden)]
    fn member_methods(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns rights, each with the names of the service's methods that need it, separated by spaces.
    #[doc(hidden)]
    fn method_rights(&self) -> &[(Right<'static>, &str)] {
        &[]
    }

    /// Returns an optional handler that answers performance-critical calls of your own interface
    /// without the generated code. It must not handle oneway or local methods. Called once, before the
    /// server starts.
    #[doc(hidden)]
    fn fast_path(&self) -> Option<Arc<dyn FastPath>> {
        None
    }

    /// Confirms that the service is running. The server calls this method. It must not block, because
    /// other nodes suspect a node that does not reply in time.
    fn ping(&self) {}

    /// Logs the state of the service. The server calls this method, and it may block.
    fn debug(&self) {
        info!("{} at {}", self.service_type(), self.endpoint().location());
    }

    /// Requests a graceful shutdown, as Ctrl-C does, and returns without waiting for it. The server
    /// calls this method.
    fn die(&self) {
        self.endpoint().shutdown().request();
    }
}

/// A service that extends `locator.Locator`.
pub trait LocatorHandler: BaseHandler {
    /// Returns the node of the service. Any thread may call this method, and it must not block.
    fn node(&self) -> &Node;

    /// Handles a node's request to become a member. The server calls this method, which returns before
    /// the node has become a member.
    fn join(&self, location: Location) {
        self.node().add(location);
    }

    /// Handles a legacy node's report of a new member. The `authorities` are the nodes that already
    /// know about the member. The server calls this method, which returns before the member has been
    /// added.
    fn add(&self, location: Location, _authorities: Vec<Location>) {
        self.node().add(location);
    }

    /// Handles a legacy node's report that a member is gone. The `authorities` are the nodes that
    /// already know this. The server calls this method, which returns before the member has been
    /// probed.
    fn remove(&self, location: Location, _authorities: Vec<Location>) {
        self.node().remove(location);
    }

    /// Handles an operator's declaration that a member which is down, but may still be running, will
    /// never return. Returns false if there is no such member. The server calls this method, and it may
    /// block briefly.
    fn declare_member_gone(&self, location: &Location) -> bool {
        self.node().declare_gone(location)
    }

    /// Returns all nodes on the ring, sorted. The server calls this method. It must not block, because
    /// legacy nodes and clients wait for the reply.
    fn get_all(&self) -> Vec<Location> {
        self.node().ring().nodes().cloned().collect()
    }

    /// Returns the owner of `key`, or `None` if the ring is empty. The server calls this method, and it
    /// must not block.
    fn get_node(&self, key: &[u8]) -> Option<Location> {
        self.node().ring().owner(key).cloned()
    }

    /// Decides whether the node may join the cluster of `peer`. If this method returns an error, the
    /// node does not join and [`serve()`] returns that error.
    ///
    /// Called at most once, on the thread of [`serve()`]. It may block briefly.
    ///
    /// # Errors
    /// The handler is not compatible with the peer's cluster.
    fn may_join(&self, _peer: &Location) -> Result<(), Error> {
        Ok(())
    }

    /// Returns what the service measures about itself. If a node's values are far worse than its peers', the
    /// peers take it out of service. The server calls this method for each health probe, and it must not block.
    fn vitals(&self) -> Vitals {
        Vitals::default()
    }

    /// Returns true if the cluster can continue without `member`, which has been found faulty. Return false to
    /// keep the member in service, for example because it holds the only copy of some data. The server calls
    /// this method, and it may block briefly.
    fn can_spare_member(&self, _member: &Location) -> bool {
        true
    }

    /// Returns the source of the data that the service shows over HTTP (see
    /// [`BindOptions::http`](crate::node::endpoint::BindOptions::http)). Called once, before the node joins.
    #[doc(hidden)]
    fn source(&self) -> Arc<dyn Source> {
        Arc::new(self.node().clone())
    }

    /// Called when the node has joined a cluster. `bootstrapped` is true if the node started a new
    /// cluster.
    ///
    /// Called once, on the thread of [`serve()`]. It should block only briefly, because the service
    /// cannot shut down until it returns. The server is already handling calls at this point, and
    /// `ring_changed` may have been called.
    fn joined(&self, _bootstrapped: bool) {}

    /// Called when the ring has changed. `changes` lists all changes since the previous call, in order.
    ///
    /// A background thread of the node calls this method, one call at a time and without holding a
    /// lock. It may block and may call other nodes. Changes that happen in the meantime are passed to
    /// the next call. If it panics, the node logs an error and still reports later changes.
    fn ring_changed(&self, _changes: &[Event]) {}

    /// Called when the service is about to stop, before [`hand_over`](LocatorHandler::hand_over).
    ///
    /// Called once, on the thread of [`serve()`], while the server is still handling calls. It may
    /// block. The default implementation leaves the cluster. If you override it, call [`Node::leave`]
    /// at the point where the node should be removed from the ring.
    fn cleanup(&self) {
        self.node().leave();
    }

    /// Called when the node has left the ring. Use it to send data that must not be lost to its new owners.
    ///
    /// Called once, on the thread of [`serve()`], and never during a call of `ring_changed`. The server is
    /// still handling calls, and the ring still follows the other members. The node waits without a time
    /// limit, so a method that retries needs a deadline.
    ///
    /// # Errors
    /// The data could not be handed over. [`serve()`] returns the error.
    fn hand_over(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Called when the service has stopped. No call is in progress, and no more calls will arrive.
    ///
    /// Called once, on the thread of [`serve()`]. This is the place to stop any background threads that
    /// your calls depend on.
    fn stopped(&self) {}
}
