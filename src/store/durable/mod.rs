//! Durable storage: keeps a node's entries in a data directory (`storeserver --data`).
//!
//! Requests are always served from the in-memory [table](super::table). The disk mirrors the table, and is
//! read only in a restart. A replica acknowledges a write once the write is on its disk, and the primary
//! acknowledges it once it is on the primary's disk too. Each node appends its entries to one
//! [committer](committer::Disk) and waits for it. The primary syncs while the write is being replicated.
//!
//! * [`directory`] locks and opens the data directory.
//! * `node_file` stores the directory's format and the node's role in its cluster.
//! * `provenance` records which node the directory belongs to, and recognizes a copy.
//! * [`engine`] defines the storage engine, and explains why it is fjall.
//! * `database` holds the code that depends on fjall's internals.
//! * `journal` syncs fjall's journal in a way that cannot miss an error.
//! * [`room`], `ballast` and `quota` measure the free space, and decide what a full disk accepts.
//! * `waste` and `reclaimer` decide when to free the space of deleted and overwritten rows, and free it.
//! * `damage` detects corruption that fjall would ignore.
//! * [`row`] defines the on-disk encoding of an entry.
//! * `archive` stores the contents of large values in further rows.
//! * [`committer`] groups many row writes into one sync.
//! * `sync_timer` measures how long those syncs take, for the health checks.
//!
//! The `restart` module decides what a node does with its recovered entries. The decisions that the nodes of
//! a cluster make together are in [rebalance](super::rebalance).

pub(crate) mod archive;
pub(super) mod ballast;
pub mod committer;
mod damage;
mod database;
pub mod directory;
pub mod engine;
mod journal;
pub(crate) mod node_file;
pub(crate) mod provenance;
pub(super) mod quota;
mod reclaimer;
pub mod room;
pub mod row;
mod sync_timer;
mod waste;
