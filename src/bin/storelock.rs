//! `storelock`: runs a command while it holds a lock.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storelock::main()
}
