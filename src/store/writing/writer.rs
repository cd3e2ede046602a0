//! `Writer`: sends a client's write to the primary of its key, and retries until the write has a result.
//!
//! The writes of one client share a callback for their results. No thread is therefore tied to a write between its
//! attempts, and a slow primary does not delay the writes for other primaries. Writes that need another
//! attempt are queued for the *retrier*, a thread that runs only while such writes exist.
//!
//! All attempts of a write carry the same id, so that the write is executed at most once. If the deadline
//! passes without a result, the client is told that the outcome is unknown. An update that is rolled back has
//! had no effect and has no condition to check again, so it is restarted under a new id.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use foldhash::fast::RandomState;
use log::debug;

use super::inbox::Inbox;
use crate::base::batches::fitting;
use crate::base::collector::Collector;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, NOT_IN_TIME, RefusalKind, StoreError};
use crate::protocol::forwarder::WriteForwarder;
use crate::protocol::limits::{MAX_VALUE, StoreLimits};
use crate::protocol::placement::Key;
use crate::protocol::request::{
    Executed, SentTo, Terms, WriteId, WriteIds, WriteOutcome, WriteReply, WriteRequest,
};
use crate::protocol::transactions::Step;
use crate::protocol::types::CALL_TIMEOUT;
use crate::protocol::updates::Update;
use crate::protocol::versions::Value;
use crate::protocol::write_queue::{Parcel, WriteQueue, pack, primary_of};
use crate::rpc::batcher::{Group, Recipient, SendMode};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::rebalance::Routing;
use crate::store::replica_reads::Lookup;
use crate::sys::{Instant, Mutex, thread};

/// The most writes that are started together. They share a deadline, so even a busy cluster must finish them in time.
pub(crate) const MAX_WRITES: usize = 1024;

/// Lets the `time` for these writes begin.
pub(crate) fn start_clock(writes: &mut [WriteRequest], time: Duration) {
    let started = Instant::now();
    for write in writes {
        (write.started, write.deadline) = (started, started + time);
    }
}

/// The result of a write, as its caller receives it.
pub(crate) type Written = Result<Executed, StoreError>;

/// The callback that receives the results of some writes. It may run on any thread and must not block.
type OnDone = Box<dyn FnOnce(Vec<Written>) + Send>;

/// Writes of one caller that have no result yet.
pub(crate) struct OpenWrites {
    requests: Vec<WriteRequest>,
    caller: Arc<Caller>,
}

/// Collects the results of writes that were opened together, and passes them on when the last write is dropped. A
/// write that is dropped without a result has an unknown outcome, because an earlier attempt may have run.
struct Caller {
    writer: Arc<Writer>,
    /// The lock is held only to store results.
    results: Mutex<Results>,
}

#[derive(Default)]
struct Results {
    /// Has an element for each write, in the caller's order.
    written: Vec<Option<Written>>,
    on_done: Option<OnDone>,
}

impl Group<Parcel, Vec<WriteReply>> for Caller {
    /// Ends the writes that have a result, and queues the others for the retrier.
    fn on_reply(self: Arc<Self>, mut requests: Parcel, replies: Option<Vec<WriteReply>>) {
        let replies = replies.unwrap_or_default();
        // The client of a conditional write tends to read the key again before the commit has been reported.
        for (request, reply) in requests.iter().zip(&replies) {
            if let WriteReply::Done(outcome) = reply
                && (request.condition.is_some() || request.step().is_some())
            {
                self.writer
                    .lookup
                    .local
                    .on_committed(request.key(), outcome.version);
            }
        }
        let (mut replies, mut results) = (replies.into_iter(), self.results.lock());
        requests.retain_mut(|request| {
            // Without a reply, the write may have run. A retry is safe only if the primary has cached its id.
            let Some(reply) = replies.next() else {
                return !request.is_only_attempt;
            };
            match reply.into_result() {
                Some(Err(e)) if request.may_restart && e.kind() == RefusalKind::Aborted => {
                    request.restart(WriteId::UNASSIGNED);
                    true
                }
                Some(result) => {
                    results.written[request.position] = Some(result);
                    false
                }
                None => true,
            }
        });
        drop(results);
        self.writer.retry_later(requests, &self);
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        let Results { written, on_done } = mem::take(&mut *self.results.lock());
        let or_unknown = |result: Option<Written>| result.unwrap_or_else(outcome_unknown);
        if let Some(on_done) = on_done {
            on_done(written.into_iter().map(or_unknown).collect());
        }
    }
}

/// Accepts the writes of this node's clients. It is shared between threads.
pub(crate) struct Writer {
    view: Arc<View>,
    guard: Arc<PartitionGuard>,
    lookup: Arc<Lookup>,
    limits: StoreLimits,
    /// Takes the writes whose primary is this node.
    inbox: Arc<Inbox>,
    /// Takes the writes whose primaries are other nodes.
    forwarded: WriteQueue,
    /// The writes that need another attempt, or None while the retrier is not running. The lock is held only
    /// to add or take writes.
    retry_queue: Mutex<Option<Vec<OpenWrites>>>,
    /// Generates ids for the writes whose clients did not supply an id.
    pub ids: WriteIds,
}

impl Writer {
    pub fn new(
        view: &Arc<View>,
        peers: &Peers,
        guard: &Arc<PartitionGuard>,
        lookup: &Arc<Lookup>,
        inbox: &Arc<Inbox>,
        limits: StoreLimits,
    ) -> Arc<Writer> {
        let node = view.node.clone();
        let on_failed = move |primary: &Location, error: &Error| {
            debug!("could not forward writes to their primary: {error}");
            // An unknown method means that the primary has exited too, and that a legacy node may have
            // started at its address.
            if error.is_unreachable() || error.is_unknown_method() {
                node.report_unreachable(primary, error);
            }
        };
        let forwarder = WriteForwarder::new(peers.primaries.clone(), on_failed);
        Arc::new(Writer {
            view: view.clone(),
            guard: guard.clone(),
            lookup: lookup.clone(),
            limits,
            inbox: inbox.clone(),
            forwarded: WriteQueue::of_node(forwarder),
            retry_queue: Mutex::default(),
            ids: WriteIds::default(),
        })
    }

    /// Creates the request for a client's write, whose deadline is `CALL_TIMEOUT` away. It gets its id with its batch.
    pub fn request(&self, key: &[u8], value: Option<Value>) -> WriteRequest {
        WriteRequest::of(
            Key::new(key),
            value,
            WriteId::UNASSIGNED,
            Instant::now(),
            CALL_TIMEOUT,
        )
    }

    /// Creates the request for a client's write that has these terms.
    pub fn request_with(&self, key: &[u8], value: Option<Value>, terms: Terms) -> WriteRequest {
        WriteRequest {
            may_restart: terms.update.is_some(),
            ..self.request(key, value).with(terms)
        }
    }

    /// Creates a request whose time begins only with [`start_clock`].
    pub fn undated_request(&self, key: &[u8], value: Option<Value>, terms: Terms) -> WriteRequest {
        let (key, id) = (Key::new(key), WriteId::UNASSIGNED);
        let value = value.map(|value| self.lookup.large_values.offer(value));
        let mut request = WriteRequest::of(key, value, id, self.view.started, Duration::ZERO);
        // A write that was rolled back has had no effect, and its condition is checked again.
        request.may_restart = true;
        request.with(terms)
    }

    /// Creates the step of a transaction for [`write_all`](Writer::write_all).
    pub fn step(
        &self,
        step: Step,
        key: &[u8],
        value: Option<Value>,
        if_version: Option<i64>,
    ) -> WriteRequest {
        let terms = Terms {
            update: Some(Update::Step(step)),
            ..Terms::write(if_version)
        };
        self.undated_request(key, value, terms)
    }

    /// Writes `value` to `key`, or deletes the key if `value` is None. With `if_version`, the write takes
    /// effect only if the key has that version. Blocks until the write has a result.
    pub fn write(
        self: &Arc<Self>,
        key: &[u8],
        value: Option<&[u8]>,
        if_version: Option<i64>,
    ) -> Result<WriteOutcome, StoreError> {
        Ok(self.execute(key, value, Terms::write(if_version))?.outcome)
    }

    /// Executes one write of any kind, and blocks until it has a result.
    pub fn execute(self: &Arc<Self>, key: &[u8], value: Option<&[u8]>, terms: Terms) -> Written {
        // The sizes are checked here as well, so that an oversized key or value is not copied first.
        let length = value.map_or(0, <[u8]>::len);
        self.limits.check_sizes(key.len(), length)?;
        let value = value.map(|value| Value::of(key, value));
        let request = self.request_with(key, value, terms);
        let mut results = self.write_requests(vec![request])?;
        results.swap_remove(0)
    }

    /// Executes several writes, and blocks until all have a result. Returns the results in the order of the
    /// requests. If a key is written more than once, its last write takes effect last.
    ///
    /// # Errors
    /// Fails if [`check_writes`](Writer::check_writes) fails. In that case nothing is written.
    pub fn write_requests(
        self: &Arc<Self>,
        requests: Vec<WriteRequest>,
    ) -> Result<Vec<Written>, StoreError> {
        self.check_writes(&requests)?;
        // The last write of a repeated key starts only after all other writes have a result. Otherwise the
        // retry of an earlier write could overtake it, and the key would end up with the wrong value.
        let deferred_indexes = last_writes_of_repeated_keys(&requests);
        if deferred_indexes.is_empty() {
            return Ok(self.send_and_wait(requests));
        }
        let (mut immediate, mut deferred) = (Vec::new(), Vec::new());
        let is_deferred: Vec<bool> = (0..requests.len())
            .map(|index| deferred_indexes.contains(&index))
            .collect();
        for (request, is_deferred) in requests.into_iter().zip(&is_deferred) {
            if *is_deferred {
                deferred.push(request)
            } else {
                immediate.push(request)
            }
        }
        let mut immediate = self.send_and_wait(immediate).into_iter();
        let mut deferred = self.send_and_wait(deferred).into_iter();
        let next_result = |is_deferred| {
            if is_deferred {
                deferred.next()
            } else {
                immediate.next()
            }
        };
        Ok(is_deferred.into_iter().filter_map(next_result).collect())
    }

    /// Makes writes of distinct keys in parts, each of which may take `time`. Returns their results in order. Once a
    /// write has timed out, no more are started.
    pub fn write_all(self: &Arc<Self>, writes: Vec<WriteRequest>, time: Duration) -> Vec<Written> {
        let total = writes.len();
        let (mut results, mut rest) = (Vec::with_capacity(total), VecDeque::from(writes));
        while !rest.is_empty() {
            // An oversized write goes alone, because the writer would refuse the whole part for it.
            let next = rest
                .iter()
                .take(MAX_WRITES)
                .take_while(|write| self.fits(write));
            let count = fitting(next.map(WriteRequest::value_len), MAX_VALUE).max(1);
            let mut part: Vec<WriteRequest> = if count == rest.len() {
                mem::take(&mut rest).into()
            } else {
                rest.drain(..count).collect()
            };
            start_clock(&mut part, time);
            let written = match self.check_writes(&part) {
                Ok(()) => self.send_and_wait(part),
                Err(refusal) => vec![Err(refusal); count],
            };
            let has_timed_out = written.iter().any(|result| {
                result
                    .as_ref()
                    .is_err_and(StoreError::may_have_taken_effect)
            });
            results.extend(written);
            if has_timed_out {
                let reason = "the write was not started, because an earlier write has timed out";
                results.resize(total, Err(RefusalKind::Unavailable.because(reason)));
                break;
            }
        }
        results
    }

    /// Returns true if the key and the value of a write are within this node's limits.
    pub fn fits(&self, write: &WriteRequest) -> bool {
        self.limits.check_write(write).is_ok()
    }

    /// Starts writes that have passed [`check_writes`](Writer::check_writes), and blocks until they have ended.
    pub fn send_and_wait(self: &Arc<Self>, requests: Vec<WriteRequest>) -> Vec<Written> {
        let collector = Collector::with_capacity(1);
        let slot = collector.add_slot();
        let writes = self.open(requests, |results| slot.fill(Some(results)));
        self.send([writes], SendMode::MayBlock);
        collector
            .wait()
            .swap_remove(0)
            .expect("a caller always gets its results")
    }

    /// Opens and sends a single write. May block for one call to the primary.
    pub fn start_write(
        self: &Arc<Self>,
        request: WriteRequest,
        on_done: impl FnOnce(Written) + Send + 'static,
    ) {
        let write = self.open(vec![request], |mut results| on_done(results.swap_remove(0)));
        self.send([write], SendMode::MayBlock);
    }

    /// Prepares writes for [`send`](Writer::send). They must have passed [`check_writes`](Writer::check_writes).
    ///
    /// `on_done` gets their results in order, at the latest when their deadlines have passed and their last attempts
    /// have ended. It may run on any thread, and must not block.
    pub fn open(
        self: &Arc<Self>,
        mut requests: Vec<WriteRequest>,
        on_done: impl FnOnce(Vec<Written>) + Send + 'static,
    ) -> OpenWrites {
        for (position, request) in requests.iter_mut().enumerate() {
            request.position = position;
        }
        let results = Results {
            written: requests.iter().map(|_| None).collect(),
            on_done: Some(Box::new(on_done)),
        };
        let caller = Arc::new(Caller {
            writer: self.clone(),
            results: Mutex::new(results),
        });
        OpenWrites { requests, caller }
    }

    /// Checks that this node can accept the writes of one call.
    ///
    /// # Errors
    /// Fails if a key or a value is too large, or if the values are too large in total. Also fails if this
    /// node may not serve clients, for example on the minority side of a network partition.
    pub fn check_writes<'a>(
        &self,
        requests: impl IntoIterator<Item = &'a WriteRequest>,
    ) -> Result<(), StoreError> {
        self.guard.admit_call()?;
        let mut total = 0;
        for request in requests {
            self.limits.check_write(request)?;
            total += request.value_len();
        }
        if total > MAX_VALUE {
            return Err(RefusalKind::OverLimit.because(format!(
                "the values in this call have {total} bytes in total, but at most {MAX_VALUE} are accepted; \
                 send them in several calls"
            )));
        }
        Ok(())
    }

    /// Sends one attempt of each write to the key's primary, which may be this node. A write whose attempt
    /// brings no result is queued for the retrier.
    pub fn send(self: &Arc<Self>, writes: impl IntoIterator<Item = OpenWrites>, mode: SendMode) {
        // The primary is looked up again for every attempt, so that a retry follows a failover.
        let routing = self.view.routing().clone();
        let (mut local, mut remote) = (Vec::new(), Vec::new());
        for OpenWrites {
            mut requests,
            caller,
        } in writes
        {
            let unaddressed = requests.extract_if(.., |request| !address(request, &routing));
            self.retry_later(unaddressed.collect(), &caller);
            pack(requests, |mut parcel| {
                let is_local = primary_of(&parcel[0]).location == *self.view.node.location();
                for request in &mut parcel {
                    request.is_only_attempt = is_local && request.id == WriteId::UNASSIGNED;
                }
                let attempts = if is_local { &mut local } else { &mut remote };
                attempts.push((parcel, Recipient::Group(caller.clone())));
            });
        }
        if local.is_empty() {
            self.forwarded.start(remote, mode);
            return;
        }
        // This thread may execute the local writes, so the others must not wait for it.
        self.forwarded.start(remote, SendMode::Background);
        self.inbox.start(local, mode);
    }

    /// Queues writes for the retrier, and starts the retrier if it is not running.
    fn retry_later(self: &Arc<Self>, requests: Vec<WriteRequest>, caller: &Arc<Caller>) {
        if requests.is_empty() {
            return;
        }
        let caller = caller.clone();
        let writes = OpenWrites { requests, caller };
        let mut queue = self.retry_queue.lock();
        if let Some(waiting) = queue.as_mut() {
            waiting.push(writes);
            return;
        }
        // Creating the queue marks the retrier as running, so no other thread starts a second retrier.
        *queue = Some(vec![writes]);
        drop(queue);

        let writer = self.clone();
        let thread = thread::Builder::new().name("retrier".into());
        if thread.spawn(move || writer.run_retrier()).is_err() {
            // Without a retrier the queued writes would never get a result, so they all end here.
            let writes = self.retry_queue.lock().take();
            drop(writes);
        }
    }

    /// Runs the retrier, which resends the queued writes until it finds the queue empty.
    fn run_retrier(self: &Arc<Self>) {
        loop {
            self.view.pause();
            let Some(mut writes) = self.take_retries() else {
                return;
            };
            let now = Instant::now();
            let is_stopped = self.view.is_stopped();
            for OpenWrites { requests, .. } in &mut writes {
                requests.retain(|request| now < request.deadline && !is_stopped);
                self.view.retries.fetch_add(requests.len() as u64, Relaxed);
            }
            // There is only one retrier. If it made a call itself, one slow primary would delay the retries
            // for all other primaries.
            self.send(writes, SendMode::Background);
        }
    }

    /// Takes all writes from the retry queue. If the queue is empty, marks the retrier as stopped and returns
    /// None.
    fn take_retries(&self) -> Option<Vec<OpenWrites>> {
        let mut queue = self.retry_queue.lock();
        if let Some(waiting) = queue.as_mut()
            && !waiting.is_empty()
        {
            return Some(mem::take(waiting));
        }
        // The lock is still held, so no write can be queued for a retrier that is about to exit.
        *queue = None;
        None
    }
}

/// Addresses the next attempt of a write to the key's primary. Returns false if there is none to send it to.
fn address(request: &mut WriteRequest, routing: &Routing) -> bool {
    let Some(primary) = routing.primary(request.key()) else {
        return false;
    };
    request.address(SentTo::Primary(primary.clone()));
    true
}

/// Returns the index of the last request of each key that occurs more than once in `requests`.
fn last_writes_of_repeated_keys(requests: &[WriteRequest]) -> BTreeSet<usize> {
    let mut seen = HashSet::with_capacity_and_hasher(requests.len(), RandomState::default());
    let mut last_by_key = BTreeMap::new();
    for (index, request) in requests.iter().enumerate() {
        let is_first = seen.insert(&request.key);
        if !is_first {
            last_by_key.insert(&request.key, index);
        }
    }
    last_by_key.into_values().collect()
}

/// Returns the error for a write that got no result in time, and that may or may not have taken effect.
fn outcome_unknown() -> Written {
    Err(RefusalKind::OutcomeUnknown.because(format!(
        "the replicas of the key {NOT_IN_TIME}; the write {MAY_HAVE_TAKEN_EFFECT}"
    )))
}
