//! `Writer`: takes a client's write to the primary of its key, and repeats that until it has a result.
//!
//! No thread waits for a write here, and no write waits for the primary of another one. Those that need
//! another attempt are queued for the *retrier*, a thread that runs only while there are any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use log::debug;

use super::forwarder::WriteForwarder;
use super::primary::Primary;
use crate::error::Error;
use crate::location::Location;
use crate::refusal::{MAY_HAVE_TAKEN_EFFECT, NOT_IN_TIME, RefusalKind, StoreError};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::limits::{MAX_VALUE, StoreLimits};
use crate::store::partitions::guard::PartitionGuard;
use crate::store::placement::{Key, NodeId};
use crate::store::request::{Condition, SentTo, WriteIds, WriteOutcome, WriteReply, WriteRequest};
use crate::store::types::{CALL_TIMEOUT, Mutation};
use crate::store::versions::Value;
use crate::sys::{Instant, Mutex, mpsc, thread};

/// What a caller gets for a write.
pub(crate) type Written = Result<WriteOutcome, StoreError>;

/// A write without a result, and what gets the result. That is called on any thread, and must not block.
type OpenWrite = (WriteRequest, Box<dyn FnOnce(Written) + Send>);

/// Accepts the writes of this node's clients. Shared by threads.
pub(crate) struct Writer {
    view: Arc<View>,
    guard: Arc<PartitionGuard>,
    limits: StoreLimits,
    forwarder: WriteForwarder,
    /// The writes that need another attempt. None while there is no retrier. Held briefly.
    waiting: Mutex<Option<Vec<OpenWrite>>>,
    /// Names writes that clients have not named.
    pub ids: WriteIds,
}

impl Writer {
    pub fn new(
        view: &Arc<View>,
        peers: &Peers,
        guard: &Arc<PartitionGuard>,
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
            guard: guard.clone(),
            limits,
            forwarder: WriteForwarder::new(peers.primaries.clone(), on_failed, execute),
            waiting: Mutex::default(),
            ids: WriteIds::default(),
        })
    }

    /// A client's write that starts now.
    pub fn request(&self, mutation: Mutation) -> WriteRequest {
        WriteRequest::new(mutation, self.ids.next(), CALL_TIMEOUT)
    }

    /// Writes `value`, or deletes the key without one. Blocks until it has a result.
    pub fn write(
        self: &Arc<Self>,
        key: &[u8],
        value: Option<&[u8]>,
        if_version: Option<i64>,
    ) -> Written {
        // Before anything is copied.
        let length = value.map_or(0, <[u8]>::len);
        self.limits.check_sizes(key.len(), length)?;
        let value = value.map(|value| Value::of(key, value));
        let mut request = self.request((key.to_vec(), value));
        request.condition = if_version.map(Condition::Version);
        self.write_requests(vec![request])?.swap_remove(0)
    }

    /// Executes writes. Of several of one key the last one stays: it starts when the others are done,
    /// because a repeated attempt of theirs could overtake it. Blocks until all have a result.
    ///
    /// # Errors
    /// As for [`check_writes`](Writer::check_writes): then none is written.
    pub fn write_requests(
        self: &Arc<Self>,
        requests: Vec<WriteRequest>,
    ) -> Result<Vec<Written>, StoreError> {
        self.check_writes(&requests)?;
        let (mut results, last) = (vec![None; requests.len()], last_of_several(&requests));
        let all = requests.into_iter().enumerate();
        let (first, second): (Vec<_>, Vec<_>) = all.partition(|(index, _)| !last.contains(index));
        for writes in [first, second].into_iter().filter(|it| !it.is_empty()) {
            let (sender, receiver) = mpsc::channel();
            let open = writes.into_iter().map(move |(index, request)| {
                let sender = sender.clone();
                // The receiver is there until all senders are gone.
                let on_done = move |result| drop(sender.send((index, result)));
                (request, Box::new(on_done) as _)
            });
            self.send(open.collect(), true);
            for (index, result) in receiver {
                results[index] = Some(result);
            }
        }
        let or_late = |result: Option<Written>| result.unwrap_or_else(late);
        Ok(results.into_iter().map(or_late).collect())
    }

    /// Starts a write that was checked. It has a result by its deadline, or at the end of the call that
    /// is in progress then. Blocks for one call at most.
    pub fn start_write(self: &Arc<Self>, write: OpenWrite) {
        self.send(vec![write], true);
    }

    /// Can these writes be started?
    ///
    /// # Errors
    /// They are too large, each or together, or this is the smaller side of a split.
    pub fn check_writes<'a>(
        &self,
        requests: impl IntoIterator<Item = &'a WriteRequest>,
    ) -> Result<(), StoreError> {
        self.guard.admit_call()?;
        let mut total = 0;
        for request in requests {
            let value = request.value.as_ref().map_or(0, |value| value.len());
            self.limits.check_sizes(request.key.len(), value)?;
            total += value;
        }
        if total > MAX_VALUE {
            return Err(RefusalKind::OverLimit.because(format!(
                "the values of this call have {total} bytes; at most {MAX_VALUE} are accepted"
            )));
        }
        Ok(())
    }

    /// Makes one attempt for each write, at its primary, which may be this node. Blocks for one call if it
    /// `may_call`.
    fn send(self: &Arc<Self>, writes: Vec<OpenWrite>, may_call: bool) {
        let routing = self.view.routing().clone();
        let mut attempts = Vec::with_capacity(writes.len());
        for (mut request, on_done) in writes {
            let Some(primary) = routing.primary(Key::new(&request.key)) else {
                self.retry_later((request, on_done));
                continue;
            };
            let attempt = request.attempt(SentTo::Primary(primary.clone()));
            let writer = self.clone();
            let on_reply = move |reply: Option<_>| match reply.and_then(WriteReply::into_result) {
                Some(result) => on_done(result),
                None => writer.retry_later((request, on_done)),
            };
            attempts.push((attempt, Box::new(on_reply) as _));
        }
        self.forwarder.start(attempts, may_call);
    }

    /// Leaves a write to the retrier, which is started if there is none.
    fn retry_later(self: &Arc<Self>, write: OpenWrite) {
        match &mut *self.waiting.lock() {
            Some(waiting) => return waiting.push(write),
            none => *none = Some(vec![write]),
        }
        let (writer, thread) = (self.clone(), thread::Builder::new().name("retrier".into()));
        if thread.spawn(move || writer.retry()).is_err() {
            let writes = self.waiting.lock().take().into_iter().flatten();
            writes.for_each(|(_, on_done)| on_done(late()));
        }
    }

    /// The retrier: makes further attempts until no write is left that needs one.
    fn retry(self: &Arc<Self>) {
        loop {
            self.view.pause();
            let mut writes = match &mut *self.waiting.lock() {
                Some(waiting) if !waiting.is_empty() => std::mem::take(waiting),
                idle => {
                    *idle = None;
                    return;
                }
            };
            let (now, is_stopped) = (Instant::now(), self.view.is_stopped());
            let over = writes.extract_if(.., |(request, _)| now >= request.deadline || is_stopped);
            over.for_each(|(_, on_done)| on_done(late()));
            self.view.retries.fetch_add(writes.len() as u64, Relaxed);
            self.send(writes, false);
        }
    }
}

/// The indexes of the last writes of those keys that have several.
fn last_of_several(requests: &[WriteRequest]) -> BTreeSet<usize> {
    let mut by_key = BTreeMap::new();
    for (index, request) in requests.iter().enumerate() {
        let entry = by_key.entry(&request.key);
        entry.and_modify(|last| *last = Some(index)).or_insert(None);
    }
    by_key.into_values().flatten().collect()
}

/// The result of a write that has got none in time.
fn late() -> Written {
    Err(RefusalKind::OutcomeUnknown.because(format!(
        "the replicas of the key {NOT_IN_TIME}; the write {MAY_HAVE_TAKEN_EFFECT}"
    )))
}
