//! `storedel`: deletes keys.

use std::process::ExitCode;

fn main() -> ExitCode {
    thrifty_p2p::programs::storedel::main()
}
