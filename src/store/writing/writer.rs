//! `Writer`: takes a client's write to the primary of its key, and repeats that until it has a result.

use std::sync::Arc;

use log::debug;

use super::forwarder::WriteForwarder;
use super::primary::Primary;
use crate::error::Error;
use crate::location::Location;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::limits::{MAX_VALUE, StoreLimits};
use crate::store::placement::{Key, NodeId};
use crate::store::request::{Condition, SentTo, WriteIds, WriteOutcome, WriteReply, WriteRequest};
use crate::store::splits::refusals::Refusals;
use crate::store::types::{CALL_TIMEOUT, Mutation, NOT_IN_TIME, Refusal};
use crate::store::versions::Value;
use crate::sys::{Instant, thread};

/// What a caller gets for a write.
pub(crate) type Written = Result<WriteOutcome, Refusal>;

/// Accepts the writes of this node's clients. Shared by threads.
pub(crate) struct Writer {
    view: Arc<View>,
    refusals: Arc<Refusals>,
    limits: StoreLimits,
    forwarder: WriteForwarder,
    /// Names writes that clients have not named.
    pub ids: WriteIds,
}

impl Writer {
    pub fn new(
        view: &Arc<View>,
        peers: &Peers,
        refusals: &Arc<Refusals>,
        primary: &Arc<Primary>,
        limits: StoreLimits,
    ) -> Arc<Writer> {
        let (node, own) = (view.node.clone(), view.node.location().clone());
        let on_failed = move |primary: &Location, error: &Error| {
            debug!("{error}");
            // A legacy node may have taken the place of the primary.
            if error.is_unreachable() || error.is_unknown_method() {
                node.report_unreachable(primary, error);
            }
        };
        // An idle thread of the forwarder must not keep the data directory open.
        let primary = Arc::downgrade(primary);
        let execute = move |process: &NodeId, writes: &[WriteRequest], on_sent: &dyn Fn()| {
            let primary = (process.location == own).then(|| primary.upgrade())??;
            on_sent();
            Some(primary.write_as_primary(process, writes))
        };
        Arc::new(Writer {
            view: view.clone(),
            refusals: refusals.clone(),
            limits,
            forwarder: WriteForwarder::new(peers.primaries.clone(), on_failed, execute),
            ids: WriteIds::default(),
        })
    }

    /// A client's write that starts now.
    pub fn request(&self, mutation: Mutation) -> WriteRequest {
        WriteRequest::new(mutation, self.ids.next(), CALL_TIMEOUT)
    }

    /// Writes `value`, or deletes the key without one. Blocks for ten seconds at most.
    pub fn write(&self, key: &[u8], value: Option<&[u8]>, if_version: Option<i64>) -> Written {
        let mut request = self.request((key.to_vec(), value.map(|value| Value::of(key, value))));
        request.condition = if_version.map(Condition::Version);
        self.write_requests(vec![request])?.swap_remove(0)
    }

    /// Executes writes. Blocks until their deadlines at most.
    ///
    /// # Errors
    /// As for [`check_writes`](Writer::check_writes): then none is written.
    pub fn write_requests(&self, requests: Vec<WriteRequest>) -> Result<Vec<Written>, Refusal> {
        self.check_writes(&requests)?;
        Ok(self.write_until_done(requests))
    }

    /// Starts a write that was checked. `on_done` gets the result, on any thread, and must not block.
    /// Blocks for one call at most.
    pub fn start_write(
        self: &Arc<Self>,
        mut request: WriteRequest,
        on_done: impl FnOnce(Written) + Send + 'static,
    ) {
        let (writer, attempt) = (self.clone(), self.attempt(&mut request));
        let on_reply = move |reply: Option<WriteReply>| {
            if let Some(result) = reply.and_then(WriteReply::into_result) {
                return on_done(result);
            }
            // It takes longer. Without a thread the connection is closed.
            let thread = thread::Builder::new().name("writer".into());
            let _ = thread.spawn(move || {
                writer.view.pause_until(request.deadline);
                on_done(writer.write_until_done(vec![request]).swap_remove(0));
            });
        };
        match attempt {
            Some(attempt) => self.forwarder.start(attempt, Box::new(on_reply)),
            None => on_reply(None),
        }
    }

    /// Can these writes be started?
    ///
    /// # Errors
    /// They are too large, each or together, or this is the smaller side of a split.
    pub fn check_writes<'a>(
        &self,
        requests: impl IntoIterator<Item = &'a WriteRequest>,
    ) -> Result<(), Refusal> {
        self.refusals.admit_call()?;
        let mut total = 0;
        for request in requests {
            let value = request.value.as_ref().map_or(0, |value| value.len());
            self.limits.check(request.key.len(), value, 0, 0)?;
            total += value;
        }
        if total > MAX_VALUE {
            return Err(format!(
                "values of {total} bytes in one call; at most {MAX_VALUE} are accepted"
            ));
        }
        Ok(())
    }

    fn write_until_done(&self, mut requests: Vec<WriteRequest>) -> Vec<Written> {
        let Some(deadline) = requests.iter().map(|request| request.deadline).max() else {
            return Vec::new();
        };
        let results = self.view.repeat_until(deadline, requests.len(), |results| {
            let now = Instant::now();
            let (open, attempts): (Vec<_>, Vec<_>) = results
                .iter_mut()
                .zip(&mut requests)
                .filter(|(result, request)| result.is_none() && now < request.deadline)
                .filter_map(|(result, request)| Some((result, self.attempt(request)?)))
                .unzip();
            for (result, reply) in open.into_iter().zip(self.forwarder.send(attempts)) {
                *result = reply.and_then(WriteReply::into_result);
            }
        });
        let or_late = |result: Option<Written>| result.unwrap_or_else(|| Err(late()));
        results.into_iter().map(or_late).collect()
    }

    /// The next attempt of a write. None while its key has no primary.
    fn attempt(&self, request: &mut WriteRequest) -> Option<WriteRequest> {
        let primary = self.view.routing().primary(Key::new(&request.key))?.clone();
        Some(request.attempt(SentTo::Primary(primary)))
    }
}

/// Why a write without a result is given up.
fn late() -> Refusal {
    format!("the primary and all owners of the key {NOT_IN_TIME}; the write may have taken effect")
}
