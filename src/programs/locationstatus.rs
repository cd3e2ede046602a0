//! `locationstatus`: shows the members of a cluster, and whether they agree on the membership.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::{LocatorSyncClient, TBaseSyncClient, TLocatorSyncClient};
use crate::programs::cli::{self, ClientOptions};
use crate::rpc::dialer::{Dialer, Input, Output};
use crate::status::calls::warn_if_hidden;
use crate::status::follow::{Follower, Seen};
use crate::status::network::Agreement;
use crate::status::network::NetworkStatus;
use crate::sys::unix_time;
use clap::Parser;
use log::error;

type Client = LocatorSyncClient<Input, Output>;

/// The `--help` paragraph about exit statuses.
const STATUSES: &str = cli::client_statuses!(
    "0 if all members agree; 1 if some members disagree or do not answer",
    ""
);

const EXAMPLES: &[&str] = &["locationstatus -h localhost:9901"];

/// Show the members of a cluster, and whether they agree on the membership
///
/// The command works with every kind of node. For each member, the table shows its state, its
/// incarnation number, the age of that incarnation, its share of the ring and its tags. The DIGEST column
/// shows whether the member has the same member list as most others. The last line is a summary.
///
/// A membership change takes a moment to spread, so if the members disagree, the command keeps asking for
/// up to two seconds before it reports the result.
#[derive(Parser)]
#[command(name = "locationstatus", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, STATUSES))]
struct Options {
    /// Print JSON instead of a table
    ///
    /// The schema is src/guide/schema/locationstatus.json.
    #[arg(long)]
    json: bool,

    /// Print only the node that owns KEY
    #[arg(long, value_name = "KEY", conflicts_with = "json")]
    key: Option<OsString>,

    /// Make a node leave gracefully, and wait for its exit
    ///
    /// This has the same effect as pressing Ctrl-C on the node. Without TLS, a node only accepts the
    /// request from its own host.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["json", "key", "watch"])]
    leave: Option<Location>,

    /// Refresh the table every second until you press `q`
    ///
    /// Without a terminal, the command prints the summary line once a second.
    #[arg(long, conflicts_with_all = ["json", "key"])]
    watch: bool,

    /// Print cluster events as they happen, until Ctrl-C
    ///
    /// An event is printed when a member joins, leaves, restarts, is suspected of having failed, refutes that
    /// suspicion or is declared down. An event is also printed when keys change owners. With --json, each
    /// event is one JSON object on its own line. The events come from one node. If that node stops answering,
    /// the command switches to another node.
    #[arg(long, conflicts_with_all = ["key", "leave", "watch"])]
    follow: bool,

    /// Number of past events that --follow prints first
    #[arg(long, value_name = "N", default_value_t = 10, requires = "follow")]
    last: u32,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        if let Some(node) = &options.leave {
            return leave(&options.client.dialer()?, node).map(|()| ExitCode::SUCCESS);
        }
        let (dialer, nodes) = options.client.location_nodes()?;
        if let Some(key) = &options.key {
            let key = key.as_bytes();
            let ask = |peer: &mut Client| peer.get_node(key.to_vec());
            let owner =
                Location::try_from(&dialer.call(LocatorSyncClient::new, &nodes[0], ask)?)?;
            cli::print(&[owner.name().as_bytes(), b"\n"])?;
            return Ok(ExitCode::SUCCESS);
        }
        // Incarnations are measured in cluster time. The wall clock stands in if the node does not answer.
        let time_at = |node: &Location| {
            let told = dialer.call(LocatorSyncClient::new, node, |peer| peer.network_time());
            told.ok()
                .and_then(|told| told.time)
                .unwrap_or(unix_time().as_millis() as i64)
        };
        if options.follow {
            cli::end_with_success();
            cli::end_with_reader()?;
            let mut follower = Follower::new(dialer, nodes).with_last(options.last);
            loop {
                let seen = follower.next_seen().inspect_err(explain_missing_events)?;
                let line = |seen: &Seen| match options.json {
                    true => format!("{}\n", seen.json()),
                    false => seen.text() + "\n",
                };
                let lines: String = seen.iter().map(line).collect();
                if !cli::print_parts(&[lines.as_bytes()])? {
                    return Ok(ExitCode::SUCCESS);
                }
            }
        }
        if options.watch {
            cli::watch(nodes, |node| {
                let status = NetworkStatus::ask_once(&dialer, node)?;
                Ok(cli::View {
                    text: status.table(time_at(node)),
                    line: status.summary(),
                    calls: None,
                })
            })?;
            return Ok(ExitCode::SUCCESS);
        }
        let status = NetworkStatus::ask(&dialer, &nodes[0])?;
        let silent = status
            .live()
            .filter(|row| row.agreement == Agreement::NoAnswer);
        let silent: Vec<Location> = silent.map(|row| row.member.location.clone()).collect();
        warn_if_hidden(&dialer, &nodes[0], &silent);
        cli::print_status(
            options.json,
            &status.json(),
            &status.table(time_at(&nodes[0])),
        )?;
        Ok(ExitCode::from(u8::from(!status.is_agreed())))
    })
}

fn explain_missing_events(failure: &Error) {
    if failure.is_unknown_method() {
        error!("a Python node or a legacy node keeps no events: use --watch instead of --follow");
    }
}

/// Asks a node to leave, and waits until its process has exited.
fn leave(dialer: &Dialer, node: &Location) -> Result<(), Error> {
    // Any other failure means that the node lacks the method, or shows again below.
    if let Err(e) = dialer.call(LocatorSyncClient::new, node, |node| node.check_admin())
        && e.is_denied()
    {
        return Err(e);
    }
    dialer.call(LocatorSyncClient::new, node, |node| node.die())?;
    cli::wait_for_exit(dialer, node)
}
