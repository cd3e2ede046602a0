//! Sends writes through an arbitrary node, which forwards them to their primaries.

use std::cell::Cell;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{TStoreSyncClient, Write};
use crate::protocol::placement::ProcessId;
use crate::protocol::primary_clocks::PrimaryClocks;
use crate::protocol::request::{WriteReply, WriteRequest};
use crate::protocol::types::Client;
use crate::protocol::wire::{from_request, has_updates, to_updates};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::pool::Pool;
use crate::sys::Instant;

/// A placeholder generation for whichever process currently runs at a location.
const ANY_GENERATION: i64 = 0;

/// A connection to a node, together with an estimate of that node's clock.
///
/// A write carries its start time and deadline on the node's clock, which starts at zero with each process.
/// The estimate is therefore tied to the connection. A new connection may reach a restarted process, and with
/// the old estimate that process would mistake an old write for a new one.
pub(super) type NodeConnection = (Client, PrimaryClocks);

/// Creates a pool of [`NodeConnection`]s.
pub(super) fn pool(dialer: Dialer, timeouts: Timeouts) -> Pool<NodeConnection> {
    let connection = |input, output| (Client::new(input, output), PrimaryClocks::default());
    Pool::new(dialer, connection, timeouts)
}

/// Makes one attempt at each write. If `was_sent` is set, the writes are marked as retries.
///
/// Sets `was_sent` if this attempt may have taken effect. An error describes only the last message, so the
/// caller must check `was_sent` before it reports that nothing was written.
pub(super) fn write(
    pool: &Pool<NodeConnection>,
    location: &Location,
    requests: &[WriteRequest],
    was_sent: &Cell<bool>,
) -> Result<Vec<WriteReply>, Error> {
    let was_sent_before = was_sent.get();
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
    // An exception from the node answers the last message, but none before it.
    if attempts.get() == 1 && matches!(replies, Err(Error::Remote(..))) {
        was_sent.set(was_sent_before);
    }
    replies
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
    // `ask_clock` has just made sure that the estimate is fresh. Without one, time 0 makes the write expire.
    let time = |time| clock.time(&node, time, now).unwrap_or(0);
    let write = |request: &WriteRequest| Write {
        is_retry: Some(request.is_retry || was_sent),
        ..from_request(request, (time(request.started), time(request.deadline)))
    };
    let writes = requests.iter().map(write).collect();
    let results = if has_updates(requests) {
        client.update_many(to_updates(requests, writes))?
    } else {
        client.write_many(writes)?
    };
    Ok(results.into_iter().map(WriteReply::from).collect())
}

/// Fetches the node's clock unless a recent estimate exists. Returns the id under which `clock` stores it.
fn ask_clock(
    (client, clock): &mut NodeConnection,
    location: &Location,
) -> thrift::Result<ProcessId> {
    let node = ProcessId::new(location.clone(), ANY_GENERATION);
    if clock.is_needed(&node, Instant::now()) {
        let told = client.write_as_primary(Vec::new(), ANY_GENERATION)?.clock;
        clock.record(node.clone(), told.unwrap_or(0), Instant::now());
    }
    Ok(node)
}
