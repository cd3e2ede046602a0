//! `storeget`: prints the values of keys.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use crate::base::error::Error;
use crate::client::{StoreClient, Versioned};
use crate::programs::cli::{self, ClientOptions};
use crate::protocol::collections::{Collection, display};
use crate::status::key::KeyStatus;
use crate::sys::Instant;
use clap::Parser;
use serde_json::{Value, json};

const EXAMPLES: &[&str] = &["storeget a", "storeget -h localhost:9901 --json a b"];

/// Print the value of each KEY on its own line
///
/// If a key does not exist, the command prints an empty line for it, continues with the other keys, and
/// then exits with status 1. A Redis hash, set, sorted set or list is printed with its type, as in
/// `hash {"fruit": "apple"}`.
#[derive(Parser)]
#[command(name = "storeget", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, cli::KEY_STATUSES))]
struct Options {
    /// Print the values as stored, without adding newlines
    #[arg(long)]
    raw: bool,

    /// Print one JSON object per key
    ///
    /// The schema is src/guide/schema/storeget.json. The fields are `key`, `found`, `version` (0 if the key does
    /// not exist), `expires_at` (null if the value never expires), `hex` (the value in hexadecimal) and `value`
    /// (the value as a string, if it is valid UTF-8). A key that is not valid UTF-8 is also given in hexadecimal as
    /// `key_hex`. A Redis collection also has `type` and `items`.
    #[arg(long, conflicts_with = "raw")]
    json: bool,

    /// Show on stderr where each key is
    ///
    /// The trace has the key's position on the ring, its replicas, and how long the read took.
    #[arg(long)]
    trace: bool,

    /// Print one KEY's value and each new one, until Ctrl-C
    ///
    /// An empty line means that the key has no value, because it is missing, deleted or expired. Values in
    /// between may be skipped, but the latest value always arrives, even after a failover or a restart of the
    /// cluster. A write that leaves the value as it was is printed only with --json.
    #[arg(long, conflicts_with_all = ["raw", "trace", "keys_from"])]
    watch: bool,

    /// Read additional keys from FILE, one per line
    ///
    /// The lines have the format that `storelist` prints. Use `-` for stdin.
    #[arg(long, value_name = "FILE")]
    keys_from: Option<PathBuf>,

    #[command(flatten)]
    text: cli::TextOptions,

    /// Keys to read, which may contain any bytes
    #[arg(required_unless_present = "keys_from")]
    key: Vec<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        if options.watch {
            return watch(&options).map(|()| ExitCode::SUCCESS);
        }
        let traced = options.trace.then(|| options.client.store_peer());
        let traced = traced.transpose()?;
        let store = match &traced {
            Some((dialer, peer)) => StoreClient::of(dialer.clone(), vec![peer.clone()]),
            None => options.client.store()?,
        };
        let keys = options.text.keys(options.key, options.keys_from)?;
        let mut status = ExitCode::SUCCESS;
        for key in &keys {
            let began = Instant::now();
            let read = store.read(key)?;
            if let Some((dialer, peer)) = &traced {
                let time = began.elapsed();
                let status = KeyStatus::ask(dialer, peer, key)?;
                let trace = status.hops(peer, time) + &status.text();
                // A closed stderr is not an error.
                let _ = io::stderr().write_all(trace.as_bytes());
            }
            let is_missing = read.value.is_none();
            let output = if options.json {
                json(key, &read).to_string().into_bytes()
            } else if options.raw {
                read.value.unwrap_or_default()
            } else {
                read.value.map(readable).unwrap_or_default()
            };
            cli::print(&[&output, if options.raw { b"" } else { b"\n" }])?;
            // Log the error only after printing the line. Another thread writes the log, so logging first
            // would make the order of the two lines unpredictable.
            if is_missing {
                status = cli::status_of_key(key, false);
            }
        }
        Ok(status)
    })
}

/// Prints each state of the key until the reader closes the pipe.
fn watch(options: &Options) -> Result<(), Error> {
    let [key] = &options.key[..] else {
        let reason =
            "--watch takes one key; to watch all keys with a prefix, use storelist --watch";
        return Err(Error::Usage(reason.into()));
    };
    let (client, key) = (options.client.ring()?, key.as_encoded_bytes());
    cli::abort_or_end_with_success();
    cli::end_with_reader()?;
    let mut printed = None;
    for state in client.watch(key) {
        let state = state?;
        let line = if options.json {
            Some(json(key, &state).to_string().into_bytes())
        } else {
            state.value.map(readable)
        };
        if printed.as_ref() == Some(&line) {
            continue;
        }
        if !cli::print_parts(&[line.as_deref().unwrap_or_default(), b"\n"])? {
            break;
        }
        printed = Some(line);
    }
    Ok(())
}

/// Returns the collection in a value, unless it is damaged.
fn collection_in(value: &[u8]) -> Option<Collection<'_>> {
    let mut collection = Collection::within(value)?;
    collection.unpack().ok()?;
    Some(collection)
}

fn readable(value: Vec<u8>) -> Vec<u8> {
    let line = collection_in(&value).map(|collection| display::line(&collection));
    line.map_or(value, String::into_bytes)
}

/// Returns the JSON object for one key. `hex` can represent any value, while `value` is only set for UTF-8 text.
fn json(key: &[u8], read: &Versioned) -> Value {
    let value = read.value.as_deref();
    let text = value.and_then(|bytes| std::str::from_utf8(bytes).ok());
    // The version is a string, because many JSON parsers lose precision on 64-bit numbers.
    let (found, version) = (value.is_some(), read.version.to_string());
    let mut object = json!({ "key": String::from_utf8_lossy(key), "found": found, "version": version,
        "expires_at": read.expires_at, "value": text, "hex": value.map(hex::encode) });
    if str::from_utf8(key).is_err() {
        object["key_hex"] = hex::encode(key).into();
    }
    if let Some(collection) = value.and_then(collection_in) {
        object["type"] = collection.kind().name().into();
        object["items"] = display::json(&collection);
    }
    object
}
