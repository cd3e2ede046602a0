//! `locationstatus`: shows the members of a cluster, and whether they agree on the membership.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::locationstatus::main()
}
