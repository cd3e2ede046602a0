//! The options that describe the format of an input file, and the results that every parser returns.

use std::io;

use encoding_rs::Encoding;

/// The formats of an input file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Tab-separated fields with backslash escapes, as storedump writes them
    Tsv,
    /// Tab-separated fields in which backslashes and quotes are ordinary characters
    PlainTsv,
    /// Fields that may be quoted, separated by commas, semicolons, vertical bars or tabs
    Csv,
    /// One JSON object per line
    #[value(alias = "jsonl")]
    Json,
}

/// The units of the field `expires_at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExpiryUnit {
    Seconds,
    Milliseconds,
}

/// The user's options for reading a file. An option that is `None` is detected from the file's content.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct ReadOptions {
    pub format: Option<Format>,
    pub encoding: Option<&'static Encoding>,
    pub separator: Option<u8>,
    pub has_header: Option<bool>,
    /// The number of lines to ignore at the start of the file.
    pub skip_lines: u64,
    /// Whether to remove the spaces around unquoted fields.
    pub trims: bool,
    /// Whether a row may have more or fewer fields than the table has columns.
    pub is_ragged: bool,
    /// The columns that the user selected, by name or by number (starting at 1). The list is either empty, or
    /// holds the key column, or holds the key column and the value column.
    pub columns: Vec<String>,
    /// Whether to store all columns except the key column as the value, in the form of a JSON object.
    pub rest_as_json: bool,
    pub expiry_unit: Option<ExpiryUnit>,
    /// Whether the user has asked to delete the keys of expired pairs, and so expects dates in the past.
    pub deletes_expired: bool,
}

/// The key, the value and the expiry time that one row of a file contains.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub expiry: Option<Expiry>,
}

/// When a value expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// At this date of the cluster's clocks, in milliseconds since 1970.
    At(i64),
    /// This many milliseconds after its row is read.
    After(i64),
}

/// The result of parsing one row. `Ok(None)` means that the row is valid but contains no pair, and an error is a
/// message for the user.
pub(super) type Parsed = Result<Option<Pair>, String>;

pub(super) fn from_hex(digits: &[u8]) -> Result<Vec<u8>, String> {
    hex::decode(digits)
        .map_err(|_| "a hex field must consist of two hexadecimal digits per byte".into())
}

/// Creates an error that blames the content of the file, as opposed to a failure to read it.
pub(super) fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
