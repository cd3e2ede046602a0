//! Random bits that no other process has, also if that is a copy of this one.

/// 128 random bits of the kernel. Never from a store in this process: a child of `fork()` would have
/// that too, and so would a virtual machine that is copied while it runs.
///
/// # Panics
/// If the kernel has none: then TLS cannot work either.
pub(crate) fn random_bits() -> u128 {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.random_bits();
    }
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the kernel gives random bytes");
    u128::from_ne_bytes(bytes)
}
