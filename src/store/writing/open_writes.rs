//! `OpenWrite`: a client's write that has no result yet.

use crate::store::copies::key_writes::WriteRequest;
use crate::store::once::recent_writes::WriteOutcome;
use crate::store::placement::NodeId;
use crate::store::types::Refusal;

/// Why a write is given up.
pub(crate) const LATE: &str = "the primary and all owners of the key could not be reached in time; \
    the write may have taken effect";

/// Gets the result of a write, on any thread. Must not block.
pub(crate) type OnDone = Box<dyn FnOnce(Result<WriteOutcome, Refusal>) + Send>;

/// A write without a result so far.
pub(crate) struct OpenWrite {
    pub request: WriteRequest,
    /// The process that may have executed the last attempt.
    pub tried_at: Option<NodeId>,
    pub on_done: OnDone,
}

/// The writes for which another attempt is to be made.
#[derive(Default)]
pub(crate) struct OpenWrites {
    pub waiting: Vec<OpenWrite>,
    /// Is there a thread that makes the attempts?
    pub has_retrier: bool,
}

impl OpenWrite {
    /// Ends a write that has no result in time.
    pub fn give_up(self) {
        (self.on_done)(Err(LATE.into()));
    }
}
