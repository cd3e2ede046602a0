//! Says to whom this node must send its messages.

use crate::protocol::placement::ProcessId;
use crate::store::cluster::view::View;
use crate::store::rebalance::Routing;

/// Returns true if the other members count this node as a member, and `routing` lacks none of them.
pub(super) fn is_in_contact(view: &View, routing: &Routing) -> bool {
    routing.is_serving() && view.is_current(routing)
}

/// Returns the other members.
pub(super) fn recipients(routing: &Routing) -> impl Iterator<Item = &ProcessId> {
    routing
        .current()
        .members()
        .filter(|member| member.location != routing.me().location)
}

/// Returns true if this node is sure that `member` needs no more messages.
pub(super) fn is_removed(view: &View, member: &ProcessId) -> bool {
    let routing = view.routing();
    !recipients(&routing).any(|other| other == member) && is_in_contact(view, &routing)
}
