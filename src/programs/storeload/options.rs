//! The options of `storeload`.

use std::path::PathBuf;

use clap::Parser;
use encoding_rs::Encoding;

use crate::bulk::format::{Format, ReadOptions};
use crate::cli::{self, ClientOptions};
use crate::error::Error;

/// The heading of the options that describe the file.
const FILE: &str = "File";

/// Writes all pairs of FILE into the store; returns when they are in place
///
/// Reads what `storedump` writes, plain TSV, CSV and JSON Lines, also gzipped, in UTF-8 or UTF-16, with any
/// line ends. The format is found out; what is ambiguous is refused. The last line of a key wins.
///
/// A file is checked first: with a bad line nothing is stored, and the exit status is 2. Of a pipe, the lines
/// before the bad one are stored.
#[derive(Parser)]
#[command(name = "storeload", version, disable_help_flag = true, after_help = cli::STATUSES)]
pub(super) struct Options {
    /// The file; `-`: stdin [default: stdin]
    pub file: Option<PathBuf>,

    /// Store nothing, and call no node: print the format and the bad lines
    #[arg(long, conflicts_with = "skip_bad")]
    pub check: bool,

    /// Skip bad lines, and count them
    #[arg(long)]
    pub skip_bad: bool,

    /// Delete the key of a pair that has expired, instead of skipping the pair
    #[arg(long)]
    pub delete_expired: bool,

    /// The format [default: found out]
    #[arg(long, value_enum, ignore_case = true, help_heading = FILE)]
    format: Option<Format>,

    /// The columns of the key and the value, by name or by number from 1; in JSON, the members
    #[arg(long, value_name = "KEY,VALUE", value_delimiter = ',', help_heading = FILE)]
    columns: Vec<String>,

    /// Store all columns but the key's as a JSON object; --columns then names only the key
    #[arg(long, help_heading = FILE)]
    rest_as_json: bool,

    /// The first row names the columns
    #[arg(long, conflicts_with = "no_header", help_heading = FILE)]
    header: bool,

    /// The first row is a pair
    #[arg(long, help_heading = FILE)]
    no_header: bool,

    /// Ignore the first N lines
    #[arg(long, value_name = "N", help_heading = FILE)]
    skip_lines: Option<u64>,

    /// The character between fields, or `tab` [default: found out]
    #[arg(long, value_name = "CHARACTER", value_parser = separator, help_heading = FILE)]
    separator: Option<u8>,

    /// Remove the spaces around fields that have no quotes
    #[arg(long, help_heading = FILE)]
    trim: bool,

    /// Accept rows with more or fewer fields than the others, if they have the key and the value
    #[arg(long, help_heading = FILE)]
    ragged: bool,

    /// The encoding, such as windows-1252 or shift_jis [default: UTF-8 or UTF-16]
    #[arg(long, value_name = "NAME", value_parser = encoding, help_heading = FILE)]
    encoding: Option<&'static Encoding>,

    #[command(flatten)]
    pub client: ClientOptions,
}

impl Options {
    /// How the file is to be read.
    pub fn reading(&self) -> Result<ReadOptions, Error> {
        if !matches!(
            (self.columns.len(), self.rest_as_json),
            (0, _) | (1, true) | (2, false)
        ) {
            return Err(Error::Usage(
                "give --columns KEY,VALUE, or --columns KEY with --rest-as-json".into(),
            ));
        }
        Ok(ReadOptions {
            format: self.format,
            encoding: self.encoding,
            separator: self.separator,
            has_header: (self.header || self.no_header).then_some(self.header),
            skip_lines: self.skip_lines.unwrap_or(0),
            trims: self.trim,
            is_ragged: self.ragged,
            columns: self
                .columns
                .iter()
                .map(|name| name.trim().to_owned())
                .collect(),
            rest_as_json: self.rest_as_json,
        })
    }
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("give one ASCII character other than a quote, or `tab`"),
    }
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    let known = Encoding::for_label_no_replacement(name.as_bytes());
    known.ok_or("give a name such as utf-8, utf-16le, windows-1252, macintosh, shift_jis or gbk")
}
