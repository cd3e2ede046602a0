//! Turns operations into writes of the store, and the results of those writes into replies.

use std::mem;
use std::time::Duration;

use smallvec::SmallVec;

use super::task::Task;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::header::has_header;
use crate::protocol::lifetime::Lifetime;
use crate::protocol::request::{Executed, Terms, WriteRequest};
use crate::redis::commands::key_state::Expiry;
use crate::redis::commands::operation::{OnExpiry, Operation, Put};
use crate::redis::wire::reply::{Reply, flag};
use crate::store::Value;
use crate::store::store::Store;
use crate::store::work_memory::WRITE_COPIES;

/// The consecutive operations of a key that one write performs without a read.
pub(super) struct Direct {
    pub count: usize,
    /// The memory that the write needs in addition to its commands.
    pub bytes: usize,
    acknowledgement: Acknowledgement,
}

impl Direct {
    /// Returns the write for the first of a key's tasks, if there is one. Consecutive plain `SET`s or increments become
    /// one write, because nobody can tell whether the states between them ever existed.
    pub fn plan<'a>(
        store: &Store,
        key: &[u8],
        tasks: impl DoubleEndedIterator<Item = &'a Task> + ExactSizeIterator + Clone,
    ) -> Option<(WriteRequest, Direct)> {
        let mut waiting = tasks.clone().map_while(Task::operation);
        let (mut merged, mut count) = (waiting.next()?, 1);
        let mut sum: Operation;
        for next in waiting {
            match (merged, next) {
                (Operation::Put(earlier), Operation::Put(later))
                    if is_plain(store, earlier) && is_plain(store, later) =>
                {
                    merged = next;
                }
                // With amounts of one sign, no number on the way overflows unless the last one does.
                (&Operation::Increment(total), &Operation::Increment(amount))
                    if total.signum() == amount.signum() && total.checked_add(amount).is_some() =>
                {
                    sum = Operation::Increment(total + amount);
                    merged = &sum;
                }
                _ => break,
            }
            count += 1;
        }
        if is_joined(tasks.skip(count - 1)) {
            return None;
        }
        let (write, acknowledgement) = direct_write(store, key, merged)?;
        // The store rewrites a value to change its expiry. Any other value has been paid for once.
        let bytes = match merged {
            Operation::Put(put) => (WRITE_COPIES - 1) * put.value.len(),
            Operation::Touch(_) => WRITE_COPIES * store.local_length(key),
            _ => 0,
        };
        Some((
            write,
            Direct {
                count,
                bytes,
                acknowledgement,
            },
        ))
    }

    /// Returns the replies to the tasks that the write has performed.
    pub fn replies<'a>(
        &self,
        tasks: impl DoubleEndedIterator<Item = &'a Task>,
        result: Result<Executed, StoreError>,
    ) -> SmallVec<Reply, 1> {
        if self.count == 1 {
            return SmallVec::from([self.acknowledgement.reply(result)]);
        }
        let (mut replies, mut reply) = (SmallVec::new(), self.acknowledgement.reply(result));
        for task in tasks.rev() {
            let previous = match (&reply, task.operation()) {
                (Reply::Integer(number), Some(Operation::Increment(amount))) => {
                    Reply::Integer(number.wrapping_sub(*amount))
                }
                _ => reply.clone(),
            };
            replies.push(mem::replace(&mut reply, previous));
        }
        replies.reverse();
        replies
    }
}

/// Returns true if the first task sets an expiry that a later task would inherit.
///
/// Time passes between two writes, which matters for `SET k 0 EX 1 NX` followed by `INCR k`: if the value expired in
/// between, the increment would create a counter that never expires. Such *joined* tasks are applied at one instant.
fn is_joined<'a>(tasks: impl DoubleEndedIterator<Item = &'a Task>) -> bool {
    let mut effects = tasks.filter_map(Task::operation).map(Operation::on_expiry);
    // A rate limiter that follows each increment with `EXPIRE` keeps its direct writes.
    let is_decisive = |later: &OnExpiry| matches!(later, OnExpiry::Inherits | OnExpiry::Ensures);
    effects.next().is_some_and(OnExpiry::may_set)
        && effects.rfind(is_decisive) == Some(OnExpiry::Inherits)
}

/// Returns true if a write replaces the whole entry, and its reply does not depend on that entry.
fn is_plain(store: &Store, put: &Put) -> bool {
    !put.only_if_absent && put.expiry != Expiry::Keep && put.value.len() <= store.max_value()
}

/// How the result of a direct write becomes the reply.
#[derive(Debug, Clone, Copy)]
enum Acknowledgement {
    Put(fn(bool) -> Reply),
    Existed,
    Number,
}

impl Acknowledgement {
    fn reply(self, result: Result<Executed, StoreError>) -> Reply {
        let reply = result.and_then(|executed| match self {
            Acknowledgement::Put(reply) => Ok(reply(!executed.outcome.is_unmet)),
            Acknowledgement::Existed => Ok(flag(executed.outcome.existed)),
            Acknowledgement::Number => executed.sum().map(Reply::Integer),
        });
        reply.unwrap_or_else(Reply::from)
    }
}

/// Returns the write of the store that performs an operation without a read, if there is one.
fn direct_write(
    store: &Store,
    key: &[u8],
    operation: &Operation,
) -> Option<(WriteRequest, Acknowledgement)> {
    let is_over = |expiry: Expiry| match expiry {
        Expiry::Keep | Expiry::Never => false,
        Expiry::At(date) => date <= store.date(),
        Expiry::After(millis) => millis <= 0,
    };
    match *operation {
        Operation::Delete => Some((
            client_write(store, key, None, Terms::write(None), Expiry::Never),
            Acknowledgement::Existed,
        )),
        Operation::Increment(amount) => Some((
            client_write(
                store,
                key,
                None,
                Terms::increment(amount, None),
                Expiry::Keep,
            ),
            Acknowledgement::Number,
        )),
        Operation::Touch(expiry) if !is_over(expiry) => {
            let touch = client_write(store, key, None, Terms::touch(None, None), expiry);
            Some((touch, Acknowledgement::Existed))
        }
        // An update wraps such a string.
        Operation::Put(ref put) if has_header(&put.value) => None,
        Operation::Put(ref put) if put.value.len() <= store.max_value() && !is_over(put.expiry) => {
            let if_version = put.only_if_absent.then_some(0);
            let terms = match put.expiry {
                Expiry::Keep => Terms::keep_ttl(if_version),
                _ => Terms::write(if_version),
            };
            let write = client_write(store, key, Some(put.value.clone()), terms, put.expiry);
            Some((write, Acknowledgement::Put(put.reply)))
        }
        _ => None,
    }
}

pub(crate) fn client_write(
    store: &Store,
    key: &[u8],
    value: Option<Value>,
    terms: Terms,
    expiry: Expiry,
) -> WriteRequest {
    let lifetime = match expiry {
        Expiry::Keep | Expiry::Never => None,
        Expiry::At(date) => store.lifetime_until(date),
        Expiry::After(millis) => Lifetime::of_ttl(Duration::from_millis(millis as u64)),
    };
    store.request(key, value, Terms { lifetime, ..terms })
}

/// Returns true if a write has failed because of the cluster's state, and not because of what it wanted to write.
pub(crate) fn is_cluster_fault(error: &StoreError) -> bool {
    error.may_have_taken_effect() || error.kind() == RefusalKind::Unavailable
}
