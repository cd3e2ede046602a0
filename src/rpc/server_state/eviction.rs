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
//! Finding the oldest connections requires a scan of all entries. A full table therefore evicts one
//! percent of its limit at once, which keeps the cost per new connection low.
//!
//! The same rule limits the connections from one address. An IPv6 host can use a whole /64 network, so
//! that network counts as one address.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Bits of an IPv6 address that name the host's network.
const NETWORK_BITS: u32 = 64;

/// The open connections, each a `T`, by their numbers. Guarded by its owner.
pub(crate) struct ConnectionTable<T> {
    entries: BTreeMap<u64, Entry<T>>,
    /// The number of connections by address group.
    by_address: BTreeMap<IpAddr, usize>,
}

struct Entry<T> {
    group: IpAddr,
    /// The number of the server's newest connection at the time of this connection's last call, or 0 if
    /// it has made no call. The connection's own thread writes it.
    last_use: Arc<AtomicU64>,
    connection: T,
}

impl<T> Entry<T> {
    /// Returns how many connections have arrived since this connection's last call. If it has made no
    /// call, returns twice the number that have arrived since it was opened. `number` is this
    /// connection's own number.
    fn age(&self, number: u64, newest: u64) -> u64 {
        match self.last_use.load(Relaxed) {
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
        }
    }
}

impl<T> ConnectionTable<T> {
    /// The number of connections.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if there are no connections.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// All connections.
    pub(crate) fn connections(&self) -> impl Iterator<Item = &T> {
        self.entries.values().map(|entry| &entry.connection)
    }

    /// Adds a connection, whose `number` must be larger than all earlier numbers.
    pub(crate) fn insert(&mut self, number: u64, address: IpAddr, connection: T) -> Arc<AtomicU64> {
        let group = address_group(address);
        let last_use = Arc::new(AtomicU64::new(0));
        *self.by_address.entry(group).or_default() += 1;
        let entry = Entry {
            group,
            last_use: last_use.clone(),
            connection,
        };
        self.entries.insert(number, entry);
        last_use
    }

    /// Removes a connection, if it is still there.
    pub(crate) fn remove(&mut self, number: u64) -> Option<T> {
        let entry = self.entries.remove(&number)?;
        if let Some(count) = self.by_address.get_mut(&entry.group) {
            *count -= 1;
            if *count == 0 {
                self.by_address.remove(&entry.group);
            }
        }
        Some(entry.connection)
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
        let entries = self.entries.iter();
        let mut ages: Vec<(Reverse<u64>, u64)> = entries
            .filter(|(_, entry)| group.is_none_or(|group| group == entry.group))
            .map(|(of, entry)| (Reverse(entry.age(*of, number)), *of))
            .collect();
        let count = (max / 100 + 1).min(ages.len());
        if count < ages.len() {
            ages.select_nth_unstable(count);
        }
        let oldest = ages.iter().take(count);
        oldest.filter_map(|(_, of)| self.remove(*of)).collect()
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
        table.insert(1, HERE, 1).store(1, Relaxed);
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
        table.insert(19, HERE, 19).store(40, Relaxed);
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
