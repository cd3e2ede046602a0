//! Parses the command line and the environment. If an invalid value came from an environment variable, the
//! error message names that variable.

use std::env::{args_os, var_os};
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use jiff::{Span, SpanRelativeTo};

use super::help;
use crate::client::Lock;

/// Parses the arguments of this process. Exits if they are invalid or if they ask for help.
pub(super) fn parse(command: Command) -> ArgMatches {
    let arguments = join_peers(args_os(), command.get_positionals().next().is_some());
    // Treat an empty variable as unset, because environment files and containers write `NAME=` for "no value".
    let mut command = command.mut_args(|option| match option.get_env() {
        Some(name) if var_os(name).is_some_and(|value| value.is_empty()) => option.env(None),
        _ => option,
    });
    let parsed = command.try_get_matches_from_mut(&arguments);
    parsed.unwrap_or_else(|mut error| {
        let wants_all = arguments.iter().any(|word| word == help::FULL_HELP);
        if error.kind() == ErrorKind::DisplayHelp && !wants_all && !command.has_subcommands() {
            // Like clap, ignore that the reader may have gone.
            let _ = help::shorten(&command).print_help();
            std::process::exit(0);
        }
        if let Some(tip) = tip(&error, command, &arguments) {
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(vec![tip.into()]),
            );
        }
        hide_urls(&mut error);
        error.exit()
    })
}

/// Shortens a misplaced URL in an error to its scheme, because the rest may have a password.
fn hide_urls(error: &mut clap::Error) {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue] {
        if let Some(ContextValue::String(text)) = error.get(kind)
            && let Some((scheme, _)) = text.split_once("://")
        {
            error.insert(kind, ContextValue::String(format!("{scheme}://…")));
        }
    }
}

/// Returns true if the environment variable is set and not empty.
pub(super) fn is_set(variable: impl AsRef<OsStr>) -> bool {
    var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Returns the suffix ` (from NAME)` if `message` quotes a value that came from the environment variable
/// `NAME`. Otherwise returns an empty string.
pub(super) fn variable_in(message: &str, command: &Command, matches: &ArgMatches) -> String {
    let is_quoted = |option: &&Arg| {
        let id = option.get_id().as_str();
        let mut values = matches.get_raw(id).into_iter().flatten();
        matches.value_source(id) == Some(ValueSource::EnvVariable)
            && values.any(|value| message.contains(value.to_string_lossy().trim()))
    };
    let variable = command
        .get_arguments()
        .find(is_quoted)
        .and_then(Arg::get_env);
    variable.map_or(String::new(), |name| format!(" (from {})", name.display()))
}

/// Returns a hint to add to a parse error, if it is clear what the user meant or if the invalid value came
/// from an environment variable.
fn tip(error: &clap::Error, command: Command, arguments: &[OsString]) -> Option<String> {
    let shown = error.get(ContextKind::InvalidArg)?.to_string();
    if error.kind() == ErrorKind::UnknownArgument {
        // Clap has found an option with a similar name.
        if error.get(ContextKind::SuggestedArg).is_some() && shown != "--port" {
            return None;
        }
        return tip_for_unexpected(&shown, &command).map(Into::into);
    }
    let option = command
        .get_arguments()
        .find(|option| option.to_string() == shown)?;
    if error.kind() == ErrorKind::InvalidValue && option.get_short() == Some('h') {
        return Some("-h is short for --host; use --help to see the help".into());
    }
    let variable = option.get_env()?.display().to_string();
    // Parse again without the environment. If the same error remains, the user typed the invalid value.
    let without = command
        .mut_args(|option| option.env(None))
        .try_get_matches_from(arguments);
    let is_typed = without.is_err_and(|other| other.kind() == error.kind());
    (!is_typed).then(|| format!("this value comes from {variable}"))
}

fn tip_for_unexpected(word: &str, command: &Command) -> Option<&'static str> {
    match (word, command.get_positionals().last()) {
        ("-p" | "--port", _) => Some("the port is a part of the peer, as in -h localhost:9901"),
        ("-I", _) if command.get_name() == "storework" => {
            Some("leave this option out: the name replaces {}")
        }
        (_, Some(last)) if last.is_last_set() && word.starts_with('-') => {
            Some("the command and its own options go after --")
        }
        _ if word.starts_with('-') => None,
        (_, None) if word.parse::<u16>().is_ok() => Some(
            "a port needs an option, as in -h localhost:9901 for a peer, or --port 9901 for a new node",
        ),
        (_, None) => Some("to name a peer, put -h before its address"),
        (_, Some(last)) if last.is_last_set() => Some("put -- before the command"),
        (_, Some(_)) => {
            Some("check the spelling of the options, and quote an argument that contains spaces")
        }
    }
}

/// Rejoins a list of peers that the shell has split at a space, as in `-h A, B`.
///
/// If the command has positional arguments (`takes_words`), only an IP address or `localhost` is joined to
/// the list. Otherwise `storelist -h $A,$UNSET PREFIX` would treat the prefix as a peer and list all keys.
fn join_peers(arguments: impl Iterator<Item = OsString>, takes_words: bool) -> Vec<OsString> {
    let is_peer = |word: &str| {
        let first = word.split(',').next().unwrap_or_default();
        let is_address = first.parse::<IpAddr>().is_ok() || first.parse::<SocketAddr>().is_ok();
        is_address
            || first.split(':').next() == Some("localhost")
            || !takes_words && !word.starts_with('-')
    };
    let (mut joined, mut are_options) = (Vec::<OsString>::new(), true);
    for argument in arguments {
        are_options &= argument != "--";
        if let [.., option, list] = &mut joined[..]
            && are_options
            && list.as_encoded_bytes().ends_with(b",")
            && (option == "-h"
                || option == "--host"
                || list.as_encoded_bytes().starts_with(b"--host="))
            && argument.to_str().is_some_and(is_peer)
        {
            list.push(argument);
        } else {
            joined.push(argument);
        }
    }
    joined
}

/// Parses the value of an option that is a duration, such as `90s` or `1h30m`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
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

/// Parses the value of an option that is the time to live of a lock.
pub(crate) fn lock_ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    Lock::check_ttl(ttl).map(|()| ttl)
}
