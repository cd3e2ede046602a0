//! `storedump`: exports all key-value pairs of a store, in a format that `storeload` or Redis reads.

mod output;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use log::warn;

use self::output::{FailureMark, Spool, replace};
use crate::base::error::Error;
use crate::client::bulk::dump::{DumpFormat, Source, dump_as, is_empty_dump};
use crate::client::bulk::progress::Progress;
use crate::client::bulk::redis_commands;
use crate::client::local_scan::{ReadPage, pages_of};
use crate::client::ring::RingClient;
use crate::client::snapshot::LegacyKeys;
use crate::programs::cli::{self, ClientOptions};
use crate::protocol::placement::Key;
use crate::protocol::stripes::STRIPES;

/// The number of bytes that are read to see whether a file is an empty dump. Such a dump is much shorter.
const PEEKED_BYTES: u64 = 1024;

const EXAMPLES: &[&str] = &[
    "storedump backup.tsv",
    "storedump --local -h localhost:9901 rescued.tsv",
];

/// Export the key-value pairs of the store to a file or stdout
///
/// By default, each line contains a key, a tab and a value, and the lines are ordered by the position of
/// the key on the ring. Special bytes are escaped as \t, \n, \r, \\, or \x followed by two hexadecimal
/// digits.
///
/// The dump shows the store at one instant, so it has all or none of each transaction. All writes to the store wait
/// for less than a second at the start. If a node joins, leaves or fails meanwhile, the dump starts again.
///
/// `storeload` refuses a dump in the default format that has been cut off. For that, a FILE gets the two lines of
/// --end. On stdout there is one line for each key, and the first ends with a tab and `pairs=N`.
#[derive(Parser)]
#[command(name = "storedump", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::STATUSES))]
struct Options {
    /// File to write, or `-` for stdout [default: stdout]
    ///
    /// The dump goes to a temporary file in the same directory, which replaces FILE once it is complete.
    /// A failed dump therefore leaves FILE unchanged. A new FILE is for its owner alone. For stdout, a dump of more
    /// than 64 MiB waits in TMPDIR until it is complete.
    file: Option<PathBuf>,

    /// Export only the keys that start with PREFIX [default: export all keys]
    #[arg(long)]
    prefix: Option<OsString>,

    /// Output format [default: tsv]
    ///
    /// Every format preserves arbitrary bytes, and `storeload` reads all of them except those for Redis.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<DumpFormat>,

    /// Add a first and a last line that mark the dump
    ///
    /// `storeload` then refuses the file if it has been cut off, also in the formats csv and json. This is the default
    /// for a FILE in the format tsv.
    #[arg(long)]
    end: bool,

    /// Write only the pairs, without marks
    ///
    /// Use this option if you filter the lines, or if their reader expects no mark.
    #[arg(long, conflicts_with = "end")]
    no_end: bool,

    /// Has no effect
    ///
    /// Every dump is a snapshot. The option is accepted so that existing command lines keep working.
    #[arg(long = "snapshot", conflicts_with = "local", hide_short_help = true)]
    _snapshot: bool,

    /// Leave out the keys that only legacy nodes hold
    ///
    /// A legacy node (the Python program of 2009) cannot list its keys. Without this option, the dump therefore fails
    /// while such a node is a member.
    #[arg(long)]
    skip_legacy: bool,

    /// Export what one node holds, even without a majority
    ///
    /// Name the node with -h. It need not be serving, and no other node is asked. Its pairs may be stale, and they are
    /// only a part of the store if the cluster has more nodes than replicas.
    #[arg(long)]
    local: bool,

    /// Replace FILE even if there are no keys to export
    ///
    /// Without this option, an empty dump never replaces a file that contains data. The command exits with
    /// status 4 instead.
    #[arg(long)]
    allow_empty: bool,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| cli::until_closed(run(&options)))
}

fn run(options: &Options) -> Result<(), Error> {
    let file = options
        .file
        .as_deref()
        .filter(|file| file.as_os_str() != "-");
    if let Some(name) = file.and_then(Path::to_str) {
        if name.starts_with("redis://") || name.starts_with("rediss://") {
            let advice = "to copy the store to Redis, run `storedump --format redis-eval | redis-cli -u URL --pipe`";
            return Err(Error::Usage(advice.into()));
        }
        warn_if_not_meant_as_file(name, options.prefix.is_some());
    }
    let format = options.format.unwrap_or_else(|| default_format(file));
    let is_redis = format.is_redis();
    if options.end && is_redis {
        warn!("--end is ignored, because the redis format has no end marker");
    }
    // A device or a pipe cannot be replaced, and is written like stdout.
    let replaced = file.filter(|file| !file.metadata().is_ok_and(|found| !found.is_file()));
    let needs_mark = format == DumpFormat::Tsv && !options.no_end;
    let has_markers = options.end && !is_redis || needs_mark && replaced.is_some();
    // While a command is unfinished on stdout, `redis-cli` notices a failure.
    let begins_command = is_redis && file.is_none();
    if begins_command {
        cli::print(&[redis_commands::BEGIN.as_bytes()])?;
    }
    let failure_mark =
        (file.is_none() && (needs_mark || has_markers)).then(|| FailureMark::new(format));

    let connection = connect(options)?;
    let source = match &connection {
        Connection::Store(client) if options.skip_legacy => {
            Source::Store(client, LegacyKeys::Skipped)
        }
        Connection::Store(client) => Source::Store(client, LegacyKeys::Needed),
        Connection::Node(read_page) => Source::Node(read_page),
    };
    let prefix = options.prefix.as_deref().unwrap_or_default().as_bytes();
    let progress = Progress::of(Some(STRIPES as u64));
    let dump = |output: &mut dyn Write| {
        progress.restart();
        let dumped = dump_as(format, has_markers, prefix, source, output, &progress)?;
        if dumped.pairs == 0 {
            cli::warn_if_pattern(prefix);
            if let Some(path) = replaced.filter(|path| !options.allow_empty && may_hold_data(path))
            {
                return Err(nothing_to_dump(path, prefix));
            }
        }
        Ok(dumped)
    };
    if let Some(path) = replaced {
        return progress.shown_while(|| replace(path, &dump));
    }

    let open = |path: &Path| {
        let failed = |e| Error::Usage(format!("cannot write {}: {e}", path.display()));
        OpenOptions::new().write(true).open(path).map_err(failed)
    };
    let device = file.map(open).transpose()?;
    let mut spool = progress.shown_while(|| Spool::fill(&dump))?;
    if let Some(mark) = failure_mark {
        mark.cancel();
    }
    let mut stream: Box<dyn Write> = match device {
        None => Box::new(cli::stdout()?),
        Some(device) => Box::new(device),
    };
    if begins_command {
        stream
            .write_all(redis_commands::END.as_bytes())
            .map_err(Error::Output)?;
    }
    spool
        .send(stream, needs_mark && !has_markers)
        .map_err(Error::Output)?;
    spool.dumped.check()
}

/// What the command reads from.
enum Connection {
    Store(Box<RingClient>),
    Node(Box<ReadPage<'static>>),
}

fn connect(options: &Options) -> Result<Connection, Error> {
    if !options.local {
        return Ok(Connection::Store(Box::new(options.client.ring()?)));
    }
    if options.client.names_several_peers() {
        let advice = "--local reads one node, but several are given; name the node with -h";
        return Err(Error::Usage(advice.into()));
    }
    let (dialer, node) = options.client.store_peer()?;
    warn!(
        "dumping only what {node} holds: the data may be stale, and it is partial if the cluster has more nodes \
         than replicas"
    );
    Ok(Connection::Node(Box::new(pages_of(&dialer, node))))
}

/// Returns true if `path` is a regular file, unless the file is known to be empty or to be an empty dump.
fn may_hold_data(path: &Path) -> bool {
    let is_filled = |found: fs::Metadata| found.is_file() && found.len() > 0;
    if !path.metadata().is_ok_and(is_filled) {
        return false;
    }
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PEEKED_BYTES).read_to_end(&mut start));
    read.is_err() || !is_empty_dump(&start)
}

fn nothing_to_dump(path: &Path, prefix: &[u8]) -> Error {
    let why = match prefix {
        [] => "the store is empty".to_owned(),
        _ => format!("no key starts with \"{}\"", Key::new(prefix)),
    };
    Error::Data(format!(
        "{} was not replaced, because it contains data and {why}; check that this is the right store, or \
         use --allow-empty to replace the file with an empty dump",
        path.display()
    ))
}

/// Logs a warning if the file name looks like a prefix, which `storelist` takes in the same position, or like the
/// address of a node. Such a name is still a valid file name that a script may rely on, so it is not refused.
fn warn_if_not_meant_as_file(name: &str, has_prefix: bool) {
    if name.starts_with(['/', '.']) {
        return;
    }
    let address = name.replace("localhost:", "127.0.0.1:");
    if address.parse::<SocketAddr>().is_ok() {
        warn!(
            "{name:?} is taken as the file to write; to dump the store at that address, use -h {name}"
        );
    } else if !has_prefix && name.ends_with([':', '/', '*']) {
        warn!(
            "{name:?} is taken as the file to write, and the dump will contain all keys; to dump only the \
             keys with a prefix, use --prefix {:?}",
            name.trim_end_matches('*')
        );
    }
}

/// Returns TSV, regardless of the file name. Logs a warning if the file extension suggests another format.
fn default_format(file: Option<&Path>) -> DumpFormat {
    if let Some(ending) = file.and_then(|file| file.extension()?.to_str())
        && DumpFormat::from_str(ending, true).is_ok_and(|named| named != DumpFormat::Tsv)
    {
        warn!(
            "writing TSV, because the file extension does not select the format; use --format {ending} \
             to change it"
        );
    }
    DumpFormat::Tsv
}
