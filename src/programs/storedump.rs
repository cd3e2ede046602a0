//! `storedump`: exports all key-value pairs of a store, in a format that `storeload` or Redis reads.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Read, Write};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::base::error::Error;
use crate::client::bulk::dump::{DumpFormat, Source, dump_as, is_empty_dump};
use crate::client::bulk::progress::Progress;
use crate::client::bulk::redis_commands;
use crate::client::local_scan::{ReadPage, pages_of};
use crate::client::ring::RingClient;
use crate::client::snapshot::Snapshot;
use crate::programs::cli::{self, ClientOptions};
use crate::protocol::placement::Key;
use crate::protocol::stripes::STRIPES;
use crate::sys::sync_all;
use clap::{Parser, ValueEnum};
use log::warn;
use nix::errno::Errno;

/// The number of bytes that are read to see whether a file is an empty dump. Such a dump is much shorter.
const PEEKED_BYTES: u64 = 1024;

const EXAMPLES: &[&str] = &[
    "storedump --snapshot --end backup.tsv",
    "storedump --local -h localhost:9901 rescued.tsv",
];

/// Export the key-value pairs of the store to a file or stdout
///
/// By default, each line contains a key, a tab and a value, and the lines are ordered by the position of
/// the key on the ring. Special bytes are escaped as \t, \n, \r, \\, or \x followed by two hexadecimal
/// digits.
///
/// Without --snapshot, nodes may join and leave during the dump, and a pair that is written or deleted while the
/// command runs may or may not be included.
#[derive(Parser)]
#[command(name = "storedump", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::STATUSES))]
struct Options {
    /// File to write, or `-` for stdout [default: stdout]
    ///
    /// The dump goes to a temporary file in the same directory, which replaces FILE once it is complete.
    /// A failed dump therefore leaves FILE unchanged. If the directory does not allow a temporary file,
    /// FILE is overwritten directly.
    file: Option<PathBuf>,

    /// Export only the keys that start with PREFIX [default: export all keys]
    #[arg(long)]
    prefix: Option<OsString>,

    /// Output format [default: tsv]
    ///
    /// Every format preserves arbitrary bytes, and `storeload` reads all of them except those for Redis.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<DumpFormat>,

    /// Mark the end, so that `storeload` detects truncation
    ///
    /// The end marker is a last line that contains the number of key-value pairs. The first line of the file
    /// announces the marker. `storeload` refuses the file if it has been cut off.
    #[arg(long)]
    end: bool,

    /// Export the pairs as they were at one instant
    ///
    /// The dump then has all or none of each transaction. All writes to the store wait for less than a second at the
    /// start. The dump fails if a node joins, leaves or fails meanwhile. It needs the right to read all keys.
    #[arg(long)]
    snapshot: bool,

    /// Export what one node holds, even without a majority
    ///
    /// Name the node with -h. It need not be serving, and no other node is asked. Its pairs may be stale, and they are
    /// only a part of the store if the cluster has more nodes than replicas.
    #[arg(long, conflicts_with = "snapshot")]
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
    super::run(|options: Options| {
        let file = options.file.clone().filter(|file| file.as_os_str() != "-");
        if let Some(name) = file.as_deref().and_then(Path::to_str) {
            if name.starts_with("redis://") || name.starts_with("rediss://") {
                let advice = "to copy the store to Redis, run \
                              `storedump --format redis-eval | redis-cli -u URL --pipe`";
                return Err(Error::Usage(advice.into()));
            }
            warn_if_not_meant_as_file(name, options.prefix.is_some());
        }
        let connection = match (options.format, &file) {
            (Some(format), None) if format.is_redis() => connect_within_command(&options)?,
            _ => connect(&options)?,
        };
        let mut source = match &connection {
            Connection::Store(client) => Source::Store(client, None),
            Connection::Node(read_page) => Source::Node(read_page),
        };
        let prefix = options.prefix.unwrap_or_default().into_vec();
        // The check comes before the dump, because some files can only be overwritten in place.
        if let Some(path) = &file
            && !options.allow_empty
            && may_hold_data(path)
            && !source.has_keys(&prefix)?
        {
            cli::warn_if_pattern(&prefix);
            return Err(nothing_to_dump(path, &prefix));
        }
        let format = options
            .format
            .unwrap_or_else(|| default_format(file.as_deref()));
        let is_marked = options.end && !format.is_redis();
        if options.end && !is_marked {
            warn!("--end is ignored, because the redis format has no end marker");
        }
        let progress = Progress::of(Some(STRIPES as u64));
        let snapshot;
        if options.snapshot
            && let Connection::Store(client) = &connection
        {
            snapshot = Snapshot::take(client)?;
            source = Source::Store(client, Some(&snapshot));
        }
        let dump = |output: &mut dyn Write| {
            progress.shown_while(|| dump_as(format, is_marked, &prefix, source, output, &progress))
        };
        cli::until_closed(match file {
            None => dump(&mut BufWriter::new(cli::stdout()?)),
            Some(path) => replace(&path, dump),
        })?;
        if progress.keys() == 0 {
            cli::warn_if_pattern(&prefix);
        }
        Ok(())
    })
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

/// Connects to the store while a Redis command is unfinished on stdout, so that `redis-cli` notices a failure.
fn connect_within_command(options: &Options) -> Result<Connection, Error> {
    cli::print(&[redis_commands::BEGIN.as_bytes()])?;
    let connection = connect(options)?;
    cli::print(&[redis_commands::END.as_bytes()])?;
    Ok(connection)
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

/// Writes the dump to a temporary file next to `path`, syncs it to disk and renames it to `path`. A failed dump
/// therefore leaves the previous dump intact. A device or a pipe is written directly.
fn replace(
    path: &Path,
    dump: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
) -> Result<(), Error> {
    let failed = |e| Error::Usage(format!("cannot write {}: {e}", path.display()));
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return dump(&mut OpenOptions::new().write(true).open(path).map_err(failed)?);
    }
    // Resolve symbolic links, so that the rename replaces the target of a link and not the link itself.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut name = path.clone().into_os_string();
    name.push(format!(".{}.partial", std::process::id()));
    let partial = name.clone();
    let _undo = cli::undo_at_end(move || {
        // After a successful dump the file has been renamed, so this call is expected to fail.
        let _ = fs::remove_file(partial);
    });
    let mut file = match File::create(&name) {
        Err(e) if is_forbidden(&e) => {
            let mut file = File::create(&path).map_err(failed)?;
            warn!(
                "writing {} in place, because a temporary file cannot be created in its directory: {e}",
                path.display()
            );
            dump(&mut file)?;
            return sync_all(&file).map_err(Error::Output);
        }
        created => created.map_err(failed)?,
    };
    if let Ok(last) = path.metadata() {
        file.set_permissions(last.permissions()).map_err(failed)?;
    }
    dump(&mut file)?;
    sync_all(&file).map_err(Error::Output)?;
    match fs::rename(&name, &path) {
        Err(e) if is_forbidden(&e) => copy(name.as_ref(), &path).map_err(Error::Output),
        renamed => renamed.map_err(Error::Output),
    }
}

/// Returns true if the error means that the file is a mount point or that its directory cannot be modified. Only
/// these errors justify overwriting the previous dump in place. A full disk does not.
fn is_forbidden(error: &io::Error) -> bool {
    use Errno::{EACCES, EBUSY, EPERM, EROFS, EXDEV};
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(EACCES | EBUSY | EPERM | EROFS | EXDEV))
}

/// Copies the finished dump into a target that cannot be replaced by renaming, such as a bind mount.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut from, mut to) = (File::open(from)?, File::create(to)?);
    io::copy(&mut from, &mut to)?;
    sync_all(&to)
}
