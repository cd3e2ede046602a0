//! `Lifetime`: when a certificate is valid, and the warning about its end.

use jiff::Timestamp;
use rustls::pki_types::UnixTime;

use crate::base::plural::counted;

/// An hour and a day, in seconds.
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Warnings start this many seconds before a certificate expires.
const WARNING_PERIOD: u64 = 14 * DAY;

/// The warning period is at most the lifetime divided by this number. step-ca and cert-manager renew a certificate when
/// a third of its lifetime is left, and that lifetime may be only a day.
const PARTS: u64 = 6;

/// The first and the last second in which a certificate is valid.
#[derive(Clone, Copy)]
pub(super) struct Lifetime {
    pub start: UnixTime,
    pub end: UnixTime,
}

impl Lifetime {
    /// Returns a phrase that can follow "the certificate", if it has expired or will expire soon.
    pub fn warning(self, now: UnixTime) -> Option<String> {
        let length = self.end.as_secs().saturating_sub(self.start.as_secs());
        let time_left = match self.end.as_secs().checked_sub(now.as_secs()) {
            None => return Some(format!("has expired, at {}: renew it", date(self.end))),
            Some(left) if left >= WARNING_PERIOD.min(length / PARTS) => return None,
            Some(left @ ..DAY) => counted(left / HOUR + 1, "hour"),
            Some(left) => counted(left / DAY + 1, "day"),
        };
        Some(format!(
            "expires in less than {time_left}, at {}: renew it",
            date(self.end)
        ))
    }
}

/// Returns a time in the form in which messages show it.
pub(super) fn date(time: UnixTime) -> Timestamp {
    Timestamp::from_second(time.as_secs() as i64).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn warning(end: u64, now: u64) -> Option<String> {
        let [start, end, now] =
            [0, end, now].map(|seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
        Lifetime { start, end }.warning(now)
    }

    #[test]
    fn a_certificate_for_one_day_is_reported_only_when_its_renewal_is_overdue() {
        assert_eq!(warning(DAY, 20 * HOUR), None);
        assert!(
            warning(DAY, 20 * HOUR + 1)
                .unwrap()
                .contains("less than 4 hours")
        );
    }

    #[test]
    fn the_warning_counts_down_in_days_and_then_in_hours() {
        let end = 90 * DAY;
        assert_eq!(warning(end, end - 14 * DAY), None);
        for (now, start) in [
            (end - 14 * DAY + 1, "expires in less than 14 days"),
            (end - DAY, "expires in less than 2 days"),
            (end - DAY + 1, "expires in less than 24 hours"),
            (end, "expires in less than 1 hour"),
            (end + 1, "has expired"),
        ] {
            let expected = format!("{start}, at 1970-04-01T00:00:00Z: renew it");
            assert_eq!(warning(end, now), Some(expected));
        }
    }
}
