//! The number of the protocol between the nodes of a service. Nodes with different numbers refuse each other.

use super::Node;
use crate::base::location::Location;
use crate::locator;
use crate::membership::Gossip;

/// What an operator must do about nodes with different numbers.
pub(crate) const UPGRADE_ADVICE: &str = "stop all nodes, install one version everywhere, and start them again \
                                         (without --data, dump the store first)";

impl Node {
    /// Makes this node state `number` to its peers, and require it from them. Call this before the node serves calls.
    pub(crate) fn set_protocol(&self, number: i32) {
        self.shared.protocol.get_or_init(|| number);
    }

    /// Returns None for a service whose nodes of all versions work together.
    pub(crate) fn protocol(&self) -> Option<i32> {
        self.shared.protocol.get().copied()
    }

    /// Checks the number that a message from `peer` states. The error says what to do.
    pub(crate) fn check_protocol(
        &self,
        peer: &Location,
        stated: Option<i32>,
    ) -> Result<(), String> {
        match mismatch(self.protocol(), stated) {
            Some(why) => Err(format!("cannot share a cluster with {peer}: {why}")),
            None => Ok(()),
        }
    }

    /// Decodes a peer's gossip, and considers its trusted networks. Also returns the cluster name for the reply, if the
    /// peer is refused.
    ///
    /// Every version ignores the gossip of another cluster, and logs that cluster's name once. So a peer with another
    /// protocol is treated as a member of another cluster, and the reason for the refusal serves as the name.
    pub(super) fn decode_gossip(
        &self,
        mut encoded: locator::Gossip,
    ) -> Result<(Gossip, Option<String>), String> {
        let (own, stated, trusted) = (self.protocol(), encoded.protocol, encoded.trust.take());
        let mut gossip = Gossip::try_from(encoded)?;
        if self.read(|membership| membership.fits_network(&gossip.network)) {
            if let Some(why) = mismatch(own, stated) {
                gossip.network = why.into();
                return Ok((gossip, mismatch(stated, own)));
            }
            self.adopt_trust_list(trusted.as_ref(), &gossip.sender);
        }
        Ok((gossip, None))
    }
}

/// Returns why a node with the protocol `own` refuses a peer with the protocol `other`, if it does.
fn mismatch(own: Option<i32>, other: Option<i32>) -> Option<String> {
    if other == own {
        return None;
    }
    let age = if other < own { "an earlier" } else { "a later" };
    Some(format!("it runs {age} version; {UPGRADE_ADVICE}"))
}
