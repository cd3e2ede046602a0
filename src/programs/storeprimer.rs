//! `storeprimer`: writes the NATO alphabet into a store.

use std::process::ExitCode;

use crate::programs::cli::{self, ClientOptions};
use clap::Parser;

/// The words, in the order of their letters.
const WORDS: [&str; 26] = [
    "Alpha", "Bravo", "Charlie", "Delta", "Echo", "Foxtrot", "Golf", "Hotel", "India", "Juliet",
    "Kilo", "Lima", "Mike", "November", "Oscar", "Papa", "Quebec", "Romeo", "Sierra", "Tango",
    "Uniform", "Victor", "Whiskey", "X-ray", "Yankee", "Zulu",
];

const EXAMPLES: &[&str] = &["storeprimer && storeget Q"];

/// Store sample data: the keys A to Z, each with its word from the NATO alphabet
#[derive(Parser)]
#[command(name = "storeprimer", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::LOAD_STATUSES))]
struct Options {
    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        let store = options.client.store()?;
        let mut words = WORDS.iter().map(|word| word.as_bytes());
        words.try_for_each(|word| store.put(&word[..1], word))
    })
}
