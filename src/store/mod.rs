//! The replicated key-value store (diststore), which is built on the location service.
//!
//! Each key is stored on N nodes, which are called its *replicas*. N is three by default. The replicas are the
//! first N nodes after the key on the ring, in different zones if the nodes have zones. The first replica is
//! the *primary*, which puts the key's writes in order. A write is acknowledged only when all live replicas
//! have it, so it survives the loss of any N−1 of them at once. When nodes join or leave, keys move to their
//! new replicas and stay readable and writable throughout.
//!
//! To run a store inside your own program, create a [`Store`](store::Store) and serve it with a
//! [`StoreHandler`](handler::StoreHandler). Give it a [`Directory`] to keep its keys on disk as well as in
//! memory. To call a store that runs elsewhere, use the module [`client`](crate::client).
//!
//! The guide describes [what reads and writes guarantee](crate::guide::consistency),
//! [what happens when nodes fail](crate::guide::failures), and
//! [how the protocols work](crate::guide::architecture).
//!
//! # Parts
//!
//! This table is for contributors. A part may use only the parts in the rows below its own, and
//! `tests/programs/layers.rs` reads the table to check that. The constructor of each part lists the parts that
//! it calls. What the store shares with its clients, such as placements, requests and their Thrift form, is in
//! `src/protocol`.
//!
//! | part | what it does |
//! |---|---|
//! | `thrift_port` | Decodes Thrift calls, and reports this node's metrics and health. |
//! | `thrift` | Serves a store on the log over Thrift. The parts from here to `local` belong to the log. |
//! | `handoff` | Keeps a leaving node running until others hold its keys. |
//! | `log_store` | Creates the parts of a store on the log, and connects them. |
//! | `stored`, `rivals` | Read the data directory, and find its copies and any second store. |
//! | `keys`, `moves`, `members` | Run the native requests, move ranges, and connect the log to the consensus. |
//! | `log` | Puts all writes into one order, and replicates them. |
//! | `holders` | Reads the keys that other nodes hold. |
//! | `local` | Holds the frames that this node has committed, and answers reads from them. |
//! | `node_stats` | Reports what does not depend on the engine. |
//! | `threads`, `access` | Run the store's background threads, and offer its operations to the Redis port. |
//! | `store` | Creates the parts and connects them. |
//! | `bus` | Carries messages between the Redis ports of the members. |
//! | `traffic` | Keeps a history of this node's requests and memory. |
//! | `watching` | Keeps calls waiting until a key, or any key with a prefix, has changed. |
//! | `transactions` | Commits reads and writes of several keys at one instant. |
//! | `client_reads`, `rebalance_driver`, `restart` | Answer reads and listings, move keys, and restart from disk. |
//! | `directory_claim` | Refuses a second process of one node, and a copied directory that would join by accident. |
//! | `intents` | Ends the transactions of other nodes that readers and writers come across. |
//! | `eviction` | Deletes the least recently used keys of a cache. |
//! | `writing` | Sends a write to its primary, assigns its version there, and deletes expired values. |
//! | `replication` | Sends a write to all replicas, and completes it if its primary dies. |
//! | `dedup` | Recognizes a retried write, so that it is not executed twice. |
//! | `replica_reads` | Finds the latest committed entry of a key, on this node or on another replica. |
//! | `partitions`, `legacy` | Refuse unsafe calls during a network partition, and keep legacy nodes up to date. |
//! | `large_values` | Brings the contents of large values to the nodes that need them. |
//! | `cluster` | Holds the routing snapshot and the connections to other nodes. |
//! | `storage` | Holds this node's entries, and checks whether there is room for more. |
//! | `consensus`, `durable` | Agree on the members, and manage the data directory. |
//! | `peer_wire` | Encodes and decodes the messages that only nodes exchange. |
//! | `rebalance` | Decides the steps from one placement to the next, without making calls or starting threads. |
//! | `table`, `replicated_write` | Define the in-memory table, and a write on its way to the replicas. |
//! | `lineage`, `state_file` | Record which writes a node has seen, and keep such a record in a file. |
//! | `container` | Derives the limits on memory from the size of a container. |
//! | `work_memory` | Limits the memory for the requests of clients. |

// A thread that needs several locks takes them in this order:
//
// 1. The listing lock (`client_reads/lister.rs`).
// 2. Key locks, in sorted order (`storage/key_locks.rs`).
// 3. The consensus state or the lineage file, while it is synced (`consensus/driver.rs`, `cluster/view.rs`).
// 4. The rebalance (`cluster/view.rs`).
// 5. The membership (`src/node/shared.rs`).
// 6. The pending writes of one coordinator (`storage/pending_writes.rs`).
// 7. The table of the key locks (`storage/key_locks.rs`).
// 8. A stripe of the table (`table/mod.rs`).
// 9. A shard of the result cache (`dedup/result_cache.rs`).
// 10. The disk queue (`durable/committer.rs`).
//
// Only the first two are held during a call to another node. Those calls take neither lock at the other node, so
// nodes cannot wait for each other in a cycle. `writing` describes the exception for legacy nodes.

pub(crate) mod access;
pub(crate) mod bus;
mod client_reads;
mod cluster;
pub(crate) mod consensus;
pub(crate) mod container;
pub(crate) mod dedup;
mod directory_claim;
pub(crate) mod durable;
mod eviction;
mod handoff;
pub(crate) mod holders;
mod intents;
mod keys;
mod large_values;
mod legacy;
mod lineage;
pub(crate) mod local;
pub(crate) mod log;
pub(crate) mod log_store;
mod members;
mod moves;
mod node_stats;
mod partitions;
pub(crate) mod peer_wire;
pub(crate) mod rebalance;
mod rebalance_driver;
mod replica_reads;
pub(crate) mod replicated_write;
pub(crate) mod replication;
mod restart;
mod rivals;
mod state_file;
mod storage;
#[allow(clippy::module_inception)]
pub mod store;
pub(crate) mod stored;
pub(crate) mod table;
mod threads;
mod thrift;
pub(crate) mod thrift_port;
mod traffic;
mod transactions;
mod watching;
pub(crate) mod work_memory;
pub(crate) mod writing;

// What the methods of a store and of its clients take and return.
#[doc(inline)]
pub use {
    crate::protocol::limits,
    crate::protocol::placement::Key,
    crate::protocol::request::WriteOutcome,
    crate::protocol::types::{Mutation, Refusal},
    crate::protocol::versions::{Entry, Value},
    durable::{directory::Directory, engine::SyncMode},
    eviction::CacheKeys,
    work_memory::WorkMemory,
};

/// Serves a store over Thrift.
pub mod handler {
    #[doc(inline)]
    pub use crate::protocol::SERVICE;
    pub use crate::store::thrift_port::StoreHandler;
}
