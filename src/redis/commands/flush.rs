//! `FLUSHDB` and `FLUSHALL`, which list the keys and delete them as any client could.
//!
//! The members are not told to delete their own keys. Such a call could arrive after its retry has succeeded, and
//! would then delete what the client has written since.

use std::collections::VecDeque;

use super::definition::Handler::AllKeys;
use super::definition::{Access, Command, command};
use super::rights::{ADMIN, Requirement};
use crate::auth::{Names, Right};
use crate::base::parallel::parallel_map_for_client;
use crate::base::refusal::StoreError;
use crate::protocol::databases::Database;
use crate::protocol::request::Terms;
use crate::protocol::scan::pages::Priority;
use crate::redis::state::client::Client;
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

fn flush_database(client: &Client, arguments: &[&[u8]]) -> Outcome {
    flush(&client.service.store, Some(client.database), arguments)
}

fn flush_all(client: &Client, arguments: &[&[u8]]) -> Outcome {
    flush(&client.service.store, None, arguments)
}

/// Empties one database, or all. The keys are gone when the reply arrives, even with `ASYNC`.
fn flush(store: &Store, database: Option<Database>, arguments: &[&[u8]]) -> Outcome {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX_ERROR);
    }
    let prefix = database.unwrap_or_default().prefix();
    // The deletions make the members look busy, so a walk that yields would mostly wait for itself.
    let walk = store.walk(&prefix, Priority::Normal)?;
    // The lock is held while keys are listed, but only the threads of this flush take it.
    let flush = Mutex::new(Flush {
        walk,
        database,
        listed: VecDeque::new(),
        has_begun: false,
        failure: None,
    });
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
