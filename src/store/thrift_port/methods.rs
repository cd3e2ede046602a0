//! The store's Thrift methods. Each one decodes and checks its arguments, calls one component, and encodes the reply.

use std::time::Duration;

use log::debug;

use super::StoreHandler;
use super::fast_path::fetch_within;
use super::large_calls;
use super::monitoring::node_stats;
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind, StoreError};
use crate::diststore::{self as wire, StoreSyncHandler};
use crate::protocol::collections::{Collection, display};
use crate::protocol::features::FEATURE_LEVEL;
use crate::protocol::lifetime::Lifetime;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::request::{Condition, WriteId, WriteReply, WriteRequest};
use crate::protocol::rights::TO_READ_ALL;
use crate::protocol::transactions::{Comparison, Expected, Intent};
use crate::protocol::types::{call_deadline, ttl_of};
use crate::protocol::versions::Value;
use crate::protocol::wire::{
    NOT_AN_OWNER, from_update, invalid, members, refused, take_attachment, to_read_result,
    to_requests,
};
use crate::rpc::call_memory::Tariff;
use crate::rpc::caller;
use crate::store::client_reads::flat::{read_flat, read_one_flat};
use crate::store::large_values::Term;
use crate::store::node_stats::for_caller;
use crate::store::peer_wire::decode_replicated;
use crate::store::rebalance::Pull;
use crate::store::storage::key_log::Place;
use crate::store::thrift::rights::{
    check_prefix, check_range, check_read, check_request, check_write,
};
use crate::store::thrift::tariffs;
use crate::store::writing::turns::Turn;
use crate::sys::Instant;

/// How long a primary keeps a caller waiting for a pending write to commit. It is shorter than the reply timeout in
/// `PEER_TIMEOUTS`, so that the answer "still pending" arrives in time.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a `get` may take while the cluster has legacy nodes. A legacy node serves no other calls while it
/// waits for a forwarded `get`, so a long wait would make it look dead.
const LEGACY_GET_TIMEOUT: Duration = Duration::from_millis(1_500);

impl StoreHandler {
    fn tariff(&self) -> Tariff<'_> {
        tariffs::ordinary(&self.work_memory.requests)
    }

    /// Decodes incoming writes and sets their deadlines.
    fn requests(&self, writes: Vec<wire::Write>) -> thrift::Result<Vec<WriteRequest>> {
        to_requests(writes, call_deadline(), self.view.started, &self.writer.ids).map_err(invalid)
    }

    /// Decodes incoming updates in the same way.
    fn update_requests(&self, mut updates: Vec<wire::Update>) -> thrift::Result<Vec<WriteRequest>> {
        let attachments: Result<Vec<_>, _> = updates.iter_mut().map(take_attachment).collect();
        let attachments = attachments.map_err(invalid)?;
        let exact = |update: &wire::Update| (update.expires_at, update.if_no_entry);
        let exact: Vec<_> = updates.iter().map(exact).collect();
        let decoded: Result<(Vec<_>, Vec<_>), _> = updates.into_iter().map(from_update).collect();
        let (writes, updates) = decoded.map_err(invalid)?;
        let mut requests = self.requests(writes)?;
        for ((request, update), (expires_at, if_no_entry)) in
            requests.iter_mut().zip(updates).zip(exact)
        {
            request.update = update;
            if let (Some(time @ 1..), Some(lifetime)) = (expires_at, request.lifetime) {
                request.lifetime = Lifetime::exactly(time, lifetime.remaining());
            }
            if if_no_entry == Some(true) && request.condition == Some(Condition::Version(0)) {
                request.condition = Some(Condition::NoEntry);
            }
        }
        for (request, attachment) in requests.iter_mut().zip(attachments) {
            if let Some(attachment) = attachment {
                request.value = request
                    .value
                    .take()
                    .map(|link| link.with_attachment(attachment));
            }
        }
        Ok(requests)
    }

    /// Sends a client's writes to their primaries, and encodes the results.
    fn execute(&self, requests: Vec<WriteRequest>) -> thrift::Result<Vec<wire::WriteResult>> {
        requests.iter().try_for_each(check_request)?;
        let results = self.writer.write_requests(requests)?;
        let reply = |result| match result {
            Ok(executed) => WriteReply::from(executed),
            Err(why) => WriteReply::Refused(why),
        };
        let replies = results.into_iter().map(reply);
        Ok(replies.map(Into::into).collect())
    }

    /// Executes writes that were sent to the process with this generation as their primary.
    pub(super) fn execute_as_primary(
        &self,
        mut requests: Vec<WriteRequest>,
        generation: i64,
    ) -> wire::PrimaryReply {
        self.throttle.record_call();
        let primary = ProcessId {
            generation,
            ..self.view.routing().me().clone()
        };
        // Each write is denied by itself, because a client combines the writes of unrelated threads in one call.
        let mut denials = Vec::with_capacity(requests.len());
        requests.retain(|request| {
            let denial = self.check_attempt(request).err();
            let is_allowed = denial.is_none();
            denials.push(denial);
            is_allowed
        });
        let mut executed = self.inbox.execute(&primary, requests).into_iter();
        let replies = denials
            .into_iter()
            .map_while(|denial| denial.map(WriteReply::Refused).or_else(|| executed.next()));
        let results: Vec<wire::WriteResult> = replies.map(Into::into).collect();
        wire::PrimaryReply::new(results, self.view.clock_ms() as i64)
    }

    /// Checks the right to a write whose result will speak for all its attempts. An earlier attempt may have been
    /// allowed, by another node or before the user lost the right.
    fn check_attempt(&self, request: &WriteRequest) -> Result<(), StoreError> {
        let Err(denial) = check_request(request) else {
            return Ok(());
        };
        let users = self.view.node.endpoint().gate.users.get();
        if request.is_retry || users.is_some_and(|users| users.has_revoked_since(request.started)) {
            let reason = format!("{denial}; an earlier attempt {MAY_HAVE_TAKEN_EFFECT}");
            return Err(RefusalKind::OutcomeUnknown.because(reason));
        }
        Err(denial)
    }
}

fn turn_of(id: wire::WriteId, millis: i32, is_exclusive: bool) -> Turn {
    Turn {
        write: id.into(),
        length: Duration::from_millis(millis.max(0) as u64),
        is_exclusive,
    }
}

const NOT_ON_LOG: &str = "this node does not run the log";

impl StoreSyncHandler for StoreHandler {
    fn handle_get(&self, key: Vec<u8>) -> thrift::Result<Vec<u8>> {
        check_read(&key).map_err(String::from)?;
        let deadline = if self.view.node.has_legacy() {
            Instant::now() + LEGACY_GET_TIMEOUT
        } else {
            call_deadline()
        };
        // The `get` of 2009 declares no exception, so a refusal is sent as an application exception.
        let held = fetch_within(&self.work_memory.requests, &self.fetcher, &key, deadline)
            .map_err(String::from)?;
        let value = held.and_then(|entry| entry.value);
        Ok(value.map_or_else(Vec::new, |value| value.to_vec()))
    }

    fn handle_put(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<()> {
        check_write(&key).map_err(String::from)?;
        debug!("received {}", Key::new(&key));
        self.oneway.put(key, value);
        Ok(())
    }

    fn handle_write(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<i64> {
        check_write(&key)?;
        debug!("received {}", Key::new(&key));
        let outcome = self.try_write(&key, Some(&value), None)?;
        Ok(outcome.version)
    }

    fn handle_fetch(&self, key: Vec<u8>) -> thrift::Result<wire::ReadResult> {
        check_read(&key)?;
        let budget = &self.work_memory.requests;
        let held = fetch_within(budget, &self.fetcher, &key, call_deadline())?;
        Ok(to_read_result(held))
    }

    fn handle_unset(&self, key: Vec<u8>) -> thrift::Result<bool> {
        check_write(&key)?;
        let outcome = self.try_write(&key, None, None)?;
        Ok(outcome.existed)
    }

    fn handle_write_if(
        &self,
        key: Vec<u8>,
        value: Vec<u8>,
        version: i64,
    ) -> thrift::Result<wire::WriteResult> {
        check_write(&key)?;
        let outcome = self.try_write(&key, Some(&value), Some(version))?;
        Ok(WriteReply::Done(outcome).into())
    }

    fn handle_unset_if(&self, key: Vec<u8>, version: i64) -> thrift::Result<wire::WriteResult> {
        check_write(&key)?;
        let outcome = self.try_write(&key, None, Some(version))?;
        Ok(WriteReply::Done(outcome).into())
    }

    fn handle_increment(&self, key: Vec<u8>, amount: i64, ttl: i64) -> thrift::Result<i64> {
        check_write(&key)?;
        Ok(self.increment(&key, amount, ttl_of(ttl))?)
    }

    fn handle_touch(&self, key: Vec<u8>, ttl: i64) -> thrift::Result<bool> {
        check_write(&key)?;
        Ok(self.touch(&key, ttl_of(ttl), None)?.existed)
    }

    fn handle_write_keeping_ttl(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<i64> {
        check_write(&key)?;
        Ok(self.write_keeping_ttl(&key, &value, None)?.version)
    }

    fn handle_write_many(
        &self,
        writes: Vec<wire::Write>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        self.execute(self.requests(writes)?)
    }

    fn handle_update_many(
        &self,
        updates: Vec<wire::Update>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        self.execute(self.update_requests(updates)?)
    }

    fn handle_fetch_many(&self, keys: Vec<Vec<u8>>) -> thrift::Result<Vec<wire::ReadResult>> {
        keys.iter().try_for_each(|key| check_read(key))?;
        let held = read_flat(|| {
            self.tariff().read_within(
                || self.fetcher.fetch_many(&keys),
                |held| held.iter().map(tariffs::of_entry).sum(),
            )
        })?;
        Ok(held.into_iter().map(to_read_result).collect())
    }

    fn handle_fetch_atomically(&self, keys: Vec<Vec<u8>>) -> thrift::Result<Vec<wire::ReadResult>> {
        keys.iter().try_for_each(|key| check_read(key))?;
        let held = read_flat(|| {
            self.tariff().read_within(
                || self.transactions.fetch_atomically(&keys),
                |held| held.iter().map(tariffs::of_entry).sum(),
            )
        })?;
        Ok(held.into_iter().map(to_read_result).collect())
    }

    fn handle_write_atomically(
        &self,
        comparisons: Vec<wire::Comparison>,
        writes: Vec<wire::Write>,
        id: wire::WriteId,
    ) -> thrift::Result<wire::TransactionResult> {
        let decoded = comparisons.into_iter().map(Comparison::try_from);
        let mut comparisons = decoded.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
        comparisons.iter().try_for_each(|it| check_read(&it.key))?;
        let mut writes = self.requests(writes)?;
        for write in &mut writes {
            check_write(&write.key)?;
            (write.id, write.is_retry, write.may_restart) = (WriteId::UNASSIGNED, false, true);
            if let Some(Condition::Version(version)) = write.condition.take() {
                let (key, expected) = (write.key.clone(), Expected::Version(version));
                comparisons.push(Comparison { key, expected });
            }
        }
        let id = Some(WriteId::from(id)).filter(|id| (id.origin, id.number) != (0, 0));
        // This node may have been paused for longer than the receipt of a later attempt is kept.
        if id.is_some() && caller::may_have_left() {
            return Err(refused("the caller has closed its connection"));
        }
        let differing = self
            .transactions
            .write_atomically(&comparisons, writes, id)?;
        let key = differing.and_then(|position| comparisons.get(position));
        Ok(wire::TransactionResult::new(
            differing.is_some(),
            key.map(|it| it.key.to_vec()),
        ))
    }

    fn handle_list_keys(
        &self,
        prefix: Vec<u8>,
        cursor: Vec<u8>,
        limit: i32,
    ) -> thrift::Result<wire::KeyPage> {
        check_prefix(&prefix)?;
        Ok(self.tariff().read_within(
            || self.lister.list_keys(&prefix, &cursor, limit),
            |page| tariffs::of_page(&page.keys),
        )?)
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
            self.tariff().read_within(read, size)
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
        Ok(to_read_result(read_one_flat(|| {
            self.tariff().read_within(wait, tariffs::of_entry)
        })?))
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

    fn handle_topology(&self) -> thrift::Result<wire::Topology> {
        self.guard.check_serving()?;
        let routing = self.view.routing();
        if !routing.is_serving() {
            return Err(refused("this node has not joined its cluster yet"));
        }
        let current = routing.current();
        let read = routing.read_placement();
        let read = read.filter(|read| read.id() != current.id());
        let read_members = read.map(|read| members(read)).unwrap_or_default();
        let has_legacy = self.view.node.has_legacy();
        let network = self.view.node.network();
        let feature_level = if has_legacy { 0 } else { FEATURE_LEVEL };
        Ok(wire::Topology::new(
            members(current),
            has_legacy,
            read_members,
            network,
            feature_level,
        ))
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
        let scan = || {
            if range.is_local == Some(true) {
                let lend =
                    |key: &[u8], value: &Value| self.large_values.lend(key, value, Term::Copy);
                return Ok(self.scanner.scan_local(
                    &cursor,
                    &range,
                    with_values,
                    MAX_VALUE,
                    lend,
                )?);
            }
            self.scanner
                .scan(placement_id as u64, &cursor, &range, with_values)
        };
        self.tariff()
            .read_within(scan, |page| tariffs::of_values(&page.keys))
    }

    fn handle_take_snapshot(
        &self,
        placement_id: i64,
        id: i64,
        step: wire::SnapshotStep,
    ) -> thrift::Result<()> {
        caller::check("a snapshot", TO_READ_ALL)?;
        self.scanner.take_snapshot(placement_id as u64, id, step)
    }

    fn handle_scan_sorted(
        &self,
        placement_id: i64,
        range: wire::KeyRange,
        limit: i32,
        with_values: bool,
    ) -> thrift::Result<wire::SortedKeys> {
        check_prefix(range.prefix.as_deref().unwrap_or_default())?;
        let scan = || {
            self.scanner
                .scan_sorted(placement_id as u64, &range, limit, with_values)
        };
        self.tariff()
            .read_within(scan, |page| tariffs::of_values(&page.keys))
    }

    fn handle_fetch_link(&self, key: Vec<u8>) -> thrift::Result<wire::ReadResult> {
        large_calls::fetch_link(self, &key)
    }

    fn handle_read_piece(
        &self,
        key: Vec<u8>,
        id: Vec<u8>,
        first: i32,
        max_bytes: i32,
    ) -> thrift::Result<Vec<u8>> {
        large_calls::read_piece(self, &key, &id, first, max_bytes)
    }

    fn handle_read_chunk(
        &self,
        key: Vec<u8>,
        id: Vec<u8>,
        first: i32,
        count: i32,
        wants_all: bool,
    ) -> thrift::Result<Vec<u8>> {
        large_calls::read_chunk(self, &key, &id, (first, count), wants_all)
    }

    fn handle_write_piece(
        &self,
        key: Vec<u8>,
        link: Vec<u8>,
        first: i32,
        records: Vec<u8>,
    ) -> thrift::Result<()> {
        large_calls::write_piece(self, &key, &link, first, &records)
    }

    fn handle_write_link(&self, write: wire::Write) -> thrift::Result<wire::WriteResult> {
        large_calls::write_link(self, self.requests(vec![write])?.swap_remove(0))
    }

    fn handle_write_as_primary(
        &self,
        writes: Vec<wire::Write>,
        generation: i64,
    ) -> thrift::Result<wire::PrimaryReply> {
        Ok(self.execute_as_primary(self.requests(writes)?, generation))
    }

    fn handle_update_as_primary(
        &self,
        updates: Vec<wire::Update>,
        generation: i64,
    ) -> thrift::Result<wire::PrimaryReply> {
        Ok(self.execute_as_primary(self.update_requests(updates)?, generation))
    }

    fn handle_replicate(
        &self,
        primary: wire::NodeId,
        writes: Vec<wire::Copy>,
        placement_id: i64,
        committed_before: i64,
    ) -> thrift::Result<wire::ReplicateResult> {
        self.throttle.record_call();
        let primary = ProcessId::try_from(primary)?;
        let decoded = Vec::from_iter(writes.into_iter().map(decode_replicated));
        let writes = decoded.iter().map(|write| match write {
            Ok((key, write)) => Ok((Key::new(key), write.clone())),
            Err(reason) => Err(reason.clone()),
        });
        Ok(self.receiver.apply_replicated(
            &primary,
            writes.collect(),
            placement_id as u64,
            committed_before,
        ))
    }

    fn handle_open_link(&self) -> thrift::Result<()> {
        Err(NOT_ON_LOG.into())
    }

    fn handle_claim_address(
        &self,
        _network: String,
        _store: wire::NodeStats,
    ) -> thrift::Result<()> {
        Err(NOT_ON_LOG.into())
    }

    fn handle_ask(&self, _question: Vec<u8>) -> thrift::Result<Vec<u8>> {
        Err(NOT_ON_LOG.into())
    }

    fn handle_mark_committed(
        &self,
        primary: wire::NodeId,
        committed_before: i64,
    ) -> thrift::Result<()> {
        self.receiver
            .mark_committed(&ProcessId::try_from(primary)?, committed_before);
        Ok(())
    }

    fn handle_wait_until_finished(&self, generation: i64, sequence: i64) -> thrift::Result<bool> {
        let routing = self.view.routing().clone();
        if routing.me().generation != generation {
            return Err(refused(
                "the call is for a different process (generation) than the one at this address",
            ));
        }
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        Ok(routing.sequence().wait_until_committed(sequence, deadline))
    }

    fn handle_recall_writes(
        &self,
        ids: Vec<wire::WriteId>,
    ) -> thrift::Result<Vec<wire::WriteResult>> {
        let replies = self.dedup.recall_writes(ids);
        Ok(replies.into_iter().map(Into::into).collect())
    }

    fn handle_fetch_as_owner(
        &self,
        keys: Vec<Vec<u8>>,
        placement_id: i64,
    ) -> thrift::Result<Vec<wire::ReadResult>> {
        let keys: Vec<Key<'_>> = keys.iter().map(|key| Key::new(key)).collect();
        match self.lookup.read_as_replica(placement_id as u64, &keys) {
            Some(held) => Ok(held.into_iter().map(to_read_result).collect()),
            None => Err(refused(NOT_AN_OWNER)),
        }
    }

    fn handle_wait_as_owner(
        &self,
        key: Vec<u8>,
        version: i64,
        timeout: i32,
    ) -> thrift::Result<wire::ReadResult> {
        let wait = || self.watches.wait_as_replica(&key, version, timeout);
        let tariff = tariffs::ordinary(&self.work_memory.primary);
        Ok(to_read_result(read_one_flat(|| {
            tariff.read_within(wait, tariffs::of_entry)
        })?))
    }

    fn handle_wait_for_commits(
        &self,
        prefix: Vec<u8>,
        log: i64,
        position: i64,
    ) -> thrift::Result<wire::CommittedKeys> {
        Ok(self
            .watches
            .wait_for_commits(&prefix, Place { log, position })?)
    }

    fn handle_count_keys(&self, placement_id: i64) -> thrift::Result<Vec<wire::KeyCount>> {
        self.scanner.count_keys(placement_id as u64)
    }

    fn handle_scan_from(
        &self,
        placement_id: i64,
        point: i32,
        first: Vec<u8>,
        prefix: Vec<u8>,
        limit: i32,
    ) -> thrift::Result<wire::RingKeys> {
        let first = Key {
            point: point as u32,
            bytes: &first,
        };
        self.scanner
            .scan_from(placement_id as u64, first, &prefix, limit.max(1) as usize)
    }

    fn handle_take_turn(
        &self,
        key: Vec<u8>,
        id: wire::WriteId,
        millis: i32,
        is_exclusive: bool,
    ) -> thrift::Result<wire::ReadResult> {
        self.storage.limits.check_sizes(key.len(), 0)?;
        let turn = turn_of(id, millis, is_exclusive);
        let for_peer =
            |entry: Option<_>| entry.map(|entry| self.large_values.for_peer(&key, entry));
        let answer = self
            .turn_taker
            .grant(&key, turn)
            .map(for_peer)
            .map(to_read_result);
        answer.ok_or_else(|| refused("this node cannot read the key at once"))
    }

    fn handle_end_turn(&self, key: Vec<u8>, id: wire::WriteId) -> thrift::Result<()> {
        self.turn_taker.end(&key, id.into());
        Ok(())
    }

    fn handle_take_turns(
        &self,
        keys: Vec<Vec<u8>>,
        id: wire::WriteId,
        millis: i32,
        is_exclusive: bool,
    ) -> thrift::Result<()> {
        let limits = &self.storage.limits;
        keys.iter()
            .try_for_each(|key| limits.check_sizes(key.len(), 0))?;
        self.turn_taker
            .grant_all(&keys, turn_of(id, millis, is_exclusive));
        Ok(())
    }

    fn handle_end_turns(&self, keys: Vec<Vec<u8>>, id: wire::WriteId) -> thrift::Result<()> {
        self.turn_taker.end_all(&keys, id.into());
        Ok(())
    }

    fn handle_deliver(
        &self,
        generation: i64,
        link: i64,
        first: i64,
        messages: Vec<wire::BusMessage>,
    ) -> thrift::Result<Vec<wire::BusAnswer>> {
        Ok(self
            .bus
            .receiver
            .receive(generation, link, first, &messages))
    }

    fn handle_finish_writes(&self, placement_id: i64) -> thrift::Result<wire::FinishedWrites> {
        self.clearance.finish_writes(placement_id)
    }

    fn handle_clear_tombstones(&self, placement_id: i64, finished: Vec<i64>) -> thrift::Result<()> {
        self.clearance.clear_tombstones(placement_id, &finished)
    }

    fn handle_vet(
        &self,
        generation: i64,
        base: wire::TermId,
        values: Vec<wire::KeyValue>,
    ) -> thrift::Result<Vec<i32>> {
        self.vetting.testify(generation, base.into(), &values)
    }

    fn handle_evict(&self, replica: wire::NodeId, bytes: i64) -> thrift::Result<i32> {
        let replica = ProcessId::try_from(replica).map_err(invalid)?;
        let count = self
            .evictor
            .evict(&replica, usize::try_from(bytes).unwrap_or(0));
        Ok(count.map_or(-1, |count| count as i32))
    }

    fn handle_idle_times(&self, keys: Vec<Vec<u8>>) -> thrift::Result<Vec<i64>> {
        let times = keys
            .iter()
            .map(|key| self.storage.table.time_since_read(Key::new(key)));
        Ok(times
            .map(|idle| idle.map_or(-1, |idle| idle.as_millis() as i64))
            .collect())
    }

    fn handle_report(&self, report: wire::Report) -> thrift::Result<wire::Report> {
        self.consensus.on_request(report).map_err(refused)
    }

    fn handle_rebalance_status(
        &self,
        status: wire::RebalanceStatus,
        wants_history: bool,
    ) -> thrift::Result<wire::StatusReply> {
        self.exchange.reply(status, wants_history)
    }

    fn handle_pull(&self, pull: wire::Pull) -> thrift::Result<wire::Page> {
        let pull = Pull::try_from(pull).map_err(invalid)?;
        let page = self.source.page_for(&pull);
        page.ok_or_else(|| refused("this node is not ready to send"))
    }

    fn handle_pull_writes(
        &self,
        pull: wire::Pull,
        place: i64,
    ) -> thrift::Result<wire::RecentWrites> {
        let pull = Pull::try_from(pull).map_err(invalid)?;
        let place =
            u64::try_from(place).map_err(|_| invalid("`place` must not be negative".into()))?;
        let writes = self.dedup.writes_for(&pull, place);
        writes.ok_or_else(|| refused("this node is not ready to send"))
    }

    fn handle_stats(&self, count_primary: bool) -> thrift::Result<wire::NodeStats> {
        for_caller(count_primary, || node_stats(self, count_primary))
    }

    fn handle_forget_directories(&self) -> thrift::Result<()> {
        self.clearance.forget_directories()
    }

    fn handle_retire(&self) -> thrift::Result<()> {
        let retired = self.consensus.retire();
        retired.map_err(|why| refused(format!("this node cannot retire: {why}")))
    }

    fn handle_held_copy(&self, key: Vec<u8>) -> thrift::Result<wire::HeldCopy> {
        check_read(&key).map_err(String::from)?;
        let mut held = self.storage.table.look_up(Key::new(&key));
        if let Some(held) = &mut held
            && let Some(intent) = Intent::of(Some(&held.entry))
        {
            (held.entry, held.is_committed) = (intent.old_entry(&key).unwrap_or_default(), false);
        }
        let value = held.as_ref().and_then(|held| held.entry.value.as_ref());
        let collection = value.and_then(|value| Collection::stored(value, value.attachment()));
        let expires_at = value.and_then(|value| value.expires_at());
        Ok(wire::HeldCopy {
            version: Some(held.as_ref().map_or(0, |held| held.entry.version)),
            bytes: value.map(|value| value.size() as i64),
            collection: collection.as_ref().map(display::summary),
            ttl: expires_at.map(|time| time.saturating_sub(self.view.node.time()).max(0)),
            is_finished: Some(held.as_ref().is_none_or(|held| held.is_committed)),
        })
    }
}
