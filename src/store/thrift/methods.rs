//! The Thrift methods of the store. Each decodes its arguments, calls [`Keys`](crate::store::keys::Keys), and encodes
//! the reply.

use std::time::Duration;

use log::debug;
use thrift::{ApplicationError, ApplicationErrorKind};

use super::rights::{check_prefix, check_range, check_read, check_write};
use super::tariffs;
use crate::base::encoding::{decode, encode};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{self as wire, StoreSyncHandler};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::Key;
use crate::protocol::request::{Executed, WriteReply};
use crate::protocol::rights::TO_READ_ALL;
use crate::protocol::scan::pages::PAGE;
use crate::protocol::updates::Update;
use crate::protocol::versions::Entry;
use crate::protocol::wire::{from_update, invalid, refused, to_read_result};
use crate::rpc::call_memory::Tariff;
use crate::rpc::{caller, takeover};
use crate::store::keys::{Attempt, Change, Comparison, Expected, Write, Written};
use crate::store::log_store::LogStore;
use crate::store::node_stats::for_caller;
use crate::sys::Instant;

/// The pause before a `put` is tried again.
const PUT_RETRY: Duration = Duration::from_millis(100);

/// Defines the methods that a store on the log does not have.
macro_rules! unknown {
    ($($method:ident($($argument:ty),*) -> $result:ty;)*) => {$(
        fn $method(&self, $(_: $argument),*) -> thrift::Result<$result> {
            let name = stringify!($method).trim_prefix("handle_");
            let kind = ApplicationErrorKind::UnknownMethod;
            Err(ApplicationError::new(kind, format!("unknown method {name}")).into())
        }
    )*};
}

fn conditional<'a>(key: &'a [u8], change: Change<'a>, version: i64) -> Write<'a> {
    Write {
        if_version: Some(version),
        ..Write::plain(key, change)
    }
}

pub(super) fn expiring<'a>(key: &'a [u8], change: Change<'a>, ttl: i64) -> Write<'a> {
    Write {
        ttl: Some(ttl).filter(|ttl| *ttl != 0),
        ..Write::plain(key, change)
    }
}

/// Returns a write with the condition, the time to live and the id of `terms`. It must not run after `latest`.
pub(super) fn on_terms<'a>(
    key: &'a [u8],
    change: Change<'a>,
    terms: &wire::Write,
    latest: i64,
) -> Write<'a> {
    let deadline = terms.deadline.map_or(latest, |own| own.min(latest));
    Write {
        if_version: terms.if_version,
        attempt: terms
            .id
            .as_ref()
            .and_then(|id| attempt(id, terms.is_retry == Some(true), deadline)),
        ..expiring(key, change, terms.ttl.unwrap_or(0))
    }
}

/// Returns None for an id whose numbers are both 0.
fn attempt(id: &wire::WriteId, is_retry: bool, deadline: i64) -> Option<Attempt> {
    let (origin, number) = (id.origin.unwrap_or(0), id.number.unwrap_or(0));
    ((origin, number) != (0, 0)).then_some(Attempt {
        origin,
        number,
        is_retry,
        deadline,
    })
}

fn decode_write(
    write: &wire::Write,
    update: Option<Update>,
    latest: i64,
) -> thrift::Result<Write<'_>> {
    let change = match (update, write.value.as_deref()) {
        (None, value) => value.map_or(Change::Delete, Change::Put),
        (Some(Update::Increment(amount)), _) => Change::Increment(amount),
        (Some(Update::Touch), _) => Change::Touch,
        (Some(Update::KeepTtl), Some(value)) => Change::KeepTtl(value),
        _ => return Err(invalid("received an update of an unknown kind".into())),
    };
    let missing = || invalid("received a write without a key".into());
    let key = write.key.as_deref().ok_or_else(missing)?;
    Ok(on_terms(key, change, write, latest))
}

fn decode_comparison(comparison: &wire::Comparison) -> thrift::Result<Comparison<'_>> {
    let expected = match (comparison.version, &comparison.value) {
        (Some(version), None) => Some(Expected::Version(version)),
        (None, Some(value)) => Some(Expected::Value(value)),
        _ => None,
    };
    let incomplete = || invalid("a comparison needs a key, and either `version` or `value`".into());
    let parts = comparison.key.as_deref().zip(expected);
    let (key, expected) = parts.ok_or_else(incomplete)?;
    Ok(Comparison { key, expected })
}

fn result_of(written: Written) -> wire::WriteResult {
    written
        .map_or_else(WriteReply::Refused, WriteReply::from)
        .into()
}

impl LogStore {
    pub(super) fn fetch_one(&self, key: &[u8]) -> Result<Option<Entry>, StoreError> {
        check_read(key)?;
        self.memory_for_replies()
            .read_within(|| self.keys.fetch_one(key), tariffs::of_entry)
    }

    /// Reads as many of the first keys as fit into `max_bytes` with their values, and at least one.
    fn fetch_first(
        &self,
        keys: &[Vec<u8>],
        max_bytes: usize,
    ) -> Result<Vec<wire::ReadResult>, StoreError> {
        keys.iter().try_for_each(|key| check_read(key))?;
        let size = |entries: &Vec<Option<Entry>>| entries.iter().map(tariffs::of_entry).sum();
        let entries = self
            .memory_for_replies()
            .read_within(|| self.keys.fetch(keys, max_bytes), size)?;
        Ok(entries.into_iter().map(to_read_result).collect())
    }

    fn memory_for_replies(&self) -> Tariff<'_> {
        tariffs::ordinary(&self.work_memory.requests)
    }

    fn write_one(&self, write: Write<'_>) -> Result<Executed, StoreError> {
        check_write(write.key)?;
        self.keys.write(vec![write])?.swap_remove(0)
    }

    fn write_each(&self, writes: Vec<Write<'_>>) -> Result<Vec<wire::WriteResult>, StoreError> {
        // Clients send no writes to read the clock.
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self
            .keys
            .write(writes)?
            .into_iter()
            .map(result_of)
            .collect())
    }

    /// Makes a client's writes if it may make all of them.
    fn write_all(&self, writes: Vec<Write<'_>>) -> Result<Vec<wire::WriteResult>, StoreError> {
        writes.iter().try_for_each(|it| check_write(it.key))?;
        self.write_each(writes)
    }

    /// Refuses each write by itself, because a client combines the writes of unrelated threads in one call.
    pub(super) fn write_apart(
        &self,
        mut writes: Vec<Write<'_>>,
    ) -> Result<wire::PrimaryReply, StoreError> {
        let mut refusals = Vec::with_capacity(writes.len());
        let check = |write: &Write<'_>| {
            let checked = check_write(write.key).and_then(|()| self.keys.check_one(write));
            checked.map_err(|error| self.keys.refusal(write, error))
        };
        writes.retain(|write| refusals.push_mut(check(write).err()).is_none());
        let mut results = self.write_each(writes)?.into_iter();
        let result = |refusal: Option<StoreError>| {
            refusal
                .map(|it| result_of(Err(it)))
                .or_else(|| results.next())
        };
        let results: Vec<_> = refusals.into_iter().map_while(result).collect();
        Ok(wire::PrimaryReply::new(results, self.node.time()))
    }

    fn decode_writes<'a>(&self, writes: &'a [wire::Write]) -> thrift::Result<Vec<Write<'a>>> {
        let latest = self.keys.latest_deadline();
        writes
            .iter()
            .map(|it| decode_write(it, None, latest))
            .collect()
    }

    /// Decodes updates, and passes them to `write`.
    fn with_updates<T>(
        &self,
        updates: Vec<wire::Update>,
        write: fn(&Self, Vec<Write<'_>>) -> Result<T, StoreError>,
    ) -> thrift::Result<T> {
        let updates: Result<Vec<_>, _> = updates.into_iter().map(from_update).collect();
        let (updates, latest) = (updates.map_err(invalid)?, self.keys.latest_deadline());
        let writes = updates
            .iter()
            .map(|(write, update)| decode_write(write, *update, latest));
        Ok(write(self, writes.collect::<Result<_, _>>()?)?)
    }
}

impl StoreSyncHandler for LogStore {
    fn handle_get(&self, key: Vec<u8>) -> thrift::Result<Vec<u8>> {
        // The `get` of 2009 declares no exception, so a refusal is sent as an application exception.
        let entry = self.fetch_one(&key).map_err(String::from)?;
        let value = entry.and_then(|entry| entry.value);
        Ok(value.map_or_else(Vec::new, |value| value.to_vec()))
    }

    fn handle_put(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<()> {
        let write = Write::plain(&key, Change::Put(&value));
        check_write(&key)
            .and_then(|()| self.keys.check_one(&write))
            .map_err(String::from)?;
        debug!("received {}", Key::new(&key));
        // The sender never learns of a refusal, and a legacy node has deleted its copy.
        let deadline = Instant::now() + tariffs::PUT_WAIT;
        loop {
            let write = || {
                self.write_one(Write::plain(&key, Change::Put(&value)))
                    .map(drop)
            };
            let result = self.legacy.take_put(&key, &value).unwrap_or_else(write);
            let may_work_later = result
                .as_ref()
                .is_err_and(|e| e.kind() == RefusalKind::Unavailable);
            if !may_work_later || Instant::now() >= deadline || self.log.stopped.wait_for(PUT_RETRY)
            {
                return Ok(result.map_err(String::from)?);
            }
        }
    }

    fn handle_write(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<i64> {
        let write = Write::plain(&key, Change::Put(&value));
        Ok(self.write_one(write)?.outcome.version)
    }

    fn handle_fetch(&self, key: Vec<u8>) -> thrift::Result<wire::ReadResult> {
        Ok(to_read_result(self.fetch_one(&key)?))
    }

    fn handle_unset(&self, key: Vec<u8>) -> thrift::Result<bool> {
        Ok(self
            .write_one(Write::plain(&key, Change::Delete))?
            .outcome
            .existed)
    }

    fn handle_write_if(
        &self,
        key: Vec<u8>,
        value: Vec<u8>,
        version: i64,
    ) -> thrift::Result<wire::WriteResult> {
        let write = conditional(&key, Change::Put(&value), version);
        Ok(WriteReply::from(self.write_one(write)?).into())
    }

    fn handle_unset_if(&self, key: Vec<u8>, version: i64) -> thrift::Result<wire::WriteResult> {
        let write = conditional(&key, Change::Delete, version);
        Ok(WriteReply::from(self.write_one(write)?).into())
    }

    fn handle_increment(&self, key: Vec<u8>, amount: i64, ttl: i64) -> thrift::Result<i64> {
        let write = expiring(&key, Change::Increment(amount), ttl);
        Ok(self.write_one(write)?.sum()?)
    }

    fn handle_touch(&self, key: Vec<u8>, ttl: i64) -> thrift::Result<bool> {
        let write = expiring(&key, Change::Touch, ttl);
        Ok(self.write_one(write)?.outcome.existed)
    }

    fn handle_write_keeping_ttl(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<i64> {
        let write = Write::plain(&key, Change::KeepTtl(&value));
        Ok(self.write_one(write)?.outcome.version)
    }

    fn handle_write_many(
        &self,
        writes: Vec<wire::Write>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        Ok(self.write_all(self.decode_writes(&writes)?)?)
    }

    fn handle_update_many(
        &self,
        updates: Vec<wire::Update>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        self.with_updates(updates, Self::write_all)
    }

    fn handle_write_as_primary(
        &self,
        writes: Vec<wire::Write>,
        _generation: i64,
    ) -> thrift::Result<wire::PrimaryReply> {
        Ok(self.write_apart(self.decode_writes(&writes)?)?)
    }

    fn handle_update_as_primary(
        &self,
        updates: Vec<wire::Update>,
        _generation: i64,
    ) -> thrift::Result<wire::PrimaryReply> {
        self.with_updates(updates, Self::write_apart)
    }

    fn handle_fetch_many(&self, keys: Vec<Vec<u8>>) -> thrift::Result<Vec<wire::ReadResult>> {
        Ok(self.fetch_first(&keys, PAGE)?)
    }

    fn handle_fetch_atomically(&self, keys: Vec<Vec<u8>>) -> thrift::Result<Vec<wire::ReadResult>> {
        let results = self.fetch_first(&keys, MAX_VALUE)?;
        if results.len() < keys.len() {
            let reason = "the values do not fit into one message; read fewer keys at a time";
            return Err(RefusalKind::OverLimit.because(reason).into());
        }
        Ok(results)
    }

    fn handle_write_atomically(
        &self,
        comparisons: Vec<wire::Comparison>,
        writes: Vec<wire::Write>,
        id: wire::WriteId,
    ) -> thrift::Result<wire::TransactionResult> {
        let comparisons = comparisons.iter().map(decode_comparison);
        let mut comparisons: Vec<Comparison<'_>> = comparisons.collect::<Result<_, _>>()?;
        comparisons.iter().try_for_each(|it| check_read(it.key))?;
        let (mut writes, latest) = (self.decode_writes(&writes)?, self.keys.latest_deadline());
        for write in &mut writes {
            check_write(write.key)?;
            write.attempt = None;
            if let Some(version) = write.if_version.take() {
                let (key, expected) = (write.key, Expected::Version(version));
                comparisons.push(Comparison { key, expected });
            }
        }
        // This node may have been paused for longer than the receipt of a later attempt is kept.
        if caller::may_have_left() && attempt(&id, false, latest).is_some() {
            return Err(refused("the caller has closed its connection"));
        }
        let keys = Vec::from_iter(comparisons.iter().map(|it| it.key));
        let differing = self
            .keys
            .transact(comparisons, writes, attempt(&id, false, latest))?;
        let key = differing.and_then(|position| Some(keys.get(position)?.to_vec()));
        Ok(wire::TransactionResult::new(differing.is_some(), key))
    }

    fn handle_topology(&self) -> thrift::Result<wire::Topology> {
        Ok(self.topology()?)
    }

    fn handle_stats(&self, count_primary: bool) -> thrift::Result<wire::NodeStats> {
        for_caller(count_primary, || self.stats(count_primary))
    }

    fn handle_held_copy(&self, key: Vec<u8>) -> thrift::Result<wire::HeldCopy> {
        check_read(&key).map_err(String::from)?;
        Ok(self.held_copy(&key))
    }

    fn handle_retire(&self) -> thrift::Result<()> {
        let refusal =
            |why| RefusalKind::Unavailable.because(format!("this node cannot retire: {why}"));
        Ok(self.consensus.retire().map_err(refusal)?)
    }

    fn handle_report(&self, report: wire::Report) -> thrift::Result<wire::Report> {
        let refusal = |why| RefusalKind::Unavailable.because(why);
        Ok(self.consensus.on_request(report).map_err(refusal)?)
    }

    fn handle_open_link(&self) -> thrift::Result<()> {
        let log = self.log.clone();
        takeover::request(move |stream| log.accept(stream));
        Ok(())
    }

    fn handle_ask(&self, question: Vec<u8>) -> thrift::Result<Vec<u8>> {
        let question = decode(&question).map_err(|e| invalid(e.to_string()))?;
        Ok(encode(
            &self
                .log
                .holders
                .answers
                .answer(question, || self.log.end())?,
        ))
    }

    fn handle_claim_address(&self, network: String, store: wire::NodeStats) -> thrift::Result<()> {
        self.rivals.on_address_claimed(&network, &store);
        Ok(())
    }

    fn handle_list_keys(
        &self,
        prefix: Vec<u8>,
        cursor: Vec<u8>,
        limit: i32,
    ) -> thrift::Result<wire::KeyPage> {
        check_prefix(&prefix)?;
        let list = || self.lister.list_keys(&prefix, &cursor, limit);
        Ok(self
            .memory_for_replies()
            .read_within(list, |page| tariffs::of_page(&page.keys))?)
    }

    fn handle_list_pairs(
        &self,
        range: wire::KeyRange,
        has_all_databases: bool,
    ) -> thrift::Result<wire::PairPage> {
        check_range(&range, has_all_databases)?;
        let size =
            |page: &wire::KeyPage| tariffs::of_page(&page.keys) + tariffs::of_values(&page.keys);
        Ok(self.lister.list_pairs(range, has_all_databases, |read| {
            self.memory_for_replies().read_within(read, size)
        })?)
    }

    fn handle_wait_for_change(
        &self,
        key: Vec<u8>,
        version: i64,
        timeout: i32,
    ) -> thrift::Result<wire::ReadResult> {
        check_read(&key)?;
        let wait = || self.watches.wait_for_change(&key, version, timeout);
        Ok(to_read_result(
            self.memory_for_replies()
                .read_within(wait, tariffs::of_entry)?,
        ))
    }

    fn handle_wait_for_prefix(
        &self,
        prefix: Vec<u8>,
        cursor: Vec<u8>,
        timeout: i32,
    ) -> thrift::Result<wire::ChangedKeys> {
        check_prefix(&prefix)?;
        Ok(self.watches.wait_for_prefix(&prefix, &cursor, timeout)?)
    }

    fn handle_wait_for_lock(
        &self,
        key: Vec<u8>,
        waited: i64,
        timeout: i32,
        is_forwarded: bool,
    ) -> thrift::Result<bool> {
        check_write(&key)?;
        Ok(self
            .watches
            .wait_for_lock(&key, waited, timeout, is_forwarded)?)
    }

    fn handle_scan(
        &self,
        placement_id: i64,
        cursor: wire::Cursor,
        range: wire::KeyRange,
        with_values: bool,
    ) -> thrift::Result<wire::ScannedKeys> {
        check_range(&range, true)?;
        let cursor = cursor.try_into().map_err(invalid)?;
        let scan = || match range.is_local {
            Some(true) => Ok(self
                .keys
                .scan_local(&cursor, &range, with_values, MAX_VALUE)?),
            _ => self
                .keys
                .scan(placement_id as u64, &cursor, &range, with_values),
        };
        self.memory_for_replies()
            .read_within(scan, |page| tariffs::of_values(&page.keys))
    }

    fn handle_scan_sorted(
        &self,
        placement_id: i64,
        range: wire::KeyRange,
        limit: i32,
        with_values: bool,
    ) -> thrift::Result<wire::SortedKeys> {
        check_range(&range, false)?;
        let scan = || {
            self.keys
                .scan_sorted(placement_id as u64, &range, limit, with_values)
        };
        self.memory_for_replies()
            .read_within(scan, |page| tariffs::of_values(&page.keys))
    }

    fn handle_take_snapshot(
        &self,
        placement_id: i64,
        id: i64,
        step: wire::SnapshotStep,
    ) -> thrift::Result<()> {
        caller::check("a snapshot", TO_READ_ALL)?;
        self.keys.take_snapshot(placement_id as u64, id, step)
    }

    fn handle_fetch_link(&self, key: Vec<u8>) -> thrift::Result<wire::ReadResult> {
        check_read(&key)?;
        let size = |entry: &Option<Entry>| {
            tariffs::of_entry(entry).min(2 * entry.as_ref().map_or(0, Entry::value_len))
        };
        Ok(to_read_result(
            self.memory_for_replies()
                .read_within(|| self.keys.fetch_link(&key), size)?,
        ))
    }

    fn handle_read_piece(
        &self,
        key: Vec<u8>,
        id: Vec<u8>,
        first: i32,
        _max_bytes: i32,
    ) -> thrift::Result<Vec<u8>> {
        Ok(self.read_piece(&key, &id, first)?)
    }

    fn handle_write_piece(
        &self,
        key: Vec<u8>,
        link: Vec<u8>,
        first: i32,
        records: Vec<u8>,
    ) -> thrift::Result<()> {
        Ok(self.write_piece(&key, &link, first, &records)?)
    }

    fn handle_write_link(&self, write: wire::Write) -> thrift::Result<wire::WriteResult> {
        let write = decode_write(&write, None, self.keys.latest_deadline())?;
        Ok(result_of(self.write_link(write)?))
    }

    /// The log keeps nothing for absent directories.
    fn handle_forget_directories(&self) -> thrift::Result<()> {
        Ok(())
    }

    unknown! {
        handle_replicate(wire::NodeId, Vec<wire::Copy>, i64, i64) -> wire::ReplicateResult;
        handle_wait_until_finished(i64, i64) -> bool;
        handle_recall_writes(Vec<wire::WriteId>) -> Vec<wire::WriteResult>;
        handle_fetch_as_owner(Vec<Vec<u8>>, i64) -> Vec<wire::ReadResult>;
        handle_read_chunk(Vec<u8>, Vec<u8>, i32, i32, bool) -> Vec<u8>;
        handle_wait_as_owner(Vec<u8>, i64, i32) -> wire::ReadResult;
        handle_wait_for_commits(Vec<u8>, i64, i64) -> wire::CommittedKeys;
        handle_rebalance_status(wire::RebalanceStatus, bool) -> wire::StatusReply;
        handle_pull(wire::Pull) -> wire::Page;
        handle_pull_writes(wire::Pull, i64) -> wire::RecentWrites;
        handle_count_keys(i64) -> Vec<wire::KeyCount>;
        handle_scan_from(i64, i32, Vec<u8>, Vec<u8>, i32) -> wire::RingKeys;
        handle_take_turn(Vec<u8>, wire::WriteId, i32, bool) -> wire::ReadResult;
        handle_end_turn(Vec<u8>, wire::WriteId) -> ();
        handle_take_turns(Vec<Vec<u8>>, wire::WriteId, i32, bool) -> ();
        handle_end_turns(Vec<Vec<u8>>, wire::WriteId) -> ();
        handle_deliver(i64, i64, i64, Vec<wire::BusMessage>) -> Vec<wire::BusAnswer>;
        handle_finish_writes(i64) -> wire::FinishedWrites;
        handle_clear_tombstones(i64, Vec<i64>) -> ();
        handle_vet(i64, wire::TermId, Vec<wire::KeyValue>) -> Vec<i32>;
        handle_evict(wire::NodeId, i64) -> i32;
        handle_idle_times(Vec<Vec<u8>>) -> Vec<i64>;
        handle_mark_committed(wire::NodeId, i64) -> ();
    }
}
