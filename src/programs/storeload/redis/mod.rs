//! Copies a running Redis server into the store. It uses only reading commands, because managed services forbid
//! `SYNC` and `CONFIG`.
//!
//! | part | job |
//! |---|---|
//! | `source` | Turns the keys into writes, and names the keys that cannot be copied. |
//! | `resumption` | Replaces a connection that has dropped. |
//! | `keyspace` | Checks the server, and lists its keys. |
//! | `values`, `types`, `streams` | Read the values, and convert them. |
//! | `login`, `connection`, `words`, `tls`, `url` | Talk to the server. |

mod connection;
mod keyspace;
mod login;
mod resumption;
mod source;
mod streams;
mod tls;
mod types;
mod url;
mod values;
mod words;

use std::process::ExitCode;

use log::{error, warn};

use crate::base::error::Error;
use crate::base::plural::counted;
use crate::base::refusal::RefusalKind;
use crate::client::bulk::load::{Failure, Line, ReadAhead, store_lines, write};
use crate::client::ring::RingClient;
use crate::programs::cli;
use crate::protocol::databases::{Database, MARKER};
use crate::protocol::features::Feature;
use crate::protocol::header::has_header;
use source::{Source, describe};
use url::Url;

pub(super) use login::Login;

/// Copies the server at `url`, or only checks it if there is no client. Returns the exit status.
pub(super) fn run(
    url: &str,
    login: &Login,
    client: Option<RingClient>,
    skips_bad: bool,
) -> Result<ExitCode, Error> {
    let url = Url::parse(url)?;
    let mut source = Source::open(login, &url)?;
    let verb = if client.is_none() {
        "can copy"
    } else {
        "copied"
    };
    let (progress, seen) = (source.progress.clone(), source.progress.clone());
    let how_far = move || format!("{verb} {}", counted(seen.keys(), "key"));
    let _interrupted = cli::say_if_interrupted(how_far.clone());
    let result = progress.shown_while(|| match &client {
        Some(client) => copy(&mut source, client, skips_bad),
        None => check(&mut source).map_err(Failure::Input),
    });
    let mut summary = how_far();
    if source.omitted > 0 {
        summary += &format!("; cannot copy {}", counted(source.omitted, "key"));
    }
    match result {
        Err(failure) => return Ok(report(failure, &summary)),
        Ok(()) if source.omitted > 0 && !skips_bad => return Err(Error::Usage(summary)),
        Ok(()) => warn!("{summary}"),
    }
    Ok(ExitCode::SUCCESS)
}

fn check(source: &mut Source<'_>) -> Result<(), Error> {
    while let Some(line) = source.next()? {
        source.progress.add(1, line.size());
    }
    Ok(())
}

fn copy(source: &mut Source<'_>, client: &RingClient, skips_bad: bool) -> Result<(), Failure> {
    let (progress, mut ahead) = (source.progress.clone(), ReadAhead::default());
    loop {
        let suspect = match store_lines(client, &mut ahead, || next(source, client), &progress) {
            Err(Failure::Write(line, _)) if skips_bad => *line,
            result => return result,
        };
        // A node can have lower limits than the source knows. Only a write of its own shows whether this key exceeds
        // them, because a batch can fail as a whole, and a retry within it does not repeat the first refusal.
        match write(client, &mut vec![suspect], &progress) {
            Err(Failure::Write(line, reason))
                if reason.refusal_kind() == Some(RefusalKind::OverLimit) =>
            {
                let text = format!("{}: {reason}", place_of(&line));
                source.omit(1, &text).map_err(Failure::Input)?;
            }
            result => result?,
        }
    }
}

fn next(source: &mut Source<'_>, client: &RingClient) -> Result<Option<Line>, Error> {
    let Some(line) = source.next()? else {
        return Ok(None);
    };
    // A legacy node would accept these writes, but misread them.
    if line.key.starts_with(MARKER) {
        client.require(Feature::Databases)?;
    }
    if line.value.as_deref().is_some_and(has_header) {
        client.require(Feature::Collections)?;
    }
    Ok(Some(line))
}

fn place_of(line: &Line) -> String {
    let database = Database::of(&line.key).unwrap_or_default();
    describe(database.number() as u32, database.name(&line.key))
}

fn report(failure: Failure, summary: &str) -> ExitCode {
    let (place, reason) = match failure {
        Failure::Input(reason) => (String::new(), reason),
        Failure::Write(line, reason) => (place_of(&line) + ": ", reason),
    };
    error!("{place}{reason}; stopped early; {summary}");
    cli::status(&reason)
}
