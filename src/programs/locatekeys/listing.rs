//! `Listing`: prints the keys in a node's share and, with `--follow`, the keys that enter or leave that share.

use std::io::{self, Write};
use std::mem;

use serde_json::{json, to_vec};

use super::share::Share;
use crate::base::error::Error;
use crate::base::location::Location;

/// The maximum memory, in bytes, that `--follow` uses to remember keys.
const MAX_KEPT: usize = 1 << 30;

/// The memory that a remembered key uses in addition to its own bytes.
const OVERHEAD: usize = 48;

#[derive(Clone, Copy, PartialEq)]
pub enum Format {
    /// Each key ends with this byte.
    Text(u8),
    Json,
}

pub struct Listing<W> {
    share: Share,
    format: Format,
    follows: bool,
    /// With `--follow`, every key read so far and its hash.
    kept: Vec<(u64, Vec<u8>)>,
    kept_bytes: usize,
    output: W,
}

impl<W: Write> Listing<W> {
    pub fn new(share: Share, format: Format, follows: bool, output: W) -> Listing<W> {
        Listing {
            share,
            format,
            follows,
            kept: Vec::new(),
            kept_bytes: 0,
            output,
        }
    }

    /// Prints a key if it is in the share.
    pub fn add(&mut self, key: Vec<u8>) -> Result<(), Error> {
        if self.format == Format::Text(b'\n') && key.contains(&b'\n') {
            return Err(Error::Usage(
                "a key contains a newline; use --null or --json to print it".into(),
            ));
        }
        let hash = self.share.hash(&key);
        if self.share.has(hash) {
            self.print(hash, &key, "gained").map_err(Error::Output)?;
        }
        if self.follows {
            self.kept_bytes += key.len() + OVERHEAD;
            if self.kept_bytes > MAX_KEPT {
                return Err(Error::Usage(
                    "too many keys: --follow can remember at most 1 GiB of keys".into(),
                ));
            }
            self.kept.push((hash, key));
        }
        Ok(())
    }

    /// Switches to a new share and prints the keys that were gained. The JSON format also prints lost keys.
    pub fn change(&mut self, share: Share) -> Result<(), Error> {
        let (before, kept) = (
            mem::replace(&mut self.share, share),
            mem::take(&mut self.kept),
        );
        for (hash, key) in &kept {
            let change = match (before.has(*hash), self.share.has(*hash)) {
                (false, true) => "gained",
                (true, false) if self.format == Format::Json => "lost",
                _ => continue,
            };
            self.print(*hash, key, change).map_err(Error::Output)?;
        }
        self.kept = kept;
        Ok(())
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        self.output.flush().map_err(Error::Output)
    }

    /// Prints one key. The line is written in a single call, so that a buffer flush never splits a key.
    fn print(&mut self, hash: u64, key: &[u8], change: &str) -> io::Result<()> {
        let owners = || Vec::from_iter(self.share.owners(hash).into_iter().map(Location::name));
        let line = match self.format {
            Format::Text(end) if self.share.is_whole() => {
                [owners().join(",").as_bytes(), b"\t", key, &[end]].concat()
            }
            Format::Text(end) => [key, &[end]].concat(),
            Format::Json => {
                let mut line = to_vec(&json!({
                    "key": String::from_utf8_lossy(key),
                    "key_hex": str::from_utf8(key).is_err().then(|| hex::encode(key)),
                    "owners": owners(),
                    "change": self.follows.then_some(change),
                }))?;
                line.push(b'\n');
                line
            }
        };
        self.output.write_all(&line)
    }
}
