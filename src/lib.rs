//! A peer-to-peer location service over Thrift, and a replicated key-value store built on it.
//!
//! Every node of a cluster knows every other node, and consistent hashing decides which node a key belongs
//! to. The commands `location` and `storeserver` run such nodes. This library contains the code of all
//! commands, so you can use it to call a store, to embed a store in your program, or to run your own Thrift
//! service as a cluster.
//!
//! | to | use |
//! |---|---|
//! | call a store | [`RingClient`], with [`Conditional`], [`Lock`] and [`Error`] |
//! | find the owner of a key | [`HashRing`] and [`Location`] |
//! | run your own service | [`run_service`], with [`BaseHandler`], [`LocatorHandler`] and [`Node`] |
//!
//! # Call a store
//!
//! A [`RingClient`] learns the whole cluster from any one node, and threads can share it:
//!
//! ```no_run
//! fn main() -> Result<(), thrifty_p2p::Error> {
//!     let store = thrifty_p2p::RingClient::connect(&"localhost:9900".parse()?)?;
//!     store.put(b"b", b"banana")?;
//!     assert_eq!(store.get(b"b")?, Some(b"banana".to_vec()));
//!     Ok(())
//! }
//! ```
//!
//! Programs can coordinate through a [`Conditional`] write, or through a [`Lock`] that renews itself. An [`Error`]
//! says whether a failed write may still have taken effect:
//!
//! ```no_run
//! use thrifty_p2p::{Conditional, Lock, RingClient};
//!
//! let store = RingClient::connect(&"localhost:9900".parse()?)?;
//! let version = store.read(b"b")?.version;
//! match store.put_if(b"b", b"blueberry", version) {
//!     Ok(Conditional::Written(_)) => println!("written"),
//!     Ok(Conditional::Differs(_)) => println!("somebody else was faster"),
//!     Err(error) if error.may_have_taken_effect() => println!("outcome unknown: {error}"),
//!     Err(error) => println!("not written: {error}"),
//! }
//!
//! let lock = store.lock(b"lock:backup", Lock::DEFAULT_TTL)?; // released when it is dropped
//! println!("holding the lock with the fencing token {}", lock.token());
//! # Ok::<(), thrifty_p2p::Error>(())
//! ```
//!
//! # Find the owner of a key
//!
//! A [`Location`] is the address of a node. A [`HashRing`] computes the same owners as a cluster of these nodes:
//!
//! ```
//! use thrifty_p2p::{HashRing, Location};
//!
//! let nodes: [Location; 2] = ["127.0.0.1:9900".parse()?, "127.0.0.1:9901".parse()?];
//! let ring = HashRing::from_iter(nodes);
//! assert_eq!(ring.owner(b"c.gz").map(Location::port), Some(9901));
//! # Ok::<(), thrifty_p2p::Error>(())
//! ```
//!
//! # Run your own service
//!
//! Let your Thrift interface extend `locator.Locator`, and give its handler a [`Node`], which knows the ring and calls
//! the other nodes. [`run_service`] adds the options, the log and the signal handling of `location`. The directory
//! `examples/service` has a whole crate, which forwards each call to the owner of its key, and moves its state when a
//! node joins or leaves.
//!
//! ```no_run
//! use thrifty_p2p::{BaseHandler, Endpoint, LocatorHandler, Node, run_service, service_chain};
//! # use thrifty_p2p::locator::LocatorSyncProcessor as VisitsSyncProcessor;
//!
//! #[derive(Clone)]
//! struct Handler(Node);
//!
//! impl BaseHandler for Handler {
//!     fn endpoint(&self) -> &Endpoint { self.0.endpoint() }
//!     fn service_types(&self) -> Vec<String> {
//!         service_chain(&["locator.Base", "locator.Locator", "visits.Visits"])
//!     }
//! }
//! impl LocatorHandler for Handler {
//!     fn node(&self) -> &Node { &self.0 }
//! }
//! // impl VisitsSyncHandler for Handler { … }, the trait generated from your interface
//!
//! fn main() -> std::process::ExitCode {
//!     run_service("Counts page visits", "visits.Visits", Handler, VisitsSyncProcessor::new)
//! }
//! ```
//!
//! # Further reading
//!
//! The [`guide`] explains how to run a cluster and what it guarantees, and [`guide::glossary`] defines the terms. To
//! change this crate, read [`guide::architecture`] and [`guide::contributing`]. The modules have the rest of the API:
//!
//! | purpose | modules |
//! |---|---|
//! | Calling a store | [`client`], [`status`] |
//! | Writing your own service | [`handler`], [`node`], [`endpoint`], [`membership`], [`shutdown`] |
//! | Embedding a store in a program | [`store`] |
//! | Writing a command | [`cli`], [`plural`] |
//! | Handling errors | [`error`], [`refusal`] |
//! | Addresses, the ring and connections | [`location`], [`hash_ring`], [`rendezvous`], [`rpc`] |
//! | Generated Thrift stubs | [`locator`], [`diststore`] |
//!
//! What the README, the guide and the examples show stays compatible. [`guide::upgrades`] lists each exception.
//!
//! # Limits and security
//!
//! A node limits its connections and messages ([`rpc::limits`]), and its keys, values and memory
//! ([`store::limits`]). It writes nothing to disk unless you give its store a data directory ([`store::Directory`]).
//!
//! Without a TLS [identity](rpc::tls::identity), a node accepts only its own host, its peers, the members of its
//! cluster and the networks in [`BindOptions::trust`](endpoint::BindOptions::trust).
//! With TLS, a caller needs a certificate from the cluster's certificate authority. See [`guide::security`].
//!
//! # Layers
//!
//! This table of the directories in `src` is for contributors. A layer may use only the layers in the rows below
//! its own, and `tests/programs/layers.rs` reads the table to check that.
//!
//! | layer | what it does |
//! |---|---|
//! | `testing` | Shows internals to this crate's own tests. |
//! | `programs` | Implements the commands, which the files in `bin` call. |
//! | `redis` | Serves the Redis port of a store node. |
//! | `store`, `client` | Hold and replicate keys, and call a store. Neither uses the other. |
//! | `service` | Serves a Thrift handler and the HTTP port on a node. |
//! | `status` | Collects and formats the state of a whole cluster. |
//! | `protocol`, `node` | Define what a store and its clients share, and run one member of a cluster. |
//! | `membership`, `rpc` | Decide who the members are, and carry Thrift calls over TCP and TLS. |
//! | `auth` | Decides who a caller is, and what the caller may do. |
//! | `hashing`, `base` | Decide which node owns a key, and define addresses, errors and small helpers. |
//! | `sys`, `diststore`, `locator` | Wrap the operating system for the simulator, and hold the stubs from `gen`. |

// What `testing` makes public needs no documentation for users.
#![cfg_attr(feature = "testing", allow(missing_docs))]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod auth;
mod base;
pub mod client;
// Only documentation: after a change of a page nothing is compiled again.
#[cfg(any(doc, doctest))]
pub mod guide;
mod hashing;
pub mod membership;
pub mod node;
#[doc(hidden)]
#[allow(clippy::disallowed_methods, clippy::disallowed_types)] // Never simulated.
pub mod programs;
#[doc(hidden)]
pub mod protocol;
mod redis;
pub mod rpc;
mod service;
pub mod status;
pub mod store;
mod sys;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing;

#[path = "gen/diststore.rs"]
#[allow(missing_docs, clippy::all)]
pub mod diststore;
#[path = "gen/locator.rs"]
#[allow(missing_docs, clippy::all)]
pub mod locator;

// What most programs need. The documentation lists these names before the modules.
#[doc(no_inline)]
pub use {
    cli::{run_service, run_service_with},
    client::{Conditional, Lock, RingClient},
    endpoint::Endpoint,
    error::Error,
    handler::{BaseHandler, LocatorHandler, service_chain},
    hash_ring::HashRing,
    location::Location,
    node::Node,
};

// Programs import these modules from the top of the crate. Code inside the crate uses their full paths.
#[doc(inline)]
pub use {
    base::{error, location, plural, refusal, shutdown},
    hashing::{hash_ring, rendezvous},
    node::endpoint,
    programs::cli,
    service::handler,
};
