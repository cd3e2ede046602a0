//! A peer-to-peer location service over Thrift, and a replicated key-value store built on it.
//!
//! Every node of a cluster knows every other node, and consistent hashing decides which node a key belongs
//! to. The commands `location` and `storeserver` run such nodes. This library contains the code of all
//! commands, so you can use it to call a store, to embed a store in your program, or to run your own Thrift
//! service as a cluster.
//!
//! This example connects to a store, writes a key and reads it back:
//!
//! ```no_run
//! fn main() -> Result<(), thrifty_p2p::error::Error> {
//!     let store = thrifty_p2p::client::ring::RingClient::connect(&"localhost:9900".parse()?)?;
//!     store.put(b"b", b"banana")?;
//!     assert_eq!(store.get(b"b")?, Some(b"banana".to_vec()));
//!     Ok(())
//! }
//! ```
//!
//! # Where to start
//!
//! - The [`guide`] explains how to run a cluster and what it guarantees. [`guide::glossary`] defines the terms.
//! - To write your own service, start with [`handler`] and [`cli::run_service`]. The directory
//!   `examples/service` contains a complete service.
//! - To change this crate, read [`guide::architecture`] and [`guide::contributing`].
//!
//! # Public modules
//!
//! | purpose | modules |
//! |---|---|
//! | Calling a store | [`client`], [`bulk`], [`status`] |
//! | Writing your own service | [`handler`], [`node`], [`endpoint`], [`membership`], [`http`], [`shutdown`] |
//! | Embedding a store in a program | [`store`] |
//! | Writing a command | [`cli`], [`discover`], [`plural`] |
//! | Handling errors | [`error`], [`refusal`] |
//! | Addresses, the ring and connections | [`location`], [`hash_ring`], [`rendezvous`], [`rpc`] |
//! | Generated Thrift stubs | [`locator`], [`diststore`] |
//!
//! Everything that this documentation shows stays compatible in later releases. The generated stubs have a few
//! exceptions, which [`guide::upgrades`] lists. Items that are hidden from the documentation are public only
//! for this crate's own tests and commands, and they may change.
//!
//! # Limits and security
//!
//! A node limits its connections and messages ([`rpc::limits`]), its keys, values and memory
//! ([`store::limits`]), and the number of members ([`membership::config`]). It writes nothing to disk unless
//! you give its store a data directory ([`store::Directory`]).
//!
//! Without a TLS [identity](rpc::tls::identity), anyone who can connect to a node can call almost every method.
//! With TLS, a caller needs a certificate from the cluster's certificate authority. See [`guide::security`].
//!
//! # Layers
//!
//! This table of the directories in `src` is for contributors. A layer may use only the layers in the rows below
//! its own, and `tests/programs/layers.rs` reads the table to check that.
//!
//! | layer | what it does |
//! |---|---|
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
#[doc(hidden)]
pub mod redis;
pub mod rpc;
mod service;
pub mod status;
pub mod store;
#[doc(hidden)]
pub mod sys;

#[path = "gen/diststore.rs"]
#[allow(missing_docs, clippy::all)]
pub mod diststore;
#[path = "gen/locator.rs"]
#[allow(missing_docs, clippy::all)]
pub mod locator;

// Programs import these modules from the top of the crate. Code inside the crate uses their full paths.
#[doc(hidden)]
pub use base::{parallel, retry};
#[doc(inline)]
pub use {
    base::{error, location, plural, refusal, shutdown},
    client::bulk,
    hashing::{hash_ring, rendezvous},
    node::endpoint,
    programs::cli,
    rpc::discover,
    service::{handler, http},
};
