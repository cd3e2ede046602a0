//! `storelist`: lists the keys of a store.

use std::ffi::OsString;
use std::io::{BufWriter, Write};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use crate::base::error::Error;
use crate::client::bulk::keys::encode;
use crate::client::{Change, RingClient};
use crate::diststore::ListedKey;
use crate::programs::cli::{self, ClientOptions};
use clap::Parser;
use log::warn;
use serde_json::json;

const EXAMPLES: &[&str] = &["storelist --long session:"];

/// List the keys that start with PREFIX, one per line, in byte order
///
/// Special bytes are escaped in the same way as by `storedump`. A key that exists for the whole duration of
/// the command is printed exactly once, even if nodes join or leave. If a member does not answer, the
/// command waits up to two minutes for that member and then fails.
#[derive(Parser)]
#[command(name = "storelist", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::STATUSES))]
struct Options {
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["long", "json"])]
    count: bool,

    /// Also print each value's size in bytes and version
    ///
    /// The columns are separated by tabs.
    #[arg(long, conflicts_with = "json")]
    long: bool,

    /// Print one JSON object per key
    ///
    /// The schema is src/guide/schema/storelist.json. The fields are `key` (escaped as in the normal output),
    /// `bytes` and `version`.
    #[arg(long)]
    json: bool,

    /// Print the keys and then each change, until Ctrl-C
    ///
    /// Each line has the word `put` or `delete`, a tab and the key. An expiry counts as a deletion. With
    /// --json, that word is in the field `event`. A deleted key has the size 0 and the version 0. Changes in
    /// between may be skipped, but the latest state of each key always arrives, even after a failover or a
    /// restart of the cluster.
    #[arg(long, conflicts_with = "count")]
    watch: bool,

    /// Prefix of the keys to list, which may contain any bytes [default: list all keys]
    ///
    /// The prefix is not a pattern, so `*` is an ordinary character.
    prefix: Option<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|mut options: Options| {
        let client = options.client.ring()?;
        let prefix = options.prefix.take().unwrap_or_default().into_vec();
        if options.watch {
            return watch(&client, &prefix, &options);
        }
        if client.has_legacy() {
            warn!(
                "the keys that only legacy nodes hold are missing, because those nodes cannot list them"
            );
        }
        if options.count {
            let count = client.count(&prefix)?;
            if count == 0 {
                cli::warn_if_pattern(&prefix);
            }
            return cli::print(&[format!("{count}\n").as_bytes()]);
        }
        let output = BufWriter::new(cli::stdout()?);
        cli::until_closed(print_keys(&client, &prefix, &options, output))
    })
}

fn print_keys(
    client: &RingClient,
    prefix: &[u8],
    options: &Options,
    mut output: impl Write,
) -> Result<(), Error> {
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        let page = client.list_next(prefix, &from)?;
        if from.is_empty() && page.keys.is_empty() && page.cursor.is_none() {
            cli::warn_if_pattern(prefix);
        }
        for key in &page.keys {
            output
                .write_all(&line(key, None, options))
                .map_err(Error::Output)?;
        }
        cursor = page.cursor;
    }
    output.flush().map_err(Error::Output)
}

/// Prints each change until the reader closes the pipe.
fn watch(client: &RingClient, prefix: &[u8], options: &Options) -> Result<(), Error> {
    cli::abort_or_end_with_success();
    cli::end_with_reader()?;
    if prefix.contains(&b'*') && client.count(prefix)? == 0 {
        cli::warn_if_pattern(prefix);
    }
    for change in client.watch_prefix(prefix) {
        let Change {
            key,
            value,
            version,
            ..
        } = change?;
        let event = if value.is_some() { "put" } else { "delete" };
        let bytes = value.map_or(0, |value| value.len() as i64);
        let listed = ListedKey::new(key, bytes, version, None, None);
        if !cli::print_parts(&[&line(&listed, Some(event), options)])? {
            break;
        }
    }
    Ok(())
}

/// Formats one key. `event` says what has happened to the key if it is being watched.
fn line(listed: &ListedKey, event: Option<&str>, options: &Options) -> Vec<u8> {
    let ListedKey {
        key,
        bytes,
        version,
        ..
    } = listed;
    let mut line = Vec::new();
    encode(key, &mut line);
    if options.json {
        let key = String::from_utf8_lossy(&line);
        let version = version.to_string();
        let mut object = json!({ "key": key, "bytes": bytes, "version": version });
        if let Some(event) = event {
            object["event"] = event.into();
        }
        return format!("{object}\n").into();
    }
    if let Some(event) = event {
        line.splice(..0, format!("{event}\t").bytes());
    }
    if options.long {
        line.extend(format!("\t{bytes}\t{version}").bytes());
    }
    line.push(b'\n');
    line
}
