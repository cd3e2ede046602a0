//! `PrimaryClocks`: converts the deadline of a write to the clock of the primary that will execute it.
//!
//! A request can be delayed in the network or in a kernel buffer for any length of time, even after its sender
//! has given up. Only the primary can tell, when it reads the request, whether the request is too late. Each
//! write therefore carries a deadline on the primary's own clock.
//!
//! The clocks of the two processes do not have to agree. Every reply from a primary includes the primary's
//! time, and the sender adds the time that has passed on its own clock since that reply arrived. The primary
//! read its clock before the reply arrived, so the converted deadline is early by the travel time of the
//! reply. It is never late.

use std::collections::HashMap;
use std::time::Duration;

use crate::protocol::placement::ProcessId;
use crate::sys::{Instant, Mutex};

/// How long a reading of another clock remains usable. Two clocks drift apart by a few milliseconds in
/// this time.
const MAX_AGE: Duration = Duration::from_mins(1);

/// The age at which a reading is refreshed. This is well below `MAX_AGE`, so that a reading does not become
/// unusable while a call is waiting.
const REFRESH_AGE: Duration = Duration::from_secs(30);

/// The latest readings of the clocks of other processes. It is shared between threads.
#[derive(Debug, Default)]
pub struct PrimaryClocks {
    /// For each process, the time that it reported in milliseconds, and the local time at which the report
    /// arrived. The lock is held only for a lookup or an update.
    known: Mutex<HashMap<ProcessId, (i64, Instant)>>,
}

impl PrimaryClocks {
    /// Records that a reply from `process` arrived at the local time `now` and reported the time `clock`.
    pub fn record(&self, process: ProcessId, clock: i64, now: Instant) {
        let mut known = self.known.lock();
        if !known.contains_key(&process) {
            // Old readings are dropped here, or the map would keep every process that was ever called.
            known.retain(|_, (_, at)| now.saturating_duration_since(*at) < MAX_AGE);
        }
        known.insert(process, (clock, now));
    }

    /// Returns true if the caller should ask `process` for its time, because there is no recent reading.
    pub fn is_needed(&self, process: &ProcessId, now: Instant) -> bool {
        let known = self.known.lock();
        match known.get(process) {
            Some((_, received_at)) => now.saturating_duration_since(*received_at) >= REFRESH_AGE,
            None => true,
        }
    }

    /// Converts the local `time` to milliseconds on the clock of `process`. The result may be slightly early,
    /// but it is never late. Returns None if there is no reading of that clock that is still usable at `now`.
    pub fn time(&self, process: &ProcessId, time: Instant, now: Instant) -> Option<i64> {
        Some(self.reading(process, now)?.convert(time))
    }

    /// Returns the latest reading of the clock of `process`, if it is still usable at `now`.
    pub(crate) fn reading(&self, process: &ProcessId, now: Instant) -> Option<Reading> {
        let (clock, received_at) = *self.known.lock().get(process)?;
        let is_usable = now.saturating_duration_since(received_at) < MAX_AGE;
        is_usable.then_some(Reading { clock, received_at })
    }
}

/// The time that another process reported, and when the report arrived.
pub(crate) struct Reading {
    clock: i64,
    received_at: Instant,
}

impl Reading {
    /// Converts the local `time` to milliseconds on the other clock.
    pub fn convert(&self, time: Instant) -> i64 {
        let millis = |time: Duration| time.as_millis() as i64;
        let offset = match time.checked_duration_since(self.received_at) {
            Some(after) => millis(after),
            // `millis` rounds towards zero, which would make a negative offset too late without the -1.
            None => -1 - millis(self.received_at.saturating_duration_since(time)),
        };
        self.clock + offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::location::Location;

    #[test]
    fn a_converted_time_is_the_last_reading_plus_the_time_since_then() {
        let clocks = PrimaryClocks::default();
        let node = |port| ProcessId::new(Location::new("10.0.0.1", port).unwrap(), 1);
        let now = Instant::now();
        let later = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(clocks.time(&node(1), later(10), now), None);
        assert!(clocks.is_needed(&node(1), now));
        clocks.record(node(1), 5_000, now);
        assert_eq!(clocks.time(&node(1), later(10), later(3)), Some(15_000));
        clocks.record(node(3), 5_000, later(1));
        assert_eq!(
            clocks.time(&node(3), now, later(5)),
            Some(3_999),
            "a time before the reading is rounded down"
        );
        assert!(!clocks.is_needed(&node(1), later(29)) && clocks.is_needed(&node(1), later(30)));
        assert_eq!(clocks.time(&node(1), later(70), later(60)), None);
        clocks.record(node(2), 1, later(61));
        assert_eq!(clocks.known.lock().len(), 1, "the old readings are dropped");
    }
}
