//! Provides random bits that are unique to this process, even after a fork or a virtual machine clone.

/// Returns 128 random bits from the kernel. They never come from a generator inside the process, because a
/// forked child or a cloned virtual machine would inherit its state and produce the same bits.
///
/// # Panics
/// Panics if the kernel cannot provide random bytes. TLS cannot work in that case either.
pub(crate) fn random_bits() -> u128 {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.random_bits();
    }
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the kernel gives random bytes");
    u128::from_ne_bytes(bytes)
}
