//! The options of `storeload`.

use std::path::PathBuf;

use clap::Parser;

use super::redis::Login;
use crate::base::error::Error;
use crate::client::bulk::format::{ExpiryUnit, Format, ReadOptions};
use crate::client::ring::RingClient;
use crate::programs::cli::{self, ClientOptions, TextOptions};

/// The heading of the options that describe the file.
const FILE: &str = "File";

const EXAMPLES: &[&str] = &[
    "storeload backup.tsv",
    "storeload --columns id,email users.csv",
    "storeload redis://localhost:6379",
];

/// Import key-value pairs from a file, stdin or a Redis server, and wait until they are stored
///
/// The command reads the output of `storedump`, plain TSV, CSV and JSON Lines. The input may be gzipped, and may use
/// any line endings. Values are stored as the file has them. If the file can be read in two ways, the command names
/// the option that decides. If a key appears more than once, the last line with that key wins, with a warning.
///
/// A regular file is validated first. If the file contains an invalid line, nothing is stored and the command
/// exits with status 2. A pipe can only be read once and cannot be validated first, so the lines before an
/// invalid line are stored.
///
/// A URL copies a running Redis server: all databases, or the one in the URL. Keys keep their database and their
/// expiry. Each key that cannot be copied is named on stdout. The others are stored, and the exit status is 2.
#[derive(Parser)]
#[command(name = "storeload", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::LOAD_STATUSES))]
pub(super) struct Options {
    /// File to read, `-` for stdin, or the URL of a Redis server [default: stdin]
    ///
    /// A URL looks like `redis://HOST` or `redis://USER:PASSWORD@HOST:PORT/DATABASE`. Use `rediss://` for TLS.
    pub file: Option<PathBuf>,

    /// Only check the input, without connecting to a node
    ///
    /// The command prints the detected format, and any lines or keys that cannot be loaded.
    #[arg(long, conflicts_with = "skip_bad")]
    pub check: bool,

    /// Skip and count the lines or keys that cannot load
    #[arg(long)]
    pub skip_bad: bool,

    /// Delete the keys whose pairs in the file have expired
    ///
    /// Without this option, such pairs are skipped.
    #[arg(long)]
    pub delete_expired: bool,

    /// Input format [default: detected automatically]
    ///
    /// Use plain-tsv for a tab-separated file whose backslashes are part of the data, as in Windows paths.
    #[arg(long, value_enum, ignore_case = true, help_heading = FILE)]
    format: Option<Format>,

    /// Columns that contain the key and the value
    ///
    /// Give each column by name or by number, counting from 1. For JSON input, give the field names.
    #[arg(long, value_name = "KEY,VALUE", value_delimiter = ',', help_heading = FILE)]
    columns: Vec<String>,

    /// Store all columns but the key as a JSON object
    ///
    /// With this option, --columns names only the key column.
    #[arg(long, help_heading = FILE)]
    rest_as_json: bool,

    /// Unit of `expires_at`, which counts from 1970
    ///
    /// With this option, a row with a time in the past has expired, and a row with 0 or less never expires.
    /// Without it, a row whose time is in doubt is a bad line.
    #[arg(long, value_name = "UNIT", value_enum, conflicts_with_all = ["columns", "rest_as_json"], help_heading = FILE)]
    expiry_unit: Option<ExpiryUnit>,

    /// Treat the first row as column names
    #[arg(long, conflicts_with = "no_header", help_heading = FILE)]
    header: bool,

    /// Treat the first row as data
    #[arg(long, help_heading = FILE)]
    no_header: bool,

    /// Ignore the first N lines
    #[arg(long, value_name = "N", help_heading = FILE)]
    skip_lines: Option<u64>,

    /// Character between fields, or the word `tab` [default: detected]
    #[arg(long, value_name = "CHARACTER", value_parser = separator, help_heading = FILE)]
    separator: Option<u8>,

    /// Remove the spaces around unquoted fields
    #[arg(long, help_heading = FILE)]
    trim: bool,

    /// Accept rows with differing numbers of fields
    ///
    /// Each row still needs a key and a value.
    #[arg(long, help_heading = FILE)]
    ragged: bool,

    #[command(flatten, next_help_heading = FILE)]
    text: TextOptions,

    #[command(flatten, next_help_heading = "Redis server")]
    pub login: Login,

    #[command(flatten, next_help_heading = None)]
    pub client: ClientOptions,
}

impl Options {
    /// Returns the argument if it is a URL and not a file.
    pub fn url(&self) -> Option<String> {
        let text = self
            .file
            .as_ref()
            .filter(|path| !path.exists())?
            .to_string_lossy();
        let is_mistyped = text.starts_with("redis:") || text.starts_with("rediss:");
        (text.contains("://") || is_mistyped).then(|| text.into())
    }

    /// Connects to the store, unless the input is only to be checked.
    pub fn store(&self) -> Result<Option<RingClient>, Error> {
        // Start the `--timeout` timer here, so that it also applies to `--check`.
        self.client.dialer()?;
        (!self.check).then(|| self.client.ring()).transpose()
    }

    /// Returns the options for reading the file.
    pub fn reading(&self) -> Result<ReadOptions, Error> {
        if !matches!(
            (self.columns.len(), self.rest_as_json),
            (0, _) | (1, true) | (2, false)
        ) {
            return Err(Error::Usage(
                "use either --columns KEY,VALUE, or --columns KEY together with --rest-as-json"
                    .into(),
            ));
        }
        let reading = ReadOptions {
            format: self.format,
            encoding: self.text.encoding,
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
            expiry_unit: self.expiry_unit,
            deletes_expired: self.delete_expired,
        };
        if self.url().is_some() && reading != ReadOptions::default() {
            return Err(Error::Usage(
                "--delete-expired and the options that describe a file cannot be used with a URL"
                    .into(),
            ));
        }
        Ok(reading)
    }
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab` or a single ASCII character other than a quote or a line break"),
    }
}
