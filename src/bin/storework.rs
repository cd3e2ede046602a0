//! `storework`: runs a command once for each name in a list, spread over any number of machines.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storework::main()
}
