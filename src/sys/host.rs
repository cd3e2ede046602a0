//! Provides the name and the size of this host.

/// Returns the name of this host, for messages to people. All simulated hosts have the same name, so that a seed
/// gives the same run on every machine.
pub(crate) fn host_name() -> String {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return "a simulated host".into();
    }
    match std::fs::read_to_string("/proc/sys/kernel/hostname") {
        Ok(name) => name.trim().into(),
        Err(_) => "an unknown host".into(),
    }
}

/// Returns the number of processors that this process may use. All simulated hosts have the same number.
pub(crate) fn processors() -> usize {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return 4;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}
