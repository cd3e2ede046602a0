//! `Update`: a write whose new entry the primary derives from the key's current entry.
//!
//! To replication, an update is a conditional write of the value that the primary has computed, on the
//! condition that the key still has the entry from which it was computed. It is never renumbered, it names the
//! version that it replaces, and it is rolled back if another write overtakes it. Failover therefore needs no
//! rule of its own for updates.

use super::transactions::Step;
use super::versions::Value;
use crate::base::refusal::{RefusalKind, StoreError};

/// The length of the longest number, which is `i64::MIN`.
const MAX_DIGITS: usize = 20;

/// How a write derives the key's new entry from its current entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// Adds this amount to the number in the value, and keeps the expiry.
    Increment(i64),
    /// Keeps the value, and replaces the expiry.
    Touch,
    /// Replaces the value, and keeps the expiry.
    KeepTtl,
    /// Takes a step of a transaction on several keys. Only nodes may ask for it.
    Step(Step),
}

impl Update {
    /// Returns the key's value after the update. `current` is its unexpired value before the update. `given`
    /// is the value to write, which for an increment is the new number. `expires_at` is the requested expiry.
    pub fn apply(
        self,
        key: &[u8],
        current: Option<&Value>,
        given: &[u8],
        expires_at: Option<i64>,
    ) -> Option<Value> {
        match self {
            // Without a value, a touch writes a tombstone. An expired value could otherwise reappear at a
            // primary with a slower clock, after the client was told that the key is missing.
            Update::Touch => current.map(|value| value.copy_until(key, expires_at)),
            Update::Increment(_) | Update::KeepTtl => {
                let expires_at = current.map_or(expires_at, Value::expires_at);
                Some(Value::of(key, given).until(expires_at))
            }
            Update::Step(_) => unreachable!("a step needs the whole entry"),
        }
    }
}

/// Returns the number in a value after an increment. A missing value counts as 0.
pub(crate) fn increment(value: Option<&[u8]>, amount: i64) -> Result<i64, StoreError> {
    let number = value.map_or(Some(0), parse_number);
    let sum = number.and_then(|number| number.checked_add(amount));
    sum.ok_or_else(|| refusal_of_increment(number, amount))
}

/// Says why an increment has failed. `number` is the key's number, if it has one.
pub(crate) fn refusal_of_increment(number: Option<i64>, amount: i64) -> StoreError {
    match number {
        Some(number) => RefusalKind::Overflow.because(format!(
            "cannot add {amount} to {number}: the result would not fit into a signed 64-bit number"
        )),
        None => RefusalKind::NotANumber.because(
            "cannot increment the key: its value is not a signed 64-bit decimal number, such as 42 or -7",
        ),
    }
}

/// Returns the number that a value holds. As in Redis, only the shortest decimal form counts as a number, so
/// adding 0 never changes a value.
pub fn parse_number(value: &[u8]) -> Option<i64> {
    let is_shortest = matches!(value, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if !is_shortest || value.len() > MAX_DIGITS {
        return None;
    }
    str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shortest_decimal_form_is_a_number() {
        for number in [0, 7, -7, 10, i64::MAX, i64::MIN] {
            assert_eq!(parse_number(number.to_string().as_bytes()), Some(number));
        }
        let too_large = "9223372036854775808";
        for text in [
            "", "-", "-0", "+1", "01", " 1", "1\n", "1.0", "1e3", too_large,
        ] {
            assert_eq!(parse_number(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn only_a_touch_changes_the_expiry_of_an_existing_value() {
        let value = |bytes: &[u8], expiry| Some(Value::of(b"key", bytes).until(expiry));
        let apply = |update: Update, current: Option<Value>, expiry| {
            update.apply(b"key", current.as_ref(), b"2", expiry)
        };
        for update in [Update::Increment(1), Update::KeepTtl] {
            assert_eq!(apply(update, None, Some(9)), value(b"2", Some(9)));
            for kept in [None, Some(5)] {
                assert_eq!(apply(update, value(b"1", kept), Some(9)), value(b"2", kept));
            }
        }
        for expiry in [None, Some(9)] {
            let touched = apply(Update::Touch, value(b"1", Some(5)), expiry);
            assert_eq!(touched, value(b"1", expiry));
            assert_eq!(apply(Update::Touch, None, expiry), None);
        }
    }
}
