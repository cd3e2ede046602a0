//! Writes by way of any node, which brings them to their primaries.

use std::cell::Cell;

use crate::diststore::{TStoreSyncClient, Write};
use crate::location::Location;
use crate::store::copies::key_writes::{WriteReply, WriteRequest};
use crate::store::placement::NodeId;
use crate::store::types::Client;
use crate::store::wire::from_request;
use crate::store::writing::primary_clocks::PrimaryClocks;
use crate::sys::Instant;

/// Stands for the process that is at a location, whatever its generation.
const ANY_GENERATION: i64 = 0;

/// Makes one attempt for each of these writes, and sets `was_sent`. If that was set, they are retries.
///
/// A write tells its start and its deadline by the node's clock, which starts with the node's process.
/// So `clock` must belong to this connection: the next one may lead to another process, to which an old
/// write would seem new.
pub(super) fn write(
    (client, clock): (&mut Client, &PrimaryClocks),
    location: &Location,
    requests: &[WriteRequest],
    was_sent: &Cell<bool>,
) -> thrift::Result<Vec<WriteReply>> {
    let node = ask_clock((client, clock), location)?;
    let (now, was_sent) = (Instant::now(), was_sent.replace(true));
    // What is known now is not too old. Otherwise the write would come too late.
    let time = |time| clock.time(&node, time, now).unwrap_or(0);
    let write = |request: &WriteRequest| Write {
        is_retry: Some(request.is_retry || was_sent),
        ..from_request(request, (time(request.started), time(request.deadline)))
    };
    let results = client.write_many(requests.iter().map(write).collect())?;
    Ok(results.into_iter().map(WriteReply::from).collect())
}

/// Asks the node for its clock, unless that is known. Returns by which name `clock` has it.
pub(super) fn ask_clock(
    (client, clock): (&mut Client, &PrimaryClocks),
    location: &Location,
) -> thrift::Result<NodeId> {
    let node = NodeId::new(location.clone(), ANY_GENERATION);
    if clock.is_needed(&node, Instant::now()) {
        let told = client.write_as_primary(Vec::new(), ANY_GENERATION)?.clock;
        clock.record(node.clone(), told.unwrap_or(0), Instant::now());
    }
    Ok(node)
}
