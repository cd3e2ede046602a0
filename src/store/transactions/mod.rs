//! Transactions: reads and writes of several keys that take effect at one instant, on any number of nodes.
//!
//! A transaction consists of ordinary reads and conditional writes, so replication knows nothing of it. The node that
//! the client has called is its *coordinator*. It reads the keys, works out the writes, and then runs a *round*:
//!
//! ```text
//! coordinator                       primaries of the keys          primary of the commit record
//!   |-- 1. lock the written keys ------>|  store intents                  |
//!   |-- 2. read all keys again -------->|                                 |
//!   |-- 3. write the round's number ------------------------------------->|  the round has committed
//!   |-- 4. release the written keys --->|  store the new values           |
//! ```
//!
//! 1. **Lock.** An [intent](crate::protocol::transactions) replaces each written key, on condition that the key is as
//!    it was read. It holds the old and the new value, and names the round. If a lock fails, the round releases the
//!    others with their old values. It never waits while it holds intents, so rounds cannot deadlock.
//! 2. **Validate.** The keys that were only read must be unchanged. The written keys must still hold their intents,
//!    because in a failover a plain write can replace an entry that its primary has never seen.
//! 3. **Decide.** A conditional write stores the round's number in a *commit record*. That is a hidden key, which the
//!    coordinator uses for one round after another.
//! 4. **Release.** Each intent is replaced by its new value. The record is used again only if all of them are gone.
//!
//! The round takes effect between steps 1 and 2. At that instant every key is as it was read, and from then on nobody
//! can read a written key until it has its new value. A transaction that writes nothing takes only step 2.
//!
//! Other nodes [end a round](super::intents) whose coordinator is too slow or gone. Their abort competes with step 3
//! for the commit record, so timeouts affect only progress.
//!
//! - `transaction` repeats rounds until one succeeds, and takes turns for busy keys.
//! - `round` takes the four steps.
//! - `records` keeps the commit records that are not in use.
//! - `calls` implements the two Thrift methods.

mod calls;
mod records;
mod round;
mod transaction;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use self::records::Records;
pub(crate) use self::round::Seen;
use self::transaction::BusyKeys;
pub(crate) use self::transaction::{Outcome, Transaction};
use super::client_reads::fetch::Fetcher;
use super::client_reads::turn_taker::TurnTaker;
use super::cluster::view::View;
use super::intents::resolver::Resolver;
use super::storage::Storage;
use super::writing::writer::Writer;

/// Runs the transactions of this node's clients. Shared between threads.
pub(crate) struct Transactions {
    view: Arc<View>,
    storage: Arc<Storage>,
    writer: Arc<Writer>,
    resolver: Arc<Resolver>,
    fetcher: Arc<Fetcher>,
    turn_taker: Arc<TurnTaker>,
    records: Records,
    busy_keys: BusyKeys,
    /// The number of rounds that have committed writes, and the number of rounds that had to be repeated.
    pub commits: AtomicU64,
    pub conflicts: AtomicU64,
}

impl Transactions {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        writer: &Arc<Writer>,
        resolver: &Arc<Resolver>,
        fetcher: &Arc<Fetcher>,
        turn_taker: &Arc<TurnTaker>,
    ) -> Transactions {
        Transactions {
            view: view.clone(),
            storage: storage.clone(),
            writer: writer.clone(),
            resolver: resolver.clone(),
            fetcher: fetcher.clone(),
            turn_taker: turn_taker.clone(),
            records: Records::new(view, writer),
            busy_keys: BusyKeys::default(),
            commits: AtomicU64::default(),
            conflicts: AtomicU64::default(),
        }
    }

    /// Deletes the commit records that are not in use, because this node is about to exit.
    pub fn delete_records(&self) {
        self.records.delete_idle();
    }
}
