//! The Thrift methods that read and write [large values](crate::protocol::large) in parts.

use super::StoreHandler;
use super::fast_path::fetch_within;
use crate::auth::Right;
use crate::base::refusal::RefusalKind;
use crate::diststore as wire;
use crate::protocol::features::Feature;
use crate::protocol::large::{ChunkRequest, Damaged, sizes};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::request::{WriteReply, WriteRequest};
use crate::protocol::types::call_deadline;
use crate::protocol::wire::{invalid, refused, to_read_result};
use crate::rpc::caller;
use crate::store::large_values::Term;
use crate::store::replica_reads::Purpose;
use crate::store::thrift::rights::{check_read, check_write};

fn position(number: i32) -> thrift::Result<usize> {
    usize::try_from(number)
        .map_err(|_| invalid("a position or a count must not be negative".into()))
}

fn unreadable(_: Damaged) -> thrift::Error {
    refused("that part of the value does not exist, or could not be read from its replica")
}

pub(super) fn fetch_link(store: &StoreHandler, key: &[u8]) -> thrift::Result<wire::ReadResult> {
    check_read(key)?;
    let mut entry = store
        .fetcher
        .fetch_until(key, call_deadline(), Purpose::Version)?;
    match entry.as_ref().and_then(|entry| entry.value.as_ref()) {
        Some(link) if link.size() > MAX_VALUE => store.large_values.lend(key, link, Term::Copy),
        _ => {
            entry = fetch_within(
                &store.work_memory.requests,
                &store.fetcher,
                key,
                call_deadline(),
            )?
        }
    }
    Ok(to_read_result(entry))
}

/// The id is a secret that only the readers of some key with that content have learned.
pub(super) fn read_piece(
    store: &StoreHandler,
    key: &[u8],
    id: &[u8],
    first: i32,
    max_bytes: i32,
) -> thrift::Result<Vec<u8>> {
    if !caller::has(Right::Node) {
        check_read(key)?;
    }
    let content = store.large_values.borrow(key, id, Term::Copy)?;
    let max_bytes = position(max_bytes)?.min(sizes().brief_work());
    content
        .piece(position(first)?, max_bytes)
        .map_err(unreadable)
}

pub(super) fn read_chunk(
    store: &StoreHandler,
    key: &[u8],
    id: &[u8],
    (first, count): (i32, i32),
    wants_all: bool,
) -> thrift::Result<Vec<u8>> {
    let (first, count) = (position(first)?, position(count)?);
    let content = store.large_values.borrow(key, id, Term::Read)?;
    content
        .chunk(ChunkRequest {
            first,
            count,
            wants_all,
        })
        .map_err(unreadable)
}

pub(super) fn write_piece(
    store: &StoreHandler,
    key: &[u8],
    link: &[u8],
    first: i32,
    records: &[u8],
) -> thrift::Result<()> {
    check_write(key)?;
    store.view.require(Feature::LargeValues)?;
    Ok(store
        .large_values
        .uploads
        .add(key, link, position(first)?, records)?)
}

pub(super) fn write_link(
    store: &StoreHandler,
    mut request: WriteRequest,
) -> thrift::Result<wire::WriteResult> {
    check_write(&request.key)?;
    store.view.require(Feature::LargeValues)?;
    let (large_values, key) = (&store.large_values, request.key.clone());
    let link = request
        .value
        .take()
        .ok_or_else(|| invalid("the write has no link".into()))?;
    request.value = Some(large_values.offer(large_values.uploads.value(&key, &link)?));
    let result = store.writer.write_requests(vec![request])?.swap_remove(0);
    // On a slow link, the replicas may still be copying the value, and a further attempt finds it there.
    let may_be_slow = |kind| matches!(kind, RefusalKind::Unavailable | RefusalKind::OutcomeUnknown);
    if !result
        .as_ref()
        .is_err_and(|error| may_be_slow(error.kind()))
    {
        large_values.uploads.end(&key, &link);
    }
    Ok(result
        .map_or_else(WriteReply::Refused, WriteReply::from)
        .into())
}
