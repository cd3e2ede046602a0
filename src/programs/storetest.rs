//! `storetest`: reads the keys that `storeprimer` writes.

use std::process::ExitCode;

use crate::programs::cli::{self, ClientOptions};
use clap::Parser;

const EXAMPLES: &[&str] = &["storeprimer && storetest"];

/// Read the keys A to Z, which storeprimer writes, and print their values
///
/// If a key does not exist, the command reports it on stderr and prints `None received from expected
/// LOCATION`, where LOCATION is the owner of the key. It continues with the other keys, and then exits with
/// status 1.
#[derive(Parser)]
#[command(name = "storetest", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::KEY_STATUSES))]
struct Options {
    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        let store = options.client.store()?;
        let mut status = ExitCode::SUCCESS;
        for letter in b'A'..=b'Z' {
            let line = match store.get(&[letter])? {
                Some(value) => value,
                None => {
                    status = cli::status_of_key(&[letter], false);
                    let owner = store.owner(&[letter])?;
                    format!("None received from expected {owner}").into_bytes()
                }
            };
            cli::print(&[&line, b"\n"])?;
        }
        Ok(status)
    })
}
