//! Says which keys the legacy nodes own, and checks that they agree.

use crate::base::location::Location;
use crate::locator::{self, TLocatorSyncClient};
use crate::node::Node;
use crate::protocol::placement::Key;
use crate::protocol::transactions::is_record;
use crate::protocol::types::Client;

/// Precedes a key in the key of its stamp. It is a [record](is_record), so clients never see it.
pub(crate) const STAMPS: &[u8] = b"@db-k7q2x9vw4m/commit/legacy/";

/// Returns the key's owner on the ring if that owner is a legacy node.
#[inline]
pub(crate) fn legacy_owner(node: &Node, key: Key<'_>) -> Option<Location> {
    if !node.has_legacy() || is_record(key.bytes) {
        return None;
    }
    node.ring()
        .owner_at(key.point)
        .cloned()
        .filter(|owner| node.is_legacy(owner))
}

/// Fails unless the legacy node has the same ring as this node. With a different ring it would forward our calls,
/// perhaps back to this node, and would appear to hold values that it does not have. If this node is leaving, it first
/// asks the legacy node to remove it from the ring, as a leaving legacy node would.
pub(crate) fn check_ring(node: &Node, peer: &Location, client: &mut Client) -> thrift::Result<()> {
    let (ring, me) = (node.ring(), node.location());
    let (mut theirs, mine) = (client.get_all()?, locator::Location::from(me));
    if !ring.contains(me) && theirs.contains(&mine) {
        client.remove(mine, ring.nodes().map(Into::into).collect())?;
        theirs = client.get_all()?;
    }
    if theirs.len() == ring.len() && ring.nodes().all(|node| theirs.contains(&node.into())) {
        Ok(())
    } else {
        Err(format!("{peer} has a different hash ring than this node").into())
    }
}
