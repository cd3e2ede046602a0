//! Reads lists of keys and names, in the encoding that the user has given.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use clap::Args;
use encoding_rs::Encoding;

use super::streams::open_file;
use crate::base::error::Error;
use crate::client::bulk::keys::{Escapes, Keys};
use crate::protocol::limits::MAX_KEY;

/// The option of the commands that read text.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct TextOptions {
    /// Encoding of the input [default: UTF-8]
    ///
    /// Give a name such as windows-1252, shift_jis or utf-16le. A byte-order mark takes precedence.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
}

impl TextOptions {
    /// Returns the keys given as arguments, followed by the keys in the `--keys-from` file.
    pub fn keys(
        self,
        arguments: Vec<OsString>,
        file: Option<PathBuf>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let listed =
            file.map(|file| Keys::open(open_file(Some(&file))?, self.encoding, Escapes::Decoded));
        let given = arguments.into_iter().map(|key| Ok(key.into_vec()));
        given
            .chain(listed.transpose()?.into_iter().flatten())
            .collect()
    }

    /// Passes each name to `take` as it arrives, until the input ends or there is an error. Each name is a line without
    /// escapes. If `is_null` is true, it may have any bytes instead, and ends with a zero byte.
    pub fn read_names(
        self,
        input: impl Read,
        is_null: bool,
        mut take: impl FnMut(Vec<u8>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !is_null {
            return Keys::open(input, self.encoding, Escapes::Literal)?
                .try_for_each(|key| take(key?));
        }
        if self.encoding.is_some() {
            return Err(Error::Usage(
                "with --null, names are bytes, so they have no --encoding".into(),
            ));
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

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    let known = Encoding::for_label_no_replacement(name.as_bytes());
    known.ok_or("unknown encoding; use a name such as utf-8, utf-16le, windows-1252, macintosh, shift_jis or gbk")
}
