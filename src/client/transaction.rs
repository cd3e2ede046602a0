//! `Transaction`: writes of several keys that take effect together, and the calls that both clients make for them.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::lock::Lock;
use super::values::{Versioned, check_size};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::features::Feature;
use crate::protocol::lifetime::Lifetime;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::request::WriteIds;
use crate::protocol::transactions::{Comparison, Expected};
use crate::protocol::types::Client;

/// The bytes that a comparison or a write takes in a message, in addition to its key and its value.
const OVERHEAD: usize = 40;

/// Conditions and writes on any keys. [`write_atomically`](super::RingClient::write_atomically) makes all the writes at
/// one instant at which all the conditions hold, or else makes none.
///
/// ```no_run
/// use thrifty_p2p::client::{Commit, RingClient, Transaction};
///
/// let store = RingClient::connect(&"localhost:9900".parse()?)?;
/// let draft = store.read(b"draft")?;
/// let mut publish = Transaction::new();
/// publish.if_version(b"draft", draft.version).delete(b"draft");
/// publish.put(b"article", &draft.value.unwrap_or_default());
/// if store.write_atomically(&publish)? != Commit::Written {
///     println!("somebody has changed the draft");
/// }
/// # Ok::<(), thrifty_p2p::error::Error>(())
/// ```
#[derive(Debug, Clone, Default)]
pub struct Transaction {
    comparisons: Vec<Comparison>,
    writes: Vec<wire::Write>,
}

/// The result of a [`Transaction`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Commit {
    /// All writes were made.
    Written,
    /// Nothing was written, because a condition on this key does not hold.
    Differs(Vec<u8>),
}

impl Transaction {
    /// Creates a transaction without conditions and writes.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Requires that `key` has this version. Pass 0 to require that it has no value.
    pub fn if_version(&mut self, key: &[u8], version: i64) -> &mut Transaction {
        self.require(key, Expected::Version(version))
    }

    /// Requires that `key` has this value.
    pub fn if_value(&mut self, key: &[u8], value: &[u8]) -> &mut Transaction {
        self.require(key, Expected::Value(value.to_vec()))
    }

    /// Requires that nobody else has taken `lock` and that it has not been removed, however long this process pauses.
    pub fn if_held(&mut self, lock: &Lock) -> &mut Transaction {
        self.if_value(&lock.name, &lock.value)
    }

    /// Sets `key` to `value`. A transaction may write each key only once.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> &mut Transaction {
        self.write(key, Some(value), None)
    }

    /// Sets `key` to a value that expires after `ttl`.
    pub fn put_expiring(&mut self, key: &[u8], value: &[u8], ttl: Duration) -> &mut Transaction {
        self.write(key, Some(value), Lifetime::of_ttl(ttl))
    }

    /// Deletes `key`.
    pub fn delete(&mut self, key: &[u8]) -> &mut Transaction {
        self.write(key, None, None)
    }

    fn require(&mut self, key: &[u8], expected: Expected) -> &mut Transaction {
        let key = key.into();
        self.comparisons.push(Comparison { key, expected });
        self
    }

    fn write(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        lifetime: Option<Lifetime>,
    ) -> &mut Transaction {
        let (value, ttl) = (value.map(<[u8]>::to_vec), lifetime.map(Lifetime::remaining));
        self.writes.push(wire::Write::new(
            key.to_vec(),
            value,
            None,
            false,
            None,
            None,
            None,
            ttl,
        ));
        self
    }

    /// Yields each key with the value that is sent for it.
    fn pairs(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let written = self.writes.iter();
        let written =
            written.map(|it| (it.key.as_deref().unwrap_or_default(), it.value.as_deref()));
        written.chain(self.comparisons.iter().map(|it| match &it.expected {
            Expected::Version(_) => (&it.key[..], None),
            Expected::Value(value) => (&it.key[..], Some(&value[..])),
        }))
    }
}

/// How a client reaches a node that coordinates a transaction.
pub(super) trait Coordinated {
    /// Makes a call at any node, and repeats it while nodes are unavailable.
    fn at_coordinator<T: Send>(
        &self,
        attempt: impl Fn(&Attempt<'_, T>) -> Result<T, Error> + Sync,
    ) -> Result<T, Error>;

    /// Returns the node that an error names if no particular call has caused it.
    fn any_node(&self) -> Location;
}

/// Runs a function on a connection to the chosen node, perhaps again on a new connection.
pub(super) type Attempt<'a, T> =
    dyn Fn(&dyn Fn(&mut Client) -> thrift::Result<T>) -> Result<T, Error> + 'a;

pub(super) fn write_atomically(
    client: &impl Coordinated,
    transaction: &Transaction,
) -> Result<Commit, Error> {
    check_sizes(transaction.pairs())?;
    let comparisons = Vec::from_iter(transaction.comparisons.iter().map(wire::Comparison::from));
    let (id, is_in_doubt) = (WriteIds::default().next(), AtomicBool::new(false));
    let result = client.at_coordinator(|attempt| {
        let sent = Cell::new(0);
        let result = attempt(&|node| {
            sent.set(sent.get() + 1);
            node.write_atomically(comparisons.clone(), transaction.writes.clone(), id.into())
        });
        // An exception from the node answers the last message, but none before it.
        if sent.get() > usize::from(matches!(result, Err(Error::Remote(..)))) {
            is_in_doubt.store(true, Relaxed);
        }
        result
    });
    match result.map_err(|error| unless_unknown(client, error)) {
        Ok(result) if result.differs == Some(true) => {
            Ok(Commit::Differs(result.key.unwrap_or_default()))
        }
        Ok(_) => Ok(Commit::Written),
        Err(error) if is_in_doubt.into_inner() => {
            Err(error.after_unanswered_attempt(&client.any_node()))
        }
        Err(error) => Err(error),
    }
}

pub(super) fn read_atomically(
    client: &impl Coordinated,
    keys: Vec<Vec<u8>>,
) -> Result<Vec<Versioned>, Error> {
    check_sizes(keys.iter().map(|key| (&key[..], None)))?;
    let results =
        client.at_coordinator(|attempt| attempt(&|node| node.fetch_atomically(keys.clone())));
    let results = results.map_err(|error| unless_unknown(client, error))?;
    Ok(results.into_iter().map(Versioned::from).collect())
}

/// A node closes the connection when it receives an oversized message, which would look like a failure of that node.
fn check_sizes<'a>(pairs: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> Result<(), Error> {
    let mut total = 0;
    for (key, value) in pairs {
        check_size(key, value)?;
        total += key.len() + value.map_or(0, <[u8]>::len) + OVERHEAD;
    }
    if total > MAX_VALUE {
        return Err(Error::Usage(format!(
            "the transaction has {total} bytes, but at most {MAX_VALUE} fit into one call"
        )));
    }
    Ok(())
}

/// Turns the reply of a node that does not know the method into a refusal.
fn unless_unknown(client: &impl Coordinated, error: Error) -> Error {
    if error.is_unknown_method() {
        return Error::Remote(client.any_node(), Feature::Transactions.refusal().into());
    }
    error
}
