//! `Input`: reads the keys for `locatekeys` from the arguments, a file or stdin.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use clap::Args;
use log::warn;

use crate::base::error::Error;
use crate::programs::cli;

#[derive(Args)]
pub struct Input {
    /// Keys to locate, which may contain any bytes [default: the lines of stdin]
    #[arg(value_name = "KEY")]
    keys: Vec<OsString>,

    /// Read the keys from FILE, one per line
    ///
    /// Use `-` for stdin. Each line is taken literally, so backslashes have no special meaning.
    #[arg(long, value_name = "FILE", conflicts_with = "keys")]
    keys_from: Option<PathBuf>,

    /// End keys with a zero byte, in input and output
    ///
    /// Use this option with `find -print0` and `xargs -0`. The keys then need not be text.
    #[arg(short = '0', long)]
    pub null: bool,

    #[command(flatten)]
    text: cli::TextOptions,
}

impl Input {
    /// Passes each key to `take` as it arrives, until the input ends or there is an error.
    pub fn read(self, take: impl FnMut(Vec<u8>) -> Result<(), Error>) -> Result<(), Error> {
        if !self.keys.is_empty() {
            return self
                .keys
                .into_iter()
                .map(OsString::into_vec)
                .try_for_each(take);
        }
        if self.keys_from.is_none() && io::stdin().is_terminal() {
            warn!("reading keys from the terminal, one per line; press Ctrl-D to finish");
        }
        let (input, _) = cli::open(self.keys_from.as_deref())?;
        self.text.read_names(input, self.null, take)
    }
}
