//! `storeget`: prints the values of keys.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use crate::bulk::json::hex;
use crate::cli::{self, ClientOptions};
use crate::client::{StoreClient, Versioned};
use crate::status::key::KeyStatus;
use crate::sys::Instant;
use clap::Parser;
use serde_json::{Value, json};

/// Prints the value of each KEY, one a line
///
/// For a key without a value, prints an empty line, and exits with 1 at the end.
#[derive(Parser)]
#[command(name = "storeget", version, disable_help_flag = true, after_help = cli::KEY_STATUSES)]
struct Options {
    /// Print only the bytes of the values, without newlines
    #[arg(long)]
    raw: bool,

    /// Print one JSON object a line: `key`, `found`, `version` (0: no value),
    /// `expires_at` (null: never), the bytes as `hex`, and `value` if they are text; `key_hex` if the key is not
    /// (src/guide/schema/storeget.json)
    #[arg(long, conflicts_with = "raw")]
    json: bool,

    /// Tell on stderr where each key lies, who holds it, and how long the answer took
    #[arg(long)]
    trace: bool,

    /// Read keys from FILE too (`-`: stdin), one a line, as `storelist` prints them
    #[arg(long, value_name = "FILE")]
    keys_from: Option<PathBuf>,

    /// The keys; any bytes
    #[arg(required_unless_present = "keys_from")]
    key: Vec<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// The program.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        let traced = options.trace.then(|| options.client.store_peer());
        let traced = traced.transpose()?;
        let store = match &traced {
            Some((dialer, peer)) => StoreClient::of(dialer.clone(), vec![peer.clone()]),
            None => options.client.store()?,
        };
        let keys = cli::keys(options.key, options.keys_from)?;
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
            } else {
                read.value.unwrap_or_default()
            };
            cli::print(&[&output, if options.raw { b"" } else { b"\n" }])?;
            // After the line: another thread writes the log, so before it their order would vary.
            if is_missing {
                status = cli::status_of_key(key, false);
            }
        }
        Ok(status)
    })
}

/// The JSON object of a pair. `hex` represents any bytes, `value` only text.
fn json(key: &[u8], read: &Versioned) -> Value {
    let value = read.value.as_deref();
    let text = value.and_then(|bytes| std::str::from_utf8(bytes).ok());
    // Text, because many programs read numbers of this size inexactly.
    let (found, version) = (value.is_some(), read.version.to_string());
    let mut object = json!({ "key": String::from_utf8_lossy(key), "found": found, "version": version,
        "expires_at": read.expires_at, "value": text, "hex": value.map(hex) });
    if str::from_utf8(key).is_err() {
        object["key_hex"] = hex(key).into();
    }
    object
}
