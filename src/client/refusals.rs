//! `Refusals`: remembers which nodes have been of no use to one call, so that it tries each node once.

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::RefusalKind;

/// Returns true if a node refused a whole call that another node may be able to serve. That attempt did nothing.
pub(super) fn is_unavailable(error: &Error) -> bool {
    error.refusal_kind() == Some(RefusalKind::Unavailable)
}

/// The nodes that have refused one call or have not replied to it.
///
/// Other calls do not avoid a node because of such a refusal, since it may concern only this call's keys.
#[derive(Default)]
pub(super) struct Refusals {
    tried: Vec<Location>,
    /// The first refusal. As long as there is none, the call retries unreachable nodes until its deadline.
    first: Option<Error>,
}

impl Refusals {
    /// Records that `node` did not reply.
    pub fn add_unreachable(&mut self, node: &Location) {
        if !self.tried.contains(node) {
            self.tried.push(node.clone());
        }
    }

    /// Records that `node` refused the call as unavailable.
    pub fn add_refusal(&mut self, node: &Location, refusal: Error) {
        self.add_unreachable(node);
        self.first.get_or_insert(refusal);
    }

    /// Returns the nodes that the call should avoid, with the least promising ones last. `failed` lists the
    /// nodes that all calls avoid.
    pub fn avoided(&self, mut failed: Vec<Location>) -> Vec<Location> {
        if self.first.is_some() {
            failed.retain(|node| !self.tried.contains(node));
            failed.extend_from_slice(&self.tried);
        }
        // If all nodes have failed, the call must not keep choosing the one that has already kept it waiting.
        failed.sort_by_key(|node| self.tried.contains(node));
        failed
    }

    /// Returns true if the call has tried all of `nodes`.
    pub fn has_tried_all(&self, nodes: &[Location]) -> bool {
        nodes.iter().all(|node| self.tried.contains(node))
    }

    /// Removes and returns the first refusal.
    pub fn take_first(&mut self) -> Option<Error> {
        self.first.take()
    }
}

/// Returns true if an error will not go away when the cluster recovers.
pub(super) fn is_final(error: &Error) -> bool {
    use RefusalKind::{Denied, Invalid, OutOfSpace, OverLimit, Unsupported};
    matches!(error, Error::Usage(_))
        || matches!(
            error.refusal_kind(),
            Some(Denied | Invalid | OutOfSpace | OverLimit | Unsupported)
        )
}
