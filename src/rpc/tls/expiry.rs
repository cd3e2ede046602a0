//! Finds out when certificates expire, and words the warning about it.
//!
//! `rustls` has no function that returns a certificate's dates, but the error for an expired certificate
//! contains its last valid second. Verifying a certificate at a time in the far future therefore reveals that
//! second, without a second X.509 parser that could disagree with the verifier.

use std::time::Duration;

use jiff::Timestamp;
use rustls::CertificateError::ExpiredContext;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use crate::base::plural::counted;

/// An hour and a day, in seconds.
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Warnings start this many seconds before a certificate expires.
const WARNING_PERIOD: u64 = 14 * DAY;

/// A time after the year 9999, which is the last year that a certificate can name.
const FAR_FUTURE: Duration = Duration::from_secs(1 << 40);

/// Returns the last second in which the first certificate of `chain` and the intermediate certificates that it
/// needs are all valid. Returns `None` if the certificate cannot be parsed.
pub(super) fn last_valid(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'_>],
) -> Option<UnixTime> {
    let (own, intermediates) = chain.split_first()?;
    let mut last = None;
    // Each round reports one certificate that has expired by then, so the date only moves backward.
    for _ in chain {
        let at = last.unwrap_or(UnixTime::since_unix_epoch(FAR_FUTURE));
        match verifier.verify_client_cert(own, intermediates, at) {
            Err(rustls::Error::InvalidCertificate(ExpiredContext { not_after, .. })) => {
                last = Some(not_after);
            }
            _ => break,
        }
    }
    last
}

/// Returns a phrase that can follow "the certificate", if it has expired or will expire soon.
pub(super) fn warning(last_valid: UnixTime, now: UnixTime) -> Option<String> {
    let time_left = match last_valid.as_secs().checked_sub(now.as_secs()) {
        None => return Some(format!("has expired, at {}: renew it", date(last_valid))),
        Some(left @ ..DAY) => counted(left / HOUR + 1, "hour"),
        Some(left @ ..WARNING_PERIOD) => counted(left / DAY + 1, "day"),
        Some(_) => return None,
    };
    Some(format!(
        "expires in less than {time_left}, at {}: renew it",
        date(last_valid)
    ))
}

/// Returns a time in the form in which messages show it.
pub(super) fn date(time: UnixTime) -> Timestamp {
    Timestamp::from_second(time.as_secs() as i64).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_counts_down_in_days_and_then_in_hours() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let end = 20 * DAY;
        assert_eq!(warning(at(end), at(end - 14 * DAY)), None);
        for (now, start) in [
            (end - 14 * DAY + 1, "expires in less than 14 days"),
            (end - DAY, "expires in less than 2 days"),
            (end - DAY + 1, "expires in less than 24 hours"),
            (end, "expires in less than 1 hour"),
            (end + 1, "has expired"),
        ] {
            let expected = format!("{start}, at 1970-01-21T00:00:00Z: renew it");
            assert_eq!(warning(at(end), at(now)), Some(expected));
        }
    }
}
