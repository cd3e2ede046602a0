//! Code that all commands share: options, logging, signals, output and exit statuses.
//!
//! `-h` is short for `--host`, as it was in the Python program of 2009. Only `--help` prints the help.

pub(crate) mod allocator;
mod arguments;
mod common;
mod delivery;
mod departure;
mod exit;
mod help;
mod host;
mod limits;
mod log;
mod memory;
mod names;
mod options;
mod password;
mod redis;
mod signals;
mod size;
mod streams;
mod users;
mod watch;

use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{ExitCode, Termination};

use ::log::{error, warn};
use clap::{Args, Command, FromArgMatches, Parser};
use serde_json::Value;
use thrift::server::TProcessor;

use crate::base::error::Error;
use crate::client::Conditional;
use crate::node::Node;
use crate::protocol::placement::Key;
use crate::service::handler::{LocatorHandler, serve};
use common::CommonOptions;

pub(crate) use arguments::{duration, lock_ttl};
pub(crate) use departure::wait_for_exit;
pub(crate) use exit::{
    Interruptible, Undo, cancel_timeout, end_with_reader, keeps_waiting, say_if_interrupted,
    undo_at_end, undo_if_interrupted,
};
pub(crate) use help::after_help;
pub(crate) use host::fit_to_threads;
pub(crate) use limits::raise_descriptors;
pub(crate) use log::log_above;
pub(crate) use memory::MemoryPlan;
pub(crate) use names::TextOptions;
pub use options::{ClientOptions, TlsOptions};
pub(crate) use options::{NodeOptions, network_name};
pub(crate) use password::{decode as decode_password, print_password_hash};
pub(crate) use redis::RedisOptions;
pub use signals::end_on_signals;
pub(crate) use signals::{
    abort_or_end_with_success, end_as_first_process, end_node_on_signals, end_while_starting,
    end_with_success, finish_early_on_signals, own_signals,
};
pub(crate) use size::{size, size_in};
pub(crate) use streams::{keep_streams_closed, open, open_file, stdout};
pub(crate) use users::UserOptions;
pub(crate) use watch::{View, watch};

/// Builds the last paragraph of a client command's `--help`. The first argument describes the statuses below 2.
/// The second is appended to the description of status 4, and may describe 5 and 6. A third describes those above 7.
macro_rules! client_statuses {
    ($first:literal, $last:literal $(, $highest:literal)?) => {
        concat!(
            "Exit status: ",
            $first,
            "; 2 if the arguments or the input are invalid; 3 if no suitable node can be reached; 4 if \
             the operation failed or timed out",
            $last,
            "; 7 if access was denied",
            $($highest,)?
            "."
        )
    };
}
pub(crate) use client_statuses;

/// Builds the last paragraphs of a node's `--help`. The argument is appended to the description of status 4.
macro_rules! node_statuses {
    ($failed:literal) => {
        concat!(
            "Signals: SIGINT (Ctrl-C), SIGTERM and SIGHUP make the node leave the cluster gracefully. A \
             second signal, sent at least half a second later, makes the process exit immediately.\n\n\
             Exit status: 0 if the node left gracefully; 2 if the arguments are invalid or the port is in \
             use; 3 if no suitable peer can be reached; 4 if the host does not have the address to \
             listen on or ran out of a resource",
            $failed,
            "; 7 if the peer does not trust this host; 130 if a second signal forced the exit."
        )
    };
}

/// The `--help` paragraph about the exit statuses of a client command.
pub(crate) const STATUSES: &str = client_statuses!("0 on success", "");

/// The `--help` paragraph about the exit statuses of a command that reads keys.
pub(crate) const KEY_STATUSES: &str =
    client_statuses!("0 on success; 1 if a key does not exist", "");

/// The `--help` paragraph about the exit statuses of a command that makes conditional deletions.
pub(crate) const DELETE_STATUSES: &str = client_statuses!(
    "0 on success; 1 if a key does not exist",
    " (the deletion may still take effect); 5 if the condition of --if-version was not met"
);

/// The `--help` paragraph about the exit statuses of a command that writes many keys.
pub(crate) const LOAD_STATUSES: &str =
    client_statuses!("0 on success", " (some writes may still take effect)");

/// The `--help` paragraphs about the signals and exit statuses of a node.
pub(crate) const NODE_STATUSES: &str = node_statuses!("");

/// The `--help` paragraphs about the signals and exit statuses of a store node.
pub(crate) const STORE_STATUSES: &str =
    node_statuses!(", the node could not hand over its keys, or the data directory cannot be used");

/// The exit status if a key does not exist.
const MISSING: u8 = 1;

/// The exit status if a conditional write found a different version than it expected.
const DIFFERS: u8 = 5;

/// The exit status if the user lacks a right, or a node does not trust this host.
const DENIED: u8 = 7;

/// The exit status if a call failed.
pub(crate) const FAILED: u8 = 4;

/// The number of ports that a node tries, from 9900 upward. The legacy `location` command tries as many.
const PORTS: u16 = 40;

/// Writes `parts` to stdout and flushes it. Returns false if the reader has closed the pipe, which is not
/// an error.
///
/// # Errors
/// [`Error::Output`] if stdout is closed or cannot be written.
pub(crate) fn print_parts(parts: &[&[u8]]) -> Result<bool, Error> {
    let mut stdout = stdout()?;
    let written = parts.iter().try_for_each(|part| stdout.write_all(part));
    match written.and_then(|()| stdout.flush()) {
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).map_err(Error::Output),
    }
}

/// Writes `parts` to stdout and flushes it. It is not an error if the reader has closed the pipe.
///
/// # Errors
/// [`Error::Output`] if stdout is closed or cannot be written.
pub fn print(parts: &[&[u8]]) -> Result<(), Error> {
    print_parts(parts).map(drop)
}

/// Prints `json` if `is_json` is true, and `text` otherwise.
///
/// # Errors
/// As for [`print_parts`].
pub(crate) fn print_status(is_json: bool, json: &Value, text: &str) -> Result<(), Error> {
    match is_json {
        true => print(&[format!("{json:#}\n").as_bytes()]),
        false => print(&[text.as_bytes()]),
    }
}

/// Turns a broken-pipe error into success, because a reader such as `head` closes the pipe once it has read
/// enough. Returns any other result unchanged.
pub(crate) fn until_closed(written: Result<(), Error>) -> Result<(), Error> {
    match written {
        Err(Error::Output(e)) if e.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Reads the whole input as one value.
///
/// # Errors
/// [`Error::Io`] if the input cannot be read; [`Error::Usage`] if it has more than `max` bytes.
pub(crate) fn read_value(input: impl Read, max: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let mut input = input.take(max as u64 + 1);
    input.read_to_end(&mut bytes).map_err(Error::Io)?;
    if bytes.len() > max {
        return Err(Error::Usage(format!(
            "the input has more than {max} bytes, which is the maximum size of a value"
        )));
    }
    Ok(bytes)
}

/// Parses the options of a command, starts logging, runs `body` and returns the exit status. The options `O`
/// must include `NodeOptions` or [`ClientOptions`].
///
/// A `quiet` command logs only warnings and errors, without a timestamp or level, unless `-v` or `RUST_LOG`
/// asks for more.
pub fn run<O: Parser, T: Termination>(
    quiet: bool,
    body: impl FnOnce(O) -> Result<T, Error>,
) -> ExitCode {
    run_command(O::command(), quiet, body)
}

fn run_command<O: FromArgMatches, T: Termination>(
    command: Command,
    quiet: bool,
    body: impl FnOnce(O) -> Result<T, Error>,
) -> ExitCode {
    signals::keep_hangup_ignored();
    let command = help::prepare(command);
    let matches = arguments::parse(command.clone());
    let common = CommonOptions::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    let options = || O::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    common.start_log(quiet);
    let done = match common.describe(command.clone()) {
        Some(text) => print(&[&text]).map(|()| ExitCode::SUCCESS),
        None => body(options()).map(Termination::report),
    };
    let status = match done {
        Ok(status) => status,
        Err(e) => {
            // If a node answered, its address was correct, so do not blame the variable that supplied it.
            let variable = match e {
                Error::Remote(..) => String::new(),
                _ => arguments::variable_in(&e.to_string(), &command, &matches),
            };
            error!("{e}{variable}");
            status(&e)
        }
    };
    log::flush();
    delivery::die_if_aborted();
    status
}

#[derive(Args)]
struct ServiceOptions<O: Args> {
    #[command(flatten)]
    own: O,
    #[command(flatten)]
    users: UserOptions,
    #[command(flatten)]
    options: NodeOptions,
}

/// Runs a node with a custom service, and can serve as the whole `main` function. It parses the standard node
/// options, starts logging, binds the first free port from 9900 upward, and joins or starts a cluster. It then
/// serves until a signal makes the node leave, and returns the exit status.
///
/// `about` is the first line of `--help`. `service_type` is the last entry of the handler's
/// [`service_types`](crate::service::handler::BaseHandler::service_types). `handler` creates the handler for
/// the node, and `processor` is the constructor of the generated Thrift processor.
pub fn run_service<H, P>(
    about: &'static str,
    service_type: &str,
    handler: impl FnOnce(Node) -> H,
    processor: impl FnOnce(H) -> P,
) -> ExitCode
where
    H: LocatorHandler + Clone + 'static,
    P: TProcessor + Send + Sync + 'static,
{
    run_service_with(about, service_type, |node, ()| handler(node), processor)
}

/// Works like [`run_service`], for a service that has options of its own. `O` derives `clap::Args`. Its options
/// are parsed together with the node's, and are passed to `handler`.
pub fn run_service_with<O, H, P>(
    about: &'static str,
    service_type: &str,
    handler: impl FnOnce(Node, O) -> H,
    processor: impl FnOnce(H) -> P,
) -> ExitCode
where
    O: Args,
    H: LocatorHandler + Clone + 'static,
    P: TProcessor + Send + Sync + 'static,
{
    let program = std::env::args().next().unwrap_or_default();
    let name = Path::new(&program).file_name().unwrap_or_default();
    let command = Command::new(name.to_string_lossy().into_owned());
    // clap takes a doc comment on `O` for the description of the command.
    let command = ServiceOptions::<O>::augment_args(command).long_about(None);
    let command = command.about(about).version(env!("CARGO_PKG_VERSION"));
    let example = format!("{} --host localhost:9900 --port 9901", name.display());
    let command = command
        .disable_help_flag(true)
        .after_help(after_help(&[&example], NODE_STATUSES));
    run_command(command, false, |given: ServiceOptions<O>| {
        end_while_starting();
        let (options, users) = (given.options, given.users.load()?);
        let mut bind = options.bind_options(PORTS)?;
        options.wait_for_route(&mut bind)?;
        let node = Node::bind(&bind, service_type)?;
        if let Some(users) = users {
            node.endpoint().restrict_to(users, &bind)?;
        }
        let at_risk = || "the other nodes will have to detect that this node is down".into();
        end_node_on_signals(&node, at_risk);
        let peers = options.peers(&node);
        serve(handler(node, given.own), processor, &peers)
    })
}

/// Returns the exit status of a command that read or deleted `key`. Logs an error if the key does not exist.
pub(crate) fn status_of_key(key: &[u8], is_found: bool) -> ExitCode {
    if is_found {
        return ExitCode::SUCCESS;
    }
    let unseen = match key {
        [] => "that is empty",
        b"-" => " (to read keys from stdin, use --keys-from -)",
        [b' ', ..] | [.., b' '] => " (the spaces around it are part of the key)",
        [.., b'*'] => " (* is not a wildcard; storelist lists the keys that have a prefix)",
        _ => "",
    };
    error!("there is no key {}{unseen}", Key::new(key));
    ExitCode::from(MISSING)
}

/// Logs a hint if `prefix`, which has matched no key, looks like a pattern.
pub(crate) fn warn_if_pattern(prefix: &[u8]) {
    let Some(star) = prefix.iter().position(|byte| *byte == b'*') else {
        return;
    };
    let (given, before) = (Key::new(prefix), &prefix[..star]);
    let advice = match before {
        [] => String::new(),
        _ => format!(", so try the prefix \"{}\"", Key::new(before)),
    };
    warn!("no key starts with \"{given}\"; * is not a wildcard in a prefix{advice}");
}

/// Returns the exit status of a conditional write to `key`. Logs an error if the condition was not met.
pub(crate) fn status_of_condition(key: &[u8], result: Conditional) -> ExitCode {
    let Conditional::Differs(version) = result else {
        return ExitCode::SUCCESS;
    };
    let key = Key::new(key);
    match version {
        0 => error!("nothing was written: {key} has no value"),
        _ => error!("nothing was written: {key} has version {version}"),
    }
    ExitCode::from(DIFFERS)
}

/// Returns the exit status for an error.
pub fn status(error: &Error) -> ExitCode {
    ExitCode::from(match error {
        _ if error.is_denied() || error.is_untrusted() => DENIED,
        // The address may be assigned to the host a moment later, so a service manager must try again.
        Error::Bind(_, e) if e.kind() == io::ErrorKind::AddrNotAvailable => FAILED,
        Error::BadLocation(_) | Error::Bind(..) | Error::Usage(_) => 2,
        Error::Unresolved(..)
        | Error::Refused(..)
        | Error::Unreachable(..)
        | Error::Tls(..)
        | Error::WrongNetwork { .. }
        | Error::NoPeer(_) => 3,
        Error::Timeout(..)
        | Error::ConnectionLost(..)
        | Error::Remote(..)
        | Error::NotHandedOver(_)
        | Error::Output(_)
        | Error::Data(_)
        | Error::Io(_) => FAILED,
    })
}
