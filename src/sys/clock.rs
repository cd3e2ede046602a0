//! The two clocks: `Instant` for time that passes, `unix_time` for the date.
//!
//! On Linux the standard library's `Instant` stands still while the machine is suspended. Whoever
//! measures with it how long ago another node was heard is wrong after the machine wakes, and so
//! answers with values that were overwritten in the meantime. This one counts a suspend.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A moment by a clock that never steps, and that goes on while the machine is suspended.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub use boot::Instant;
/// A moment by a clock that never steps.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub use std::time::Instant;

/// The time since 1970 by the wall clock, which may be wrong and may step. Zero before 1970.
pub fn unix_time() -> Duration {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.unix_time();
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default()
}

/// The processor time that this thread has taken.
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

    /// A moment by a clock that never steps, and that goes on while the machine is suspended. It
    /// is made from the standard library's `Instant` by `into()`, and is used like that.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub struct Instant(Duration);

    impl Instant {
        /// The current moment.
        pub fn now() -> Instant {
            #[cfg(feature = "testing")]
            if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
                return Instant(kernel.uptime());
            }
            let now = ClockId::CLOCK_BOOTTIME.now();
            Instant(now.expect("Linux has this clock since 2.6.39").into())
        }

        /// The time since this moment; zero if it is in the future.
        pub fn elapsed(&self) -> Duration {
            Instant::now().saturating_duration_since(*self)
        }

        /// The time from `earlier` to this moment; zero if `earlier` is later.
        pub fn saturating_duration_since(&self, earlier: Instant) -> Duration {
            self.0.saturating_sub(earlier.0)
        }

        /// The time from `earlier` to this moment. None if `earlier` is later.
        pub fn checked_duration_since(&self, earlier: Instant) -> Option<Duration> {
            self.0.checked_sub(earlier.0)
        }

        /// The moment `time` later. None if there is none.
        pub fn checked_add(&self, time: Duration) -> Option<Instant> {
            self.0.checked_add(time).map(Instant)
        }

        /// The moment `time` earlier. None before the machine's start.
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
