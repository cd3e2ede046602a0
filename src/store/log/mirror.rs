//! `Mirror`: keeps the legacy nodes, which run the Python program of 2009, in step with the log.
//!
//! A legacy node is on the ring, so legacy clients look for its share of the keys there. It is no member of the log and
//! no replica. Only the leader calls it: it *compares* a key before a request uses it, and again when a change has
//! committed.
//!
//! A hidden *stamp* records which version of a key its legacy owner has confirmed. That tells who has changed the key:
//!
//! | the stamp | the legacy node's value | what the leader does |
//! |---|---|---|
//! | names another version or node | any | sends ours, or an empty value for a deletion |
//! | is current | empty, so it has been lost | sends ours |
//! | is current, or missing like the value | another one, which a legacy client has put | stores that |
//!
//! A stamp also has a digest of the confirmed value. A legacy node hands over its values when it leaves, perhaps
//! before this node knows that. Only the digest tells such a put from a client's.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use log::debug;
use xxhash_rust::xxh3::xxh3_64;

use super::draft::Draft;
use crate::base::encoding::encode;
use crate::base::location::Location;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::locator::TBaseSyncClient;
use crate::protocol::collections::to_flat;
use crate::protocol::large::Link;
use crate::protocol::limits::{MAX_KEY, MAX_VALUE};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::types::Client;
use crate::protocol::versions::{Entry, Value};
use crate::rpc::dialer::Timeouts;
use crate::store::legacy::ring::{STAMPS, check_ring, legacy_owner};
use crate::sys::Instant;

const TIMEOUTS: Timeouts = Timeouts::of_millis(200, 300);

/// All writes wait while the leader calls legacy nodes, so it begins no call for a frame after this time.
const CALLS_TIME: Duration = Duration::from_millis(300);

/// The number of puts that one `ping` confirms. A legacy node processes them in a few milliseconds.
const PUTS: usize = 64;

/// A legacy node that has not answered is left alone for this long.
const PAUSE: Duration = Duration::from_secs(1);

/// A stamp that has not been renewed for this long expires. Our value then prevails.
const STAMP_LIFE: Duration = Duration::from_hours(1);

/// The most keys that wait for another attempt. A sweep finds the others.
const MAX_MISSED: usize = 10_000;

/// Serves one epoch.
#[derive(Default)]
pub(super) struct Mirror {
    missed: BTreeSet<KeyBytes>,
    has_news: bool,
    failed_at: BTreeMap<Location, Instant>,
}

impl Mirror {
    /// Compares the keys that requests are about to use, and those that are still to be sent. All earlier frames must
    /// have committed.
    pub fn compare(&mut self, draft: &mut Draft<'_>, keys: Vec<KeyBytes>) {
        let mut missed = mem::take(&mut self.missed);
        missed.extend(keys);
        self.visit_owners(draft, missed.into_iter());
    }

    /// Returns true if a frame has changed keys since the last call, which must now be compared.
    pub fn take_news(&mut self) -> bool {
        mem::take(&mut self.has_news)
    }

    /// Notes the keys that a frame of requests has changed.
    pub fn on_changes(&mut self, draft: &mut Draft<'_>) {
        if !draft.local.node.has_legacy() {
            return;
        }
        let mut changed = Vec::from_iter(draft.changed_keys().map(KeyBytes::from));
        changed.retain(|key| legacy_owner(&draft.local.node, Key::new(key)).is_some());
        changed.sort_unstable();
        for key in &changed {
            // Without a stamp, a deleted key would come back from the legacy node.
            if draft.get(Key::new(key)).is_none() {
                let confirmed = confirmed(draft, key).map_or_else(Vec::new, |it| it.to_vec());
                set_stamp(draft, key, Some(confirmed));
            }
        }
        self.has_news |= !changed.is_empty();
        self.missed.extend(changed);
    }

    fn visit_owners(&mut self, draft: &mut Draft<'_>, keys: impl Iterator<Item = KeyBytes>) {
        let (node, deadline) = (&draft.local.node, Instant::now() + CALLS_TIME);
        let mut by_owner = BTreeMap::<Location, Vec<KeyBytes>>::new();
        for key in keys.filter(|key| draft.check_open(Key::new(key)).is_ok()) {
            if let Some(owner) = legacy_owner(node, Key::new(&key)) {
                by_owner.entry(owner).or_default().push(key);
            }
        }
        self.failed_at.retain(|_, at| at.elapsed() < PAUSE);
        for (owner, keys) in by_owner {
            let compare_all = |client: &mut Client| {
                Visit {
                    draft,
                    client,
                    owner: &owner,
                    deadline,
                }
                .compare(&keys)
            };
            if Instant::now() < deadline
                && !self.failed_at.contains_key(&owner)
                && let Err(e) = node.member_dialer().call_with_timeouts(
                    TIMEOUTS,
                    StoreSyncClient::new,
                    &owner,
                    compare_all,
                )
            {
                debug!("could not compare keys with a legacy node: {e}");
                if e.is_unreachable() {
                    node.report_unreachable(&owner, &e);
                }
                self.failed_at.insert(owner.clone(), Instant::now());
            }
            let owed = keys
                .into_iter()
                .filter(|key| is_owed(draft, &owner, Key::new(key)));
            self.missed
                .extend(owed.take(MAX_MISSED.saturating_sub(self.missed.len())));
        }
    }
}

/// One connection to a legacy node.
struct Visit<'a, 'd> {
    draft: &'a mut Draft<'d>,
    client: &'a mut Client,
    owner: &'a Location,
    deadline: Instant,
}

impl Visit<'_, '_> {
    fn compare(&mut self, keys: &[KeyBytes]) -> thrift::Result<()> {
        check_ring(&self.draft.local.node, self.owner, self.client)?;
        let keys = keys.iter().map(|key| Key::new(key));
        let (owed, current): (Vec<_>, Vec<_>) =
            keys.partition(|key| is_owed(self.draft, self.owner, *key));
        for some in owed.chunks(PUTS) {
            if self.may_go_on() {
                self.send(some)?;
            }
        }
        for key in current {
            if self.may_go_on() {
                self.check(key)?;
            }
        }
        Ok(())
    }

    /// A leader may have old values without a lease, and none if a holder has not answered.
    fn may_go_on(&self) -> bool {
        Instant::now() < self.deadline
            && self.draft.local.has_lease(self.draft.epoch())
            && !self.draft.has_failed()
    }

    fn send(&mut self, keys: &[Key<'_>]) -> thrift::Result<()> {
        for key in keys {
            self.client.put(key.bytes.to_vec(), self.ours(*key))?;
        }
        // A legacy node processes calls in order, so the reply to a ping confirms the puts.
        self.client.ping()?;
        keys.iter().for_each(|key| self.confirm(*key));
        Ok(())
    }

    fn check(&mut self, key: Key<'_>) -> thrift::Result<()> {
        let (theirs, ours) = (self.client.get(key.bytes.to_vec())?, self.ours(key));
        let renewal = self.draft.time + STAMP_LIFE.as_millis() as i64 / 2;
        if theirs.is_empty() && !ours.is_empty() {
            self.send(&[key])?;
        } else if theirs != ours && Link::within(&theirs).is_none() {
            let (version, value) = (
                self.draft.next_version(),
                Some(Value::of(key.bytes, &theirs)),
            );
            self.draft.put(key, Entry { version, value });
            self.confirm(key);
        } else if stamp_of(self.draft, key.bytes).is_some_and(|it| it.has_expired(renewal)) {
            self.confirm(key);
        }
        Ok(())
    }

    /// Returns the value that the legacy node should have. It is empty if ours is missing, or fits into no message.
    fn ours(&self, key: Key<'_>) -> Vec<u8> {
        let value = self
            .draft
            .get(key)
            .and_then(|entry| to_flat(entry.value?, MAX_VALUE).ok());
        value.map_or_else(Vec::new, |value| value.to_vec())
    }

    fn confirm(&mut self, key: Key<'_>) {
        let stamp =
            |entry: Entry| [heading(self.owner, entry.version), digest(&self.ours(key))].concat();
        let confirmed = self.draft.get(key).map(stamp);
        set_stamp(self.draft, key.bytes, confirmed);
    }
}

/// Returns true if the key has changed since `owner` confirmed it.
pub(crate) fn is_owed(draft: &Draft<'_>, owner: &Location, key: Key<'_>) -> bool {
    match (confirmed(draft, key.bytes), draft.get(key)) {
        (Some(stamp), Some(ours)) => !stamp.starts_with(&heading(owner, ours.version)),
        (stamp, ours) => stamp.is_some() || ours.is_some(),
    }
}

/// Returns true if the key's legacy owner has confirmed this value, and lacks a later change.
pub(crate) fn is_superseded(draft: &Draft<'_>, key: Key<'_>, value: &[u8]) -> bool {
    legacy_owner(&draft.local.node, key).is_some_and(|owner| is_owed(draft, &owner, key))
        && confirmed(draft, key.bytes).is_some_and(|stamp| stamp.ends_with(&digest(value)))
}

/// Returns the first part of a stamp. The digest follows it.
fn heading(owner: &Location, version: i64) -> Vec<u8> {
    encode(&(owner.name(), version))
}

fn digest(value: &[u8]) -> Vec<u8> {
    xxh3_64(value).to_le_bytes().into()
}

fn confirmed(draft: &Draft<'_>, key: &[u8]) -> Option<Value> {
    stamp_of(draft, key)?.value
}

/// Returns the key of a key's stamp, unless it cannot have one. Our value always prevails then.
fn stamp_key(draft: &Draft<'_>, key: &[u8]) -> Option<Vec<u8>> {
    Some([STAMPS, key].concat())
        .filter(|it| it.len() <= MAX_KEY && draft.check_open(Key::new(it)).is_ok())
}

pub(crate) fn stamp_of(draft: &Draft<'_>, key: &[u8]) -> Option<Entry> {
    draft.get(Key::new(&stamp_key(draft, key)?))
}

fn set_stamp(draft: &mut Draft<'_>, key: &[u8], stamp: Option<Vec<u8>>) {
    if let Some(key) = stamp_key(draft, key) {
        let (version, expiry) = (
            draft.next_version(),
            draft.time + STAMP_LIFE.as_millis() as i64,
        );
        let value = stamp.map(|stamp| Value::of(&key, &stamp).until(Some(expiry)));
        draft.put(Key::new(&key), Entry { version, value });
    }
}
