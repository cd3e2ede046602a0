//! `FLUSHDB` and `FLUSHALL`, which list the keys and delete them as any client could.
//!
//! The members are not told to delete their own keys. Such a call could arrive after its retry has succeeded, and
//! would then delete what the client has written since.

use std::collections::VecDeque;

use super::definition::Handler::AllKeys;
use super::definition::{Access, Command, command};
use super::operation::Operation;
use super::operation::procedure::{Keys, Survey};
use super::rights::{ADMIN, Requirement};
use crate::auth::{Names, Right};
use crate::base::parallel::parallel_map_for_client;
use crate::base::refusal::StoreError;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::Terms;
use crate::protocol::scan::pages::Priority;
use crate::protocol::transactions::MAX_WRITTEN_KEYS;
use crate::redis::wire::arguments::is_flush_mode;
use crate::redis::wire::reply::{OK, Outcome, Reply, SYNTAX_ERROR};
use crate::store::access::Walk;
use crate::store::store::Store;
use crate::sys::Mutex;

const ADMIN_OR_ALL: Requirement =
    |rights, _| rights.need(Right::Admin).and(rights.need_keys(Names::ALL));

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("flushdb", -1, "[ASYNC|SYNC]", AllKeys(Access::Write, ADMIN_OR_ALL, flush_database)),
    command("flushall", -1, "[ASYNC|SYNC]", AllKeys(Access::Write, ADMIN, flush_all)),
];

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

fn flush_database(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    flush(survey, Some(survey.database), arguments)
}

fn flush_all(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    flush(survey, None, arguments)
}

/// Empties one database, or all. The keys are gone when the reply arrives, even with `ASYNC`.
fn flush(survey: &mut Survey<'_>, database: Option<Database>, arguments: &[&[u8]]) -> Outcome {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX_ERROR);
    }
    let (store, prefix) = (&survey.service.store, database.unwrap_or_default().prefix());
    // The deletions make the members look busy, so a walk that yields would mostly wait for itself.
    let walk = store.walk(&prefix, Priority::Normal)?;
    let flush = Flush {
        walk,
        database,
        listed: VecDeque::new(),
        has_begun: false,
        failure: None,
    };
    match &mut survey.transaction {
        Some(keys) => delete_within(*keys, flush),
        None => delete_at_once(store, flush),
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
