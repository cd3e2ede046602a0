//! `ConnectionTable` tracks the open connections, and chooses which to evict when there are too many.
//!
//! Gossip opens a new connection for each exchange. If a full server rejected new connections, idle
//! connections alone could make the node look dead. The server therefore accepts every connection, and
//! evicts the connections that have been idle longest.
//!
//! The age of a connection is not measured in time, but as the number of connections that have arrived
//! since it was last used. To evict a fresh connection, an attacker must first open thousands of
//! others, and a gossip call has finished by then. A connection that has never made a call ages twice
//! as fast, so unused connections are evicted before connections that clients keep open between calls.
//!
//! A host with few threads has a small table, in which clients that reconnect make every connection old within
//! milliseconds. The connections of other members are therefore spared, and so are those with a call in progress, whose
//! eviction would free no thread. Anyone can pose as either, so at most two thirds of the connections are spared.
//!
//! Finding the oldest connections requires a scan of all entries. A full table therefore evicts one
//! percent of its limit at once, which keeps the cost per new connection low.
//!
//! The same rule limits the connections from one address. An IPv6 host can use a whole /64 network, so
//! that network counts as one address.
//!
//! A *pinned* connection, such as a subscriber's, is idle by design. It is never evicted, and does not count for its
//! address. A tenth of the table cannot be pinned, so that new connections always find room.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::sys::Instant;

/// How long a connection counts as a member's after a greeting, while its next call is on the way.
const BENEFIT_OF_DOUBT: Duration = Duration::from_secs(1);

/// Bits of an IPv6 address that name the host's network.
const NETWORK_BITS: u32 = 64;

/// The open connections, each a `T`, by their numbers. Guarded by its owner.
pub(crate) struct ConnectionTable<T> {
    entries: BTreeMap<u64, Entry<T>>,
    /// The number of `entries` by address group.
    by_address: BTreeMap<IpAddr, usize>,
    /// These connections are not in `entries`.
    pinned: BTreeMap<u64, Entry<T>>,
}

struct Entry<T> {
    group: IpAddr,
    usage: Arc<Usage>,
    connection: T,
}

/// How a connection is used. The threads that serve the connection write it.
#[derive(Default)]
pub(crate) struct Usage {
    /// The number of the server's newest connection at the time of this connection's last call, or 0 if
    /// it has made no call.
    pub last_use: AtomicU64,
    /// A call has arrived, and its handler has not returned.
    pub is_busy: AtomicBool,
    /// The handler has left the reply to another thread, which has not sent it yet.
    pub awaits_reply: AtomicBool,
    /// The connection is spared like a member's. The HTTP port sets this for callers with a certificate.
    pub is_preferred: AtomicBool,
    /// The time of the first call that members and clients make alike.
    pub greeted: OnceLock<Instant>,
    /// Set by the first other call, on the Thrift port only.
    pub caller: OnceLock<Caller>,
}

/// Who has opened a connection, judging by the method that it calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Member,
    Client,
}

/// A connection's claim to be spared, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    None,
    Busy,
    Member,
}

impl Usage {
    fn claim(&self) -> Claim {
        match self.caller.get() {
            Some(Caller::Member) => Claim::Member,
            None if self
                .greeted
                .get()
                .is_some_and(|at| at.elapsed() < BENEFIT_OF_DOUBT) =>
            {
                Claim::Member
            }
            _ if self.is_preferred.load(Relaxed) => Claim::Member,
            _ if self.is_in_call() => Claim::Busy,
            _ => Claim::None,
        }
    }

    fn is_in_call(&self) -> bool {
        self.is_busy.load(Relaxed) || self.awaits_reply.load(Relaxed)
    }
}

/// A connection that could be evicted: its claim, its age and its number.
type Candidate = (Claim, Reverse<u64>, u64);

impl<T> Entry<T> {
    /// Returns how many connections have arrived since this connection's last call. If it has made no
    /// call, returns twice the number that have arrived since it was opened. `number` is this
    /// connection's own number.
    fn age(&self, number: u64, newest: u64) -> u64 {
        match self.usage.last_use.load(Relaxed) {
            0 => newest.saturating_sub(number) * 2,
            last => newest.saturating_sub(last),
        }
    }
}

impl<T> Default for ConnectionTable<T> {
    fn default() -> ConnectionTable<T> {
        ConnectionTable {
            entries: BTreeMap::new(),
            by_address: BTreeMap::new(),
            pinned: BTreeMap::new(),
        }
    }
}

impl<T> ConnectionTable<T> {
    /// The number of connections.
    pub(crate) fn len(&self) -> usize {
        self.entries.len() + self.pinned.len()
    }

    /// Returns true if there are no connections.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All connections.
    pub(crate) fn connections(&self) -> impl Iterator<Item = &T> {
        self.entries
            .values()
            .chain(self.pinned.values())
            .map(|entry| &entry.connection)
    }

    /// Adds a connection, whose `number` must be larger than all earlier numbers.
    pub(crate) fn insert(&mut self, number: u64, address: IpAddr, connection: T) -> Arc<Usage> {
        let group = address_group(address);
        let usage = Arc::new(Usage::default());
        let entry = Entry {
            group,
            usage: usage.clone(),
            connection,
        };
        self.add_entry(number, entry);
        usage
    }

    /// Removes a connection, if it is still there.
    pub(crate) fn remove(&mut self, number: u64) -> Option<T> {
        let entry = self.take_entry(number).or(self.pinned.remove(&number))?;
        Some(entry.connection)
    }

    /// Pins or unpins a connection. Returns false if it cannot be pinned in a table for `max` connections.
    pub(crate) fn set_pinned(&mut self, number: u64, is_pinned: bool, max: usize) -> bool {
        if !is_pinned && let Some(entry) = self.pinned.remove(&number) {
            self.add_entry(number, entry);
        }
        if is_pinned
            && self.pinned.len() < max - max.div_ceil(10)
            && let Some(entry) = self.take_entry(number)
        {
            self.pinned.insert(number, entry);
        }
        self.pinned.contains_key(&number) == is_pinned
    }

    fn add_entry(&mut self, number: u64, entry: Entry<T>) {
        *self.by_address.entry(entry.group).or_default() += 1;
        self.entries.insert(number, entry);
    }

    fn take_entry(&mut self, number: u64) -> Option<Entry<T>> {
        let entry = self.entries.remove(&number)?;
        if let Some(count) = self.by_address.get_mut(&entry.group) {
            *count -= 1;
            if *count == 0 {
                self.by_address.remove(&entry.group);
            }
        }
        Some(entry)
    }

    /// Makes room for connection `number` if `max` connections are open, either in total or `from` one
    /// address. Removes and returns the oldest connections, about one percent of `max`.
    pub(crate) fn evict_if_full(
        &mut self,
        number: u64,
        max: usize,
        from: Option<IpAddr>,
    ) -> Vec<T> {
        let group = from.map(address_group);
        let open = match group {
            Some(group) => self.by_address.get(&group).copied().unwrap_or_default(),
            None => self.len(),
        };
        if open < max {
            return Vec::new();
        }
        let mut candidates = self.candidates(number, |entry| {
            group.is_none_or(|group| group == entry.group)
        });
        let claims = candidates
            .iter()
            .filter(|(claim, ..)| *claim != Claim::None)
            .count();
        let exposed = candidates.len() - claims.min(candidates.len() * 2 / 3);
        if exposed < candidates.len() {
            candidates.select_nth_unstable(exposed);
            candidates.truncate(exposed);
        }
        self.remove_oldest(candidates, max / 100 + 1)
    }

    /// Removes and returns the oldest connections whose threads will end at once. If `caller` is given, only
    /// connections of that kind are considered. Members are spared unless their pools fill over a third of the table.
    pub(crate) fn evict_for_thread(&mut self, newest: u64, caller: Option<Caller>) -> Vec<T> {
        let members = self
            .entries
            .values()
            .filter(|entry| entry.usage.claim() == Claim::Member);
        let spares_members = members.count() <= self.len().div_ceil(3);
        let candidates = self.candidates(newest, |Entry { usage, .. }| {
            let is_spared = usage.is_in_call() || spares_members && usage.claim() == Claim::Member;
            !is_spared && caller.is_none_or(|caller| usage.caller.get() == Some(&caller))
        });
        self.remove_oldest(candidates, self.len() / 100 + 1)
    }

    fn candidates(&self, newest: u64, is_included: impl Fn(&Entry<T>) -> bool) -> Vec<Candidate> {
        let included = self.entries.iter().filter(|(_, entry)| is_included(entry));
        included
            .map(|(of, entry)| (entry.usage.claim(), Reverse(entry.age(*of, newest)), *of))
            .collect()
    }

    fn remove_oldest(&mut self, mut candidates: Vec<Candidate>, count: usize) -> Vec<T> {
        if count < candidates.len() {
            candidates.select_nth_unstable_by_key(count, |(_, age, of)| (*age, *of));
        }
        let oldest = candidates.iter().take(count);
        oldest.filter_map(|(.., of)| self.remove(*of)).collect()
    }
}

/// The group under which connections from `address` are counted.
fn address_group(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) if !v6.is_loopback() => {
            let network = v6.to_bits() >> NETWORK_BITS << NETWORK_BITS;
            Ipv6Addr::from_bits(network).into()
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Connections 1 to `count` from that address, each known by its number.
    fn table_of(count: u64, address: IpAddr) -> ConnectionTable<u64> {
        let mut table = ConnectionTable::default();
        for number in 1..=count {
            table.insert(number, address, number);
        }
        table
    }

    #[test]
    fn nothing_is_evicted_while_there_is_room() {
        let mut table = table_of(9, HERE);
        assert!(table.evict_if_full(10, 10, None).is_empty());
        assert!(table.evict_if_full(10, 10, Some(HERE)).is_empty());
        assert_eq!(table.len(), 9);
    }

    #[test]
    fn a_full_table_evicts_the_longest_idle() {
        let mut table = table_of(1000, HERE);
        let mut evicted = table.evict_if_full(1001, 1000, None);
        evicted.sort_unstable();
        assert_eq!(evicted, (1..=11).collect::<Vec<_>>());
        assert_eq!(table.len(), 989);
    }

    #[test]
    fn a_used_connection_stays_until_twice_as_many_have_come() {
        let mut table = ConnectionTable::default();
        table.insert(1, HERE, 1).last_use.store(1, Relaxed);
        for number in 2..=10 {
            table.insert(number, HERE, number);
        }
        assert_eq!(
            table.evict_if_full(11, 10, None),
            [2],
            "the oldest unused one"
        );
        for number in 11..=18 {
            table.insert(number, HERE, number);
        }
        assert_eq!(table.evict_if_full(19, 10, None), [3]);
        table.remove(4);
        for number in 5..=9 {
            table.remove(number);
        }
        assert_eq!(
            table.evict_if_full(20, 9, None),
            [10],
            "10 connections twice are 20"
        );
        assert_eq!(table.evict_if_full(40, 8, None), [11]);
        table.insert(19, HERE, 19).last_use.store(40, Relaxed);
        (12..=18).for_each(|number| assert!(table.remove(number).is_some()));
        assert_eq!(
            table.evict_if_full(41, 2, None),
            [1],
            "of two used ones, the longer idle"
        );
    }

    #[test]
    fn a_new_connection_outlives_a_whole_table_of_later_ones() {
        let max = 200;
        let mut table = table_of(max, HERE);
        let watched = max + 1;
        let mut survived = 0;
        for number in watched.. {
            let evicted = table.evict_if_full(number, max as usize, None);
            if evicted.contains(&watched) {
                break;
            }
            table.insert(number, HERE, number);
            survived += 1;
        }
        assert!(survived > 190, "evicted after {survived} others");
    }

    /// Connections from 1 on: `m` is a member, `c` an idle client, `b` a busy client, and `-` has made no call.
    fn table_with(kinds: &str) -> ConnectionTable<u64> {
        let mut table = ConnectionTable::default();
        for (number, kind) in (1..).zip(kinds.chars()) {
            let usage = table.insert(number, HERE, number);
            usage.is_busy.store(kind == 'b', Relaxed);
            if kind != '-' {
                usage.caller.get_or_init(|| {
                    if kind == 'm' {
                        Caller::Member
                    } else {
                        Caller::Client
                    }
                });
            }
        }
        table
    }

    #[test]
    fn members_and_then_busy_clients_are_spared_unless_they_fill_the_table() {
        for (kinds, evicted) in [("mbmbc-", 5), ("mbmbb-", 2), ("mmmmm-", 1)] {
            assert_eq!(
                table_with(kinds).evict_if_full(7, 6, None),
                [evicted],
                "{kinds}"
            );
        }
    }

    #[test]
    fn only_idle_clients_and_surplus_members_are_evicted_for_their_threads() {
        assert_eq!(table_with("bmmm").evict_for_thread(5, None), [2]);
        let mut table = table_with("mb-c");
        assert_eq!(table.evict_for_thread(5, Some(Caller::Client)), [4]);
        assert_eq!(table.evict_for_thread(5, None), [3]);
        assert!(table.evict_for_thread(5, None).is_empty());
    }

    #[test]
    fn an_address_with_too_many_evicts_its_own() {
        let mut table = table_of(3, address("192.0.2.1"));
        for number in 4..=8 {
            table.insert(number, address("192.0.2.2"), number);
        }
        let another = address("192.0.2.2");
        assert_eq!(table.evict_if_full(9, 5, Some(another)), [4]);
        assert!(table.evict_if_full(9, 5, Some(another)).is_empty());
    }

    #[test]
    fn removed_connections_are_not_counted() {
        let mut table = table_of(5, HERE);
        (1..=5).for_each(|number| assert_eq!(table.remove(number), Some(number)));
        assert_eq!(table.remove(5), None);
        assert!(table.is_empty() && table.by_address.is_empty());
    }

    #[test]
    fn an_ipv6_network_is_one_group_and_a_mapped_ipv4_address_is_ipv4() {
        assert_eq!(
            address_group(address("2001:db8:1:2:3::4")),
            address("2001:db8:1:2::")
        );
        assert_eq!(
            address_group(address("::ffff:192.0.2.1")),
            address("192.0.2.1")
        );
        assert_eq!(address_group(HERE), HERE);
    }
}
