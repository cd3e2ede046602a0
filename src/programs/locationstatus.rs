//! `locationstatus`: shows the members of a network, and whether they agree.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use crate::cli::{self, ClientOptions};
use crate::error::Error;
use crate::location::Location;
use crate::locator::{LocatorSyncClient, Status, TBaseSyncClient, TLocatorSyncClient};
use crate::rpc::dialer::{Dialer, Input, Output};
use crate::status::follow::{Follower, Seen};
use crate::status::network::NetworkStatus;
use crate::sys::{Instant, unix_time};
use clap::Parser;

type Client = LocatorSyncClient<Input, Output>;

/// A node that leaves says so within this time.
const OBEYED_AFTER: Duration = Duration::from_secs(3);

/// The pause between two looks at a node that leaves.
const PAUSE: Duration = Duration::from_millis(100);

/// The exit statuses. 1 has a meaning of its own.
const STATUSES: &str = "Exit status: 0 all members agree, 1 some disagree or do not answer, \
    2 wrong usage, 3 no peer, 4 the call failed or took too long.";

/// Shows the members of a network of location or store nodes, and whether they agree
///
/// For each member: its state, its incarnation and the age of that, its share of the ring, and
/// whether its membership digest agrees with that of most others. If members differ, all are
/// asked again for two seconds, because a change takes a moment to spread. The last line is a
/// summary.
#[derive(Parser)]
#[command(name = "locationstatus", version, disable_help_flag = true, after_help = STATUSES)]
struct Options {
    /// Print JSON instead of a table (src/guide/schema/locationstatus.json)
    #[arg(long)]
    json: bool,

    /// Print only the owner of this key (any bytes)
    #[arg(long, value_name = "KEY", conflicts_with = "json")]
    key: Option<OsString>,

    /// Let this node leave the network, as ctrl-C does; return when it has ended
    ///
    /// Without TLS a node obeys only programs of its own host.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["json", "key", "watch"])]
    leave: Option<Location>,

    /// Show it again and again; `q` ends
    ///
    /// Without a terminal, print the summary once a second.
    #[arg(long, conflicts_with_all = ["json", "key"])]
    watch: bool,

    /// Print a line for each event that a node sees, until ctrl-C: a member has joined, left, is
    /// suspected, has refuted that, is down or has restarted; keys have other owners
    ///
    /// With --json an object in each line. If the node does not answer any more, another one is
    /// followed.
    #[arg(long, conflicts_with_all = ["key", "leave", "watch"])]
    follow: bool,

    /// With --follow, begin with so many of the events that the node has seen before
    #[arg(long, value_name = "N", default_value_t = 10, requires = "follow")]
    last: u32,

    #[command(flatten)]
    client: ClientOptions,
}

/// The program.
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
        // Incarnations are in the network's time. An earlier release goes by the date.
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
                let seen = follower.next_seen()?;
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
        cli::print_status(
            options.json,
            &status.json(),
            &status.table(time_at(&nodes[0])),
        )?;
        Ok(ExitCode::from(u8::from(!status.is_agreed())))
    })
}

/// Asks a node to leave, and waits until its process has ended.
fn leave(dialer: &Dialer, node: &Location) -> Result<(), Error> {
    dialer.call(LocatorSyncClient::new, node, |node| node.die())?;
    let asked = Instant::now();
    loop {
        let members = dialer.call(LocatorSyncClient::new, node, |node| node.members());
        let gossip = match members {
            Err(e) if e.refuses_connections() || matches!(e, Error::ConnectionLost(..)) => {
                return Ok(());
            }
            members => members?,
        };
        let own = gossip.members.into_iter().flatten();
        let own = own.filter(|member| member.location == gossip.sender);
        let has_left = own
            .map(|member| member.status)
            .any(|status| status == Some(Status::LEFT));
        if !has_left && asked.elapsed() > OBEYED_AFTER {
            let why = "does not leave: without TLS a node obeys only programs of its own host";
            return Err(Error::Usage(format!("{node} {why}")));
        }
        thread::sleep(PAUSE);
    }
}
