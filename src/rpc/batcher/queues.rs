//! The queues of a batcher, and the threads that make their calls.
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
//! Because the process may `fork()`, an idle sender waits on a channel and not on a condition variable.
//! parking_lot keeps all waiting threads in one global table, and the child would inherit an entry for
//! a thread that it does not have.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::{Call, Item, Recipient, SendMode};
use crate::base::batches::fitting;
use crate::base::location::Location;
use crate::sys::{Instant, Mutex, mpsc, shares, thread};

/// A batch of more than this many bytes may take long to send, so the replies to the previous batch are
/// delivered first.
const LARGE_BATCH: usize = 16 * 1024;

/// A sender pauses only if this many requests were in its last call or are waiting. With fewer, the peer is not
/// busy, and with more the batches are large enough.
const WORTH_A_PAUSE: Range<usize> = 8..64;

/// The time of the last call divided by the time of the pause.
const PAUSE_DIVISOR: u32 = 6;

/// How long a sender waits for work before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// Who uses a batcher.
#[derive(Clone, Copy)]
pub(super) enum User {
    /// The threads of the process with this id.
    Process(u32),
    /// A node. It cannot continue in the child of a `fork()`, which saves the system call that detects one.
    Node { max_pause: Duration },
}

pub(super) struct Shared<Q, A> {
    pub user: User,
    /// Changes only while `queues` is locked, or if the overseer cannot be started.
    has_overseer: AtomicBool,
    call: Arc<Call<Q, A>>,
    max_wait: Duration,
    max_size: usize,
    /// The queues of the peers that have work or recently had work. The lock is held briefly, and never
    /// during a call.
    pub queues: Mutex<BTreeMap<Location, Queue<Q, A>>>,
}

/// The items that wait for one peer.
pub(super) struct Queue<Q, A> {
    pub waiting: VecDeque<(Q, Recipient<Q, A>)>,
    /// When the newest call started, if one is in flight or about to be.
    busy_since: Option<Instant>,
    /// Wakes the sender that is waiting for work. `None` if no sender is idle.
    idle_sender: Option<mpsc::Sender<()>>,
    /// The senders that will look for more items when their calls end.
    busy_senders: usize,
}

impl<Q, A> Default for Queue<Q, A> {
    fn default() -> Queue<Q, A> {
        Queue {
            waiting: VecDeque::new(),
            busy_since: None,
            idle_sender: None,
            busy_senders: 0,
        }
    }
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
            Recipient::Group(group) => group.on_reply(item, replies.next()),
        }
    }
}

impl<Q: Item, A: Send + 'static> Shared<Q, A> {
    pub fn new(
        user: User,
        call: Arc<Call<Q, A>>,
        max_wait: Duration,
        max_size: usize,
    ) -> Arc<Shared<Q, A>> {
        Arc::new(Shared {
            user,
            has_overseer: AtomicBool::new(false),
            call,
            max_wait,
            max_size,
            queues: Mutex::default(),
        })
    }

    /// Returns the same settings with empty queues.
    pub fn for_user(&self, user: User) -> Arc<Shared<Q, A>> {
        Shared::new(user, self.call.clone(), self.max_wait, self.max_size)
    }

    /// Queues the items, and makes sure that their calls are made.
    pub fn start(
        self: &Arc<Self>,
        items: impl Iterator<Item = (Location, Q, Recipient<Q, A>)>,
        mode: SendMode,
    ) {
        let mut idle = self.enqueue(items);
        let own = match mode {
            SendMode::MayBlock => idle.pop(),
            SendMode::Background => None,
        };
        idle.iter().for_each(|peer| self.hand_over(peer));
        if let Some(peer) = own {
            deliver(self.call_next(&peer, None, None));
            self.hand_over(&peer);
        }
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
            queue.busy_senders -= 1;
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
            if queue.idle_sender.is_none() && queue.busy_senders == 0 {
                queues.remove(peer);
            }
            return;
        }
        if queue
            .idle_sender
            .take()
            .is_some_and(|idle| idle.send(()).is_ok())
        {
            queue.busy_senders += 1;
            return;
        }
        // A peer that hangs gets a further sender after each `max_wait`, for as long as clients add items.
        let mut permit = None;
        if queue.busy_senders > 0 {
            permit = shares().helpers.take();
            if permit.is_none() {
                return;
            }
        }
        queue.busy_senders += 1;
        drop(queues);
        let (shared, to) = (self.clone(), peer.clone());
        let thread = thread::Builder::new().name("sender".into());
        let send = move || {
            shared.run_sender(&to);
            drop(permit);
        };
        if thread.spawn(send).is_err() {
            if let Some(queue) = self.queues.lock().get_mut(peer) {
                queue.busy_senders -= 1;
            }
            // No thread could be started, so this thread makes the calls.
            self.make_calls(peer, None);
        }
    }

    /// Makes calls until the queue is idle.
    fn make_calls(&self, peer: &Location, sender: Option<&mpsc::Sender<()>>) {
        let mut replies = self.call_next(peer, None, sender);
        while let Some(((items, _), _)) = &replies {
            let pause = self.pause_after(peer, items);
            if !pause.is_zero() {
                deliver(replies.take());
                thread::sleep(pause);
            }
            replies = self.call_next(peer, replies, sender);
        }
    }

    /// Returns how long to pause after a call with these items has ended.
    fn pause_after(&self, peer: &Location, items: &[Q]) -> Duration {
        if let User::Node { max_pause } = self.user
            && let Some(queue) = self.queues.lock().get(peer)
            && let Some(since) = queue.busy_since
            // If nothing has arrived during the call, its items may all have come from one client.
            && !queue.waiting.is_empty()
            && let all = items.iter().chain(queue.waiting.iter().map(|(item, _)| item))
            && WORTH_A_PAUSE.contains(&all.take(WORTH_A_PAUSE.end).map(Item::count).sum())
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
            Some(queue) if queue.busy_since.is_some() || queue.busy_senders > 0 => {
                queue.idle_sender = None
            }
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
