//! Consensus on membership: the members of a store vote on who the next members are.
//!
//! The goal is that at most one side of a network partition serves requests. Gossip cannot ensure that,
//! because each side would declare the other side down and carry on. So the store places keys only on nodes
//! that the members have agreed on. Gossip merely supplies the addresses of nodes and proof that a process
//! has exited. Reads and writes do not go through the consensus. They only check that the node holds a lease
//! (a short-lived right to serve requests).
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | configuration | The list of voting members at one time ([`Configuration`]). |
//! | epoch | The period in which one configuration is in force. Each decision starts the next epoch. |
//! | era | A series of epochs. A new era starts when consensus starts, or goes on without a majority. |
//! | voter | The random id under which a node votes ([`Voter`]). |
//! | quorum | Enough members to choose the next configuration, normally a majority. |
//! | grant | One member's promise not to help remove another member for the next [`LEASE_MS`]. |
//! | lease | The right to serve requests. A node has it while it holds grants from a majority. |
//! | relay | The member that passes grants between the others in a larger cluster (see `core/relay.rs`). |
//! | standby | A voter that is not a member, because it is away or faulty. |
//! | tie-breaker | A faulty node that is a standby only while it runs and the number of members is even. |
//! | absent member | A removed member that may return, and may hold the only replicas of some keys. |
//! | dormant | Consensus is not in use, and the store takes its members from gossip. |
//!
//! # Messages
//!
//! There is only one message, the [`Report`], which contains the sender's whole state. Each node calls every
//! other node with its report four times a second, and immediately when the report changes. The reply is the
//! other node's report. Reports may be lost, duplicated or delayed without harm. While a larger cluster has
//! nothing to decide, only the calls to and from the relay are repeated.
//!
//! The members choose each configuration with one instance of single-decree Paxos ([`PaxosState`]). The
//! fields of a report take the place of the usual messages:
//!
//! | the report contains | it acts as |
//! |---|---|
//! | a promised ballot that the sender started | Paxos *prepare* |
//! | a promised ballot that another member started | Paxos *promise* |
//! | a configuration accepted in the sender's own ballot | Paxos *accept* |
//! | an accepted configuration, and `vote_counts` | Paxos *accepted* |
//! | a newer configuration than the receiver has | the announcement of a decision |
//! | `grants`, in a reply | a grant to the caller |
//!
//! For example, A and B remove C after a partition has cut C off:
//!
//! ```text
//! A                                     B                     C (cut off)
//! |                                     |                     its lease expires, it stops serving
//! |<-- no contact with C for 2.5 s ---->|
//! |------- promised ballot 1 ---------->|
//! |<------ promised ballot 1 -----------|
//! |------- accepted {A, B} ------------>|
//! |<------ accepted, vote counts -------|
//! |------- configuration {A, B} ------->|
//! ```
//!
//! # Why leases are safe
//!
//! A node asks all members for grants. If a majority gives them, the node may serve for [`LEASE_MS`], counted
//! from when it asked. Three rules ensure that the node stays a member while that lease is running:
//!
//! 1. A member that has accepted a next configuration gives no more grants, not even to itself.
//! 2. If the next configuration removes nodes, a member's vote only counts once its grants to those nodes
//!    have expired. The quorum that votes and the majority that granted a lease always share a member. So
//!    once the votes of a quorum count, every lease that a removed node obtained in this epoch has expired.
//! 3. A member that starts, or learns a new configuration, acts as if it had just given a grant to every
//!    member. This covers leases from earlier epochs, and grants that it forgot in a restart.
//!
//! A configuration can therefore take effect as soon as a node learns it, and members that stay keep their
//! leases while others join or leave. The rates of the clocks must differ by less than 10%. The clocks do
//! not have to show the same time.
//!
//! A standby gives no grants, but rule 2 still holds, because the granting members must be a majority of all voters.
//!
//! # Who keeps a vote
//!
//! A node that stops or fails ceases to be a member, so that writes do not wait for it. If it has a data directory, it
//! becomes a standby whenever the cluster would otherwise have two voters, or fewer than its size. It loses that vote
//! when another node joins in its place, or when an operator declares it gone. A node that *retires* keeps no vote.
//!
//! The size comes from `--cluster-size`, or else becomes three once the cluster has three data directories. A placement
//! must have more than half as many nodes as the size. The last members therefore exit without being removed, and every
//! majority includes one of them.
//!
//! # Voter ids and process ids
//!
//! A [`VotingMember`] has two ids. It votes as a [`Voter`], which lasts as long as the node remembers its Paxos
//! promises: permanently with a data directory, and until the process exits without one. It holds keys as a
//! [`ProcessId`](crate::protocol::placement::ProcessId), which lasts until the process exits or is removed from the
//! configuration. A removed node has missed writes, so it joins again under a new `ProcessId`.
//!
//! # Before the first configuration
//!
//! A node is *dormant* if it has no configuration, or a configuration without members. That is so for a moment in a
//! new cluster, and during a restart from directories without votes. Its store then follows gossip, and serves only
//! while no member is out of reach. With a data directory, it also waits for a majority that has exited. Consensus
//! starts once the store has finished rebalancing and all of its nodes send reports. Those nodes form the first
//! configuration of a new era.
//!
//! # On the log
//!
//! A configuration of a store on the [`log`](super::log) also has a `layout`, and a report also has a claim. A member
//! seals its log when it promises a ballot, so its promise brings its seal to the proposer, whose `barrier` decides the
//! next layout. Such a store is dormant only before it is founded, and serves nothing then.
//!
//! # Why not Raft
//!
//! A decision is needed only when nodes join or leave, so a log and a leader would save nothing. A Raft
//! library would replace only `paxos`, which is the smallest part. We would still need leases, voter ids,
//! support for clusters of one or two nodes, and the operator's override.
//!
//! # Layout
//!
//! `core` makes all decisions, and takes time and randomness as arguments. Only `driver`, `agreement` and
//! `file` use threads, clocks, sockets or disks.

mod agreement;
pub(crate) mod barrier;
pub(crate) mod configuration;
pub(crate) mod core;
mod driver;
mod file;
mod id;
pub(crate) mod layout;
pub(crate) mod leases;
pub(crate) mod paxos;
mod peer_reports;
mod plan;
pub(crate) mod report;
pub(crate) mod state;
mod wire;

pub(super) use agreement::Agreement;
pub(super) use driver::{Consensus, Host};
pub(super) use file::PromiseFile;
pub use state::{LeaseStatus, LocalView};
