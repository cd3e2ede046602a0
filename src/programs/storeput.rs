//! `storeput`: writes one key.
//!
//! A legacy node does not acknowledge a `put`. With such a node, the command reads the key for up to five seconds,
//! until the new value appears.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::base::error::Error;
use crate::programs::cli::{self, ClientOptions};
use crate::protocol::limits::MAX_VALUE;
use clap::Parser;

/// The `--help` paragraph about the exit statuses.
const STATUSES: &str = cli::client_statuses!(
    "0 on success; 1 if --touch finds no value",
    " (the write may still take effect); 5 if the condition of --if-version or --if-absent was not met"
);

const EXAMPLES: &[&str] = &[
    "storeput a apple",
    "storeput --ttl 10m greeting 'hello world'",
];

/// Store VALUE under KEY, and wait until all replicas have the value
///
/// With --increment, the command adds to a counter instead. With --touch, it changes only the expiry.
#[derive(Parser)]
#[command(name = "storeput", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, STATUSES))]
struct Options {
    /// Read the value from stdin
    #[arg(long, conflicts_with = "value")]
    stdin: bool,

    /// Write only if the key has this version
    ///
    /// `storeget --json` prints the version. Version 0 means that the key must not exist.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<i64>,

    /// Write only if the key does not exist
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,

    /// Expire after this time, such as 90s, 1h30m or 7d
    #[arg(long, value_name = "TIME", value_parser = cli::duration)]
    ttl: Option<Duration>,

    /// Keep the expiry, which a write otherwise removes
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,

    /// Change only the expiry: to --ttl, or else to never
    ///
    /// The value gets a new version.
    #[arg(long, conflicts_with_all = ["value", "stdin", "keep_ttl", "if_absent"])]
    touch: bool,

    /// Add VALUE (or 1) to a counter, and print the sum
    ///
    /// The numbers are signed 64-bit integers, and a missing key counts as 0. The key keeps its expiry, and
    /// --ttl applies only if the key is created.
    #[arg(long, conflicts_with_all = ["stdin", "touch", "keep_ttl", "if_version", "if_absent"])]
    increment: bool,

    /// Key to write, which may contain any bytes
    key: OsString,

    /// Value to store, which may contain any bytes
    ///
    /// Use @FILE to store the contents of a file, and `@@` for a value that starts with `@`. After `--`, the value is
    /// stored as it is, even if it starts with `@` or `-`. Scripts should always write `--`.
    #[arg(required_unless_present_any = ["stdin", "touch", "increment"], allow_negative_numbers = true)]
    value: Option<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        if options.increment {
            return increment(&options);
        }
        if options.touch {
            return touch(&options);
        }
        // Connect first. This starts the `--timeout` timer, which must also cover reading the value.
        let store = options.client.store()?;
        let value = match options.value.map(OsString::into_vec) {
            None => cli::read_value(cli::open(None)?.0, MAX_VALUE)?,
            Some(value) if is_value_literal() => value,
            Some(value) => match value.strip_prefix(b"@") {
                None => value,
                Some([b'@', ..]) => value[1..].to_vec(),
                Some(file) => read_file(Path::new(OsStr::from_bytes(file)))?,
            },
        };
        let key = options.key.into_vec();
        let version = options.if_version.or(options.if_absent.then_some(0));
        let result = match (options.ttl, version) {
            (_, None) if options.keep_ttl => {
                return store
                    .put_keeping_ttl(&key, &value)
                    .map(|()| ExitCode::SUCCESS);
            }
            (_, Some(version)) if options.keep_ttl => {
                store.put_keeping_ttl_if(&key, &value, version)
            }
            (None, None) => return store.put(&key, &value).map(|()| ExitCode::SUCCESS),
            (None, Some(version)) => store.put_if(&key, &value, version),
            (Some(ttl), version) => store.put_expiring(&key, &value, ttl, version),
        };
        Ok(cli::status_of_condition(&key, result?))
    })
}

/// Returns true if the value follows `--`. It is the last positional argument, so it does if anything does.
fn is_value_literal() -> bool {
    let mut rest = std::env::args_os().skip_while(|argument| argument != "--");
    rest.nth(1).is_some()
}

fn increment(options: &Options) -> Result<ExitCode, Error> {
    let amount = options.value.as_deref().map_or(Ok(1), amount)?;
    let store = options.client.store()?;
    let number = store.increment(options.key.as_bytes(), amount, options.ttl)?;
    cli::print(&[format!("{number}\n").as_bytes()])?;
    Ok(ExitCode::SUCCESS)
}

fn amount(text: &OsStr) -> Result<i64, Error> {
    let text = text.to_string_lossy();
    text.parse().map_err(|_| {
        Error::Usage(format!(
            "cannot increment by {text:?}: expected a whole number that fits into 64 bits, such as 5 or -1"
        ))
    })
}

fn touch(options: &Options) -> Result<ExitCode, Error> {
    let (store, key) = (options.client.store()?, options.key.as_bytes());
    Ok(match options.if_version {
        Some(version) => cli::status_of_condition(key, store.touch_if(key, options.ttl, version)?),
        None => cli::status_of_key(key, store.touch(key, options.ttl)?),
    })
}

/// Reads the value that `@FILE` names. If the file cannot be read, the user may have meant the text itself.
fn read_file(file: &Path) -> Result<Vec<u8>, Error> {
    let name = file.display();
    let hint = format!(
        "a value that starts with @ names a file, so put -- before it to store the text @{name}"
    );
    let (input, _) = cli::open(Some(file)).map_err(|e| match e {
        Error::Usage(why) => Error::Usage(format!("{why}; {hint}")),
        other => other,
    })?;
    cli::read_value(input, MAX_VALUE).map_err(|e| match e {
        Error::Io(e) => Error::Io(io::Error::new(
            e.kind(),
            format!("cannot read {name}: {e}; {hint}"),
        )),
        other => other,
    })
}
