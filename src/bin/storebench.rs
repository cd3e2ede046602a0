//! `storebench`: measures a store beside other servers.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storebench::main()
}
