//! A flat peer-to-peer location service over Thrift, and a replicated key-value store on it.
//!
//! Every node knows every node, and consistent hashing tells which of them a key belongs to.
//! The programs `location` and `storeserver` run nodes. This library contains all of them, for
//! services of your own: [`cli::run_service`] and [`handler`] for how to extend it, `examples/service`
//! for a whole one, and the [`guide`] for how to run it. A client of a store:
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
//! # What programs can build on
//!
//! | for | modules |
//! |---|---|
//! | clients of a store | [`client`], [`bulk`], [`status`] |
//! | services of your own | [`handler`], [`node`], [`endpoint`], [`membership`], [`http`], [`shutdown`] |
//! | a store inside a program | [`store`] |
//! | programs | [`cli`], [`discover`], [`plural`] |
//! | all of them | [`error`], [`location`], [`hash_ring`], [`rpc`], and the stubs [`locator`] and [`diststore`] |
//!
//! What this documentation shows of them keeps working; [`guide::upgrades`] has the exceptions for the
//! stubs. Hidden items are public only for this crate's tests and programs, and may change.
//!
//! # The life of a `fetch`
//!
//! A client calls `fetch` at a node that does not hold the key. Paths are in `store/`, but for `rpc/`.
//!
//! 1. The connection's thread reads the call (`rpc/dispatch.rs`). `handler/fast_path.rs` takes a `fetch`
//!    that is complete. Other calls go through the generated code to `handler/methods.rs`.
//! 2. `reading/fetch.rs` asks `partitions/refusals.rs` whether this node may answer.
//! 3. The routing snapshot (`cluster/view.rs`, `rebalance/routing.rs`) names the placement that reads use:
//!    during a rebalance the one before, where all keys still are. `placement.rs` finds the key's owners in
//!    it, by the first four bytes of its md5.
//! 4. `lookup/forwarder.rs` asks the first owner, together with other reads for that node (`rpc/batcher.rs`).
//!    The next owner answers only when both nodes know that the first one is gone.
//! 5. The owner reads its table (`lookup/mod.rs`). If that has the copy of a write that is not finished, it
//!    waits for the end of the write. A node that has just joined, or is isolated, refuses instead.
//! 6. A value that has expired is deleted first (`writing/expiry.rs`). A key is not called missing while
//!    it may be on the other side of a split.
//!
//! # The life of a `write`
//!
//! 1. `writing/writer.rs` gives the write an id, unless its client did, and a deadline (`request.rs`). It
//!    sends the write to the key's primary (`writing/forwarder.rs`), and again until there is a result. The
//!    deadline is by the primary's clock, so a delayed request does not start after its sender has given up.
//! 2. `writing/primary.rs` locks the key. A write that is known by its id gets its first result again
//!    (`dedup/duplicates.rs`). Otherwise the primary looks up the latest entry, checks the condition, and
//!    assigns a larger version. A deletion writes a tombstone. The write is refused if this node has no room
//!    (`storage/mod.rs`), or another owner has none (`replication/full_disks.rs`).
//! 3. `replication/coordinator.rs` sends copies to the owners in *every* placement of the list. An owner keeps
//!    its copy and does not show it yet (`replication/receiver.rs`). If the owner has a placement that the primary
//!    does not know, the two exchange their members, and the owners in that placement get copies too.
//! 4. When all owners have it, the primary applies the write and acknowledges it. With its next copies it
//!    tells the owners which writes are finished.
//! 5. If an owner does not reply, the write goes on until that owner is declared down, or is undone at its
//!    deadline (`replication/stalled_writes.rs`). If the primary dies, the owners finish it (`replication/replay.rs`).
//!
//! # Map
//!
//! Bottom-up. Imports only go down.
//!
//! | modules | contents |
//! |---|---|
//! | `sys` | clocks, randomness, threads, locks, sockets, syncs: what a simulator replaces |
//! | [`location`] | addresses, which are the names of nodes |
//! | [`hash_ring`] | the ring: who owns a key |
//! | [`error`] | errors by their meaning for the caller |
//! | [`shutdown`] | the request to stop, and the wait for it |
//! | `parallel` | several calls at the same time |
//! | [`plural`] | numbers with their nouns |
//! | [`membership`] | pure: who is a member, decided without sockets, clocks or threads |
//! | `retry`, `batches` | how calls are repeated, and how items are divided into messages |
//! | [`rpc`] | sockets: the server, TLS, the four forms of calls to other nodes |
//! | [`endpoint`] | a claimed port and the advertised address |
//! | [`discover`] | finding a peer on this host |
//! | [`node`] | drives the membership, with one lock and a few threads |
//! | [`http`] | what a node shows by HTTP: the page, metrics, health |
//! | [`handler`] | what users extend, and `serve` |
//! | [`store`] | diststore: its page has a table of the parts |
//! | [`client`] | clients of a store |
//! | [`bulk`] | files of pairs, into a store and out of it |
//! | [`status`] | a network and a store at a glance |
//! | [`cli`] | what programs share: options, log, signals, exit statuses |
//! | `programs` | the programs: options, a call, and what is printed |
//! | [`locator`], [`diststore`] | stubs generated from `thrift/`, never edited |
//! | [`guide`] | how to run it, how it behaves, how it is built |
//!
//! # Limits
//!
//! Everything is bounded: connections and messages ([`rpc::limits`]), keys, values and memory
//! ([`store::limits`]), members and calls in flight ([`membership::config`]), and every wait.
//! Nothing is written to disk unless a store has a data directory ([`store::Directory`]). Without an
//! [identity](rpc::tls::identity), everyone who can
//! connect can call nearly everything; with one, everyone who has a certificate of the
//! network's CA.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod batches;
pub mod bulk;
#[allow(clippy::disallowed_methods, clippy::disallowed_types)] // Never simulated.
pub mod cli;
pub mod client;
pub mod discover;
pub mod endpoint;
pub mod error;
// Only documentation: after a change of a page nothing is compiled again.
#[cfg(any(doc, doctest))]
pub mod guide;
pub mod handler;
pub mod hash_ring;
pub mod http;
pub mod location;
mod log_limit;
pub mod membership;
pub mod node;
#[doc(hidden)]
pub mod parallel;
pub mod plural;
#[doc(hidden)]
#[allow(clippy::disallowed_methods, clippy::disallowed_types)] // Never simulated.
pub mod programs;
#[doc(hidden)]
pub mod retry;
pub mod rpc;
pub mod shutdown;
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
