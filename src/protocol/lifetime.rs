//! `Lifetime`: when the value of a write is to expire.
//!
//! This is the only form of an expiry between a caller and the primary. The primary turns it into a cluster time
//! and stores that in the [`Value`], so that all replicas have the same expiry.

use std::time::Duration;

use super::types::{in_millis, unix_millis};
use super::versions::Value;
use crate::sys::Instant;

/// How long the value of a write lives.
#[derive(Debug, Clone, Copy)]
pub enum Lifetime {
    /// It lives for this many milliseconds from when it is written. A delay on the way does not shorten that.
    For(i64),
    /// It lives until this time on this process's clock.
    Until(Instant),
    /// It lives until exactly this cluster time, which only a node can name. The second field is the same time on
    /// this process's clock, because older primaries understand only the time that remains.
    Exactly(i64, Instant),
}

impl Lifetime {
    /// Converts a time to live. Returns None if it is too long for the clock, so that the value never expires.
    pub fn of_ttl(ttl: Duration) -> Option<Lifetime> {
        i64::try_from(ttl.as_millis()).ok().map(Lifetime::For)
    }

    /// Returns the lifetime of a caller's value, whose expiry is a date on this host's wall clock.
    pub fn of_value(value: &Value) -> Option<Lifetime> {
        let remaining = value.expires_at()?.saturating_sub(unix_millis());
        in_millis(remaining).map(Lifetime::Until)
    }

    /// Returns the lifetime that ends at `cluster_time`, which is `remaining` milliseconds away.
    pub fn exactly(cluster_time: i64, remaining: i64) -> Option<Lifetime> {
        Some(Lifetime::Exactly(cluster_time, in_millis(remaining)?))
    }

    /// Returns the remaining milliseconds. The result is at least 1, even if the end has passed.
    pub fn remaining(self) -> i64 {
        let millis = match self {
            Lifetime::For(millis) => millis,
            Lifetime::Until(end) | Lifetime::Exactly(_, end) => {
                let remaining = end.saturating_duration_since(Instant::now());
                i64::try_from(remaining.as_micros().div_ceil(1_000)).unwrap_or(i64::MAX)
            }
        };
        millis.max(1)
    }

    /// Returns the cluster time at which a value expires if it is written at the cluster time `now`.
    pub fn end(self, now: i64) -> i64 {
        match self {
            Lifetime::Exactly(cluster_time, _) => cluster_time,
            Lifetime::For(_) | Lifetime::Until(_) => now.saturating_add(self.remaining()),
        }
    }
}
