//! Provides the name of this host.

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
