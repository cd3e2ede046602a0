//! `Rebalance`: how a network of stores gets from one placement to the next without losing a
//! write or missing a key on the way.
//!
//! Each node keeps a short list of placements, from the last settled one to the current one,
//! and a *read placement* among them. A write goes to the key's owners in every placement of
//! the list; a read goes to the owners in the read placement. A node takes these steps from
//! the old placement to the new one, and reports each to the others:
//!
//! 1. **Installed**: the placement is on the list. Writes that start now go to its owners too.
//! 2. **Drained**: every write that started before has ended. From now on the node's table
//!    can be copied: what it lacks, the copying node receives as an owner.
//! 3. **Synced**: the node has copied all keys that it owns now and did not own before, each
//!    from its first owner in the read placement.
//! 4. **Switched**: all members are synced; reads use the current placement. Writes still go
//!    to the owners in all placements, because other members may read by an old one.
//! 5. **Settled**: all members have switched, leaving ones included unless they are gone.
//!    Older placements are forgotten, and keys that the node does not own are dropped.
//!
//! Every step is necessary. Without writes to all placements, a read finds a stale value.
//! Without the drain, a write in progress misses the copy. A read at a new owner before the
//! switch finds nothing. Settling before all have switched drops what another member still
//! reads. If a source of copies goes down, all is copied again, because another node may now
//! be the first owner.
//!
//! `state_machine` takes these steps, also after the `exchange` of a status and the `transfer` of a page.
//! It asks the rules for the `admission` of a new node, for members that are `agreed` upon, and for a
//! `restore` from disks. All of them work on one `state`.
//!
//! Assumption: a member that was declared down is down, or returns as another `NodeId`. A
//! network split breaks it: both sides go on. When they meet, the nodes that were declared
//! down rejoin and offer all they hold; the larger version of each key wins. With `--on-split stop`
//! the members are agreed upon, and the assumption holds (`agreed`).
//!
//! This module knows no sockets, clocks or threads. Its caller holds a lock on it. Requests
//! use the [`Routing`] snapshot that it publishes, without the lock.

mod admission;
mod agreed;
mod exchange;
mod restore;
mod routing;
mod saved;
pub mod sequence;
mod state;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;
mod ticket;
mod transfer;

pub use routing::{ReadRoute, Routing};
pub use saved::{LostKeys, Reload, Restored, Saved, Used};
pub use state::{AttemptId, Authority, DEFAULT_REPLICAS, MemberSnapshot, Rebalance};
pub use status::{Phase, PlacementHistory, RebalanceStatus};
pub use ticket::WriteTicket;
pub use transfer::{Pull, SharedKeys, TransferFilter};
