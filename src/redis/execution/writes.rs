//! Turns operations into writes of the store, and the results of those writes into replies.

use std::time::Duration;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::lifetime::Lifetime;
use crate::protocol::request::{Executed, Terms, WriteId};
use crate::redis::commands::key_state::Expiry;
use crate::redis::commands::operation::Operation;
use crate::redis::wire::reply::{Reply, flag};
use crate::store::Value;
use crate::store::access::ClientWrite;
use crate::store::store::Store;

/// How the result of a direct write becomes the reply.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Acknowledgement {
    Put(fn(bool) -> Reply),
    Existed,
    Number,
}

impl Acknowledgement {
    pub fn reply(self, result: Result<Executed, StoreError>) -> Reply {
        let reply = result.and_then(|executed| match self {
            Acknowledgement::Put(reply) => Ok(reply(!executed.outcome.is_unmet)),
            Acknowledgement::Existed => Ok(flag(executed.outcome.existed)),
            Acknowledgement::Number => executed.sum().map(Reply::Integer),
        });
        reply.unwrap_or_else(Reply::from)
    }
}

/// Returns the write of the store that performs an operation without a read, if there is one.
pub(crate) fn direct_write(
    store: &Store,
    key: &[u8],
    operation: &Operation,
) -> Option<(ClientWrite, Acknowledgement)> {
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
) -> ClientWrite {
    let lifetime = match expiry {
        Expiry::Keep | Expiry::Never => None,
        Expiry::At(date) => store.lifetime_until(date),
        Expiry::After(millis) => Lifetime::of_ttl(Duration::from_millis(millis as u64)),
    };
    ClientWrite {
        key: key.to_vec(),
        value,
        terms: Terms { lifetime, ..terms },
        id: WriteId::UNASSIGNED,
    }
}

/// Returns true if a write has failed because of the cluster's state, and not because of what it wanted to write.
pub(crate) fn is_cluster_fault(error: &StoreError) -> bool {
    error.may_have_taken_effect() || error.kind() == RefusalKind::Unavailable
}
