//! `Need`: what a connection waits for. The event loop and the workers each meet needs in their own way.

use super::task::{Job, Progress};
use crate::base::refusal::StoreError;
use crate::diststore::{BusAnswer, BusMessage};
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::Executed;
use crate::store::access::{ClientWrite, Found};
use crate::sys::Instant;

/// About the most bytes that an event loop handles for one connection before it turns to the next.
pub(crate) const TURN_BYTES: usize = 128 * 1024;

/// What a connection needs before it can continue.
pub(crate) enum Need {
    /// The entries of these keys, by this deadline.
    Read(Vec<KeyBytes>, Instant),
    Write(Vec<ClientWrite>),
    Update(Vec<Job>),
    Publish(Vec<BusMessage>),
    Worker,
    /// Memory that others are using. The connection is woken once it has the memory.
    Memory,
    /// The verdict on a password. The connection waits for it in the same way as for memory.
    Login,
}

/// What the store has returned for a [`Need`].
pub(crate) enum Answer {
    Read(Result<Vec<Found>, StoreError>),
    Written(Vec<Result<Executed, StoreError>>),
    /// A job has no progress if its group has panicked.
    Updated(Vec<Option<Progress>>),
    Published(Vec<Option<(usize, BusAnswer)>>),
}
