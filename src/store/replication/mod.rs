//! Replication: how a write reaches all replicas of its key.
//!
//! The node that sends a write to the replicas is the write's *coordinator*. This is the key's primary, or
//! another replica if the primary has died. A write takes these steps:
//!
//! ```text
//! coordinator                                 other replicas
//!   |------------ replicate ------------------->|  store the write as pending
//!   |<----------- acknowledgement --------------|
//! commits the write and replies                 |
//!   |------------ a later replicate call ------>|  mark the write as committed
//! ```
//!
//! Nobody may read a pending write, and the coordinator commits a write only when every live replica has
//! acknowledged it. Any value that can be read is therefore on all live replicas and survives a failover.
//!
//! A write can leave this path in three ways:
//!
//! * **A replica does not reply.** The write is *stalled*, and a background thread keeps resending it. If
//!   the deadline passes first, the coordinator *rolls back* the write by replicating the previous value
//!   under a larger version.
//! * **A replica rejects the write.** If the replica has no room, the coordinator rolls the write back. If
//!   the replica has a newer version, the coordinator gives a plain write an even larger version, and rolls
//!   back a conditional write.
//! * **The coordinator dies.** Each replica that holds the pending write *replays* it, which means that the
//!   replica becomes a coordinator of the write itself.
//!
//! | module | job |
//! |---|---|
//! | [`key_writes`] | Holds the state of the writes of one key, and decides on each transition. |
//! | `execution` | Bundles that state with the key's lock, the deadline and the waiting requests. |
//! | `coordinator` | Runs rounds of replication, and commits the writes that all replicas have. |
//! | `sender`, `receiver` | Implement the two ends of the `replicate` call. |
//! | `commit_notices` | Reports commits when no later `replicate` call follows. |
//! | `stalled_writes` | Runs the background thread for stalled writes and replays. |
//! | `replay` | Starts and ends replays. |
//! | `full_replicas` | Remembers which replicas have no room. |
//! | `stragglers` | Remembers which replicas do not answer, so that batches need not wait for them. |
//!
//! This module calls `cluster`, `storage`, `partitions`, `legacy`, `large_values` and `dedup`.

mod commit_notices;
pub(super) mod coordinator;
pub(super) mod execution;
pub(super) mod full_replicas;
pub mod key_writes;
pub(super) mod receiver;
mod replay;
mod sender;
pub(super) mod stalled_writes;
mod stragglers;
