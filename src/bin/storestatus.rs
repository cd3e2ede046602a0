//! `storestatus`: shows what the nodes of a store hold, and the progress of a rebalance.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storestatus::main()
}
