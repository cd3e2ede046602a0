//! Decides whether the store can continue without a member that the health checks have found faulty.

use super::Routing;
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;

impl Routing {
    /// Returns true if every key keeps a replica without `member`, and if the store keeps its majority.
    /// `is_running` says whether gossip still has a member on the ring.
    pub(crate) fn can_spare(
        &self,
        member: &Location,
        is_running: impl Fn(&Location) -> bool,
    ) -> bool {
        // With a single replica, a member that has just returned may hold keys that no placement shows.
        if self.replicas() == Some(1) {
            return false;
        }
        // Before the consensus has started, the store would stop without the member.
        if !self.is_agreed() && self.is_serving() {
            return false;
        }
        // Only the placement that routes reads is sure to have the keys. New replicas may still be copying. A node
        // that is still joining has no such placement, and knows only that nobody reads from it.
        let (Some(read), Some(replicas)) = (self.read_placement(), self.replicas()) else {
            return *member == self.me().location;
        };
        let remains = |node: &ProcessId| {
            node.location != *member && !self.is_gone(node) && is_running(&node.location)
        };
        if read.member_at(member).is_some() && read.has_keys_only_on(replicas, |it| !remains(it)) {
            return false;
        }

        let voters = self.current();
        let is_voter = voters.member_at(member).is_some();
        !is_voter
            || 2 * voters.members().filter(|node| remains(node)).count() > voters.members().len()
    }
}
