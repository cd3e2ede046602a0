//! Gets the contents of the large values that a write reads or writes. A batch waits for them only briefly. A request
//! whose content takes longer is left for a retry.

use super::Primary;
use super::batch::WriteBatch;
use crate::base::refusal::RefusalKind;
use crate::protocol::placement::Key;
use crate::protocol::request::{WriteReply, WriteRequest};
use crate::protocol::transactions::has_links;
use crate::protocol::versions::{Entry, Value};
use crate::store::large_values::Missing;

impl Primary {
    /// Returns true once this node has the contents of the key's latest entry, which a new primary may have read from
    /// another replica. Any write may have to restore that entry in a rollback.
    pub(super) fn complete_latest(
        &self,
        key: Key<'_>,
        latest: &mut Option<Entry>,
        batch: &mut WriteBatch<'_>,
    ) -> bool {
        let Some(entry) = latest.as_mut().filter(|entry| has_links(entry)) else {
            return true;
        };
        self.large_values
            .complete_entry(key, entry, None, batch.contents_deadline())
            .is_ok()
    }

    /// Returns the value of a request with its whole content, if it is large. Otherwise returns the request's reply.
    pub(super) fn complete_request(
        &self,
        key: Key<'_>,
        request: &WriteRequest,
        batch: &mut WriteBatch<'_>,
    ) -> Result<Option<Value>, WriteReply> {
        let Some(value) = request
            .value
            .as_ref()
            .filter(|value| value.attachment().is_some())
        else {
            return Ok(None);
        };
        let entry = Entry {
            version: 0,
            value: Some(value.clone()),
        };
        // A content must not take the memory before its write is refused for that.
        if let Err(refusal) = self.storage.check_replicated_write(key, &entry) {
            return Err(self.refuse(key, request, refusal));
        }
        match self
            .large_values
            .complete(key, value, None, batch.contents_deadline())
        {
            Ok(whole) => Ok(Some(whole)),
            Err(Missing::OnItsWay) => Err(WriteReply::Pending),
            Err(Missing::Unavailable) => {
                let refusal = RefusalKind::Unavailable
                    .because("the primary of the key could not copy the large value");
                Err(self.refuse_this_attempt(key, request, refusal))
            }
        }
    }
}
