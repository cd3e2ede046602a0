//! `WriteQueue`: combines the writes that different threads make for the same primary into batches.
//!
//! The writes of one caller for one primary stay together as a *parcel*. The queue moves, and answers, whole parcels.

use std::sync::Arc;
use std::time::Duration;

use super::placement::ProcessId;
use super::request::{SentTo, WriteId, WriteIds, WriteReply, WriteRequest};
use crate::base::batches::fitting;
use crate::base::location::Location;
use crate::rpc::batcher::{Batcher, Item, Recipient, SendMode};

/// The maximum size of the writes in one call, in bytes, unless a single write is larger.
const MAX_BATCH: usize = 256 * 1024;

/// The estimated number of bytes that a write adds to a message in addition to its key and value.
const OVERHEAD: usize = 64;

/// The longest time for which a busy node waits for more writes to join a batch.
const MAX_PAUSE: Duration = Duration::from_millis(1);

/// Writes that are addressed to the same primary and fit into one call. It is never empty.
pub(crate) type Parcel = Vec<WriteRequest>;

/// A parcel, and the recipient of the replies to its writes.
pub(crate) type Attempts = (Parcel, Recipient<Parcel, Vec<WriteReply>>);

/// Where the batches of a queue go: over the network, or to the primary in this process.
pub(crate) trait Destination: Send + Sync + 'static {
    /// Has `primary` execute the writes, and returns the replies in order, or no replies if that fails. Calls
    /// `on_sent` as soon as the writes are on their way.
    fn write(
        &self,
        primary: &ProcessId,
        writes: &[&WriteRequest],
        on_sent: &dyn Fn(),
    ) -> Vec<WriteReply>;
}

/// Batches writes by their primaries. It is shared between threads.
pub(crate) struct WriteQueue {
    destination: Arc<dyn Destination>,
    calls: Batcher<Parcel, Vec<WriteReply>>,
    /// A write that fills a message by itself is started here, so that small writes do not wait behind it.
    large_calls: Batcher<Parcel, Vec<WriteReply>>,
}

impl WriteQueue {
    pub fn new(destination: impl Destination) -> WriteQueue {
        let destination = Arc::new(destination);
        let shared = destination.clone();
        let call = move |_: &Location, parcels: &[Parcel], on_sent: &dyn Fn()| {
            let mut writes = Vec::with_capacity(parcels.iter().map(Vec::len).sum());
            parcels.iter().for_each(|parcel| writes.extend(parcel));
            let replies = shared.write(primary_of(writes[0]), &writes, on_sent);
            if replies.len() < writes.len() {
                return Vec::new();
            }
            let mut replies = replies.into_iter();
            let of_parcel = |parcel: &Parcel| replies.by_ref().take(parcel.len()).collect();
            parcels.iter().map(of_parcel).collect()
        };
        WriteQueue {
            destination,
            calls: Batcher::new(MAX_BATCH, call.clone()),
            large_calls: Batcher::new(MAX_BATCH, call),
        }
    }

    /// Creates a queue for the writes of a node's clients.
    pub fn of_node(destination: impl Destination) -> WriteQueue {
        let queue = WriteQueue::new(destination);
        WriteQueue {
            calls: queue.calls.for_node(MAX_PAUSE),
            large_calls: queue.large_calls.for_node(Duration::ZERO),
            ..queue
        }
    }

    /// Sends writes that are addressed to the same primary and have ids, and returns the replies in order. A write has
    /// no reply if its call failed, in which case it may or may not have been executed.
    ///
    /// Blocks for up to three times the timeouts of a call. It may have to wait for a call that is already in
    /// flight, then ask for the primary's clock, and then send the writes. Writes that fill several messages
    /// take one call for each of them.
    pub fn send(&self, writes: Vec<WriteRequest>) -> Vec<Option<WriteReply>> {
        let count = writes.len();
        let replies = if (1..MAX_BATCH).contains(&writes.size()) {
            let primary = primary_of(&writes[0]).location.clone();
            let mut replies = self.calls.call(vec![(primary, writes)]);
            replies.swap_remove(0).unwrap_or_default()
        } else {
            self.send_at_once(&Vec::from_iter(&writes))
        };
        let mut replies = replies.into_iter();
        (0..count).map(|_| replies.next()).collect()
    }

    /// Makes the calls on this thread, and returns the replies to the first writes. Full messages gain nothing from
    /// the queue, and without it the primary can work on several at once.
    fn send_at_once(&self, writes: &[&WriteRequest]) -> Vec<WriteReply> {
        let mut replies = Vec::with_capacity(writes.len());
        while let rest @ [first, ..] = &writes[replies.len()..] {
            let count = fitting(rest.iter().copied().map(size_of), MAX_BATCH);
            let answers = self
                .destination
                .write(primary_of(first), &rest[..count], &|| ());
            // Another call to a primary that hangs would take just as long.
            if answers.len() < count {
                break;
            }
            replies.extend(answers.into_iter().take(count));
        }
        replies
    }

    /// Starts to send parcels to their primaries, and passes the replies to each parcel's recipient, which must not
    /// block. The recipient gets None if the call failed, in which case the writes may or may not have been executed.
    pub fn start(&self, mut parcels: Vec<Attempts>, mode: SendMode) {
        let item = |(parcel, recipient): Attempts| {
            (primary_of(&parcel[0]).location.clone(), parcel, recipient)
        };
        let large =
            Vec::from_iter(parcels.extract_if(.., |(parcel, _)| size_of(&parcel[0]) >= MAX_BATCH));
        let large_mode = if parcels.is_empty() {
            mode
        } else {
            SendMode::Background
        };
        self.large_calls
            .start(large.into_iter().map(item), large_mode);
        self.calls.start(parcels.into_iter().map(item), mode);
    }
}

/// Divides writes that have been addressed into parcels, and passes each parcel to `add`.
pub(crate) fn pack(writes: Vec<WriteRequest>, mut add: impl FnMut(Parcel)) {
    if let [first, others @ ..] = &writes[..]
        && others.iter().all(|write| write.sent_to == first.sent_to)
        && writes.size() <= MAX_BATCH
    {
        return add(writes);
    }
    // There is one open parcel for each primary, with its size.
    let mut open: Vec<(Parcel, usize)> = Vec::new();
    for write in writes {
        let size = size_of(&write);
        match open
            .iter_mut()
            .find(|(parcel, _)| parcel[0].sent_to == write.sent_to)
        {
            Some((parcel, total)) if *total + size <= MAX_BATCH => {
                parcel.push(write);
                *total += size;
            }
            Some(full) => add(std::mem::replace(full, (vec![write], size)).0),
            None => open.push((vec![write], size)),
        }
    }
    open.into_iter().for_each(|(parcel, _)| add(parcel));
}

/// Returns the primary to which an attempt is addressed.
pub(crate) fn primary_of(attempt: &WriteRequest) -> &ProcessId {
    match &attempt.sent_to {
        SentTo::Primary(primary) => primary,
        _ => unreachable!("a forwarded attempt must be addressed to a primary"),
    }
}

fn size_of(write: &WriteRequest) -> usize {
    write.key.len() + write.value_len() + OVERHEAD
}

impl Item for Parcel {
    fn size(&self) -> usize {
        self.iter().map(size_of).sum()
    }

    fn count(&self) -> usize {
        self.len()
    }

    /// Returns true if both parcels are addressed to the same process. The same address is not enough, because
    /// a message names one generation of the primary.
    fn can_join(&self, first: &Parcel) -> bool {
        self[0].sent_to == first[0].sent_to
    }

    /// Gives ids to the writes that have none, with one system call for all. A supply of ids that lasted longer than
    /// a batch would be used twice if the machine were cloned.
    fn prepare(batch: &mut [Parcel]) {
        let mut new_id = WriteIds::default().on_demand();
        for write in batch.iter_mut().flatten() {
            if write.id == WriteId::UNASSIGNED {
                write.id = new_id();
            }
        }
    }
}
