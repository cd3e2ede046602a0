//! Lists, counts and deletes the keys of a store that replicates each key by itself.
//!
//! A flush lists the keys and deletes them as any client could. The members are not told to delete their own keys.
//! Such a call could arrive after its retry has succeeded, and would then delete what the client has written since.

use std::collections::VecDeque;
use std::slice;

use crate::base::budget::{Reservation, Use};
use crate::base::parallel::parallel_map_for_client;
use crate::base::refusal::StoreError;
use crate::diststore::BusTopic;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::Terms;
use crate::protocol::scan::pages::Priority;
use crate::protocol::transactions::MAX_WRITTEN_KEYS;
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::keyspace::PAGE_BYTES;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::procedure::{Catalog, KeyList, Keys, RingPage};
use crate::redis::engine::ValueLimits;
use crate::redis::pubsub::broadcast;
use crate::redis::wire::reply::{OK, Outcome, Reply};
use crate::store::access::{Found, OPERATION_TIMEOUT, Purpose, Walk};
use crate::store::store::Store;
use crate::sys::{Instant, Mutex};

/// `SCAN` with `TYPE` reads this many keys at a time.
const TYPED_KEYS: usize = 128;

impl Catalog for Store {
    fn walk(
        &self,
        prefix: &[u8],
        priority: Priority,
        visit: &mut dyn FnMut(KeyList) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        let mut walk = Store::walk(self, prefix, priority)?;
        while let Some(part) = walk.next_part()? {
            visit(part.into_iter().map(|listed| listed.key).collect())?;
        }
        Ok(())
    }

    fn list_if_few(&self, prefix: &[u8], limit: usize) -> Result<Option<KeyList>, Reply> {
        let page = self.list_sorted(prefix, b"", limit as i32)?;
        let keys = page.keys.into_iter().map(|listed| listed.key);
        Ok(page.cursor.is_none().then(|| keys.collect()))
    }

    fn list_from(&self, first: Key<'_>, prefix: &[u8], limit: usize) -> Result<RingPage, Reply> {
        let page = Store::list_from(self, first, prefix, limit)?;
        let (keys, next) = (page.keys, page.next_key);
        Ok(RingPage { keys, next })
    }

    fn of_type(
        &self,
        keys: KeyList,
        wanted: &str,
        mut memory: Reservation,
    ) -> Result<KeyList, Reply> {
        let (store, mut matching) = (self, Vec::new());
        let keys = Vec::from_iter(keys.iter().map(|key| KeyBytes::from(&key[..])));
        let mut reads = VecDeque::from_iter(keys.chunks(TYPED_KEYS));
        while let Some(keys) = reads.pop_front() {
            let is_alone = keys.len() == 1;
            let has_room = move |length| is_alone || length <= PAGE_BYTES / TYPED_KEYS;
            let found = store.read_some(
                keys,
                Purpose::Value,
                has_room,
                Instant::now() + OPERATION_TIMEOUT,
            )?;
            for (key, found) in keys.iter().zip(found) {
                match found {
                    Found::Entry(entry) => {
                        if KeyState::new(entry, store.date(), ValueLimits::of(store)).type_name()
                            == wanted
                        {
                            matching.push(key.to_vec());
                        }
                    }
                    Found::Dropped(length) => {
                        memory.cover(length.max(memory.bytes()), Use::Buffer)?;
                        reads.push_back(slice::from_ref(key));
                    }
                }
            }
        }
        Ok(matching)
    }

    fn count(&self, database: Database) -> Result<i64, Reply> {
        Ok(self.count_keys(Instant::now() + OPERATION_TIMEOUT)?[database.number()].keys)
    }

    /// Asks all members, because each replica serves reads by itself, and because reading the key would end its idle
    /// time.
    fn idle_time(&self, key: &[u8]) -> Outcome {
        let answers = broadcast::ask(&self.bus, BusTopic::IDLE_TIME, key)?;
        if let Some(seconds) = answers.iter().filter_map(|answer| answer.count).min() {
            return Ok(Reply::Integer(seconds));
        }
        // The replicas may be nodes that have no Redis port.
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        Ok(match self.read(key, Purpose::Value, deadline)? {
            Some(entry) if !entry.is_tombstone() => Reply::Integer(0),
            _ => Reply::Nil,
        })
    }

    fn flush(&self, database: Option<Database>, transaction: Option<&mut dyn Keys>) -> Outcome {
        let prefix = database.unwrap_or_default().prefix();
        // The deletions make the members look busy, so a walk that yields would mostly wait for itself.
        let flush = Flush {
            walk: Store::walk(self, &prefix, Priority::Normal)?,
            database,
            listed: VecDeque::new(),
            has_begun: false,
            failure: None,
        };
        match transaction {
            Some(keys) => delete_within(keys, flush),
            None => delete_at_once(self, flush),
        }
    }
}

/// This many batches of deletions are on their way at once, so that no node or disk waits for the next batch.
const PARALLEL: usize = 8;
const BATCH: usize = 1024;

/// What the threads of one flush share.
struct Flush<'a> {
    walk: Walk<'a>,
    database: Option<Database>,
    listed: VecDeque<Vec<u8>>,
    has_begun: bool,
    failure: Option<StoreError>,
}

impl Flush<'_> {
    /// Returns the next keys to delete, or None at the end or after a failure. Blocks while it lists more keys.
    fn next_batch(&mut self) -> Option<Vec<Vec<u8>>> {
        while self.failure.is_none() && self.listed.is_empty() {
            match self.walk.next_part() {
                Ok(Some(part)) => {
                    let keys = part.into_iter().map(|listed| listed.key);
                    self.listed.extend(keys.filter(|key| {
                        self.database.is_none() || Database::of(key) == self.database
                    }));
                }
                Ok(None) => break,
                Err(error) => self.failure = Some(error),
            }
        }
        if self.failure.is_some() || self.listed.is_empty() {
            return None;
        }
        self.has_begun = true;
        Some(self.listed.drain(..self.listed.len().min(BATCH)).collect())
    }
}

/// Adds the deletions to a script or a transaction.
fn delete_within(keys: &mut dyn Keys, mut flush: Flush<'_>) -> Outcome {
    let mut listed = Vec::from_iter(keys.changes().into_iter().map(|change| change.key));
    listed.retain(|key| flush.database.is_none() || Database::of(key) == flush.database);
    while let Some(batch) = flush.next_batch() {
        listed.extend(batch.into_iter().map(KeyBytes::from));
        if listed.len() > MAX_WRITTEN_KEYS {
            let message =
                format!("a script or a transaction can flush at most {MAX_WRITTEN_KEYS} keys");
            return Err(Reply::refused(Refusal::OverLimit, message));
        }
    }
    if let Some(failure) = flush.failure {
        return Err(failure.into());
    }
    keys.expect(listed.clone());
    for key in listed {
        keys.apply(&key, &Operation::Delete)?;
    }
    Ok(OK)
}

fn delete_at_once(store: &Store, flush: Flush<'_>) -> Outcome {
    // The lock is held while keys are listed, but only the threads of this flush take it.
    let flush = Mutex::new(flush);
    let next_batch = || flush.lock().next_batch();
    let ended = parallel_map_for_client(&[(); PARALLEL], PARALLEL, |()| {
        while let Some(batch) = next_batch() {
            let deletions = batch
                .iter()
                .map(|key| store.request(key, None, Terms::write(None)));
            if let Some(error) = store
                .write_all(deletions.collect())
                .into_iter()
                .find_map(Result::err)
            {
                flush.lock().failure.get_or_insert(error);
            }
        }
    });
    assert_eq!(
        ended.len(),
        PARALLEL,
        "a thread that panics leaves keys behind"
    );
    let mut flush = flush.lock();
    match flush.failure.take().map(Reply::from) {
        None => Ok(OK),
        Some(Reply::Error(why, refusal)) if flush.has_begun => Err(Reply::Error(
            format!("PARTIAL some keys may not have been deleted: {why}").into(),
            refusal,
        )),
        Some(error) => Err(error),
    }
}
