//! Provides the name and the size of this host.

/// Returns the name of this host. All simulated hosts have the same name, so that a seed gives the same run everywhere.
pub(crate) fn host_name() -> String {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return "a simulated host".into();
    }
    let name = nix::unistd::gethostname().unwrap_or_default();
    name.to_string_lossy().into()
}

/// Returns the number of processors that this process may use. All simulated hosts have the same number.
pub(crate) fn processors() -> usize {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return 4;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}
