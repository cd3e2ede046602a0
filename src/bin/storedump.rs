//! `storedump`: exports all key-value pairs of a store, in a format that `storeload` reads.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storedump::main()
}
