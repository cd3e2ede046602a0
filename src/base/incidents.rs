//! `Incidents`: counts the requests that a node has turned away, and describes the recent ones for its status.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use super::plural::counted;
use crate::sys::{Instant, Mutex};

/// The most kinds that are counted. Clients can invent them, so the kind that is longest ago makes room.
pub(crate) const MAX_KINDS: usize = 128;

/// How often the same kind is worth a line in the log.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The status reports up to `MAX_REPORTED` kinds whose last incident is younger than this.
const RECENT: Duration = Duration::from_hours(1);
pub(crate) const MAX_REPORTED: usize = 10;

/// A kind of incident.
pub(crate) trait Incident: Ord + Clone {
    /// Says what has happened. `times` is a phrase such as "3 times".
    fn describe(&self, times: &str) -> String;

    /// Says that there are this many more kinds.
    fn describe_others(count: usize) -> String;
}

struct Tally {
    count: u64,
    last_time: Instant,
    last_client: String,
    next_log: Instant,
}

impl Tally {
    fn sentence(&self, kind: &impl Incident) -> String {
        format!(
            "{}; last from {}",
            kind.describe(&counted(self.count, "time")),
            self.last_client
        )
    }
}

/// The lock is held only to count or to copy.
pub(crate) struct Incidents<K>(Mutex<BTreeMap<K, Tally>>);

impl<K> Default for Incidents<K> {
    fn default() -> Incidents<K> {
        Incidents(Mutex::default())
    }
}

impl<K: Incident> Incidents<K> {
    /// Counts an incident. Returns a sentence for the log, unless it has just returned one for this kind.
    pub fn record(&self, kind: &K, client: impl Display) -> Option<String> {
        let (mut tallies, now) = (self.0.lock(), Instant::now());
        if tallies.len() >= MAX_KINDS && !tallies.contains_key(kind) {
            let oldest = tallies.values().map(|tally| tally.last_time).min();
            tallies.retain(|_, tally| Some(tally.last_time) != oldest);
        }
        let new = Tally {
            count: 0,
            last_time: now,
            last_client: String::new(),
            next_log: now,
        };
        let tally = tallies.entry(kind.clone()).or_insert(new);
        tally.count += 1;
        (tally.last_time, tally.last_client) = (now, client.to_string());
        if now < tally.next_log {
            return None;
        }
        tally.next_log = now + LOG_INTERVAL;
        Some(tally.sentence(kind))
    }

    pub fn counts(&self) -> Vec<(K, u64)> {
        let tallies = self.0.lock();
        tallies
            .iter()
            .map(|(kind, tally)| (kind.clone(), tally.count))
            .collect()
    }

    /// Returns a sentence for each recent kind, with the latest first.
    pub fn recent(&self) -> Vec<String> {
        let tallies = self.0.lock();
        let mut recent = Vec::from_iter(
            tallies
                .iter()
                .filter(|(_, tally)| tally.last_time.elapsed() < RECENT),
        );
        recent.sort_by_key(|(_, tally)| Reverse(tally.last_time));
        let mut sentences = Vec::new();
        for (kind, tally) in recent.iter().take(MAX_REPORTED) {
            sentences.push(format!(
                "{}, {} s ago",
                tally.sentence(*kind),
                tally.last_time.elapsed().as_secs()
            ));
        }
        if recent.len() > MAX_REPORTED {
            sentences.push(K::describe_others(recent.len() - MAX_REPORTED));
        }
        sentences
    }
}
