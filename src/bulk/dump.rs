//! `dump`: reads all pairs of a store, while nodes join and leave.
//!
//! Each key that exists during the whole dump is dumped exactly once ([`NetworkScan`]). A pair
//! that is written during the dump may or may not be included. Keys that only legacy nodes hold
//! are not.

use std::io::Write;

use super::json::{self, hex};
use super::marks::Mark;
use super::progress::Progress;
use super::table::DUMP_HEADER;
use super::tsv;
use crate::client::ring::RingClient;
use crate::diststore::KeyRange;
use crate::error::Error;
use crate::hash_ring::point;
use crate::store::reading::network_scan::{NetworkScan, SETTLE_TIMEOUT};
use crate::sys::Instant;

/// The formats that hold any bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DumpFormat {
    /// A key, a tab and a value, with escapes
    Tsv,
    /// The columns key, value, expires_at and encoding, which is `hex` for a pair that is not text
    Csv,
    /// An object in each line: key, value and expires_at; key_hex and hex for what is not text
    #[value(alias = "jsonl")]
    Json,
}

impl DumpFormat {
    /// What is before the first pair.
    pub(super) fn header(self) -> String {
        match self {
            DumpFormat::Csv => DUMP_HEADER.join(",") + "\n",
            _ => String::new(),
        }
    }

    pub(super) fn encode(
        self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<i64>,
        lines: &mut Vec<u8>,
    ) {
        match self {
            DumpFormat::Tsv => tsv::encode(key, value, expires_at, lines),
            DumpFormat::Csv => lines.extend(csv_row(key, value, expires_at).into_bytes()),
            DumpFormat::Json => json::encode(key, value, expires_at, lines),
        }
    }
}

/// Writes all pairs of a store to `output` as lines, in the order of the ring. Blocks until
/// all are written. The progress counts the keys and, of
/// [`STRIPES`](crate::store::table::STRIPES), the stripes.
///
/// # Errors
/// [`Error::Output`] if `output` fails; or the network did not settle within two minutes, or keys
/// may be on the other side of a split.
pub fn dump(client: &RingClient, output: impl Write, progress: &Progress) -> Result<(), Error> {
    dump_as(DumpFormat::Tsv, false, client, output, progress)
}

/// [`dump`] in any format, and between a first and a last line if it `is_marked`.
pub(crate) fn dump_as(
    format: DumpFormat,
    is_marked: bool,
    client: &RingClient,
    mut output: impl Write,
    progress: &Progress,
) -> Result<(), Error> {
    let line = |mark: Mark| match is_marked {
        true => mark.line(format == DumpFormat::Json),
        false => String::new(),
    };
    write!(output, "{}{}", line(Mark::Begin), format.header()).map_err(Error::Output)?;
    let mut count = 0;
    let mut scan = NetworkScan::new(client, KeyRange::new(None, None, None), true);
    while let Some(chunk) = scan.next_chunk(Instant::now() + SETTLE_TIMEOUT)? {
        let mut pairs = chunk.keys;
        pairs.sort_unstable();
        pairs.sort_by_cached_key(|pair| point(&pair.key));
        let mut lines = Vec::new();
        for pair in &pairs {
            let value = pair.value.as_deref().unwrap_or_default();
            format.encode(&pair.key, value, pair.expires_at, &mut lines);
        }
        output.write_all(&lines).map_err(Error::Output)?;
        progress.add(pairs.len(), chunk.stripes);
        count += pairs.len() as u64;
    }
    write!(output, "{}", line(Mark::End(count))).map_err(Error::Output)?;
    output.flush().map_err(Error::Output)
}

fn csv_row(key: &[u8], value: &[u8], expires_at: Option<i64>) -> String {
    let time = expires_at.map(|time| time.to_string()).unwrap_or_default();
    match (csv_field(key), csv_field(value)) {
        // A row of bare commas would be an empty one.
        (Some(key), Some(value)) if key.len() + value.len() > 0 => {
            format!("{key},{value},{time},\n")
        }
        _ => format!("{},{},{time},hex\n", hex(key), hex(value)),
    }
}

/// None if the bytes are not text. In quotes if they could be taken for a separator of any dialect.
fn csv_field(bytes: &[u8]) -> Option<String> {
    let is_binary = |c: char| c.is_control() && !"\t\r\n".contains(c) || c == '\u{feff}';
    let text = str::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains(is_binary))?;
    Some(
        match text.contains(['"', ',', ';', '|', '\t', '\r', '\n']) || text.trim() != text {
            true => format!("\"{}\"", text.replace('"', "\"\"")),
            false => text.to_owned(),
        },
    )
}
