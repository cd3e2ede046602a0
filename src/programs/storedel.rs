//! `storedel`: deletes keys.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use clap::Parser;
use log::{error, warn};

use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::ring::RingClient;
use crate::programs::cli::{self, ClientOptions};
use crate::protocol::placement::Key;

/// The number of keys that are deleted at a time. It is small enough for a busy host to answer in time.
const BATCH: usize = 1_000;

/// The maximum number of missing keys that are reported individually.
const MAX_NAMED: usize = 20;

const USAGE: &str = "storedel [OPTIONS] <KEY>...
       storedel [OPTIONS] --keys-from <FILE>  (--keys-from - reads stdin)
       storedel [OPTIONS] --prefix <PREFIX>";

const EXAMPLES: &[&str] = &["storedel a b", "storedel --prefix session:"];

/// Delete keys, and wait until all replicas have applied the deletion
///
/// If a key does not exist, the command still deletes the other keys, and then exits with status 1.
#[derive(Parser)]
#[command(name = "storedel", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::DELETE_STATUSES))]
#[command(override_usage = USAGE)]
struct Options {
    /// Delete the key only if it has this version
    ///
    /// `storeget --json` prints the version.
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["keys_from", "prefix"])]
    if_version: Option<i64>,

    /// Read additional keys from FILE, one per line
    ///
    /// The lines have the format that `storelist` prints. Use `-` for stdin. If any line is invalid, nothing is
    /// deleted.
    #[arg(long, value_name = "FILE")]
    keys_from: Option<PathBuf>,

    #[command(flatten)]
    text: cli::TextOptions,

    /// Delete all keys that start with PREFIX
    ///
    /// The command asks for confirmation first. Without a terminal, you must also pass --yes.
    #[arg(long, conflicts_with_all = ["key", "keys_from"])]
    prefix: Option<OsString>,

    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,

    /// Keys to delete, which may contain any bytes
    #[arg(required_unless_present_any = ["keys_from", "prefix"])]
    key: Vec<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        if let ([key], None) = (&options.key[..], &options.keys_from) {
            let (key, store) = (key.as_bytes(), options.client.store()?);
            return Ok(match options.if_version {
                None => cli::status_of_key(key, store.delete(key)?),
                Some(version) => cli::status_of_condition(key, store.delete_if(key, version)?),
            });
        }
        if options.if_version.is_some() {
            return Err(Error::Usage(
                "--if-version can only be used with one key".into(),
            ));
        }
        let (client, deleted) = (options.client.ring()?, Arc::new(AtomicUsize::new(0)));
        let seen = deleted.clone();
        let so_far = move || format!("deleted at least {}", counted(seen.load(Relaxed), "key"));
        let _interrupted = cli::say_if_interrupted(so_far.clone());
        let status = match options.prefix {
            Some(prefix) => delete_prefix(&client, prefix.as_bytes(), options.yes, &deleted),
            None => delete_named(
                &client,
                &options.text.keys(options.key, options.keys_from)?,
                &deleted,
            ),
        };
        if status.is_err() && deleted.load(Relaxed) > 0 {
            warn!("{}", so_far());
        }
        status
    })
}

fn delete_named(
    client: &RingClient,
    keys: &[Vec<u8>],
    deleted: &AtomicUsize,
) -> Result<ExitCode, Error> {
    // Remove duplicates. Otherwise a key that is listed twice would be reported as missing the second time.
    let keys = Vec::from_iter(BTreeSet::from_iter(keys.iter().map(Vec::as_slice)));
    let missing = delete(client, &keys, deleted)?;
    let mut status = ExitCode::SUCCESS;
    for key in missing.iter().take(MAX_NAMED) {
        status = cli::status_of_key(key, false);
    }
    if missing.len() > MAX_NAMED {
        error!("{} of {} keys were missing", missing.len(), keys.len());
    }
    Ok(status)
}

fn delete_prefix(
    client: &RingClient,
    prefix: &[u8],
    is_confirmed: bool,
    deleted: &AtomicUsize,
) -> Result<ExitCode, Error> {
    let mut cursor = (is_confirmed || ask(client.count(prefix)?, prefix)?).then(Vec::new);
    while let Some(from) = cursor {
        let page = client.list_next(prefix, &from)?;
        let keys = Vec::from_iter(page.keys.iter().map(|listed| &listed.key[..]));
        delete(client, &keys, deleted)?;
        cursor = page.cursor;
    }
    if deleted.load(Relaxed) == 0 {
        cli::warn_if_pattern(prefix);
    }
    cli::print(&[
        b"deleted ",
        counted(deleted.load(Relaxed), "key").as_bytes(),
        b"\n",
    ])?;
    Ok(ExitCode::SUCCESS)
}

/// Asks the user to confirm the deletion of `count` keys. Returns false if there is nothing to delete. Any answer
/// other than yes is an error.
fn ask(count: u64, prefix: &[u8]) -> Result<bool, Error> {
    let keys = match prefix {
        [] => format!("the whole store, {}", counted(count, "key")),
        _ => format!(
            "{} with the prefix \"{}\"",
            counted(count, "key"),
            Key::new(prefix)
        ),
    };
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(Error::Usage(format!(
            "cannot ask for confirmation without a terminal; use --yes to delete {keys}"
        )));
    }
    if count == 0 {
        return Ok(false);
    }
    write!(io::stderr(), "Delete {keys}? [y/N] ").map_err(Error::Output)?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(Error::Io)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        _ => Err(Error::Usage("cancelled; deleted nothing".into())),
    }
}

/// Deletes the keys in batches. Returns the keys that did not exist.
fn delete<'a>(
    client: &RingClient,
    keys: &[&'a [u8]],
    deleted: &AtomicUsize,
) -> Result<Vec<&'a [u8]>, Error> {
    let mut missing = Vec::new();
    for batch in keys.chunks(BATCH) {
        let deletions = Vec::from_iter(batch.iter().map(|key| (Key::new(key), None)));
        let (existed, before) = (client.write_many(&deletions)?, missing.len());
        missing.extend(
            batch
                .iter()
                .zip(existed)
                .filter_map(|(key, existed)| (!existed).then_some(*key)),
        );
        deleted.fetch_add(batch.len() - (missing.len() - before), Relaxed);
    }
    Ok(missing)
}
