//! `storeput`: writes one key.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::cli::{self, ClientOptions};
use crate::error::Error;
use crate::store::limits::MAX_VALUE;
use clap::Parser;
use jiff::{Span, SpanRelativeTo};

/// Store VALUE under KEY, and wait until all replicas have the value
#[derive(Parser)]
#[command(name = "storeput", version, disable_help_flag = true, after_help = cli::WRITE_STATUSES)]
struct Options {
    /// Read the value from stdin
    #[arg(long, conflicts_with = "value")]
    stdin: bool,

    /// Write only if the key has this version (`storeget --json` prints the version)
    ///
    /// Version 0 means that the key must not exist.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<i64>,

    /// Write only if the key does not exist
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,

    /// Make the key expire after this time, for example 90s, 10m, 1h30m or 7d
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,

    /// Key to write, which may contain any bytes
    key: OsString,

    /// Value to store, which may contain any bytes
    ///
    /// Use @FILE to store the contents of a file. If the value itself starts with `@`, write `@@` instead.
    /// If the value looks like one of the options, put `--` before it.
    #[arg(required_unless_present = "stdin", allow_hyphen_values = true)]
    value: Option<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        // Connect first. This starts the `--timeout` timer, which must also cover reading the value.
        let store = options.client.store()?;
        let value = match options.value.map(OsString::into_vec) {
            None => cli::read_value(cli::open(None)?.0, MAX_VALUE)?,
            Some(value) => match value.strip_prefix(b"@") {
                None => value,
                Some([b'@', ..]) => value[1..].to_vec(),
                Some(file) => read_file(Path::new(OsStr::from_bytes(file)))?,
            },
        };
        let key = options.key.into_vec();
        let version = options.if_version.or(options.if_absent.then_some(0));
        let result = match (options.ttl, version) {
            (None, None) => return store.put(&key, &value).map(|()| ExitCode::SUCCESS),
            (None, Some(version)) => store.put_if(&key, &value, version),
            (Some(ttl), version) => store.put_expiring(&key, &value, ttl, version),
        };
        Ok(cli::status_of_condition(&key, result?))
    })
}

/// Reads the value that `@FILE` names. If the file cannot be read, the user may have meant the text itself.
fn read_file(file: &Path) -> Result<Vec<u8>, Error> {
    let name = file.display();
    let hint = format!(
        "a value that starts with @ names a file, so write @@{name} to store the text @{name}"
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

fn duration(text: &str) -> Result<Duration, String> {
    if text.parse::<u64>().is_ok() {
        return Err(format!(
            "the duration needs a unit, as in {text}s, {text}m, {text}h or {text}d"
        ));
    }
    let span: Span = text
        .parse()
        .or(Err("expected a duration such as 90s, 10m, 1h30m or 7d"))?;
    let time = span.to_duration(SpanRelativeTo::days_are_24_hours());
    let time = time.or(Err(
        "months and years vary in length; use days instead, as in 30d or 365d",
    ))?;
    Ok(time.try_into().or(Err("the duration is negative"))?)
}
