//! The two clocks: `Instant` measures elapsed time, and `unix_time` reads the wall clock.
//!
//! On Linux, the standard library's `Instant` stops while the machine is suspended. After waking up, a node
//! would believe that it had just heard from its peers, and would serve values that were overwritten in the
//! meantime. The `Instant` in this module keeps counting during a suspend.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A point in time on a monotonic clock that keeps running while the machine is suspended.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub use boot::Instant;
/// A point in time on a monotonic clock.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub use std::time::Instant;

/// Returns the wall-clock time since 1970, or zero if the clock is set earlier. This clock may be wrong or jump.
pub fn unix_time() -> Duration {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.unix_time();
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default()
}

/// Returns the CPU time that the calling thread has used.
pub(crate) fn processor_time() -> Duration {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return Duration::ZERO;
    }
    let time = nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    time.map(Duration::from).unwrap_or_default()
}

#[cfg(any(target_os = "linux", target_os = "android"))]
mod boot {
    use std::ops::{Add, AddAssign, Sub};
    use std::time::{self, Duration};

    use nix::time::ClockId;

    /// How long before the machine's boot the clock begins. A write that is retried after a power cut can be older
    /// than the boot, and would run twice if it seemed younger than it is.
    const HEAD_START: Duration = Duration::from_hours(1);

    /// A point in time on a monotonic clock that keeps running while the machine is suspended. It is used like
    /// the standard library's `Instant`, which can be converted to it with `into()`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub struct Instant(Duration);

    impl Instant {
        /// Returns the current time.
        pub fn now() -> Instant {
            #[cfg(feature = "testing")]
            if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
                return Instant(kernel.uptime());
            }
            let now = ClockId::CLOCK_BOOTTIME.now();
            let uptime: Duration = now.expect("Linux has this clock since 2.6.39").into();
            Instant(HEAD_START + uptime)
        }

        /// Returns the time since this instant, or zero if the instant is in the future.
        pub fn elapsed(&self) -> Duration {
            Instant::now().saturating_duration_since(*self)
        }

        /// Returns the time from `earlier` to this instant, or zero if `earlier` is later.
        pub fn saturating_duration_since(&self, earlier: Instant) -> Duration {
            self.0.saturating_sub(earlier.0)
        }

        /// Returns the time from `earlier` to this instant, or `None` if `earlier` is later.
        pub fn checked_duration_since(&self, earlier: Instant) -> Option<Duration> {
            self.0.checked_sub(earlier.0)
        }

        /// Returns this instant plus `time`, or `None` on overflow.
        pub fn checked_add(&self, time: Duration) -> Option<Instant> {
            self.0.checked_add(time).map(Instant)
        }

        /// Returns this instant minus `time`, or `None` if that is over an hour before the machine booted.
        pub fn checked_sub(&self, time: Duration) -> Option<Instant> {
            self.0.checked_sub(time).map(Instant)
        }
    }

    impl Add<Duration> for Instant {
        type Output = Instant;

        fn add(self, time: Duration) -> Instant {
            Instant(self.0 + time)
        }
    }

    impl AddAssign<Duration> for Instant {
        fn add_assign(&mut self, time: Duration) {
            self.0 += time;
        }
    }

    impl Sub for Instant {
        type Output = Duration;

        fn sub(self, earlier: Instant) -> Duration {
            self.saturating_duration_since(earlier)
        }
    }

    impl From<time::Instant> for Instant {
        fn from(other: time::Instant) -> Instant {
            let (now, other_now) = (Instant::now(), time::Instant::now());
            let age = other_now.saturating_duration_since(other);
            let left = other.saturating_duration_since(other_now);
            Instant(now.0.saturating_sub(age) + left)
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn an_instant_can_lie_before_the_boot() {
        let uptime = Duration::from(nix::time::ClockId::CLOCK_BOOTTIME.now().unwrap());
        let age = uptime + Duration::from_mins(1);
        assert!(Instant::now().checked_sub(age).unwrap().elapsed() >= age);
    }
}
