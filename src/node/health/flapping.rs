//! Flapping: a node that keeps losing contact with its peers and regaining it.
//!
//! Each time such a node returns, the cluster stalls until it has noticed the next loss. Probes cannot show this
//! fault, because the node is either unreachable or fine while they run. The node itself knows, however. It
//! reports the fault to the examiners as soon as it has contact again, and they only decide whether they can
//! spare it.

use std::time::Duration;

use super::timing::{FLAPPING_TIME, STABLE_TIME};
use crate::node::Node;
use crate::sys::Instant;

/// The pause between two requests to the examiners. The node may have declared them down while it was cut off,
/// and needs a moment to add them again.
const RETRY: Duration = Duration::from_millis(300);

const FAULT: &str = "it keeps losing contact with the other members";

/// When this node last regained contact.
#[derive(Default)]
pub(super) struct Reconnections {
    last_at: Option<Instant>,
    /// True if the contact before the last loss had been brief.
    was_brief: bool,
}

impl Reconnections {
    /// Records that the node has regained contact after a `silence`.
    fn record(&mut self, silence: Duration) {
        self.was_brief = self
            .last_at
            .is_some_and(|at| at.elapsed() < silence + STABLE_TIME);
        self.last_at = Some(Instant::now());
    }

    pub fn is_flapping(&self) -> bool {
        self.was_brief && self.last_at.is_some_and(|at| at.elapsed() < FLAPPING_TIME)
    }
}

impl Node {
    /// Handles the end of an isolation that lasted for `silence`. If this node is flapping, takes it out of
    /// service, provided that the examiners can spare it. Blocks for some seconds in that case.
    pub(in crate::node) fn on_reconnected(&self, silence: Duration) {
        let reconnections = &self.shared.health.reconnections;
        reconnections.lock().record(silence);
        while reconnections.lock().is_flapping() && self.may_review(self.location()) {
            if self
                .poll_examiners(self.location(), Some(FAULT))
                .allows_removal()
            {
                return self.accept_verdict(FAULT, true);
            }
            if self.endpoint().shutdown().wait_for(RETRY) {
                return;
            }
        }
    }
}
