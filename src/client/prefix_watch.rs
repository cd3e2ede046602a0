//! [`PrefixWatch`]: follows the keys that start with a prefix.
//!
//! The watch remembers the version of each key that it has returned. Three sources tell it which keys may have
//! changed: the long poll, a listing whenever the node asks for one, and the expiry times of the values. These are
//! only hints. The watch reads each such key, and returns it if its version differs. Because all results come from
//! reads that follow one another, a key never goes back to an older state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::RingClient;
use super::liveness::poll_for;
use super::topology::{Access, KeyBatch};
use super::values::Versioned;
use super::watch::Outage;
use crate::base::error::Error;
use crate::diststore::{KeyPage, TStoreSyncClient};
use crate::protocol::placement::Key;
use crate::sys::Instant;

/// The number of values that are read at a time, which limits the memory for changes that wait to be returned.
const READ_KEYS: usize = 256;

/// The least time between two reads of a value that should have expired. Its primary's clock may be behind.
const EXPIRY_RETRY_MS: i64 = 10;

/// The new state of a key that starts with a watched prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The key, including the prefix.
    pub key: Vec<u8>,
    /// The value, or `None` if the key has been deleted or has expired.
    pub value: Option<Vec<u8>>,
    /// The version of the value, or 0 if the key has no value.
    pub version: i64,
    /// The expiry time in milliseconds since 1970, or `None` if the value does not expire.
    pub expires_at: Option<i64>,
}

/// An endless iterator over the changes of the keys with a prefix, which [`RingClient::watch_prefix`] creates.
///
/// It keeps these keys in memory, but not their values. It yields errors in the same cases as a
/// [`KeyWatch`](super::KeyWatch).
pub struct PrefixWatch<'a> {
    follower: Follower<'a>,
    outage: Outage,
}

struct Follower<'a> {
    client: &'a RingClient,
    prefix: Vec<u8>,
    cursor: Vec<u8>,
    /// The keys that had a value when they were last read.
    known: BTreeMap<Vec<u8>, Known>,
    /// The keys of `known` that expire, each with the date at which it is read again.
    expiries: BTreeSet<(i64, Vec<u8>)>,
    /// The cluster's date according to the last reply, and when that reply arrived. This host's own wall clock
    /// may be wrong.
    date: (i64, Instant),
    /// The keys that may have changed since they were last read.
    hinted: BTreeSet<Vec<u8>>,
    /// The changes that have been read but not yet returned.
    ready: VecDeque<Change>,
}

struct Known {
    version: i64,
    /// The key's date in `expiries`, if its value expires.
    due: Option<i64>,
}

impl RingClient {
    /// Returns an endless iterator that yields every key that starts with `prefix`, and then each change of such
    /// a key. The guide explains [what a watch guarantees](crate::guide::recipes#what-a-watch-guarantees).
    ///
    /// ```no_run
    /// # let client = thrifty_p2p::client::RingClient::connect(&"127.0.0.1:9900".parse()?)?;
    /// let mut workers = std::collections::BTreeMap::new();
    /// for change in client.watch_prefix(b"workers/") {
    ///     let change = change?;
    ///     match change.value {
    ///         Some(address) => workers.insert(change.key, address),
    ///         None => workers.remove(&change.key),
    ///     };
    /// }
    /// # Ok::<(), thrifty_p2p::error::Error>(())
    /// ```
    pub fn watch_prefix(&self, prefix: &[u8]) -> PrefixWatch<'_> {
        let follower = Follower {
            client: self,
            prefix: prefix.to_vec(),
            cursor: Vec::new(),
            known: BTreeMap::new(),
            expiries: BTreeSet::new(),
            date: (0, Instant::now()),
            hinted: BTreeSet::new(),
            ready: VecDeque::new(),
        };
        let outage = Outage::default();
        PrefixWatch { follower, outage }
    }
}

impl PrefixWatch<'_> {
    /// Returns the next change, or `None` if there is none within `timeout`. While the watch lists the keys, or
    /// while nodes do not answer, the call can take longer than `timeout`.
    ///
    /// # Errors
    /// Fails in the cases in which the iterator yields an error. The watch can still be used afterwards.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Change>, Error> {
        let (began, follower) = (Instant::now(), &mut self.follower);
        while follower.ready.is_empty() {
            let step = follower.advance(timeout.saturating_sub(began.elapsed()));
            self.outage.tolerate(&follower.prefix, step)?;
            if began.elapsed() >= timeout {
                break;
            }
        }
        Ok(follower.ready.pop_front())
    }
}

impl Iterator for PrefixWatch<'_> {
    type Item = Result<Change, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_timeout(Duration::MAX).transpose()
    }
}

impl Follower<'_> {
    /// Reads some of the hinted keys. If there are none, it first waits for hints for at most `timeout`.
    fn advance(&mut self, timeout: Duration) -> Result<(), Error> {
        if self.hinted.is_empty() {
            self.wait_for_hints(timeout)?;
        }
        let keys: Vec<Vec<u8>> = self.hinted.iter().take(READ_KEYS).cloned().collect();
        if keys.is_empty() {
            return Ok(());
        }
        let states = self.client.read_many(&keys)?;
        for (key, state) in keys.into_iter().zip(states) {
            self.hinted.remove(&key);
            self.record(key, state);
        }
        Ok(())
    }

    fn wait_for_hints(&mut self, mut timeout: Duration) -> Result<(), Error> {
        if let Some((due, _)) = self.expiries.first() {
            let until_due = due.saturating_sub(self.now()).max(0);
            timeout = timeout.min(Duration::from_millis(until_due as u64));
        }
        // The call goes to the node that would store the prefix if it were a key. Watchers of one prefix then
        // share that node's subscriptions, and different prefixes are spread over the cluster.
        let reply = self.client.long_poll(&self.prefix, |node| {
            let (prefix, cursor) = (self.prefix.clone(), self.cursor.clone());
            poll_for(timeout, |millis| {
                node.wait_for_prefix(prefix, cursor, millis)
            })
        })?;
        self.date = (reply.date, Instant::now());
        self.hinted.extend(reply.keys);
        let expired = self.expiries.iter();
        let expired = expired.take_while(|(due, _)| *due <= reply.date);
        self.hinted.extend(expired.map(|(_, key)| key.clone()));
        if reply.must_list {
            self.compare_with_listing()?;
        }
        // The cursor advances last, so that the node asks again for a listing that has failed.
        self.cursor = reply.cursor;
        Ok(())
    }

    /// Lists the prefix, and adds a hint for each key that is new, is missing or has another version.
    fn compare_with_listing(&mut self) -> Result<(), Error> {
        let mut unlisted: BTreeSet<&Vec<u8>> = self.known.keys().collect();
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let page = self.list_page(&from)?;
            for listed in page.keys {
                unlisted.remove(&listed.key);
                let known_version = self.known.get(&listed.key).map(|known| known.version);
                if known_version != Some(listed.version) {
                    self.hinted.insert(listed.key);
                }
            }
            cursor = page.cursor;
        }
        self.hinted.extend(unlisted.into_iter().cloned());
        Ok(())
    }

    /// Lets a node collect one page. [`RingClient::list`] would wait for a whole rebalance, and the watch would
    /// return no change in that time.
    fn list_page(&self, cursor: &[u8]) -> Result<KeyPage, Error> {
        let (router, keys) = (&self.client.router, [Key::new(&self.prefix)]);
        let list = |batch: &KeyBatch<'_>| {
            let page = router.proxies.call(batch.target.location(), |(node, _)| {
                node.list_keys(self.prefix.clone(), cursor.to_vec(), i32::MAX)
            })?;
            Ok(vec![Some(page)])
        };
        let (mut pages, failure) = router.retry_until_done(&keys, Access::Read, |_| 0, list)?;
        let page = pages.pop().flatten();
        page.ok_or_else(|| failure.unwrap_or_else(|| router.no_primary()))
    }

    /// Remembers the state of a key, and queues it for the caller if it is new.
    fn record(&mut self, key: Vec<u8>, state: Versioned) {
        let before = self.known.remove(&key);
        if let Some(Known { due: Some(due), .. }) = before {
            self.expiries.remove(&(due, key.clone()));
        }
        let version = state.version;
        if state.value.is_some() {
            let earliest = self.now() + EXPIRY_RETRY_MS;
            let due = state.expires_at.map(|date| date.max(earliest));
            self.expiries.extend(due.map(|due| (due, key.clone())));
            self.known.insert(key.clone(), Known { version, due });
        }
        if version != before.map_or(0, |known| known.version) {
            self.ready.push_back(Change {
                key,
                value: state.value,
                version,
                expires_at: state.expires_at,
            });
        }
    }

    /// Estimates the cluster's date, in milliseconds since 1970.
    fn now(&self) -> i64 {
        let (date, told_at) = self.date;
        date.saturating_add(told_at.elapsed().as_millis() as i64)
    }
}
