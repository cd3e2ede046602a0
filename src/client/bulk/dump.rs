//! Exports all key-value pairs of a store. Nodes may join and leave while the export runs.
//!
//! Every key that exists for the whole duration of the dump is exported exactly once (see `client::scan`).
//! A pair that is written during the dump may or may not be included, unless the dump reads a snapshot. Keys
//! that are stored only on legacy nodes are not included. A dump can also read only what one node holds.

use std::io::Write;
use std::iter;

use log::warn;

use super::json;
use super::marks::Mark;
use super::progress::Progress;
use super::redis_commands::{self, Commands, Untranslatable, early_databases};
use super::table::DUMP_HEADER;
use super::tsv;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::local_scan::{LocalScan, ReadPage};
use crate::client::ring::RingClient;
use crate::client::scan::Scan;
use crate::client::snapshot::Snapshot;
use crate::hashing::hash_ring::point;
use crate::protocol::databases::Database;
use crate::protocol::placement::Key;
use crate::protocol::scan::network_scan::Chunk;
use crate::protocol::scan::pages::size;
use crate::protocol::stripes::STRIPES;

/// The most bytes of pairs with a prefix that a dump sorts in memory.
const MAX_SORTED: usize = 32 * 1024 * 1024;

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
    /// Commands for `redis-cli --pipe`, which replace the same keys in a Redis server
    Redis,
    /// Like redis, but the keys of the databases 1 to 15 are written with EVAL, so that they cannot land in
    /// database 0 of a server that lacks their own
    RedisEval,
}

impl DumpFormat {
    pub fn is_redis(self) -> bool {
        matches!(self, DumpFormat::Redis | DumpFormat::RedisEval)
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
    /// The whole store. With a snapshot, all pairs come from one instant.
    Store(&'a RingClient, Option<&'a Snapshot<'a>>),
    /// What one node holds.
    Node(&'a ReadPage<'a>),
}

impl Source<'_> {
    /// Passes the pairs whose keys start with `prefix` to `write`.
    fn read(
        self,
        prefix: &[u8],
        order: Order,
        mut write: impl FnMut(Chunk) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match self {
            Source::Node(read_page) => {
                LocalScan::new(read_page, prefix).try_for_each(|chunk| write(chunk?))
            }
            Source::Store(_, Some(snapshot)) => snapshot.read(prefix, write),
            Source::Store(client, None) if order == Order::Any => {
                read_scan(Scan::new(client, prefix, true), write)
            }
            Source::Store(client, None) => match read_if_few(client, prefix)? {
                Some(all) => write(all),
                None => read_scan(Scan::by_stripes(client, prefix, true), write),
            },
        }
    }

    /// Returns true if there is a key that starts with `prefix`.
    pub fn has_keys(self, prefix: &[u8]) -> Result<bool, Error> {
        let chunks: &mut dyn Iterator<Item = Result<Chunk, Error>> = match self {
            Source::Node(read_page) => &mut LocalScan::new(read_page, prefix),
            Source::Store(client, _) => {
                let mut scan = Scan::new(client, prefix, false);
                &mut iter::from_fn(move || scan.next_chunk().transpose())
            }
        };
        for chunk in chunks {
            if !chunk?.keys.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The order in which a dump needs its chunks.
#[derive(PartialEq)]
enum Order {
    Any,
    Ring,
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

    /// Returns the text that follows the last pair, or an error if the dump is incomplete.
    fn finish(self) -> Result<&'static str, Error> {
        if self.omitted > 0 {
            let keys = counted(self.omitted, "key");
            return Err(Error::Data(format!(
                "the dump lacks {keys}: Redis cannot hold a damaged collection, a value of a later release, or a \
                 key with the prefix of an unknown database"
            )));
        }
        Ok(match self.format {
            DumpFormat::Redis | DumpFormat::RedisEval => redis_commands::END,
            _ => "",
        })
    }
}

/// Writes the pairs whose keys start with `prefix` to `output`, ordered by the positions of their keys on the ring.
/// The order is unspecified if the client cannot reach all members. Blocks until all pairs are written.
///
/// With `is_marked`, a begin marker and an end marker let a reader detect a truncated file.
///
/// `progress` counts the exported keys. Its unit of work is the stripe, so its total should be
/// [`STRIPES`].
///
/// # Errors
/// Returns [`Error::Output`] if writing to `output` fails. The dump also fails if the cluster does not settle
/// within two minutes, or if some keys may be on the other side of a network partition.
pub(crate) fn dump_as(
    format: DumpFormat,
    is_marked: bool,
    prefix: &[u8],
    source: Source<'_>,
    mut output: impl Write,
    progress: &Progress,
) -> Result<(), Error> {
    let line = |mark: Mark| match is_marked {
        true => mark.line(format == DumpFormat::Json),
        false => String::new(),
    };
    write!(output, "{}{}", line(Mark::Begin), format.header()).map_err(Error::Output)?;
    output.flush().map_err(Error::Output)?;
    let (mut encoder, mut count) = (Encoder::new(format), 0);
    let mut write_chunk = |chunk: Chunk| {
        let mut pairs = chunk.keys;
        pairs.sort_unstable();
        pairs.sort_by_cached_key(|pair| point(&pair.key));
        let mut lines = Vec::new();
        for pair in &pairs {
            let value = pair.value.as_deref().unwrap_or_default();
            encoder.encode(&pair.key, value, pair.expires_at, &mut lines);
        }
        output.write_all(&lines).map_err(Error::Output)?;
        output.flush().map_err(Error::Output)?;
        progress.add(pairs.len(), chunk.stripes);
        count += pairs.len() as u64;
        Ok::<(), Error>(())
    };
    let early = match format {
        DumpFormat::Redis => early_databases(prefix),
        _ => Vec::new(),
    };
    for database in &early {
        let prefix = database.prefix();
        // The progress counts the stripes of the last scan, which walks through all keys.
        let write = |Chunk { keys, .. }| write_chunk(Chunk { keys, stripes: 0 });
        source.read(&prefix, Order::Any, write)?;
    }
    let is_early = |key: &[u8]| Database::of(key).is_some_and(|database| early.contains(&database));
    let write_rest = |mut chunk: Chunk| {
        chunk.keys.retain(|pair| !is_early(&pair.key));
        write_chunk(chunk)
    };
    source.read(prefix, Order::Ring, write_rest)?;
    write!(output, "{}{}", encoder.finish()?, line(Mark::End(count))).map_err(Error::Output)?;
    output.flush().map_err(Error::Output)
}

fn read_scan(
    mut scan: Scan<'_>,
    mut write: impl FnMut(Chunk) -> Result<(), Error>,
) -> Result<(), Error> {
    while let Some(chunk) = scan.next_chunk()? {
        write(chunk)?;
    }
    Ok(())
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

/// Reads all pairs with a prefix as one chunk, without walking through the other keys. Such pairs arrive in byte
/// order, so they can only be written in ring order if they all fit into memory. Returns `None` if they do not.
fn read_if_few(client: &RingClient, prefix: &[u8]) -> Result<Option<Chunk>, Error> {
    if prefix.is_empty() {
        return Ok(None);
    }
    let (mut scan, mut keys, mut bytes) = (Scan::new(client, prefix, true), Vec::new(), 0);
    while let Some(chunk) = scan.next_chunk()? {
        bytes += chunk.keys.iter().map(size).sum::<usize>();
        if bytes > MAX_SORTED {
            return Ok(None);
        }
        keys.extend(chunk.keys);
    }
    let stripes = STRIPES;
    Ok(Some(Chunk { keys, stripes }))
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
