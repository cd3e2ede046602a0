//! The store's fast path, which handles its most frequent calls without the generated code.
//!
//! Nearly all calls to a busy store are single-key reads and writes, and the batches in which nodes forward and
//! replicate them. For these calls, the generated code takes longer than the work itself. It also blocks the
//! connection's thread while a single write is being replicated.
//!
//! This module therefore handles any complete call that is encoded exactly as generated clients encode it.
//! Other encodings, such as an old-style header or an extra field, fall through to the generated code. Tests
//! check that both paths use the same bytes. A call that must be denied falls through too.

use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::StoreHandler;
use crate::auth::{Action, Right};
use crate::base::budget::{Budget, Reservation, UNIT, Use};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::{Key, KeyBytes, ProcessId};
use crate::protocol::request::{Executed, Terms};
use crate::protocol::rights::to_key;
use crate::protocol::types::{call_deadline, ttl_of};
use crate::protocol::versions::{Entry, Value};
use crate::protocol::wire::{NOT_AN_OWNER, primary_call, request_decoder};
use crate::rpc::batcher::SendMode;
use crate::rpc::binary::{Reader, is_incomplete, put_reply};
use crate::rpc::call_memory::{self, ELEMENT, Tariff, for_handler};
use crate::rpc::caller;
use crate::rpc::dispatch::FastPath;
use crate::rpc::message::grown_size;
use crate::rpc::responder::Responder;
use crate::store::client_reads::fetch::Fetcher;
use crate::store::client_reads::flat::read_one_flat;
use crate::store::peer_wire::replicate;
use crate::store::replica_reads::Purpose;
use crate::store::thrift::codec::{
    FETCH_AS_OWNER, increment_reply, put_fetch_as_owner_reply, put_fetched, put_refused,
    put_reply_header, split_fetch, split_fetch_as_owner, split_increment, split_write, write_reply,
};
use crate::store::thrift::tariffs;
use crate::store::writing::writer::Written;
use crate::sys::{Instant, shares};

/// Serves the fast-path calls.
pub(super) struct FastCalls {
    pub store: StoreHandler,
}

impl FastPath for FastCalls {
    fn try_handle(
        &self,
        call: &[u8],
        reply: &mut Vec<u8>,
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        self.try_fetch(call, reply, defer)
            .or_else(|| self.try_fetch_as_owner(call, reply))
            .or_else(|| self.try_write(call, defer))
            .or_else(|| self.try_increment(call, defer))
            .or_else(|| self.try_replicate(call, reply))
            .or_else(|| self.try_write_as_primary(call, reply))
    }

    fn awaits_rest(&self, call: &[u8]) -> bool {
        if is_incomplete(call, replicate::METHOD, replicate::read_call) {
            return caller::has(Right::Node);
        }
        // Only the buffer is charged, because what has been parsed is dropped before the thread waits for more. Without
        // free memory, the generated code waits for it before it reads on.
        is_incomplete(call, primary_call::METHOD, primary_call::read_call)
            && tariffs::of_primary(&self.store.work_memory)
                .try_cover(grown_size(call.len()), Use::Buffer)
    }

    fn tariff(&self, method: &str) -> Option<Tariff<'_>> {
        tariffs::of_method(&self.store.work_memory, method)
    }
}

/// Returns None unless the caller has this right.
fn require(right: Right<'_>) -> Option<()> {
    caller::has(right).then_some(())
}

type Fetched = Result<Option<Entry>, StoreError>;

/// Reads a key once this thread's call has memory for the reply. Blocks.
pub(super) fn fetch_within(
    budget: &Arc<Budget>,
    fetcher: &Fetcher,
    key: &[u8],
    deadline: Instant,
) -> Fetched {
    // A read that is repeated after a wait gets as much time as the first.
    let timeout = deadline.saturating_duration_since(Instant::now());
    let read = || fetcher.fetch_until(key, Instant::now() + timeout, Purpose::Version);
    read_one_flat(|| tariffs::ordinary(budget).read_within(read, tariffs::of_entry))
}

fn is_flat(entry: &Option<Entry>) -> bool {
    entry.as_ref().and_then(Entry::attachment).is_none()
}

fn send_fetched(
    responder: Responder,
    sequence: [u8; 4],
    held: Fetched,
    memory: Option<Reservation>,
) {
    let (mut reply, is_refusal) = (Vec::with_capacity(256), held.is_err());
    put_fetched(sequence, &held, &mut reply);
    // The responder may make another copy.
    drop(held);
    responder.reply_within(memory, &reply, is_refusal);
}

impl FastCalls {
    /// Answers a read locally, or forwards it to a replica.
    fn try_fetch(
        &self,
        call: &[u8],
        reply: &mut Vec<u8>,
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        let (sequence, key, rest) = split_fetch(call)?;
        require(to_key(Action::Read, key))?;
        let length = call.len() - rest.len();
        let placed = Key::new(key);
        let answer = self
            .store
            .fetcher
            .dated_entry_at_hand(placed, Purpose::Version);
        let is_local = answer.is_some();
        // A larger value must wait for memory.
        if let Some(entry) = answer
            .filter(|entry| is_flat(entry) && entry.as_ref().map_or(0, Entry::value_len) < UNIT)
        {
            put_fetched(sequence, &Ok(entry), reply);
        } else if !is_local
            && let Some(route) = self.store.fetcher.direct_route(placed)
            && let Some(responder) = defer()
        {
            self.forward_fetch(placed, route, sequence, responder);
        } else {
            let held = fetch_within(
                &self.store.work_memory.requests,
                &self.store.fetcher,
                key,
                call_deadline(),
            );
            put_fetched(sequence, &held, reply);
        }
        Some(length)
    }

    /// Forwards a read to a replica in the placement with this id. Blocks for at most one call.
    fn forward_fetch(
        &self,
        key: Key<'_>,
        route: (u64, ProcessId),
        sequence: [u8; 4],
        responder: Responder,
    ) {
        let (fetcher, budget) = (
            self.store.fetcher.clone(),
            self.store.work_memory.requests.clone(),
        );
        let (owned_key, deadline) = (KeyBytes::from(key.bytes), call_deadline());
        let read = self.store.fetcher.prepare_fetch(key, route, move |answer| {
            if let Some(entry) = answer.filter(is_flat) {
                let mut memory = budget.open(Duration::ZERO);
                if memory.try_cover(tariffs::of_entry(&entry), Use::Step) {
                    return send_fetched(responder, sequence, Ok(entry), Some(memory));
                }
            }
            // The full read can block, and this callback must not, so the read moves to a thread of its own. If
            // no thread can be started, the responder is dropped, which closes the client's connection.
            shares().spawn_for_call("reader", move || {
                let held = fetch_within(&budget, &fetcher, &owned_key, deadline);
                send_fetched(responder, sequence, held, call_memory::take());
            });
        });
        self.store
            .lookup
            .start_reads(vec![read], SendMode::MayBlock);
    }

    fn try_fetch_as_owner(&self, call: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
        let (sequence, asked, rest) = split_fetch_as_owner(call)?;
        require(Right::Node)?;
        let keys: Vec<Key<'_>> = asked.keys.into_iter().map(Key::new).collect();
        let held = self.store.lookup.read_as_replica(asked.placement_id, &keys);
        put_reply_header(FETCH_AS_OWNER, sequence, reply);
        match held {
            Some(held) => put_fetch_as_owner_reply(&held, reply),
            None => put_refused(&RefusalKind::Unavailable.because(NOT_AN_OWNER), reply),
        }
        Some(call.len() - rest.len())
    }

    fn try_replicate(&self, bytes: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
        let mut reader = Reader::new(bytes);
        let call = replicate::read_call(&mut reader)?;
        require(Right::Node)?;
        self.store.throttle.record_call();
        let writes = call.writes.into_iter().map(|write| Ok(write.decode()));
        let result = self.store.receiver.apply_replicated(
            &call.coordinator,
            writes.collect(),
            call.placement_id,
            call.committed_before,
        );
        put_reply(replicate::METHOD, call.sequence, &result, reply);
        Some(bytes.len() - reader.rest.len())
    }

    fn try_write_as_primary(&self, bytes: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
        let mut reader = Reader::new(bytes);
        let call = primary_call::read_call(&mut reader)?;
        let length = bytes.len() - reader.rest.len();
        let longest = call
            .writes
            .iter()
            .map(|(_, value, _)| value.map_or(0, <[u8]>::len))
            .max();
        let memory = for_handler(length + call.writes.len() * ELEMENT, longest.unwrap_or(0));
        if !tariffs::of_primary(&self.store.work_memory)
            .try_cover(memory + grown_size(length), Use::Step)
        {
            return None;
        }
        let mut decode = request_decoder(
            call_deadline(),
            self.store.view.started,
            &self.store.writer.ids,
        );
        let requests = Vec::from_iter(
            call.writes
                .iter()
                .map(|(key, value, others)| decode(key, *value, others)),
        );
        drop(call.writes);
        let result = self.store.execute_as_primary(requests, call.generation);
        put_reply(primary_call::METHOD, call.sequence, &result, reply);
        Some(length)
    }

    /// Starts a write without waiting for it. The thread that completes the write sends the reply.
    fn try_write(
        &self,
        call: &[u8],
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        let (sequence, (key, value), rest) = split_write(call)?;
        require(to_key(Action::Write, key))?;
        let request = self.store.writer.request(key, Some(Value::of(key, value)));
        // A write that fails these checks falls through to the generated code, which sends the refusal.
        self.store.writer.check_writes([&request]).ok()?;
        let responder = defer()?;
        debug!("received {}", request.key());
        let on_done = move |result: Written| {
            let result = result.as_ref().map(|done| done.outcome.version);
            responder.reply(&write_reply(sequence, result), result.is_err());
        };
        self.store.writer.start_write(request, on_done);
        Some(call.len() - rest.len())
    }

    /// Starts an increment in the same way as a write.
    fn try_increment(
        &self,
        call: &[u8],
        defer: &mut dyn FnMut() -> Option<Responder>,
    ) -> Option<usize> {
        let (sequence, asked, rest) = split_increment(call)?;
        require(to_key(Action::Write, asked.key))?;
        let terms = Terms::increment(asked.amount, ttl_of(asked.ttl));
        let request = self.store.writer.request_with(asked.key, None, terms);
        self.store.writer.check_writes([&request]).ok()?;
        let responder = defer()?;
        let on_done = move |result: Written| {
            let number = result.and_then(Executed::sum);
            let reply = increment_reply(sequence, number.as_ref().copied());
            responder.reply(&reply, number.is_err());
        };
        self.store.writer.start_write(request, on_done);
        Some(call.len() - rest.len())
    }
}
