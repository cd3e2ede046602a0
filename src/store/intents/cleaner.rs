//! `Cleaner`: removes the intents and commit records that rounds have left behind, for the keys whose first replica is
//! this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::resolver::{Held, OVERDUE, READ_AT_ONCE, Resolver};
use crate::base::refusal::StoreError;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::transactions::{Intent, Record, RecordId, Round};
use crate::protocol::types::call_deadline;
use crate::store::cluster::view::View;
use crate::store::rebalance::ReadRoute;
use crate::store::replica_reads::Purpose;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// The age at which an intent is removed although nobody waits for it. Its round has timed out by then.
const INTENT_LIFE: Duration = Duration::from_secs(15);

/// The age at which a commit record is deleted. Its coordinator has stopped using it by then.
pub(crate) const RECORD_LIFE: Duration = Duration::from_secs(30);

/// How long the cleaning of one round may take, so that an unreachable key leaves time for the other rounds.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// Shared between threads.
pub(crate) struct Cleaner {
    view: Arc<View>,
    storage: Arc<Storage>,
    resolver: Arc<Resolver>,
    /// For the records that are due, how many of their keys are known to hold no intent. Reading all keys of a large
    /// round can take several passes. The lock is held only briefly.
    cleared: Mutex<BTreeMap<Round, usize>>,
}

impl Cleaner {
    pub fn new(view: &Arc<View>, storage: &Arc<Storage>, resolver: &Arc<Resolver>) -> Cleaner {
        Cleaner {
            view: view.clone(),
            storage: storage.clone(),
            resolver: resolver.clone(),
            cleared: Mutex::default(),
        }
    }

    /// Removes what is due. Blocks for about ten seconds at most.
    pub fn clean(&self) {
        if self.storage.table.internal.len() == 0 && self.storage.awaited.is_empty() {
            return;
        }
        let deadline = call_deadline();
        let awaited = Vec::from_iter(self.storage.awaited.take());
        log_failure(self.free_awaited(&awaited, deadline));

        let (mut intents, mut records) = (Vec::new(), Vec::new());
        let keys = self.storage.table.internal.keys();
        let is_stored = |round: &Round| keys.binary_search(&round.record.key()).is_ok();
        self.cleared.lock().retain(|round, _| is_stored(round));
        for key in keys.iter().map(|key| Key::new(key)) {
            if self.view.read_route(key) != ReadRoute::Local {
                continue;
            }
            let Some(entry) = self.storage.table.read(key) else {
                continue;
            };
            if let Some(id) = RecordId::of(key.bytes) {
                if self.resolver.is_abandoned(id, entry.version, RECORD_LIFE) {
                    records.push(id);
                }
            } else if let Some(held) = Held::of(key, Some(&entry))
                && self.resolver.is_older(&held, INTENT_LIFE)
            {
                intents.push(held);
            }
        }
        self.end_each_round(intents, Duration::ZERO, deadline);
        // The records come last, because they wait for the intents.
        for id in records
            .into_iter()
            .take_while(|_| Instant::now() < deadline)
        {
            log_failure(self.remove_record(id, share_of(deadline)));
        }
    }

    /// Ends the rounds whose intents have kept writes of `keys` waiting.
    fn free_awaited(&self, keys: &[KeyBytes], deadline: Instant) -> Result<(), StoreError> {
        let keys = Vec::from_iter(keys.iter().map(|key| Key::new(key)));
        let mut intents = Vec::new();
        let read = self
            .resolver
            .read_each(&keys, Purpose::Value, deadline, |nth, entry| {
                intents.extend(Held::of(keys[nth], entry.as_ref()));
            });
        intents.retain(|held| self.resolver.is_older(held, OVERDUE / 10));
        self.end_each_round(intents, OVERDUE, deadline);
        read
    }

    /// Ends the rounds one by one, so that a record which cannot be read holds up only its own intents.
    fn end_each_round(&self, mut intents: Vec<Held<'_>>, patience: Duration, deadline: Instant) {
        intents.sort_by_key(|held| held.round);
        for of_round in intents.chunk_by(|one, next| one.round == next.round) {
            log_failure(
                self.resolver
                    .end(of_round, patience, share_of(deadline))
                    .map(drop),
            );
        }
    }

    /// Deletes a commit record, unless an intent still needs it to prove a commit. The first replica of that intent
    /// releases it.
    fn remove_record(&self, id: RecordId, deadline: Instant) -> Result<(), StoreError> {
        let entry = self
            .resolver
            .read(Key::new(&id.key()), deadline)?
            .unwrap_or_default();
        let Some(value) = &entry.value else {
            return Ok(());
        };
        let Record { number, keys } = Record::decode(value).unwrap_or_default();
        let round = Round { record: id, number };
        let mut cleared = self.cleared.lock().get(&round).copied().unwrap_or(0);
        let (mut is_needed, mut read) = (false, Ok(()));
        while cleared < keys.len() && !is_needed && read.is_ok() {
            let part = keys[cleared..].iter().take(READ_AT_ONCE);
            let part = Vec::from_iter(part.map(|key| Key::new(key)));
            read = self
                .resolver
                .read_each(&part, Purpose::Value, deadline, |_, entry| {
                    is_needed |= Intent::of(entry.as_ref()).is_some_and(|it| it.round == round);
                    // Mutation: `!is_needed` → `true` fails `record_is_not_used_again`.
                    cleared += usize::from(!is_needed);
                });
        }
        self.cleared.lock().insert(round, cleared);
        if cleared < keys.len() {
            return read;
        }
        self.resolver.delete_record(id, entry.version, deadline)
    }
}

fn share_of(deadline: Instant) -> Instant {
    deadline.min(Instant::now() + ROUND_TIMEOUT)
}

fn log_failure(result: Result<(), StoreError>) {
    if let Err(why) = result {
        debug!("cannot clean up after a transaction yet: {why}");
    }
}
