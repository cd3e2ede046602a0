//! `Quota`: measures the space that is left under a limit that the file system does not report.
//!
//! The free space of a file system says nothing about the quota of a user or a group. A node learns of such a
//! limit only when a write fails although there seems to be room. From then on it measures the space by
//! allocating it, until there is enough again. A measurement briefly takes all the space that is left, so the
//! engine stops its background work during that time.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::ballast::{allocate, unnamed_file};
use crate::sys::{Instant, is_out_of_space};

/// The minimum pause between two measurements.
const PAUSE: Duration = Duration::from_secs(5);

/// The pause also lasts this many times as long as the measurement, which is slow on a file system that cannot
/// allocate space without writing to it.
const PAUSE_FACTOR: u32 = 10;

/// The precision of a measurement, in bytes.
const PRECISION: u64 = 256 << 10;

/// The space that is left under an unreported limit.
#[derive(Default)]
pub(crate) struct Quota {
    free: u64,
    paused_until: Option<Instant>,
}

impl Quota {
    /// Returns the free bytes at the last measurement, less the bytes spent since then.
    pub fn free(&self) -> u64 {
        self.free
    }

    pub fn spend(&mut self, bytes: u64) {
        self.free = self.free.saturating_sub(bytes);
    }

    /// Measures the free space up to `wanted` bytes, unless the last measurement is recent.
    pub fn measure(&mut self, database: &Path, wanted: u64) {
        let began = Instant::now();
        if self.paused_until <= Some(began) {
            self.free = allocatable(database, wanted);
            self.paused_until = Some(Instant::now() + PAUSE + began.elapsed() * PAUSE_FACTOR);
        }
    }
}

/// Returns how many of the `wanted` bytes can be allocated next to `database`. If the measurement fails for a
/// reason other than lack of space, nothing is known of a limit, and the result is `wanted`.
pub(super) fn allocatable(database: &Path, wanted: u64) -> u64 {
    let measured = unnamed_file(&database.with_extension("probe"))
        .and_then(|file| largest_allocation(wanted, |start, bytes| allocate(&file, start, bytes)));
    match measured {
        Ok(bytes) => bytes,
        Err(e) if is_out_of_space(&e) => 0,
        Err(_) => wanted,
    }
}

/// Extends a file towards `wanted` bytes, halving the step after each failure. Returns the size that it reached.
fn largest_allocation(wanted: u64, extend: impl Fn(u64, u64) -> io::Result<()>) -> io::Result<u64> {
    let (mut size, mut step) = (0, wanted);
    while size < wanted && step >= PRECISION {
        let bytes = step.min(wanted - size);
        match extend(size, bytes) {
            Ok(()) => size += bytes,
            Err(e) if is_out_of_space(&e) => step /= 2,
            Err(e) => return Err(e),
        }
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_space_under_a_quota_is_measured_closely_and_never_too_high() {
        let wanted = (100 << 20) + 1;
        for quota in [0, 3 << 20, 77_777_777, wanted, u64::MAX] {
            let extend = |start, bytes| {
                if start + bytes > quota {
                    return Err(nix::errno::Errno::EDQUOT.into());
                }
                Ok(())
            };
            let (found, free) = (largest_allocation(wanted, extend), quota.min(wanted));
            assert!(free - found.unwrap() < 2 * PRECISION, "{quota}");
        }
    }
}
