//! `Report`: the only message of the consensus protocol. It serves as both the request and the reply.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::configuration::{Configuration, ConfigurationId, ExitStatuses, Voter, VotingMember};
use super::layout::Claim;
use super::paxos::PaxosState;
use crate::protocol::placement::ProcessId;

/// The consensus state of the sending node. The vote, the exit statuses and the grant apply only to the
/// configuration that `configuration_id` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The sender's entry in the list of members. A sender that is not a member yet asks to be added with this
    /// entry.
    pub sender: VotingMember,
    /// The generation that identifies the sender's process in gossip. It can differ from the generation in
    /// `sender`.
    pub gossip_generation: i64,
    /// True if the sender is exiting. It still votes, but it does not serve requests or make proposals.
    pub is_exiting: bool,
    /// The id of the sender's configuration.
    pub configuration_id: ConfigurationId,
    /// The sender's configuration. It is left out unless the receiver should adopt it.
    pub configuration: Option<Configuration>,
    /// The sender's vote on the next configuration.
    pub vote: PaxosState<Configuration>,
    /// True once the sender's vote may be counted. A vote to remove members counts only when those members no
    /// longer rely on a grant from the sender.
    pub vote_counts: bool,
    /// The members that the sender wants to remove, because it has had no contact with them for too long.
    pub silent_members: Vec<Voter>,
    /// The members that the sender knows to have exited or to have been declared gone.
    pub exit_statuses: ExitStatuses,
    /// The placement in which the sender last served requests. Empty while the sender uses consensus.
    pub served_placement: BTreeSet<ProcessId>,
    /// True in a reply if the sender gives the caller a grant. Grants from a majority let the caller serve.
    pub grants: bool,
    /// True if the sender relies on the relay, and needs no regular calls from other resting members.
    pub is_resting: bool,
    /// Set if the sender is the relay.
    pub relayed: Option<Relayed>,
    /// True in a reply to the relay if the sender also gives a grant to every member that the relay covers.
    pub grants_covered: bool,
    /// True if the sender is out of service: it serves no keys, but can vote to break a tie.
    pub is_out_of_service: bool,
    /// True if the store is running on the sender without consensus: the sender holds keys, and has enough members
    /// to serve those keys.
    pub holds_store: bool,
    /// The sender's `--cluster-size`, or 0.
    pub cluster_size: usize,
    /// What the sender's log has. None unless the sender is on the log.
    pub claim: Option<Arc<Claim>>,
}

impl Report {
    pub(super) fn is_in_service(&self) -> bool {
        !self.is_out_of_service
    }
}

/// What the relay adds to its reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Relayed {
    /// The members that are not in contact with the relay. The relay *covers* all other members, which means that
    /// it collects grants for them.
    pub uncovered: Vec<Voter>,
    /// The relay has had contact with every covered member within this many milliseconds.
    pub contact_age_ms: u64,
    /// In a reply, how long the caller may serve, counted from when it sent its request.
    pub lease_ms: u64,
}
