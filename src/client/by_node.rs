//! Writes by way of any node, which brings them to their primaries.

use std::cell::Cell;

use crate::diststore::{TStoreSyncClient, Write};
use crate::error::Error;
use crate::location::Location;
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::pool::Pool;
use crate::store::placement::NodeId;
use crate::store::request::{WriteReply, WriteRequest};
use crate::store::types::Client;
use crate::store::wire::from_request;
use crate::store::writing::primary_clocks::PrimaryClocks;
use crate::sys::Instant;

/// Stands for the process that is at a location, whatever its generation.
const ANY_GENERATION: i64 = 0;

/// A connection to any node. A write tells its start and its deadline by the node's clock, which starts
/// with the node's process. So the clock belongs to the connection: the next one may lead to another process,
/// to which an old write would seem new.
pub(super) type NodeConnection = (Client, PrimaryClocks);

/// A pool of such connections.
pub(super) fn pool(dialer: Dialer, timeouts: Timeouts) -> Pool<NodeConnection> {
    let connection = |input, output| (Client::new(input, output), PrimaryClocks::default());
    Pool::new(dialer, connection, timeouts)
}

/// Makes one attempt for each of these writes, and sets `was_sent`. If that was set, they are retries.
pub(super) fn write(
    pool: &Pool<NodeConnection>,
    location: &Location,
    requests: &[WriteRequest],
    was_sent: &Cell<bool>,
) -> Result<Vec<WriteReply>, Error> {
    let is_retry = was_sent.get() || requests.iter().any(|request| request.is_retry);
    // The clock is fetched in a call of its own, because the pool repeats a call only on a connection that
    // has worked before.
    let clock = pool.call(location, |connection| ask_clock(connection, location));
    let attempts = Cell::new(0);
    let replies = clock.and_then(|_| {
        pool.call(location, |connection| {
            attempts.set(attempts.get() + 1);
            send(connection, location, requests, was_sent)
        })
    });
    replies.map_err(|error| {
        // An exception from the node answers the last attempt, but none before it.
        let answered = usize::from(matches!(error, Error::Remote(..)));
        if is_retry || attempts.get() > answered {
            return error.after_unanswered_attempt(location);
        }
        error
    })
}

fn send(
    connection: &mut NodeConnection,
    location: &Location,
    requests: &[WriteRequest],
    was_sent: &Cell<bool>,
) -> thrift::Result<Vec<WriteReply>> {
    let node = ask_clock(connection, location)?;
    let (client, clock) = connection;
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
fn ask_clock((client, clock): &mut NodeConnection, location: &Location) -> thrift::Result<NodeId> {
    let node = NodeId::new(location.clone(), ANY_GENERATION);
    if clock.is_needed(&node, Instant::now()) {
        let told = client.write_as_primary(Vec::new(), ANY_GENERATION)?.clock;
        clock.record(node.clone(), told.unwrap_or(0), Instant::now());
    }
    Ok(node)
}
