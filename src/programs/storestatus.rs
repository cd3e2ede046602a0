//! `storestatus`: shows what the nodes of a store hold, and the progress of a rebalance.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::programs::cli::{self, ClientOptions};
use crate::rpc::dialer::Dialer;
use crate::status::calls::{call, warn_if_hidden};
use crate::status::key::KeyStatus;
use crate::status::store::StoreStatus;
use crate::sys::Instant;
use clap::Parser;
use log::warn;

/// The `--help` paragraph about exit statuses.
const STATUSES: &str = cli::client_statuses!(
    "0 if the store is settled and fully replicated; 1 if it is not (with --wait, this means that the \
     cluster has fewer nodes than replicas)",
    ""
);

const EXAMPLES: &[&str] = &[
    "storestatus --wait",
    "storestatus -h localhost:9901 --explain a",
];

/// Show what the nodes of a store hold, and the progress of a rebalance
///
/// The table has one row per node, with its state, software version and share of the ring. PRIMARY counts the keys
/// that have this node as primary, and KEYS and BYTES cover all keys on the node. OPEN and CALLS count the open
/// connections and the calls of the Thrift port, which other nodes use too. CLIENTS and COMMANDS do the same for the
/// Redis port. While Redis clients are active, a line gives their rate, latency and hit rate over all nodes.
///
/// A node that is `down` stays in the table for a day. If a node has closed connections, a line below the table shows
/// how many were closed for each reason. Another line warns if a node's TLS certificate expires soon, or if the node
/// cannot use its renewed TLS files. Problems with --users, such as files that differ between nodes, get a line too.
///
/// The last line summarizes the state of the store, and starts with one of the following.
///
/// `settled`: every key has all of its replicas. The line gives the number of replicas per key. If the
/// nodes have zones, it also gives the number of zones that hold each key. If the store would lose its majority
/// before it loses a key, the line says how many failures it tolerates, and what to do if there are none.
///
/// `settled, but ...` means that the cluster has too few nodes for the configured number of replicas.
///
/// `rebalancing`: keys are being copied between nodes.
///
/// `waiting`: the store has not started, for example because it is restarting from disk and some members are missing.
/// The line says what to do.
///
/// `degraded`: some members are down, out of reach or faulty. If the others serve without them, the line says how many
/// more failures they tolerate, and what to do.
///
/// `disk full`: some nodes refuse writes because they have run out of disk space.
///
/// `memory full`: some nodes refuse writes because they have reached their --max-memory.
///
/// `split`: the node that was asked cannot reach a majority, and refuses reads and writes. The other members are
/// down, or behind a network partition. The line says what to do.
#[derive(Parser)]
#[command(name = "storestatus", version, disable_help_flag = true)]
#[command(after_help = cli::after_help(EXAMPLES, STATUSES))]
struct Options {
    /// Print JSON instead of a table
    ///
    /// The schema is src/guide/schema/storestatus.json.
    #[arg(long)]
    json: bool,

    /// Wait for a settled, fully replicated store
    ///
    /// --timeout limits the wait. If the store has settled but has fewer nodes than replicas, the command waits two
    /// more seconds and then exits with status 1. For a rolling restart, restart one node, run `storestatus --wait
    /// -h NODE` against that node, and then continue with the next node.
    #[arg(long)]
    wait: bool,

    /// Refresh the table until you press `q`
    ///
    /// The table is refreshed every second, and also shows the rate of calls. The rate counts the Thrift calls and
    /// the Redis commands of all nodes. Without a terminal, the command prints the summary line once a second.
    #[arg(long, conflicts_with_all = ["json", "wait"])]
    watch: bool,

    /// Show where KEY is, without reading its value
    ///
    /// The output has the key's position on the ring, and its version and expiry on each replica.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["wait", "watch"])]
    explain: Option<OsString>,

    /// Declare an unreachable member permanently gone
    ///
    /// Use this option only if the member will never return with its data, for example because its host
    /// was removed. Writes that only this member holds are lost, so first start every member that you can. Until
    /// you declare the member gone, the cluster assumes that the member may still be running on the other side of
    /// a network partition. A member that is `down` needs this only while the last line names it, or if the store
    /// is to shrink for good. Separate several members with commas.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    declare_gone: Vec<Location>,

    /// Shrink the cluster by removing this node
    ///
    /// The node hands over its keys, gives up its vote and exits. It refuses if the others could not go on without
    /// it. The exit status is 0 once the others have settled, however few they are. Without TLS, a node only accepts
    /// the request from its own host. For a dead node, use --declare-gone.
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(conflicts_with_all = ["watch", "explain", "declare_gone", "forget_directories"])]
    retire: Option<Location>,

    /// Give up former members' directories for good
    ///
    /// This tells all nodes that those directories will never be used again. The cluster stops accepting the keys
    /// that it has given up with --declare-gone or --force-bootstrap. The option also frees the memory of the
    /// deletions that the cluster remembers for an hour after a legacy node has gone. If that node returns anyway,
    /// deleted keys can come back.
    #[arg(long)]
    forget_directories: bool,

    #[command(flatten)]
    client: ClientOptions,
}

/// The pause between two checks on a store that is not settled.
const PAUSE: Duration = Duration::from_millis(200);

/// How long `--wait` keeps waiting when the store has too few nodes, in case another node is just starting.
const LACKS_AFTER: Duration = Duration::from_secs(2);

/// How long the other nodes get to settle after a node has retired. They have its keys by then.
const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        if let Some(node) = &options.retire {
            let status = retire(&options.client.dialer()?, node)?;
            cli::print_status(options.json, &status.json(), &status.table())?;
            return Ok(ExitCode::from(u8::from(!status.is_settled())));
        }
        if !options.declare_gone.is_empty() {
            declare_gone(&options)?;
        }
        if options.forget_directories {
            let (dialer, peer) = options.client.store_peer()?;
            StoreStatus::forget_directories(&dialer, &peer)?;
        }
        if options.watch || options.explain.is_some() {
            return options.look();
        }
        let status = options.status()?;
        cli::print_status(options.json, &status.json(), &status.table())?;
        Ok(ExitCode::from(u8::from(!status.is_safe())))
    })
}

/// Retires a node, and returns the status of the others once they have settled without it or have failed to.
fn retire(dialer: &Dialer, node: &Location) -> Result<StoreStatus, Error> {
    // The node itself needs a few seconds to notice that a member has crashed.
    let before = StoreStatus::ask(dialer, node).inspect_err(|e| {
        if matches!(e, Error::Refused(..) | Error::Unreachable(..)) && !e.is_untrusted() {
            warn!(
                "only a running node can retire; for one that will never return, use --declare-gone"
            );
        }
    })?;
    if !before.is_settled() {
        let verdict = before.verdict();
        return Err(Error::Data(format!(
            "{node} can retire only from a settled store ({verdict})"
        )));
    }
    call(dialer, node, |node| node.retire())?;
    cli::wait_for_exit(dialer, node)?;
    let deadline = Instant::now() + RETIREMENT_TIMEOUT;
    loop {
        // `node` may be an alias of one of the members, so this takes the first one that still answers.
        let mut statuses = before
            .nodes
            .iter()
            .map(|it| StoreStatus::ask(dialer, &it.location));
        let status = statuses.find_map(Result::ok).ok_or_else(|| {
            Error::Data(format!("{node} has exited, but no other member answers"))
        })?;
        if status.is_settled() || Instant::now() >= deadline {
            return Ok(status);
        }
        thread::sleep(PAUSE);
    }
}

/// Declares the members gone. One that nobody waits for is reported last, so that an interrupted command can be
/// repeated for the sake of the others.
fn declare_gone(options: &Options) -> Result<(), Error> {
    let (dialer, peer) = options.client.store_peer()?;
    let mut needless = None;
    for gone in BTreeSet::from_iter(&options.declare_gone) {
        if StoreStatus::declare_gone(&dialer, &peer, gone)? == 0 {
            needless = needless.or(Some(gone));
        }
    }
    let Some(gone) = needless else {
        return Ok(());
    };
    let status = StoreStatus::ask_once(&dialer, &peer, None)?;
    Err(nothing_to_declare(&status, gone))
}

/// Returns the error that explains why no node has accepted the declaration that `gone` is gone.
fn nothing_to_declare(status: &StoreStatus, gone: &Location) -> Error {
    Error::Usage(if status.out_of_service().contains_key(gone.name()) {
        format!(
            "there is no need to declare {gone} gone, because the cluster has taken it out of service and does \
             not wait for it"
        )
    } else if status.down.contains(gone) {
        format!(
            "there is no need to declare {gone} gone, because the cluster already knows that its process has \
             exited and does not wait for it. Its row stays in the table as `down` for a day"
        )
    } else if status.nodes.iter().any(|node| node.location == *gone) {
        format!(
            "{gone} is not out of reach, because the cluster lists it as running; if it has just failed, try \
             again when the table shows it as `down`"
        )
    } else {
        format!(
            "{gone} is not out of reach, because it is not a member or has already been removed; check the \
             address in the table that storestatus prints"
        )
    })
}

impl Options {
    /// Returns the current status. With `--wait`, first waits until the store is settled.
    fn status(&self) -> Result<StoreStatus, Error> {
        let (mut lacking_since, mut has_warned) = (None, false);
        loop {
            let asked = self.client.store_peer().and_then(|(dialer, peer)| {
                let status = StoreStatus::ask(&dialer, &peer)?;
                has_warned = has_warned || warn_if_hidden(&dialer, &peer, &without_answer(&status));
                Ok(status)
            });
            let seen = match asked {
                Ok(status) if status.is_safe() || !self.wait => return Ok(status),
                Ok(status) if status.lacks_nodes() => {
                    let since = lacking_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= LACKS_AFTER {
                        return Ok(status);
                    }
                    status.verdict()
                }
                Ok(status) => {
                    lacking_since = None;
                    status.verdict()
                }
                // Keep waiting even if the peer's name does not resolve, since its container may not run yet.
                Err(e) if self.wait && e.is_unreachable() && !e.is_untrusted() => e.to_string(),
                Err(e) => return Err(e),
            };
            cli::keeps_waiting(seen);
            thread::sleep(PAUSE);
        }
    }

    /// Implements `--watch` and `--explain`.
    fn look(&self) -> Result<ExitCode, Error> {
        let (dialer, nodes) = self.client.store_nodes()?;
        if let Some(key) = &self.explain {
            let status = KeyStatus::ask(&dialer, &nodes[0], key.as_bytes())?;
            let printed = cli::print_status(self.json, &status.json(), &status.text());
            return printed.map(|()| ExitCode::SUCCESS);
        }
        let (mut before, mut requests) = (None, 0u64);
        cli::watch(nodes, |node| {
            let status = StoreStatus::ask_once(&dialer, node, before.as_ref())?;
            if let Some(before) = &before {
                requests = requests.saturating_add(status.requests_since(before));
            }
            let status = before.insert(status);
            Ok(cli::View {
                text: status.table(),
                line: status.verdict(),
                calls: Some(requests),
            })
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

fn without_answer(status: &StoreStatus) -> Vec<Location> {
    let silent = status
        .nodes
        .iter()
        .filter(|node| node.stats.is_none() && !node.is_legacy);
    silent.map(|node| node.location.clone()).collect()
}
