//! `NetworkScan`: reads all keys of a store, while nodes join and leave.
//!
//! Each key is read at its primary. All members are asked for the same stripes of their tables,
//! and reply only while they are settled in the placement that is asked for. If one of them
//! refuses or fails, these stripes are discarded and read again when the network has settled.
//! So each key that exists during the whole scan is read exactly once.
//!
//! A key that is written during the scan may or may not be included. Keys that only legacy
//! nodes hold are not.
//!
//! Memory: a page of each node, or one stripe, which is a 256th of what is read.

use std::time::Duration;

use log::{debug, warn};

use crate::diststore::{KeyRange, ListedKey, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::parallel::parallel_map;
use crate::store::cluster::throttle::yield_to_clients;
use crate::store::placement::{Key, Placement};
use crate::store::table::{Cursor, STRIPES, stripe_of};
use crate::store::types::Client;
use crate::sys::{Instant, processor_time, thread};

/// How long a program waits until a chunk can be read.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause before the network is asked again.
const RETRY: Duration = Duration::from_millis(50);

/// Who waits for longer is told why.
const TELL_AFTER: Duration = Duration::from_secs(2);

/// Calls in flight at the same time.
const PARALLEL: usize = 8;

/// Who scans: a client, or a node.
pub trait Network: Sync {
    /// The current placement, as far as it is known now.
    fn placement(&self) -> Placement;

    /// Calls a member. Blocks for some seconds at most.
    ///
    /// # Errors
    /// See [`Error`]; it names the member.
    fn call<T>(
        &self,
        member: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error>;
}

/// A scan in progress.
pub struct NetworkScan<'a, N> {
    network: &'a N,
    /// The keys that are read from now on.
    pub range: KeyRange,
    with_values: bool,
    /// In which the members were settled when they were asked last.
    placement: Option<Placement>,
    /// The first stripe that is not read yet.
    next: usize,
}

/// All keys of some stripes, in no order.
pub struct Chunk {
    /// The keys.
    pub keys: Vec<ListedKey>,
    /// The number of stripes.
    pub stripes: usize,
}

/// What one member has of the next stripes.
struct Part {
    keys: Vec<ListedKey>,
    /// The first stripe of which it may have more.
    end: usize,
    is_busy: bool,
}

impl<'a, N: Network> NetworkScan<'a, N> {
    /// A scan of all keys of that range, with their values or without. Makes no call yet.
    pub fn new(network: &'a N, range: KeyRange, with_values: bool) -> NetworkScan<'a, N> {
        NetworkScan {
            network,
            range,
            with_values,
            placement: None,
            next: 0,
        }
    }

    /// Reads the next stripes at all members: at least one, and as many as each member returns
    /// completely. None after the last ones. Waits until the network is settled.
    ///
    /// # Errors
    /// Not done at the deadline, and why; members do not know the method; keys may be on the
    /// other side of a split.
    pub fn next_chunk(&mut self, deadline: impl Into<Instant>) -> Result<Option<Chunk>, Error> {
        let deadline = deadline.into();
        let (began, mut has_told) = (Instant::now(), false);
        let before = processor_time();
        let mut why = Error::NoPeer("not all keys could be read in time".into());
        while self.next < STRIPES {
            if Instant::now() >= deadline {
                return Err(why);
            }
            why = match self.read_parts() {
                Ok(parts) => return Ok(Some(self.complete(parts, before))),
                Err(e) if matches!(e, Error::Remote(..)) && !e.is_refused() => return Err(e),
                Err(e) => e,
            };
            debug!("reading the stripes from {} again: {why}", self.next);
            if began.elapsed() > TELL_AFTER && !has_told {
                warn!("waiting until all keys can be read: {why}");
                has_told = true;
            }
            thread::sleep(RETRY);
        }
        Ok(None)
    }

    fn read_parts(&mut self) -> Result<Vec<Part>, Error> {
        let known = self.placement.take();
        let placement = known.unwrap_or_else(|| self.network.placement());
        let members: Vec<&Location> = placement.members().map(|node| &node.location).collect();
        let read = |member: &&Location| self.read_part(member, placement.id());
        let parts = parallel_map(&members, PARALLEL, read);
        // Fewer than members if a thread has panicked.
        if parts.is_empty() || parts.len() < members.len() {
            return Err(Error::NoPeer("no member of the store is known".into()));
        }
        let parts = parts.into_iter().collect::<Result<_, _>>()?;
        self.placement = Some(placement);
        Ok(parts)
    }

    /// Pages of one member from the stripe `next` on, until that one is complete.
    fn read_part(&self, member: &Location, placement_id: u64) -> Result<Part, Error> {
        let mut cursor = Cursor {
            stripe: self.next,
            after: None,
        };
        let mut keys = Vec::new();
        loop {
            let (mut page, next) = self.network.call(member, |node| {
                let (at, range) = ((&cursor).into(), self.range.clone());
                let mut page = node.scan(placement_id as i64, at, range, self.with_values)?;
                let next = page.next_page.take().map(Cursor::try_from).transpose()?;
                match &next {
                    Some(next) if next.place() <= cursor.place() => {
                        Err("the next page does not start after this one".into())
                    }
                    _ => Ok((page, next)),
                }
            })?;
            keys.append(&mut page.keys);
            match next {
                Some(next) if next.stripe == self.next => cursor = next,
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

    /// The keys of the stripes that all members have returned completely. This thread had worked so
    /// much `before`.
    fn complete(&mut self, parts: Vec<Part>, before: Duration) -> Chunk {
        let (first, is_busy) = (self.next, parts.iter().any(|part| part.is_busy));
        self.next = parts.iter().map(|part| part.end).min().unwrap_or(first);
        let mut keys = Vec::new();
        let is_read = |key: &ListedKey| stripe_of(Key::new(&key.key)) < self.next;
        for mut part in parts {
            // They are in the order of their stripes.
            let read = part.keys.partition_point(is_read);
            keys.extend(part.keys.drain(..read));
        }
        if is_busy && self.next < STRIPES {
            yield_to_clients(before);
        }
        let stripes = self.next - first;
        Chunk { keys, stripes }
    }
}
