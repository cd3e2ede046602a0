//! `Census`: counts the values in each database for which this node is the primary.
//!
//! The first question about a placement takes a scan. From then on, each stripe adjusts its counts as its rows change.

use std::sync::Arc;

use super::row::Row;
use crate::protocol::databases::Database;
use crate::protocol::placement::{Placement, ProcessId};

/// The counts for one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Count {
    /// The number of values, including expired values that have not been deleted yet.
    pub keys: i64,
    pub expiring: i64,
    /// The sum of the expiry times.
    pub expiries: i128,
}

impl Count {
    /// Returns the count of one value, multiplied by `sign`.
    pub fn of_value(expiry: Option<i64>, sign: i64) -> Count {
        Count {
            keys: sign,
            expiring: expiry.map_or(0, |_| sign),
            expiries: i128::from(sign) * i128::from(expiry.unwrap_or(0)),
        }
    }

    pub fn add(&mut self, other: Count) {
        self.keys += other.keys;
        self.expiring += other.expiring;
        self.expiries += other.expiries;
    }

    /// Returns the average expiry time, if any value has one.
    pub fn average_expiry(&self) -> Option<i64> {
        Some(self.expiries.checked_div(self.expiring.into())? as i64)
    }
}

/// The counts of one stripe.
#[derive(Debug)]
pub(super) struct Census {
    placement: Arc<Placement>,
    primary: ProcessId,
    /// The counts by database, up to the last database that has had a value.
    pub counts: Vec<Count>,
}

impl Census {
    pub fn new(placement: &Arc<Placement>, primary: &ProcessId) -> Census {
        Census {
            placement: placement.clone(),
            primary: primary.clone(),
            counts: Vec::new(),
        }
    }

    pub fn is_for(&self, placement: &Placement, primary: &ProcessId) -> bool {
        self.placement.id() == placement.id() && self.primary == *primary
    }

    pub fn replace(&mut self, old: &Row<'_>, new: &Row<'_>) {
        if (old.counts_as_key(), old.counted_expiry())
            != (new.counts_as_key(), new.counted_expiry())
        {
            self.add(old, -1);
            self.add(new, 1);
        }
    }

    /// Adds a row if `sign` is 1, or subtracts it if `sign` is -1.
    pub fn add(&mut self, row: &Row<'_>, sign: i64) {
        if !row.counts_as_key() || !self.placement.is_primary(&self.primary, row.key()) {
            return;
        }
        let Some(number) = Database::of(row.key().bytes).map(Database::number) else {
            return;
        };
        if number >= self.counts.len() {
            self.counts.resize(number + 1, Count::default());
        }
        self.counts[number].add(Count::of_value(row.counted_expiry(), sign));
    }
}
