//! `Batcher` combines the items that many threads send to one peer into a few calls, like a group
//! commit.
//!
//! Each peer has a queue. If no call to the peer is in flight, the thread that submits an item makes
//! the call immediately. Otherwise the item joins the next batch. Batches therefore grow
//! as a peer gets busier.
//!
//! Replies are delivered on the thread that made the call, so a thread that submits an item does not
//! have to wait for the reply. The length of a queue is bounded by the number of requests that are in
//! progress.
//!
//! A process may `fork()` as soon as its last reply has been delivered, and the child then creates its
//! own queues.

mod queues;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};

use self::queues::{Shared, User};
use crate::base::collector::Collector;
use crate::base::location::Location;
use crate::sys::process;

/// If a call has been in flight for longer than this, a thread that submits an item starts another
/// call.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// An item that can be sent in a batch.
pub trait Item: Send + 'static {
    /// Returns the item's size, in the same unit as the batcher's `max_size`.
    fn size(&self) -> usize;

    /// Returns how many requests the item stands for.
    fn count(&self) -> usize {
        1
    }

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
    /// The item is one of a group. That takes no allocation for each item.
    Group(Arc<dyn Group<Q, A>>),
}

/// The recipient of the replies to several items.
pub(crate) trait Group<Q, A>: Send + Sync {
    /// Works like an [`OnReply`], but also gets the item back, so that it needs no copy for another attempt.
    fn on_reply(self: Arc<Self>, item: Q, reply: Option<A>);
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

impl<Q: Item, A: Send + 'static> Batcher<Q, A> {
    /// Creates a batcher that sends batches with `call`. The total size of a batch is at most
    /// `max_size`, unless the batch consists of a single larger item.
    pub fn new(
        max_size: usize,
        call: impl Fn(&Location, &[Q], &dyn Fn()) -> Vec<A> + Send + Sync + 'static,
    ) -> Batcher<Q, A> {
        Batcher::of(MAX_WAIT, max_size, call)
    }

    /// Works like [`new`](Batcher::new), but a further call to a peer starts only once a call has taken `max_wait`.
    pub(crate) fn of(
        max_wait: Duration,
        max_size: usize,
        call: impl Fn(&Location, &[Q], &dyn Fn()) -> Vec<A> + Send + Sync + 'static,
    ) -> Batcher<Q, A> {
        let shared = Shared::new(
            User::Process(process::id()),
            Arc::new(call),
            max_wait,
            max_size,
        );
        Batcher(Arc::new(ArcSwap::new(shared)))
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
        if items.len() > 0 {
            self.shared().start(items, mode);
        }
    }
}

fn with_callback<Q, A>(
    (to, item, on_reply): (Location, Q, OnReply<A>),
) -> (Location, Q, Recipient<Q, A>) {
    (to, item, Recipient::Callback(on_reply))
}

#[cfg(test)]
mod tests;
