//! `storeserver`: runs a store node, which is a location node that also holds keys.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storeserver::main()
}
