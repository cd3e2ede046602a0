//! `Batcher` combines the items that many threads send to one peer into a few calls, like a group
//! commit.
//!
//! Each peer has a queue. If no call to the peer is in flight, the thread that submits an item makes
//! the call immediately. Otherwise the item joins the next batch. Batches therefore grow
//! as a peer gets busier.
//!
//! If items are waiting when a call finishes, a *sender* thread makes the next calls. A sender is
//! started on demand, and exits after it has been idle for a while. A call can be slow, for example
//! because the peer is waiting for a node that hangs. Threads that submit items then make further calls
//! in parallel, and another sender takes over from them.
//!
//! The batchers of a node serve unrelated clients, and do two more things:
//!
//! * An *overseer* thread lets less than half a batch overtake a slow call, even if no further item arrives.
//! * Between two small batches of many clients, a sender may pause for a fraction of the last call's time. The clients
//!   that it has just answered then catch the next batch instead of the one after it. Fewer calls mean fewer
//!   hand-overs between threads at every node, and fewer syncs.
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
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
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

/// A sender pauses only if this many items were in its last call or are waiting. With fewer items the peer is not
/// busy, and with more the batches are large enough.
const WORTH_A_PAUSE: Range<usize> = 8..64;

/// The time of the last call divided by the time of the pause.
const PAUSE_DIVISOR: u32 = 6;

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

/// Who uses a batcher.
#[derive(Clone, Copy)]
enum User {
    /// The threads of the process with this id.
    Process(u32),
    /// A node. It cannot continue in the child of a `fork()`, which saves the system call that detects one.
    Node { max_pause: Duration },
}

struct Shared<Q, A> {
    user: User,
    /// Changes only while `queues` is locked, or if the overseer cannot be started.
    has_overseer: AtomicBool,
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
            user: User::Process(process::id()),
            has_overseer: AtomicBool::new(false),
            call: Arc::new(call),
            max_wait,
            max_size,
            queues: Mutex::default(),
        })))
    }

    /// Turns a new batcher into a node's batcher, whose senders pause for at most `max_pause`.
    pub(crate) fn for_node(self, max_pause: Duration) -> Batcher<Q, A> {
        self.0
            .store(self.0.load().for_user(User::Node { max_pause }));
        self
    }

    /// Returns the shared state of the current process, and recreates it after a `fork()`.
    fn shared(&self) -> Guard<Arc<Shared<Q, A>>> {
        let shared = self.0.load();
        if !matches!(shared.user, User::Process(id) if id != process::id()) {
            return shared;
        }
        let own = shared.for_user(User::Process(process::id()));
        self.0.compare_and_swap(&shared, own);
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
    fn for_user(&self, user: User) -> Arc<Shared<Q, A>> {
        Arc::new(Shared {
            user,
            has_overseer: AtomicBool::new(false),
            call: self.call.clone(),
            queues: Mutex::default(),
            ..*self
        })
    }

    /// Adds items to the queues of their peers. Returns the peers whose queues were idle or held up by
    /// a slow call. The caller must make sure that the next call to each of them is made.
    fn enqueue(
        self: &Arc<Self>,
        items: impl Iterator<Item = (Location, Q, Recipient<Q, A>)>,
    ) -> Vec<Location> {
        let now = Instant::now();
        let (mut queues, mut idle) = (self.queues.lock(), Vec::new());
        let mut must_wait = false;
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
            } else {
                must_wait |= queue.busy_since != Some(now);
            }
        }
        if must_wait
            && matches!(self.user, User::Node { .. })
            && !self.has_overseer.swap(true, Relaxed)
        {
            drop(queues);
            let (shared, thread) = (self.clone(), thread::Builder::new().name("overseer".into()));
            if thread.spawn(move || shared.run_overseer()).is_err() {
                self.has_overseer.store(false, Relaxed);
            }
        }
        idle
    }

    /// Starts further calls for the items that slow calls hold up, until no items are waiting.
    fn run_overseer(self: &Arc<Self>) {
        loop {
            thread::sleep(self.max_wait);
            let (mut queues, mut held_up) = (self.queues.lock(), Vec::new());
            let mut is_needed = false;
            for (peer, queue) in queues.iter_mut() {
                let is_slow = queue
                    .busy_since
                    .is_some_and(|since| since.elapsed() > self.max_wait);
                // Full messages keep their turns. On a slow link, they would all time out if they were sent at once.
                let sizes = queue.waiting.iter().map(|(item, _)| item.size());
                if is_slow && (1..self.max_size / 2).contains(&sizes.sum()) {
                    queue.busy_since = Some(Instant::now());
                    held_up.push(peer.clone());
                } else {
                    is_needed |= !queue.waiting.is_empty();
                }
            }
            self.has_overseer.store(is_needed, Relaxed);
            drop(queues);
            held_up.iter().for_each(|peer| self.hand_over(peer));
            if !is_needed {
                return;
            }
        }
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
        while let Some(((items, _), _)) = &replies {
            let pause = self.pause_after(peer, items.len());
            if !pause.is_zero() {
                deliver(replies.take());
                thread::sleep(pause);
            }
            replies = self.call_next(peer, replies, sender);
        }
    }

    /// Returns how long to pause after a call with this many items has ended.
    fn pause_after(&self, peer: &Location, items: usize) -> Duration {
        if let User::Node { max_pause } = self.user
            && let Some(queue) = self.queues.lock().get(peer)
            && let Some(since) = queue.busy_since
            // If nothing has arrived during the call, its items may all have come from one client.
            && !queue.waiting.is_empty()
            && WORTH_A_PAUSE.contains(&(items + queue.waiting.len()))
        {
            return max_pause.min(since.elapsed() / PAUSE_DIVISOR);
        }
        Duration::ZERO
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
