//! Sets and checks the quota of a request, and ends the request.

use super::FrameRun;
use crate::protocol::placement::KeyBytes;
use crate::redis::run::quota::Quota;
use crate::redis::wire::reply::Reply;

impl FrameRun<'_> {
    /// Fails with the quota that a command needs at least, if it has stopped for lack of one.
    pub(super) fn check_quota(&mut self, reply: &Reply) -> Result<(), usize> {
        self.workspace.quota.lack(reply).map_or(Ok(()), Err)
    }

    /// Sets the quota for the commands that no connection can run again.
    pub(super) fn use_largest_quota(&mut self) {
        self.workspace.quota = Quota::largest(&self.workspace.service.requests);
    }

    /// Tells the observers what the last request has changed.
    pub(super) fn end_request(&mut self) {
        let (workspace, observers) = (&mut self.workspace, &mut *self.observers);
        // A flush deletes keys without opening them.
        if workspace.flushed() != self.flushed {
            let observed = observers.watches.keys().chain(observers.waiters.keys());
            let is_new = |key: &&KeyBytes| !self.flushed.has_key(key);
            for key in Vec::from_iter(observed.filter(is_new).cloned()) {
                if workspace.flushed().has_key(&key) && workspace.had_value(&key) {
                    observers.on_change(&key);
                }
            }
            self.flushed = workspace.flushed();
        }
        workspace.end_request(|key| observers.on_change(key));
    }
}
