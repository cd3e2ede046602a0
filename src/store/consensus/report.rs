//! `Report`: the only message of the consensus protocol. It serves as both the request and the reply.

use std::collections::BTreeSet;

use super::configuration::{Configuration, ConfigurationId, ExitStatuses, Voter, VotingMember};
use super::paxos::PaxosState;
use crate::protocol::placement::ProcessId;

/// The consensus state of the sending node. The vote, the exit statuses and the grant apply only to the
/// configuration whose id is `configuration_id`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The sender as a member. If it is not a member yet, this is the entry that it asks to have added.
    pub sender: VotingMember,
    /// The generation number that identifies the sender's process in gossip. It can differ from `sender`'s.
    pub gossip_generation: i64,
    /// True if the sender is exiting. It still votes, but it does not serve requests or make proposals.
    pub is_exiting: bool,
    /// The id of the sender's configuration.
    pub configuration_id: ConfigurationId,
    /// The sender's configuration. It is left out unless the receiver should adopt it.
    pub configuration: Option<Configuration>,
    /// The sender's vote on the next configuration.
    pub vote: PaxosState<Configuration>,
    /// True once the sender's vote may be counted: no member that it votes to remove still relies on its
    /// grant.
    pub vote_counts: bool,
    /// The members with which the sender has had no contact for so long that it wants them removed.
    pub silent_members: Vec<Voter>,
    /// The members that the sender knows to have exited or to have been declared gone.
    pub exit_statuses: ExitStatuses,
    /// While the sender is not using consensus, the nodes that held the keys when it last served. Else empty.
    pub served_placement: BTreeSet<ProcessId>,
    /// True in a reply if the sender gives the caller a grant. Grants from a majority let the caller serve.
    pub grants: bool,
    /// True if the sender relies on the relay, and needs no regular calls from other resting members.
    pub is_resting: bool,
    /// Set if the sender is the relay.
    pub relayed: Option<Relayed>,
    /// True in a reply to the relay if the grant also applies to every member that the request covers.
    pub grants_covered: bool,
    /// True if the sender is out of service, so that it only votes. `None` if its release knows no tie-breaker.
    pub is_out_of_service: Option<bool>,
    /// True if the sender does not use consensus, and has keys of the store and enough members to serve them.
    pub holds_store: bool,
}

impl Report {
    pub(super) fn is_in_service(&self) -> bool {
        self.is_out_of_service != Some(true)
    }
}

/// What the relay adds to its reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Relayed {
    /// The members that are not in contact with the relay. It covers all other members.
    pub uncovered: Vec<Voter>,
    /// The relay has had contact with every covered member within this many milliseconds.
    pub contact_age_ms: u64,
    /// In a reply, how long the caller may serve, counted from when it sent its request.
    pub lease_ms: u64,
}
