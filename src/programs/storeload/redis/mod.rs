//! Copies a running Redis server into the store. It uses only reading commands, because managed services forbid
//! `SYNC` and `CONFIG`.
//!
//! | part | job |
//! |---|---|
//! | `source` | Turns the keys into writes, and names the keys that cannot be copied. |
//! | `resumption` | Replaces a connection that has dropped. |
//! | `keyspace` | Checks the server, and lists its keys. |
//! | `values`, `types` | Read the values, and convert them. |
//! | `login`, `connection`, `tls`, `url` | Talk to the server. |

mod connection;
mod keyspace;
mod login;
mod resumption;
mod source;
mod tls;
mod types;
mod url;
mod values;

use std::process::ExitCode;

use log::{error, warn};

use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::bulk::load::{Failure, store_lines};
use crate::client::ring::RingClient;
use crate::programs::cli;
use crate::protocol::collections::has_header;
use crate::protocol::databases::{Database, MARKER};
use crate::protocol::features::Feature;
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
        Some(client) => copy(&mut source, client),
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

fn copy(source: &mut Source<'_>, client: &RingClient) -> Result<(), Failure> {
    let progress = source.progress.clone();
    let next = || {
        let Some(line) = source.next()? else {
            return Ok(None);
        };
        // An older node would accept these writes, but misread them.
        if line.key.starts_with(MARKER) {
            client.require(Feature::Databases)?;
        }
        if line.value.as_deref().is_some_and(has_header) {
            client.require(Feature::Collections)?;
        }
        Ok(Some(line))
    };
    store_lines(client, next, &progress)
}

fn report(failure: Failure, summary: &str) -> ExitCode {
    let (place, reason) = match failure {
        Failure::Input(reason) => (String::new(), reason),
        Failure::Write(line, reason) => {
            let database = Database::of(&line.key).unwrap_or_default();
            (
                describe(database.number() as u32, database.name(&line.key)) + ": ",
                reason,
            )
        }
    };
    error!("{place}{reason}; stopped early; {summary}");
    cli::status(&reason)
}
