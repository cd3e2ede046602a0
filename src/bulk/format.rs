//! What a user can say about the format of a file, and what every format yields.

use encoding_rs::Encoding;

/// How pairs are written in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Tabs, with the escapes of storedump
    Tsv,
    /// Tabs; backslashes and quotes are ordinary characters
    PlainTsv,
    /// Fields that may be in quotes, between commas, semicolons, bars or tabs
    Csv,
    /// A JSON object in each line
    #[value(alias = "jsonl")]
    Json,
}

/// How a file is to be read. What is not given is found out.
#[derive(Debug, Default, Clone)]
pub(crate) struct ReadOptions {
    pub format: Option<Format>,
    pub encoding: Option<&'static Encoding>,
    pub separator: Option<u8>,
    pub has_header: Option<bool>,
    /// Lines at the top that are not looked at.
    pub skip_lines: u64,
    /// Spaces around fields without quotes are removed.
    pub trims: bool,
    /// Rows may have more or fewer fields than the table has columns.
    pub is_ragged: bool,
    /// Names, or numbers from 1: none, that of the key, or those of the key and the value.
    pub columns: Vec<String>,
    /// The value is an object of all columns but the key's.
    pub rest_as_json: bool,
}

/// What a row of a file says.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// In milliseconds since 1970.
    pub expires_at: Option<i64>,
}

/// The pair of a row, if it has one, or why the row is bad.
pub(super) type Parsed = Result<Option<Pair>, String>;

/// The time in a column or member `expires_at`. None if that is empty.
pub(super) fn expiry(text: &[u8]) -> Result<Option<i64>, String> {
    let time = (!text.is_empty()).then(|| String::from_utf8_lossy(text).parse());
    time.transpose()
        .map_err(|_| "expires_at is not a number of milliseconds since 1970".into())
}
