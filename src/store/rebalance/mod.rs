//! The rebalancing protocol, which moves keys when nodes join, leave or fail. The cluster keeps serving
//! while keys move, and the protocol ensures that no write is lost and no read misses a key.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | process | One run of a node, identified by a `ProcessId`. A node that restarts is a new process. |
//! | placement | A set of member processes. It determines the replicas (the "owners") of every key. |
//! | current placement | The placement of the members that this node knows at present. |
//! | placement list | All placements from the last settled placement to the current placement. |
//! | read placement | The placement on the list that this node uses to route reads. |
//! | peer | Another process that takes part: a live member, or a leaving member that still replies. |
//! | gone | A process is gone if it is neither this node nor a peer. Nodes do not wait for it. |
//! | admitted | A node is admitted once every member knows it and shares its placement list. |
//! | source, puller | The node that sends keys during a rebalance, and the node that requests them. |
//! | count on | A node counts on a process if it treats that process as a peer, and so waits for it. |
//! | offer | A source offers its keys if it sends each puller all keys that the puller should hold. |
//! | gap | The keys of which all replicas were lost before anybody had copied them. |
//! | restore | A restart of the whole cluster from the data directories of its nodes. |
//!
//! A write goes to the key's replicas in every placement on the list. A read goes to the key's first
//! replica in the read placement, skipping replicas that are gone. Once the cluster is settled, any replica answers.
//!
//! # Phases
//!
//! Whenever the members change, each node appends the new placement to its list and goes through five
//! phases. It reports every phase to its peers. A further change restarts the phases from the beginning.
//!
//! 1. **Installed**: the new placement is on the list, so new writes also go to its replicas.
//! 2. **Drained**: all writes that this node started before it installed the placement have ended. Other
//!    nodes may now copy keys from its table. They receive any later write through normal replication.
//! 3. **Synced**: the node has copied all keys of which it has become a replica. It copies each key from
//!    the key's first remaining replica in the read placement.
//! 4. **Switched**: all members are synced, so this node makes the current placement its read placement.
//!    Writes still go to the replicas in all placements, because other nodes may not have switched yet.
//! 5. **Settled**: all peers have switched, including the peers that are leaving. The node forgets the
//!    older placements and drops the keys of which it is not a replica.
//!
//! # Why it is safe
//!
//! The protocol maintains one invariant: a replica that answers a read has every committed write of the
//! key. Each of the following rules is needed for that invariant.
//!
//! | rule | what would go wrong without it |
//! |---|---|
//! | Write to the replicas in all placements. | A node that has not switched would read a stale value. |
//! | Copy only from a drained source. | A write in progress could miss the new replica altogether. |
//! | Switch only when all members are synced. | A read could reach a replica that lacks the key. |
//! | Settle only when all peers have switched. | A node would drop keys that a peer still reads from it. |
//! | Restart the copy when a source is gone. | No node would send the keys that it had not sent yet. |
//! | Ignore a status from before a placement recurred. | A node would settle while a peer still needs its keys. |
//!
//! The argument assumes that a member that was removed has really stopped serving, or returns as a new process. The
//! [`consensus`](super::consensus) ensures that. Until it has started, no node serves while a member is out of reach.
//!
//! # Types
//!
//! | type | holds |
//! |---|---|
//! | `Routing` | The placement list, and all else that requests need. |
//! | `Participants` | The members, and their latest statuses. |
//! | `Record` | The lineage: which writes this node has seen, and which absent members may hold others. |
//! | `DiskState` | The saved placement, and what has become of the stored keys. |
//! | `Drain`, `Attempt` | The progress towards the phases Drained and Synced. |
//! | `Facts` | A read-only view of the first four. `decision` derives the node's `Standing` from it. |
//! | `Rebalance` | One of each. It applies an event to them, asks the facts, and makes the transitions. |
//!
//! This module only makes decisions. It does no I/O, reads no clock and starts no threads; `rebalance_driver`
//! makes the calls. The caller keeps the [`Rebalance`] behind a lock. Requests avoid that lock by using an
//! immutable [`Routing`] snapshot.

mod admission;
mod attempt;
mod decision;
mod disk;
mod events;
mod exchange;
mod facts;
mod gaps;
mod imports;
mod offer;
mod participants;
mod progress;
mod rebase;
mod record;
mod report;
mod restore;
mod routing;
mod saved;
pub mod sequence;
mod spare;
mod standing;
mod state;
mod state_machine;
#[cfg(test)]
mod tests;
mod ticket;
mod transfer;
mod verdict;
mod vetting;

pub use super::lineage::Gap;
pub use attempt::AttemptId;
pub(crate) use disk::DiskState;
pub use disk::Reload;
pub use participants::MemberSnapshot;
pub(crate) use participants::{Authority, Liveness, VoteResult};
pub(crate) use progress::{LineageReport, Role};
pub use progress::{Phase, PlacementHistory, RebalanceStatus};
pub use routing::{ReadRoute, Routing};
pub use saved::{Restored, Saved};
pub use standing::Doubt;
pub(crate) use standing::{Reason, Wait, waits_for};
pub use state::{DEFAULT_REPLICAS, Rebalance};
pub use ticket::WriteTicket;
pub use transfer::Pull;
