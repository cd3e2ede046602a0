//! `KeyStatus`: the position of a key on the ring, and the version that each of its replicas holds.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map_for_client;
use crate::diststore::{HeldCopy, TStoreSyncClient};
use crate::hashing::hash_ring::HashRing;
use crate::locator::TLocatorSyncClient;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::wire::process_ids;
use crate::rpc::dialer::Dialer;
use crate::status::calls::{PARALLEL, call};
use crate::status::table::{cell, table};
use crate::sys::Instant;

/// The position of a key on the ring, and the state of its replicas.
#[derive(Debug, Clone)]
pub struct KeyStatus {
    /// The key.
    pub key: Vec<u8>,
    /// The key's point on the ring.
    pub point: u32,
    /// The next point on the ring that belongs to a node. `None` if no such point follows before the ring wraps.
    pub next_point: Option<u32>,
    /// The key's replicas, starting with the primary.
    pub owners: Vec<Location>,
    /// The node that was asked, under the address that it advertises.
    pub asked: Option<Location>,
    /// What each replica holds. During a rebalance, this includes the previous replicas that still serve reads.
    pub copies: Vec<CopyStatus>,
}

/// The state of a key on one node.
#[derive(Debug, Clone)]
pub struct CopyStatus {
    /// The address of the node.
    pub location: Location,
    /// What the node holds. `None` if the node did not answer.
    pub held: Option<HeldCopy>,
    /// How long the node took to answer, including the time to connect.
    pub time: Duration,
}

impl KeyStatus {
    /// Asks `peer` for the members, and then asks each replica what it holds for `key`. Does not read the value.
    /// Blocks for a few seconds at most.
    ///
    /// # Errors
    /// Fails if the peer cannot be called or is a legacy node.
    pub fn ask(dialer: &Dialer, peer: &Location, key: &[u8]) -> Result<KeyStatus, Error> {
        let (topology, replicas, asked) = call(dialer, peer, |node| {
            let replicas = node.stats(false)?.replicas;
            Ok((node.topology()?, replicas, node.members()?.sender))
        })?;
        let [placement, for_reads] = [topology.members, topology.read_members]
            .map(|nodes| Placement::new(process_ids(nodes)));
        let (replicas, wanted) = (replicas.unwrap_or(1).max(1) as usize, Key::new(key));
        let owners = placement.owners(wanted, replicas);
        let owners: Vec<Location> = owners.map(|node| node.location.clone()).collect();
        let mut holders = owners.clone();
        for ProcessId { location, .. } in for_reads.owners(wanted, replicas) {
            if !holders.contains(location) {
                holders.push(location.clone());
            }
        }
        let copies = parallel_map_for_client(&holders, PARALLEL, |location| {
            let began = Instant::now();
            let held = match call(dialer, location, |node| node.held_copy(key.to_vec())) {
                Err(e) if e.is_denied() => return Err(e),
                held => held,
            };
            Ok(CopyStatus {
                location: location.clone(),
                held: held.ok(),
                time: began.elapsed(),
            })
        });
        let mut copies = copies.into_iter().collect::<Result<Vec<_>, _>>()?;
        let order = |copy: &CopyStatus| holders.iter().position(|node| *node == copy.location);
        copies.sort_by_key(order);
        let nodes = placement.members().map(|node| node.location.clone());
        let nodes: BTreeSet<Location> = nodes.collect();
        let ring: HashRing<Location> = nodes.into_iter().collect();
        Ok(KeyStatus {
            key: key.to_vec(),
            point: wanted.point,
            next_point: ring.arc_starts(wanted.point..=u32::MAX).next(),
            owners,
            asked: asked.and_then(|asked| (&asked).try_into().ok()),
            copies,
        })
    }

    /// Returns a line that describes the route and duration of a read that was sent to `peer` and took `time`.
    pub fn hops(&self, peer: &Location, time: Duration) -> String {
        let way = match self.owners.first() {
            Some(primary) if self.asked.as_ref() == Some(primary) => "the key's primary".to_owned(),
            Some(primary) => format!("which asked the key's primary {primary}"),
            None => "which knows no replica of the key".to_owned(),
        };
        format!("asked {peer}, {way}: {:.1} ms\n", time.as_secs_f64() * 1e3)
    }

    /// Returns a line about the key's position on the ring, followed by a table with one row per replica.
    pub fn text(&self) -> String {
        let around = f64::from(self.point) / f64::from(u32::MAX) * 100.0;
        let next = self.next_point.map_or_else(
            || "beyond the last point that keys can have".to_owned(),
            |next| format!("{next:08x}"),
        );
        let key = Key::new(&self.key);
        let place = format!(
            "key {key}: point {:08x}, {around:.1} % around the ring; the next point of a node is {next}\n",
            self.point
        );
        let heads = [
            "<LOCATION",
            "<ROLE",
            "<COPY",
            ">VERSION",
            ">BYTES",
            ">TIME",
            ">TTL",
        ];
        place + &table(heads, self.copies.iter().map(|copy| self.cells(copy)))
    }

    fn cells(&self, copy: &CopyStatus) -> [String; 7] {
        let held = copy.held.as_ref();
        let version = held.and_then(|held| held.version).filter(|of| *of != 0);
        let ttl = held.and_then(|held| held.ttl);
        [
            copy.location.to_string(),
            self.role(copy).to_owned(),
            copy.state().to_owned(),
            cell(version),
            cell(held.and_then(|held| held.bytes)),
            format!("{:.1} ms", copy.time.as_secs_f64() * 1e3),
            cell(ttl.map(|millis| format!("{:.1} s", millis as f64 / 1e3))),
        ]
    }

    fn role(&self, copy: &CopyStatus) -> &'static str {
        match self.owners.iter().position(|owner| *owner == copy.location) {
            Some(0) => "primary",
            Some(_) => "replica",
            None => "owner before",
        }
    }

    /// Returns the status as a JSON object. Versions are strings, because some JSON parsers lose precision on
    /// 64-bit numbers.
    pub fn json(&self) -> Value {
        let owners: Vec<&str> = self.owners.iter().map(Location::name).collect();
        let copies = self.copies.iter().map(|copy| {
            let held = copy.held.as_ref();
            let mut object = json!({
                "location": copy.location.name(),
                "role": self.role(copy),
                "state": copy.state(),
                "version": held.and_then(|held| held.version).map(|of| of.to_string()),
                "bytes": held.and_then(|held| held.bytes),
            });
            if let Some(collection) = held.and_then(|held| held.collection.as_deref()) {
                object["collection"] = collection.into();
            }
            if let Some(ttl) = held.and_then(|held| held.ttl) {
                object["ttl_ms"] = ttl.into();
            }
            object
        });
        json!({
            "key": String::from_utf8_lossy(&self.key),
            "point": self.point,
            "owners": owners,
            "copies": copies.collect::<Vec<_>>(),
        })
    }
}

impl CopyStatus {
    fn state(&self) -> &'static str {
        match &self.held {
            None => "no answer",
            Some(held) if held.version == Some(0) => "nothing",
            // The write is pending: the node that assigned the version has not yet confirmed that all replicas
            // have it.
            Some(held) if held.is_finished != Some(true) => "unconfirmed",
            Some(held) if held.bytes.is_none() => "deleted",
            Some(_) => "held",
        }
    }
}
