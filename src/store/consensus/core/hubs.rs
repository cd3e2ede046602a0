//! Hubs: saves calls during a decision, by sending changes at once only to and from a few members.
//!
//! Each step of a decision changes the report of every member. If all members sent each change to all others, a
//! decision would take several rounds of calls between all pairs. In a large cluster that is short of processor time,
//! these calls delay each other until members seem silent, which causes further decisions.
//!
//! A decision only needs the calls between its proposer and the other members. In a larger cluster, changes
//! therefore travel at once only to and from the *hubs*. These are the member whose turn it is to propose first,
//! the member that started the current ballot, and the relay. Two members that are not hubs learn of each other's
//! changes through their regular calls. Hubs affect only how soon a report arrives, so safety does not depend on
//! them.

use super::Core;
use crate::base::location::Location;
use crate::store::consensus::configuration::VotingMember;
use crate::store::consensus::peer_reports::CONTACT_MS;

/// The smallest configuration that has hubs. In a smaller one, all changes are sent to all nodes at once.
const MIN_MEMBERS: usize = 8;

impl Core {
    /// Returns true if the node at `to` must be sent each change of this node's report at once.
    pub(crate) fn is_urgent(&self, now: u64, to: &Location) -> bool {
        let members = &self.configuration.members;
        if members.len() < MIN_MEMBERS {
            return true;
        }
        let reachable = members
            .iter()
            .filter(|member| self.reaches(now, member, CONTACT_MS));
        let hubs = [
            reachable.min_by_key(|member| member.voter),
            self.configuration.member(self.paxos.promised.voter),
            members.first(),
        ];
        let is_either_end =
            |hub: &VotingMember| hub.voter == self.me.voter || hub.node.location == *to;
        hubs.into_iter().flatten().any(is_either_end)
    }
}
