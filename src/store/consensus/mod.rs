//! Consensus: with `--on-split stop`, the members of a store choose who its next members are.
//!
//! The members at one time are a [`Configuration`]. They choose the next one by single-decree Paxos
//! ([`PaxosState`]). The rebalance takes its placements from these configurations and from nothing else.
//! Gossip only tells where nodes are, and which processes are known to have ended.
//!
//! There is one message, the [`Report`], which is a node's state. Each node exchanges it with each other
//! one four times a second, and at once when it changes. Reports may be lost, repeated or late.
//!
//! # Leases
//!
//! A reply may *grant* a lease. A node serves for [`LEASE_MS`] after it asked for grants that more than
//! half of the members gave. No node learns of a configuration without it before that time is over:
//!
//! 1. A member that has accepted a successor grants nothing more, not even to itself.
//! 2. If the successor drops nodes, its vote counts only after its grants to them have expired. Every quorum
//!    shares a member with every majority, so their leases of this epoch have expired then.
//! 3. A member that learns a configuration, or starts, acts as if it had just granted to all. That covers
//!    the leases of earlier epochs, and what it has forgotten.
//!
//! So a configuration takes effect as soon as it is known, and a join or a leave interrupts no lease.
//! Clocks must run at the same rate within a tenth. What they show does not matter.
//!
//! # Identities
//!
//! A *voter* is a random number that lasts as long as its promises: with a data directory for good, without
//! one as long as the process. Keys are held by a [`NodeId`](super::placement::NodeId), which lasts until
//! the process ends or is dropped. A [`VotingMember`] has both.
//!
//! # Older programs
//!
//! A node without a configuration, or with one without seats, is *dormant*: its store follows gossip and
//! the older [`quorum`](super::partitions::quorum). A settled placement whose members all send reports becomes the first
//! configuration of an era. When an older program joins, the members choose to be dormant again.
//!
//! # Why not Raft
//!
//! A decision is needed only when nodes come and go, so a log and a leader would save nothing. A library
//! would replace `synod`, the smallest part. Leases, identities, networks of one and two nodes and the
//! operator's override would remain.
//!
//! Only `driver`, `agreement` and `file` know threads, clocks, sockets or disks.

mod agreement;
mod configuration;
mod core;
mod driver;
mod file;
mod leases;
mod paxos;
mod peer_reports;
mod plan;
mod report;
mod state;
mod wire;

pub use self::core::Core;
pub(super) use agreement::Agreement;
pub use configuration::{
    Configuration, ConfigurationId, ExitStatus, ExitStatuses, Voter, VotingMember,
};
pub(super) use driver::{Consensus, Host, waits_for};
pub(super) use file::PromiseFile;
pub use leases::LEASE_MS;
pub use paxos::{Ballot, PaxosState};
pub use report::Report;
pub use state::{LeaseStatus, LocalView, Promises};

// The names under which these types were released.
#[doc(hidden)]
pub use self::{
    ConfigurationId as Stamp, ExitStatus as Fate, ExitStatuses as Fates, LeaseStatus as Standing,
    LocalView as Sight, PaxosState as Synod, VotingMember as Seat,
};
