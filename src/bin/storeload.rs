//! `storeload`: imports key-value pairs from a file into a store.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storeload::main()
}
