//! `Directory`: the subscriptions of all members' clients, as the leader of the log knows them.
//!
//! A subscription is confirmed only when the leader has it. The leader can therefore count the receivers of a message
//! while it runs the publisher's request, and sends the message only to the members that have any.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::names::Kind;
use crate::redis::wire::glob::Matcher;
use crate::redis::wire::reply::Reply;
use crate::store::log::Seat;
use crate::sys::Mutex;

/// A client of any member: the seat of its origin, and its id there.
pub(crate) type ClientId = (Seat, i64);

/// The origins limit the subscriptions of their clients.
#[derive(Default)]
struct Subscriptions {
    by_client: BTreeMap<ClientId, BTreeSet<Vec<u8>>>,
    /// The number of subscribers at each member that has any.
    by_name: BTreeMap<Vec<u8>, BTreeMap<Seat, usize>>,
}

impl Subscriptions {
    fn remove(&mut self, client: ClientId, name: &[u8]) {
        if let Some(names) = self.by_client.get_mut(&client)
            && names.remove(name)
            && let Some(counts) = self.by_name.get_mut(name)
        {
            counts.entry(client.0).and_modify(|count| *count -= 1);
            counts.retain(|_, count| *count > 0);
            if counts.is_empty() {
                self.by_name.remove(name);
            }
        }
    }

    fn names_of(&self, client: ClientId) -> Vec<Vec<u8>> {
        let names = self.by_client.get(&client).into_iter().flatten();
        names.cloned().collect()
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&[u8], &BTreeMap<Seat, usize>)> {
        let from = (Bound::Included(&[kind as u8][..]), Bound::Unbounded);
        let names = self.by_name.range::<[u8], _>(from);
        names.map_while(move |(name, counts)| Some((name.strip_prefix(&[kind as u8])?, counts)))
    }
}

/// Only the executor takes the lock.
#[derive(Default)]
pub(crate) struct Directory(Mutex<Subscriptions>);

impl Directory {
    pub fn add(&self, client: ClientId, kind: Kind, texts: &[&[u8]]) {
        texts
            .iter()
            .for_each(|text| self.add_name(client, kind.name(text)));
    }

    pub fn add_name(&self, client: ClientId, name: Vec<u8>) {
        let all = &mut *self.0.lock();
        if all
            .by_client
            .entry(client)
            .or_default()
            .insert(name.clone())
        {
            let counts = all.by_name.entry(name).or_default();
            *counts.entry(client.0).or_default() += 1;
        }
    }

    pub fn clear(&self) {
        *self.0.lock() = Subscriptions::default();
    }

    /// Ends some subscriptions of a client, or all of this kind if there are no `texts`.
    pub fn remove(&self, client: ClientId, kind: Kind, texts: &[&[u8]]) {
        let mut all = self.0.lock();
        let mut names = Vec::from_iter(texts.iter().map(|text| kind.name(text)));
        if names.is_empty() {
            names = all.names_of(client);
            names.retain(|name| name[0] == kind as u8);
        }
        names.iter().for_each(|name| all.remove(client, name));
    }

    pub fn forget(&self, client: ClientId) {
        let mut all = self.0.lock();
        for name in all.names_of(client) {
            all.remove(client, &name);
        }
        all.by_client.remove(&client);
    }

    /// Returns the members that must get the messages of the channel with this name, and the number of receivers.
    pub fn audience(&self, name: &[u8]) -> (BTreeSet<Seat>, usize) {
        let (all, mut members, mut receivers) = (self.0.lock(), BTreeSet::new(), 0);
        if let Some(counts) = all.by_name.get(name) {
            members.extend(counts.keys());
            receivers += counts.values().sum::<usize>();
        }
        if let Some(channel) = name.strip_prefix(&[Kind::Channel as u8]) {
            for (pattern, counts) in all.of_kind(Kind::Pattern) {
                match Matcher::new(pattern).matches(channel) {
                    Ok(false) => continue,
                    Ok(true) => receivers += counts.values().sum::<usize>(),
                    // The pattern is too slow. Its members find that too, and disconnect its subscribers.
                    Err(_) => (),
                }
                members.extend(counts.keys());
            }
        }
        (members, receivers)
    }

    pub fn count_subscribers(&self, name: &[u8]) -> usize {
        let all = self.0.lock();
        all.by_name.get(name).map_or(0, |it| it.values().sum())
    }

    /// Returns the channels or patterns of this kind that have subscribers and match `pattern`.
    pub fn list(&self, kind: Kind, pattern: &[u8]) -> Result<BTreeSet<Vec<u8>>, Reply> {
        let (mut matcher, mut texts) = (Matcher::new(pattern), BTreeSet::new());
        for (text, _) in self.0.lock().of_kind(kind) {
            if matcher.matches(text)? {
                texts.insert(text.to_vec());
            }
        }
        Ok(texts)
    }
}
