//! Exports the key-value pairs of a store as they were at one instant, or those that one node holds.

use std::io::Write;

use log::warn;

use super::json;
use super::marks::Mark;
use super::progress::Progress;
use super::redis_commands::{self, Commands, Untranslatable};
use super::table::DUMP_HEADER;
use super::tsv;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::local_scan::{LocalScan, ReadPage};
use crate::client::ring::RingClient;
use crate::client::snapshot::LegacyKeys;
use crate::hashing::hash_ring::point;
use crate::protocol::placement::Key;
use crate::protocol::scan::network_scan::Chunk;

/// The output formats of a dump. Each of them can represent arbitrary bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DumpFormat {
    /// One line per pair: the key, a tab and the value. Special characters are escaped with a backslash
    Tsv,
    /// The columns key, value, expires_at and encoding. If a pair is not text, its key and value are written
    /// in hexadecimal and its encoding is `hex`
    Csv,
    /// One JSON object per line, with the fields key, value and expires_at. A key or value that is not text is
    /// written in hexadecimal, in the field key_hex or hex
    #[value(alias = "jsonl")]
    Json,
    /// Commands for `redis-cli --pipe`, which replace the same keys in a Redis server. The keys of the databases 1 to
    /// 15 need COPY, which Redis has from 6.2 on
    Redis,
    /// Like redis, but the keys of the databases 1 to 15 are written with EVAL
    RedisEval,
}

impl DumpFormat {
    pub fn is_redis(self) -> bool {
        matches!(self, DumpFormat::Redis | DumpFormat::RedisEval)
    }

    pub fn begin_marker(self) -> String {
        Mark::Begin.line(self == DumpFormat::Json)
    }

    /// Returns the text that precedes the first pair.
    pub(super) fn header(self) -> String {
        match self {
            DumpFormat::Csv => DUMP_HEADER.join(",") + "\n",
            DumpFormat::Redis | DumpFormat::RedisEval => redis_commands::BEGIN.into(),
            _ => String::new(),
        }
    }
}

/// Where a dump gets its pairs.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// The whole store, at one instant.
    Store(&'a RingClient, LegacyKeys),
    /// What one node holds.
    Node(&'a ReadPage<'a>),
}

/// What a dump has written.
pub(crate) struct Dumped {
    pub pairs: u64,
    /// The number of pairs that the format cannot represent.
    omitted: u64,
}

impl Dumped {
    /// Fails if the dump lacks some pairs.
    pub fn check(&self) -> Result<(), Error> {
        if self.omitted == 0 {
            return Ok(());
        }
        Err(Error::Data(format!(
            "the dump lacks {}: Redis cannot hold a damaged collection, a value of a later release, or a key with \
             the prefix of an unknown database",
            counted(self.omitted, "key")
        )))
    }
}

/// Encodes the pairs of one dump.
pub(super) struct Encoder {
    format: DumpFormat,
    commands: Commands,
    /// The number of pairs that the format cannot represent.
    omitted: u64,
}

impl Encoder {
    pub fn new(format: DumpFormat) -> Encoder {
        Encoder {
            format,
            commands: Commands::new(format == DumpFormat::RedisEval),
            omitted: 0,
        }
    }

    pub fn encode(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<i64>,
        lines: &mut Vec<u8>,
    ) {
        match self.format {
            DumpFormat::Tsv => tsv::encode(key, value, expires_at, lines),
            DumpFormat::Csv => lines.extend(csv_row(key, value, expires_at).into_bytes()),
            DumpFormat::Json => json::encode(key, value, expires_at, lines),
            DumpFormat::Redis | DumpFormat::RedisEval => {
                if let Err(Untranslatable) = self.commands.encode(key, value, expires_at, lines) {
                    warn!("left out the key {}", Key::new(key));
                    self.omitted += 1;
                }
            }
        }
    }
}

/// Writes the pairs whose keys start with `prefix` to `output`, ordered by the positions of their keys on the ring.
/// With a prefix, or if the client cannot reach all members, each 32 MiB are ordered by themselves. Blocks until all
/// pairs are written.
///
/// With `is_marked`, a begin marker and an end marker let a reader detect a truncated file.
///
/// `progress` counts the exported keys. Its unit of work is the stripe.
///
/// # Errors
/// Returns [`Error::Output`] if writing to `output` fails. Otherwise fails as [`RingClient::read_snapshot`] does.
pub(crate) fn dump_as(
    format: DumpFormat,
    is_marked: bool,
    prefix: &[u8],
    source: Source<'_>,
    mut output: impl Write,
    progress: &Progress,
) -> Result<Dumped, Error> {
    let line = |mark: Mark| match is_marked {
        true => mark.line(format == DumpFormat::Json),
        false => String::new(),
    };
    write!(output, "{}{}", line(Mark::Begin), format.header()).map_err(Error::Output)?;
    let (mut encoder, mut count) = (Encoder::new(format), 0);
    let mut write = |chunk: Chunk| {
        let mut pairs = chunk.keys;
        pairs.sort_unstable();
        pairs.sort_by_cached_key(|pair| point(&pair.key));
        let mut lines = Vec::new();
        for pair in &pairs {
            let value = pair.value.as_deref().unwrap_or_default();
            encoder.encode(&pair.key, value, pair.expires_at, &mut lines);
        }
        output.write_all(&lines).map_err(Error::Output)?;
        progress.add(pairs.len(), chunk.stripes);
        count += pairs.len() as u64;
        Ok(())
    };
    match source {
        Source::Store(client, legacy_keys) => client.read_snapshot(prefix, legacy_keys, write)?,
        Source::Node(read_page) => {
            LocalScan::new(read_page, prefix).try_for_each(|chunk| write(chunk?))?
        }
    }
    // An unfinished command makes `redis-cli` fail too.
    let is_whole_redis = format.is_redis() && encoder.omitted == 0;
    let end = if is_whole_redis {
        redis_commands::END
    } else {
        ""
    };
    write!(output, "{end}{}", line(Mark::End(count))).map_err(Error::Output)?;
    output.flush().map_err(Error::Output)?;
    Ok(Dumped {
        pairs: count,
        omitted: encoder.omitted,
    })
}

/// Returns true if `text` has no lines other than those that a dump without pairs can have.
pub(crate) fn is_empty_dump(text: &[u8]) -> bool {
    if text
        == [redis_commands::BEGIN, redis_commands::END]
            .concat()
            .as_bytes()
    {
        return true;
    }
    let header = DumpFormat::Csv.header();
    text.split_inclusive(|byte| *byte == b'\n')
        .all(|line| line == header.as_bytes() || Mark::of(line.trim_ascii_end()).is_some())
}

fn csv_row(key: &[u8], value: &[u8], expires_at: Option<i64>) -> String {
    let time = expires_at.map(|time| time.to_string()).unwrap_or_default();
    match (csv_field(key), csv_field(value)) {
        // An empty key with an empty value is written as `hex`. Otherwise its row would consist only of
        // commas, and a reader would skip it as an empty row.
        (Some(key), Some(value)) if key.len() + value.len() > 0 => {
            format!("{key},{value},{time},\n")
        }
        _ => format!("{},{},{time},hex\n", hex::encode(key), hex::encode(value)),
    }
}

/// Formats bytes as a CSV field, or returns `None` if they are not text. The field is quoted if it contains a
/// quote, a line break or any separator that a reader might detect, or if it starts or ends with white space.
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
