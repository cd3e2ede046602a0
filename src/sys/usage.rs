//! Measures the memory and the processor time that this process uses. A figure that is not available is 0, as all are
//! on a simulated host.

use std::fs;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use super::limits::field;

fn is_simulated() -> bool {
    cfg_select! {
        feature = "testing" => crate::sys::simulated::kernel::KERNEL.get().is_some(),
        _ => false,
    }
}

/// Returns the bytes for which a line of kilobytes in `/proc` stands.
fn bytes(file: &str, label: &str) -> usize {
    if is_simulated() {
        return 0;
    }
    let kilobytes = field(&fs::read_to_string(file).unwrap_or_default(), label);
    kilobytes.unwrap_or(0).saturating_mul(1024)
}

pub(crate) fn resident_memory() -> usize {
    bytes("/proc/self/status", "VmRSS:")
}

/// Returns the resident memory that the kernel cannot simply read from a file again.
pub(crate) fn anonymous_memory() -> usize {
    bytes("/proc/self/status", "RssAnon:")
}

pub(crate) fn machine_memory() -> usize {
    bytes("/proc/meminfo", "MemTotal:")
}

/// Returns the processor time of all threads, in the kernel and outside it.
pub(crate) fn system_and_user_time() -> [Duration; 2] {
    match getrusage(UsageWho::RUSAGE_SELF) {
        Ok(usage) if !is_simulated() => [usage.system_time(), usage.user_time()]
            .map(|time| Duration::from_micros(time.num_microseconds().unsigned_abs())),
        _ => Default::default(),
    }
}
