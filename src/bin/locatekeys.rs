//! `locatekeys`: prints the owner of each key, or the keys that one node owns.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::locatekeys::main()
}
