//! `NetworkScan`: reads all keys of a store, even while nodes join and leave.
//!
//! Every table is divided into the same 256 *stripes*, and a key belongs to the same stripe on every node. A scan
//! asks all members for the same stripes, and each member returns the keys for which it is the primary. A member
//! replies only while it is settled in the placement that the call names, so all replies agree on the primary of
//! each key. If any member refuses or fails, the scan discards those stripes and reads them again when the
//! cluster has settled. A key that exists during the whole scan is therefore read exactly once.
//!
//! A key that is written during the scan may or may not be included. Keys that exist only on legacy nodes are
//! never included.
//!
//! The scan holds one page from each member in memory. If a stripe is larger than that, it holds the whole
//! stripe, which is 1/256 of the data that it reads.

use std::time::Duration;

use log::{debug, warn};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map_for_client;
use crate::diststore::{KeyRange, ListedKey, TStoreSyncClient};
use crate::protocol::placement::{Key, Placement};
use crate::protocol::scan::pages::{Priority, yield_to_clients};
use crate::protocol::stripes::{Cursor, STRIPES, stripe_of};
use crate::protocol::types::Client;
use crate::sys::{Instant, processor_time, thread};

/// How long a command waits for the cluster to settle, so that the next chunk can be read.
pub const SETTLE_TIMEOUT: Duration = Duration::from_mins(2);

/// The pause before the members are asked again after a failed attempt.
pub(crate) const RETRY: Duration = Duration::from_millis(50);

/// How long a scan waits before it logs a warning with the reason for the wait.
pub(crate) const WARN_AFTER: Duration = Duration::from_secs(2);

/// The number of members that are called at the same time.
const PARALLEL: usize = 8;

/// The access to a cluster that a scan needs. Both clients and nodes implement it.
pub trait Network: Sync {
    /// Returns the cluster's current placement, as far as this client or node knows it.
    fn placement(&self) -> Placement;

    /// Returns false if the members cannot be called at their own addresses, so that retrying is pointless.
    fn reaches_members(&self) -> bool {
        true
    }

    /// Runs `body` with a connection to `member`. Blocks for a few seconds at most, unless a reply keeps arriving.
    ///
    /// # Errors
    /// Fails if the call fails. The [`Error`] names the member.
    fn call<T>(
        &self,
        member: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error>;
}

/// Asks all members of a cluster the same question, in a placement in which they are all settled.
pub(crate) struct Members<'a, N> {
    network: &'a N,
    /// The placement in which all members answered the previous question.
    placement: Option<Placement>,
}

impl<'a, N: Network> Members<'a, N> {
    pub fn new(network: &'a N) -> Members<'a, N> {
        let placement = None;
        Members { network, placement }
    }

    /// Calls `read` for every member, and starts again until all calls succeed in the same placement.
    ///
    /// # Errors
    /// Fails as [`NetworkScan::next_chunk`] describes.
    pub fn ask<T: Send>(
        &mut self,
        deadline: Instant,
        read: impl Fn(&N, &Location, &Placement) -> Result<T, Error> + Sync,
    ) -> Result<Vec<T>, Error> {
        let began = Instant::now();
        let mut has_warned = false;
        let mut last_error = Error::NoPeer("not all keys could be read in time".into());
        while Instant::now() < deadline {
            if !self.network.reaches_members() {
                let reason =
                    "cannot scan the store, because this host cannot connect to its members";
                return Err(Error::NoPeer(reason.into()));
            }
            last_error = match self.ask_once(&read) {
                Ok(parts) => return Ok(parts),
                Err(e) if e.is_denied() => return Err(e),
                // A member sends `Refused` if a retry can help, for example during a rebalance. Any other
                // exception would be repeated on every attempt, so the scan gives up.
                Err(e) if matches!(e, Error::Remote(..)) && !e.is_refused() => return Err(e),
                Err(e) => e,
            };
            debug!("retrying the scan: {last_error}");
            if began.elapsed() > WARN_AFTER && !has_warned {
                warn!("waiting until all keys can be read: {last_error}");
                has_warned = true;
            }
            thread::sleep(RETRY);
        }
        Err(last_error)
    }

    /// Calls `read` for every member. Fails if any of the calls fails.
    fn ask_once<T: Send>(
        &mut self,
        read: &(impl Fn(&N, &Location, &Placement) -> Result<T, Error> + Sync),
    ) -> Result<Vec<T>, Error> {
        // The placement is put back only on success, so the attempt after a failure looks it up again.
        let known = self.placement.take();
        let placement = known.unwrap_or_else(|| self.network.placement());
        let members: Vec<&Location> = placement.members().map(|node| &node.location).collect();
        let read = |member: &&Location| read(self.network, member, &placement);
        let parts = parallel_map_for_client(&members, PARALLEL, read);
        // There are fewer parts than members if a thread has panicked. Continuing would silently omit keys.
        if parts.is_empty() || parts.len() < members.len() {
            return Err(Error::NoPeer(
                "cannot scan the store, because none of its members is known".into(),
            ));
        }
        let parts = parts.into_iter().collect::<Result<_, _>>()?;
        self.placement = Some(placement);
        Ok(parts)
    }
}

/// A scan in progress.
pub struct NetworkScan<'a, N> {
    members: Members<'a, N>,
    range: KeyRange,
    with_values: bool,
    pub(crate) priority: Priority,
    /// The first stripe that has not been read yet.
    next: usize,
}

/// The keys of one or more complete stripes.
pub struct Chunk {
    /// The keys, in no particular order.
    pub keys: Vec<ListedKey>,
    /// The number of stripes that the chunk covers.
    pub stripes: usize,
}

/// The keys that one member has returned for the next chunk.
struct Part {
    keys: Vec<ListedKey>,
    /// The first stripe that the member has not returned completely.
    end: usize,
    /// Whether the member is busy serving clients.
    is_busy: bool,
}

impl<'a, N: Network> NetworkScan<'a, N> {
    /// Creates a scan of the keys in `range`, which also returns their values if `with_values` is true. No member
    /// is called yet.
    pub fn new(network: &'a N, range: KeyRange, with_values: bool) -> NetworkScan<'a, N> {
        NetworkScan {
            members: Members::new(network),
            range,
            with_values,
            priority: Priority::Low,
            next: 0,
        }
    }

    /// Reads the next stripes from all members, or returns None if all stripes have been read. The chunk has at
    /// least one stripe, and as many more as every member has returned completely. Waits until the cluster is
    /// settled.
    ///
    /// # Errors
    /// Fails with the last error if the chunk cannot be read before the deadline. Fails at once if a member does
    /// not support scans, if the members are out of the caller's reach, or if keys may be on the other side of a
    /// network partition.
    pub fn next_chunk(&mut self, deadline: impl Into<Instant>) -> Result<Option<Chunk>, Error> {
        if self.next == STRIPES {
            return Ok(None);
        }
        let processor_time_before = processor_time();
        let (range, stripe, with_values) = (&self.range, self.next, self.with_values);
        let parts = self
            .members
            .ask(deadline.into(), |network, member, placement| {
                read_part(
                    network,
                    member,
                    placement.id(),
                    (range, stripe),
                    with_values,
                )
            })?;
        Ok(Some(self.merge_parts(parts, processor_time_before)))
    }

    /// Combines the members' parts into a chunk, and advances the scan past the stripes of that chunk.
    /// `processor_time_before` is the processor time that this thread had used when it started on the chunk.
    fn merge_parts(&mut self, parts: Vec<Part>, processor_time_before: Duration) -> Chunk {
        let first = self.next;
        let must_yield = self.priority == Priority::Low && parts.iter().any(|part| part.is_busy);
        // Only the stripes that every member has completed count. Keys of later stripes are discarded and read
        // again, because they could be returned twice if they moved to another member before the next chunk.
        self.next = parts.iter().map(|part| part.end).min().unwrap_or(first);
        let mut keys = Vec::new();
        let is_in_chunk = |key: &ListedKey| stripe_of(Key::new(&key.key)) < self.next;
        for mut part in parts {
            // A member returns its keys in the order of their stripes, so a binary search finds the boundary.
            let count = part.keys.partition_point(is_in_chunk);
            keys.extend(part.keys.drain(..count));
        }
        if must_yield && self.next < STRIPES {
            yield_to_clients(processor_time_before);
        }
        let stripes = self.next - first;
        Chunk { keys, stripes }
    }
}

/// Reads pages from one member until it has returned all its keys of `range` in `stripe`.
fn read_part(
    network: &impl Network,
    member: &Location,
    placement_id: u64,
    (range, stripe): (&KeyRange, usize),
    with_values: bool,
) -> Result<Part, Error> {
    let after = None;
    let mut cursor = Cursor { stripe, after };
    let mut keys = Vec::new();
    loop {
        let (mut page, next) = network.call(member, |node| {
            let at = (&cursor).into();
            let mut page = node.scan(placement_id as i64, at, range.clone(), with_values)?;
            let next = page.next_page.take().map(Cursor::try_from).transpose()?;
            // The cursor must advance, or a faulty member could keep this loop running forever.
            if let Some(next) = &next
                && next.place() <= cursor.place()
            {
                return Err("invalid reply to a scan: the cursor did not advance".into());
            }
            Ok((page, next))
        })?;
        keys.append(&mut page.keys);
        match next {
            Some(next) if next.stripe == stripe => cursor = next,
            next => {
                return Ok(Part {
                    keys,
                    end: next.map_or(STRIPES, |next| next.stripe),
                    is_busy: page.busy,
                });
            }
        }
    }
}
