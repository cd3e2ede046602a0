//! `location`: runs a node that only tracks the membership and locates keys.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::location::main()
}
