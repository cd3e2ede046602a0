//! `Batcher` combines the items that many threads send to one peer into a few calls, like a group
//! commit.
//!
//! Each peer has a queue. If no call to the peer is in flight, the thread that submits an item makes
//! the call immediately. Otherwise the item joins the next batch. No timer is involved, so batches grow
//! as a peer gets busier.
//!
//! If items are waiting when a call finishes, a *sender* thread makes the next calls. A sender is
//! started on demand, and exits after it has been idle for a while. A call can be slow, for example
//! because the peer is waiting for a node that hangs. Threads that submit items then make further calls
//! in parallel, and another sender takes over from them.
//!
//! Replies are delivered on the thread that made the call, so a thread that submits an item does not
//! have to wait for the reply. The length of a queue is bounded by the number of requests that are in
//! progress.
//!
//! A process may `fork()` as soon as its last reply has been delivered, and the child then creates its
//! own queues. For this reason an idle sender waits on a channel and not on a condition variable.
//! parking_lot keeps all waiting threads in one global table, and the child would inherit an entry for
//! a thread that it does not have.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};

use crate::base::batches::fitting;
use crate::base::collector::Collector;
use crate::base::location::Location;
use crate::sys::{Instant, Mutex, mpsc, process, thread};

/// If a call has been in flight for longer than this, a thread that submits an item starts another
/// call.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// A batch of more than this many bytes may take long to send, so the replies to the previous batch are
/// delivered first.
const LARGE_BATCH: usize = 16 * 1024;

/// How long a sender waits for work before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// An item that can be sent in a batch.
pub trait Item: Send + 'static {
    /// Returns the item's size, in the same unit as the batcher's `max_size`.
    fn size(&self) -> usize;

    /// Returns true if this item can be sent in the same call as `first`, the first item of the batch.
    fn can_join(&self, _first: &Self) -> bool {
        true
    }

    /// Completes the items of a batch that has left the queue, just before it is sent.
    fn prepare(_batch: &mut [Self])
    where
        Self: Sized,
    {
    }
}

/// A function that sends a non-empty batch and returns the replies in order. It may return fewer
/// replies than items, and may block for the duration of a call. If possible, it calls its last
/// argument once the request has been sent, which delivers the replies to the previous batch.
type Call<Q, A> = dyn Fn(&Location, &[Q], &dyn Fn()) -> Vec<A> + Send + Sync;

/// A callback that receives the reply to an item, or `None` if the call produced no reply. It must not
/// block, because that could delay the next batch.
pub type OnReply<A> = Box<dyn FnOnce(Option<A>) + Send>;

/// Who gets the reply to an item.
pub(crate) enum Recipient<Q, A> {
    Callback(OnReply<A>),
    /// The item has this position in a group. That takes no allocation for each item.
    Group(Arc<dyn Group<Q, A>>, usize),
}

/// The recipient of the replies to several items.
pub(crate) trait Group<Q, A>: Send + Sync {
    /// Works like an [`OnReply`], but also gets the item back, so that it needs no copy for another attempt.
    fn on_reply(self: Arc<Self>, index: usize, item: Q, reply: Option<A>);
}

/// Says whether the thread that submits items may make the call to their peer itself.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SendMode {
    /// The thread may make one call and block until it ends, which avoids waking another thread.
    MayBlock,
    /// Background threads make all calls.
    Background,
}

/// Batches items of type `Q`, whose replies have type `A`. Cloning is cheap, and threads can share it.
pub struct Batcher<Q, A>(Arc<ArcSwap<Shared<Q, A>>>);

impl<Q, A> Clone for Batcher<Q, A> {
    fn clone(&self) -> Batcher<Q, A> {
        Batcher(self.0.clone())
    }
}

struct Shared<Q, A> {
    /// The process whose threads use the queues, or None if no child of a `fork()` uses the batcher.
    process: Option<u32>,
    call: Arc<Call<Q, A>>,
    max_wait: Duration,
    max_size: usize,
    /// The queues of the peers that have work or recently had work. The lock is held briefly, and never
    /// during a call.
    queues: Mutex<BTreeMap<Location, Queue<Q, A>>>,
}

/// The items that wait for one peer.
struct Queue<Q, A> {
    waiting: VecDeque<(Q, Recipient<Q, A>)>,
    /// When the newest call started, if one is in flight or about to be.
    busy_since: Option<Instant>,
    /// Wakes the sender that is waiting for work. `None` if no sender is idle.
    idle_sender: Option<mpsc::Sender<()>>,
}

impl<Q, A> Default for Queue<Q, A> {
    fn default() -> Queue<Q, A> {
        Queue {
            waiting: VecDeque::new(),
            busy_since: None,
            idle_sender: None,
        }
    }
}

impl<Q: Item, A: Send + 'static> Batcher<Q, A> {
    /// Creates a batcher that sends batches with `call`. The total size of a batch is at most
    /// `max_size`, unless the batch consists of a single larger item.
    pub fn new(
        max_size: usize,
        call: impl Fn(&Location, &[Q], &dyn Fn()) -> Vec<A> + Send + Sync + 'static,
    ) -> Batcher<Q, A> {
        Batcher::of(MAX_WAIT, max_size, call)
    }

    fn of(
        max_wait: Duration,
        max_size: usize,
        call: impl Fn(&Location, &[Q], &dyn Fn()) -> Vec<A> + Send + Sync + 'static,
    ) -> Batcher<Q, A> {
        Batcher(Arc::new(ArcSwap::from_pointee(Shared {
            process: Some(process::id()),
            call: Arc::new(call),
            max_wait,
            max_size,
            queues: Mutex::default(),
        })))
    }

    /// Makes a new batcher skip the system call that detects a `fork()`. This suits a node, which cannot continue in
    /// a child process anyway.
    pub(crate) fn ignoring_forks(self) -> Batcher<Q, A> {
        self.0.store(self.0.load().for_process(None));
        self
    }

    /// Returns the shared state of the current process, and recreates it after a `fork()`.
    fn shared(&self) -> Guard<Arc<Shared<Q, A>>> {
        let shared = self.0.load();
        let process = shared.process.map(|_| process::id());
        if shared.process == process {
            return shared;
        }
        self.0
            .compare_and_swap(&shared, shared.for_process(process));
        self.0.load()
    }

    /// Sends each item to its peer, and returns the replies in order. The reply is `None` if the item's
    /// call produced none. Blocks until all items have been sent and answered, which includes waiting
    /// for the call in flight and for items that were queued earlier.
    pub fn call(&self, items: Vec<(Location, Q)>) -> Vec<Option<A>> {
        let replies = Collector::with_capacity(items.len());
        let items = items.into_iter().map(|(to, item)| {
            let slot = replies.add_slot();
            let on_reply: OnReply<A> = Box::new(move |reply| slot.fill(reply));
            (to, item, on_reply)
        });
        self.submit(items.collect());
        replies.wait()
    }

    /// Sends `items` to `peer` on this thread, without waiting for the calls in the queue. This suits items that
    /// fill their calls by themselves. Returns the replies as [`call`](Batcher::call) does.
    pub(crate) fn call_at_once(&self, peer: &Location, items: &[Q]) -> Vec<Option<A>> {
        let shared = Guard::into_inner(self.shared());
        let mut replies = Vec::with_capacity(items.len());
        while let rest @ [_, ..] = &items[replies.len()..] {
            let batch = &rest[..batch_len(rest.iter(), shared.max_size)];
            let answers = (shared.call)(peer, batch, &|| ());
            let is_complete = answers.len() >= batch.len();
            replies.extend(answers.into_iter().take(batch.len()).map(Some));
            // Another call to a peer that hangs would take just as long.
            if !is_complete {
                break;
            }
        }
        replies.resize_with(items.len(), || None);
        replies
    }

    /// Sends each item to its peer. May make one call on this thread, and block as long as that takes.
    pub fn submit(&self, items: Vec<(Location, Q, OnReply<A>)>) {
        self.start(items.into_iter().map(with_callback), SendMode::MayBlock);
    }

    /// Sends each item to its peer in the background. Blocks only if no thread can be started.
    pub fn post(&self, items: Vec<(Location, Q, OnReply<A>)>) {
        self.start(items.into_iter().map(with_callback), SendMode::Background);
    }

    /// Works like [`submit`](Batcher::submit) or like [`post`](Batcher::post), as `mode` says.
    pub(crate) fn start(
        &self,
        items: impl ExactSizeIterator<Item = (Location, Q, Recipient<Q, A>)>,
        mode: SendMode,
    ) {
        if items.len() == 0 {
            return;
        }
        let shared = self.shared();
        let mut idle = shared.enqueue(items);
        let own = match mode {
            SendMode::MayBlock => idle.pop(),
            SendMode::Background => None,
        };
        idle.iter().for_each(|peer| shared.hand_over(peer));
        if let Some(peer) = own {
            deliver(shared.call_next(&peer, None, None));
            shared.hand_over(&peer);
        }
    }
}

fn with_callback<Q, A>(
    (to, item, on_reply): (Location, Q, OnReply<A>),
) -> (Location, Q, Recipient<Q, A>) {
    (to, item, Recipient::Callback(on_reply))
}

/// The items of a call, and their recipients in the same order.
type Batch<Q, A> = (Vec<Q>, Vec<Recipient<Q, A>>);

/// A batch, and the replies to its first items.
type Replies<Q, A> = (Batch<Q, A>, Vec<A>);

fn deliver<Q, A>(replies: Option<Replies<Q, A>>) {
    let ((items, recipients), replies) = replies.unwrap_or_default();
    let mut replies = replies.into_iter();
    for (item, recipient) in items.into_iter().zip(recipients) {
        match recipient {
            Recipient::Callback(on_reply) => on_reply(replies.next()),
            Recipient::Group(group, index) => group.on_reply(index, item, replies.next()),
        }
    }
}

impl<Q: Item, A: Send + 'static> Shared<Q, A> {
    /// Returns the same settings with empty queues.
    fn for_process(&self, process: Option<u32>) -> Arc<Shared<Q, A>> {
        Arc::new(Shared {
            process,
            call: self.call.clone(),
            queues: Mutex::default(),
            ..*self
        })
    }

    /// Adds items to the queues of their peers. Returns the peers whose queues were idle or held up by
    /// a slow call. The caller must make sure that the next call to each of them is made.
    fn enqueue(
        &self,
        items: impl Iterator<Item = (Location, Q, Recipient<Q, A>)>,
    ) -> Vec<Location> {
        let now = Instant::now();
        let (mut queues, mut idle) = (self.queues.lock(), Vec::new());
        for (to, item, recipient) in items {
            let queue = match queues.get_mut(&to) {
                Some(queue) => queue,
                None => queues.entry(to.clone()).or_default(),
            };
            queue.waiting.push_back((item, recipient));
            let is_held_up = |since| now.saturating_duration_since(since) > self.max_wait;
            if queue.busy_since.is_none_or(is_held_up) {
                queue.busy_since = Some(now);
                idle.push(to);
            }
        }
        idle
    }

    /// Makes the next call of a busy queue, and delivers the replies to the previous call while it is
    /// in flight. Returns `None` if no items are waiting. The queue is then marked idle, and so is the
    /// calling `sender`, if any.
    fn call_next(
        &self,
        peer: &Location,
        before: Option<Replies<Q, A>>,
        sender: Option<&mpsc::Sender<()>>,
    ) -> Option<Replies<Q, A>> {
        let before = Cell::new(before);
        let on_sent = || deliver(before.take());
        let mut queues = self.queues.lock();
        let batch = queues
            .get_mut(peer)
            .and_then(|queue| queue.take_batch(self.max_size));
        if let (None, Some(sender)) = (&batch, sender) {
            let queue = queues.entry(peer.clone()).or_default();
            queue.idle_sender.get_or_insert_with(|| sender.clone());
        }
        drop(queues);
        let replies = batch.map(|mut batch| {
            let items = &mut batch.0;
            Q::prepare(items);
            if items.iter().map(Item::size).sum::<usize>() > LARGE_BATCH {
                on_sent();
            }
            let call = AssertUnwindSafe(|| (self.call)(peer, items, &on_sent));
            // The items of a call that panics get no reply.
            let replies = catch_unwind(call);
            if replies.as_ref().is_ok_and(Vec::is_empty) {
                batch.extend(self.take_held_up(peer));
            }
            (batch, replies.unwrap_or_default())
        });
        on_sent();
        replies
    }

    /// Takes the items that were waiting behind a slow call that has failed, so that they fail too.
    /// Another call to a hanging peer would take just as long, and the submitters may know a better
    /// peer by now.
    fn take_held_up(&self, peer: &Location) -> Vec<(Q, Recipient<Q, A>)> {
        let mut queues = self.queues.lock();
        let is_long = |since: Instant| since.elapsed() > self.max_wait;
        let queue = queues
            .get_mut(peer)
            .filter(|queue| queue.busy_since.is_some_and(is_long));
        let waiting = queue.into_iter().flat_map(|queue| queue.waiting.drain(..));
        waiting.collect()
    }

    /// Hands a busy queue over to a sender thread, or marks the queue idle if it is empty.
    fn hand_over(self: &Arc<Self>, peer: &Location) {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(peer) else {
            return;
        };
        if queue.waiting.is_empty() {
            queue.busy_since = None;
            if queue.idle_sender.is_none() {
                queues.remove(peer);
            }
            return;
        }
        if queue
            .idle_sender
            .take()
            .is_some_and(|idle| idle.send(()).is_ok())
        {
            return;
        }
        drop(queues);
        let (shared, to) = (self.clone(), peer.clone());
        let thread = thread::Builder::new().name("sender".into());
        if thread.spawn(move || shared.run_sender(&to)).is_err() {
            // No thread could be started, so this thread makes the calls.
            self.make_calls(peer, None);
        }
    }

    /// Makes calls until the queue is idle.
    fn make_calls(&self, peer: &Location, sender: Option<&mpsc::Sender<()>>) {
        let mut replies = self.call_next(peer, None, sender);
        while replies.is_some() {
            replies = self.call_next(peer, replies, sender);
        }
    }

    /// Runs a sender thread.
    fn run_sender(&self, peer: &Location) {
        loop {
            let (wake, woken) = mpsc::channel();
            self.make_calls(peer, Some(&wake));
            // If another sender is the idle one, this closes the channel.
            drop(wake);
            match woken.recv_timeout(MAX_IDLE) {
                Ok(()) => (),
                Err(mpsc::RecvTimeoutError::Timeout) if !self.retire(peer, &woken) => (),
                Err(_) => return,
            }
        }
    }

    /// Unregisters the idle sender so that it can exit. Returns false if it has just been woken and
    /// must continue.
    fn retire(&self, peer: &Location, woken: &mpsc::Receiver<()>) -> bool {
        let mut queues = self.queues.lock();
        if woken.try_recv().is_ok() {
            return false;
        }
        match queues.get_mut(peer) {
            Some(queue) if queue.busy_since.is_some() => queue.idle_sender = None,
            _ => _ = queues.remove(peer),
        }
        true
    }
}

impl<Q: Item, A> Queue<Q, A> {
    /// Takes the items for the next call. If no items are waiting, marks the queue idle and returns
    /// `None`.
    fn take_batch(&mut self, max_size: usize) -> Option<Batch<Q, A>> {
        self.busy_since = (!self.waiting.is_empty()).then(Instant::now);
        let count = batch_len(self.waiting.iter().map(|(item, _)| item), max_size);
        (count > 0).then(|| self.waiting.drain(..count).unzip())
    }
}

/// Returns how many of the first `items` fit into one call. The first item always fits.
fn batch_len<'a, Q: Item>(mut items: impl Iterator<Item = &'a Q>, max_size: usize) -> usize {
    let Some(first) = items.next() else {
        return 0;
    };
    let alike = items.take_while(|item| item.can_join(first));
    fitting([first].into_iter().chain(alike).map(Item::size), max_size)
}

#[cfg(test)]
mod tests;
