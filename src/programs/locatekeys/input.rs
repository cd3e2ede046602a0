//! `Input`: reads the keys for `locatekeys` from the arguments, a file or stdin.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use clap::Args;
use log::warn;

use crate::base::error::Error;
use crate::client::bulk::keys::{Escapes, Keys};
use crate::programs::cli;
use crate::protocol::limits::MAX_KEY;

#[derive(Args)]
pub struct Input {
    /// Keys to locate, which may contain any bytes [default: read one key per line from stdin]
    #[arg(value_name = "KEY")]
    keys: Vec<OsString>,

    /// Read the keys from FILE, one per line
    ///
    /// Use `-` for stdin. Each line is taken literally, so backslashes have no special meaning.
    #[arg(long, value_name = "FILE", conflicts_with = "keys")]
    keys_from: Option<PathBuf>,

    /// End each key with a zero byte instead of a newline, in both input and output
    ///
    /// Use this option with `find -print0` and `xargs -0`.
    #[arg(short = '0', long)]
    pub null: bool,
}

impl Input {
    /// Passes each key to `take` as it arrives, until the input ends or there is an error.
    pub fn read(self, mut take: impl FnMut(Vec<u8>) -> Result<(), Error>) -> Result<(), Error> {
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
        if !self.null {
            return Keys::open(input, Escapes::Literal)?.try_for_each(|key| match key? {
                key if key.contains(&0) => Err(Error::Usage(
                    "the input contains zero bytes; if they separate the keys, use --null".into(),
                )),
                key => take(key),
            });
        }
        let mut input = BufReader::new(input);
        loop {
            let (mut key, mut limited) = (Vec::new(), input.by_ref().take(MAX_KEY as u64 + 1));
            if limited.read_until(0, &mut key).map_err(Error::Io)? == 0 {
                return Ok(());
            }
            let has_end = key.pop_if(|last| *last == 0).is_some();
            if key.len() > MAX_KEY || !has_end && key.ends_with(b"\n") {
                let why = format!(
                    "with --null, each key must end with a zero byte and be at most {MAX_KEY} bytes long"
                );
                return Err(Error::Usage(why));
            }
            take(key)?;
        }
    }
}
