//! `Report`: the one message, a request as well as a reply.

use std::collections::BTreeSet;

use super::configuration::{Configuration, ConfigurationId, ExitStatuses, Voter, VotingMember};
use super::paxos::PaxosState;
use crate::store::placement::NodeId;

/// The state of a node. What it says of votes, fates and grants holds for the configuration of its stamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The seat that the sender has or wants.
    pub sender: VotingMember,
    /// The generation by which gossip knows its process.
    pub gossip_generation: i64,
    /// Its process ends. It serves and proposes no more.
    pub is_goodbye: bool,
    /// The stamp of its configuration.
    pub stamp: ConfigurationId,
    /// That configuration, unless the receiver is known to have it.
    pub configuration: Option<Configuration>,
    /// Its vote on the next one.
    pub synod: PaxosState<Configuration>,
    /// Its grants have expired to all whom the accepted configuration drops.
    pub vote_counts: bool,
    /// The members with which it has had no contact for long.
    pub unheard: Vec<Voter>,
    /// What it knows of the end of members.
    pub fates: ExitStatuses,
    /// The last placement in which it has served, while it is dormant.
    pub served: BTreeSet<NodeId>,
    /// In a reply: it grants a lease to the caller.
    pub grants: bool,
}
