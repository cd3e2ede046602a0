//! Simulated versions of the functions that identify and exit the current process.

#![allow(missing_docs)] // As in `std::process`.

use super::kernel::KERNEL;

pub fn id() -> u32 {
    KERNEL
        .get()
        .map_or_else(std::process::id, |kernel| kernel.process_id())
}

pub fn exit(status: i32) -> ! {
    match KERNEL.get() {
        Some(kernel) => kernel.exit_process(status),
        None => std::process::exit(status),
    }
}
