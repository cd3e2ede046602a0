//! Refuses writes in such a way that no delayed attempt can take effect afterwards.

use super::Primary;
use crate::base::refusal::StoreError;
use crate::protocol::placement::Key;
use crate::protocol::request::{WriteOutcome, WriteReply, WriteRequest};

impl Primary {
    /// Refuses a write whose earlier attempts, if it had any, may have taken effect where this node cannot see.
    pub(super) fn refuse_this_attempt(
        &self,
        key: Key<'_>,
        request: &WriteRequest,
        refusal: StoreError,
    ) -> WriteReply {
        let error = request.refusal_of_attempt(refusal);
        if error.may_have_taken_effect() {
            return WriteReply::Refused(error);
        }
        self.refuse(key, request, error)
    }

    /// Records in the result cache that a write is refused, and returns the reply for it.
    ///
    /// Without the record, a delayed attempt of the same write could arrive later and take effect, although
    /// the client was told that the write never would.
    pub(super) fn refuse(
        &self,
        key: Key<'_>,
        request: &WriteRequest,
        error: StoreError,
    ) -> WriteReply {
        let outcome = WriteOutcome::UNDONE;
        self.dedup
            .recent
            .record(request.id, key.point, outcome, self.view.clock_ms());
        WriteReply::Refused(error)
    }
}
