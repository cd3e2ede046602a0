//! Takes the reports of a service about its calls to and from other members.

use super::Node;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::membership::Failure;

impl Node {
    /// Reports that a call to `location` has failed, so that the node probes that member immediately.
    /// Does not block.
    pub fn report_unreachable(&self, location: &Location, error: &Error) {
        let failure = self.failure_of(location, error);
        self.decide(|membership, now| membership.report_unreachable(now, location, failure));
        self.request_review(location);
    }

    /// Reports that a call to `location` is slow, so that the member is probed immediately, unless this node is
    /// overloaded. Does not block.
    pub(crate) fn report_slow(&self, location: &Location) {
        if self.is_overloaded() {
            return;
        }
        let failure = Failure::NoReply;
        self.decide(|membership, now| membership.report_unreachable(now, location, failure));
    }

    /// Reports that `caller` has called the service. Members do not probe a node that has left, so only such calls
    /// show a leaving node that it is [unheard](Node::is_unheard) and that its peers are alive. Does not block.
    pub(crate) fn report_call(&self, caller: &Location) {
        let membership = &mut self.shared.state.lock().membership;
        membership.note_service_call(self.shared.now().monotonic, caller);
    }
}
