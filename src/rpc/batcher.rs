//! `Batcher`: group commit for calls: what many threads send to one peer goes in few calls.
//!
//! Each peer has a queue. With no call in flight, the thread that submits an item makes the call at
//! once; otherwise the item joins the next batch. No timer is involved: the busier a peer, the larger
//! its batches. While items wait when a call is over, a *sender* makes the calls: a thread that is
//! started when it is needed and ends when it has had nothing to do for a while. If a call takes long,
//! for example because the peer waits for a node that hangs, threads that submit items make further
//! calls at the same time, and another sender follows them.
//!
//! Replies are delivered on the thread that made the call, so a thread that submits an item does not
//! have to wait for its reply. A queue has at most as many items as there are calls in progress.
//!
//! A process may `fork()` as soon as its last reply is delivered. The child makes queues of its own. An
//! idle sender waits on a channel, not on a condition variable: parking_lot lists waiting threads in one
//! table for all locks, and the child would inherit an entry without its thread.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};

use crate::batches::fitting;
use crate::location::Location;
use crate::sys::{Instant, Mutex, mpsc, process, thread};

/// While a call takes longer than this, a thread that submits an item makes the next call.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// A larger batch, in bytes, may take long to send. The replies to the one before are delivered first.
const LARGE_BATCH: usize = 16 * 1024;

/// How long a sender waits for work before it ends.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// What is batched.
pub trait Item: Send + 'static {
    /// What it adds to a batch, in the unit of the batcher's maximum.
    fn size(&self) -> usize;

    /// Can it go in one call with `first`, the batch's first item?
    fn can_join(&self, _first: &Self) -> bool {
        true
    }
}

/// Makes the call of a batch of at least one item, and returns the replies in order: there may be
/// fewer. May block as long as a call may take. Calls the last argument when the request is on its way,
/// if it can: the replies to the batch before are delivered then.
type Call<Q, A> = dyn Fn(&Location, &[Q], &dyn Fn()) -> Vec<A> + Send + Sync;

/// Gets the reply to an item, or None if its call gave none. Must not block: the next batch may have
/// to wait.
pub type OnReply<A> = Box<dyn FnOnce(Option<A>) + Send>;

/// Batches items `Q`, whose replies are `A`. A cheap handle, shared by threads.
pub struct Batcher<Q, A>(Arc<ArcSwap<Shared<Q, A>>>);

impl<Q, A> Clone for Batcher<Q, A> {
    fn clone(&self) -> Batcher<Q, A> {
        Batcher(self.0.clone())
    }
}

struct Shared<Q, A> {
    /// The process whose threads use the queues.
    process: u32,
    call: Arc<Call<Q, A>>,
    max_wait: Duration,
    max_size: usize,
    /// The queues of the peers for which there is something to do, or was lately. Held briefly, never
    /// during a call.
    queues: Mutex<BTreeMap<Location, Queue<Q, A>>>,
}

/// The items that wait for one peer.
struct Queue<Q, A> {
    waiting: VecDeque<(Q, OnReply<A>)>,
    /// When the newest call started, if one is in flight or about to be.
    busy_since: Option<Instant>,
    /// Wakes the sender that waits for work. None while all of them make calls.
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
    /// A batcher that makes the calls by `call`. A batch has items up to `max_size` in all, or a
    /// single larger one.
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
            process: process::id(),
            call: Arc::new(call),
            max_wait,
            max_size,
            queues: Mutex::default(),
        })))
    }

    /// What the threads of this process share.
    fn shared(&self) -> Guard<Arc<Shared<Q, A>>> {
        let (shared, process) = (self.0.load(), process::id());
        if shared.process == process {
            return shared;
        }
        let own = Shared {
            process,
            call: shared.call.clone(),
            queues: Mutex::default(),
            ..**shared
        };
        self.0.compare_and_swap(&shared, Arc::new(own));
        self.0.load()
    }

    /// Sends each item to its peer, and returns the replies in order: None for an item whose call gave
    /// none. Blocks until all calls are over: for each peer the one in flight, and those that it takes
    /// to send what waits before.
    pub fn call(&self, items: Vec<(Location, Q)>) -> Vec<Option<A>> {
        let mut replies: Vec<Option<A>> = items.iter().map(|_| None).collect();
        let (sender, receiver) = mpsc::channel();
        let items = items.into_iter().enumerate().map(|(index, (to, item))| {
            let sender = sender.clone();
            // The receiver is there until all senders are gone.
            let on_reply = move |reply| drop(sender.send((index, reply)));
            (to, item, Box::new(on_reply) as OnReply<A>)
        });
        self.submit(items.collect());
        drop(sender);
        for (index, reply) in receiver {
            replies[index] = reply;
        }
        replies
    }

    /// Sends each item to its peer. May make one call on this thread, and block as long as that takes.
    pub fn submit(&self, items: Vec<(Location, Q, OnReply<A>)>) {
        let shared = self.shared();
        let mut idle = shared.enqueue(items);
        let own = idle.pop();
        idle.iter().for_each(|peer| shared.hand_over(peer));
        if let Some(peer) = own {
            deliver(shared.call_next(&peer, None, None));
            shared.hand_over(&peer);
        }
    }

    /// Sends each item to its peer. Never blocks, but if no thread can be started.
    pub fn post(&self, items: Vec<(Location, Q, OnReply<A>)>) {
        let shared = self.shared();
        let idle = shared.enqueue(items);
        idle.iter().for_each(|peer| shared.hand_over(peer));
    }
}

/// What the items of a call get.
type Replies<A> = Vec<(OnReply<A>, Option<A>)>;

fn deliver<A>(replies: Option<Replies<A>>) {
    for (on_reply, reply) in replies.into_iter().flatten() {
        on_reply(reply);
    }
}

impl<Q: Item, A: Send + 'static> Shared<Q, A> {
    /// Puts items into the queues of their peers. Returns the peers whose queues were idle, or held up by
    /// a call: the caller has to see that the next one is made.
    fn enqueue(&self, items: Vec<(Location, Q, OnReply<A>)>) -> Vec<Location> {
        let now = Instant::now();
        let (mut queues, mut idle) = (self.queues.lock(), Vec::new());
        for (to, item, on_reply) in items {
            let queue = match queues.get_mut(&to) {
                Some(queue) => queue,
                None => queues.entry(to.clone()).or_default(),
            };
            queue.waiting.push_back((item, on_reply));
            let is_held_up = |since| now.saturating_duration_since(since) > self.max_wait;
            if queue.busy_since.is_none_or(is_held_up) {
                queue.busy_since = Some(now);
                idle.push(to);
            }
        }
        idle
    }

    /// Makes the next call of a busy queue, and delivers the replies to the one before meanwhile. None
    /// if nothing waits: then the queue is idle, and so is the sender that called this, if one did.
    fn call_next(
        &self,
        peer: &Location,
        before: Option<Replies<A>>,
        sender: Option<&mpsc::Sender<()>>,
    ) -> Option<Replies<A>> {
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
        let replies = batch.map(|(items, mut on_replies)| {
            if items.iter().map(Item::size).sum::<usize>() > LARGE_BATCH {
                on_sent();
            }
            let call = AssertUnwindSafe(|| (self.call)(peer, &items, &on_sent));
            // The items of a call that panics get no reply.
            let replies = catch_unwind(call);
            if replies.as_ref().is_ok_and(Vec::is_empty) {
                on_replies.extend(self.take_held_up(peer));
            }
            let mut replies = replies.unwrap_or_default().into_iter();
            let replies = on_replies
                .into_iter()
                .map(|on_reply| (on_reply, replies.next()));
            replies.collect()
        });
        on_sent();
        replies
    }

    /// Takes the items that wait for a long call, which has failed. They fail with it: another call to
    /// a peer that hangs would take as long again, and their senders may know a better peer by now.
    fn take_held_up(&self, peer: &Location) -> Vec<OnReply<A>> {
        let mut queues = self.queues.lock();
        let is_long = |since: Instant| since.elapsed() > self.max_wait;
        let queue = queues
            .get_mut(peer)
            .filter(|queue| queue.busy_since.is_some_and(is_long));
        let waiting = queue.into_iter().flat_map(|queue| queue.waiting.drain(..));
        waiting.map(|(_, on_reply)| on_reply).collect()
    }

    /// Leaves a busy queue to a sender. Without items the queue becomes idle instead.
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
            // Then this thread makes the calls.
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

    /// What a sender does.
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

    /// Takes the idle sender from its queue. False if it has just been woken.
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
    /// The items of the next call. None if nothing waits: then the queue is idle.
    fn take_batch(&mut self, max_size: usize) -> Option<(Vec<Q>, Vec<OnReply<A>>)> {
        self.busy_since = (!self.waiting.is_empty()).then(Instant::now);
        let (first, _) = self.waiting.front()?;
        let items = self.waiting.iter().map(|(item, _)| item);
        let alike = items.take_while(|item| item.can_join(first));
        let count = fitting(alike.map(Item::size), max_size).max(1);
        Some(self.waiting.drain(..count).unzip())
    }
}

#[cfg(test)]
mod tests;
