//! Writes and reads keys in a store, checks that the results are linearizable, and prints one line per second.
//!
//! Leave it running in one terminal while you kill, pause and restart nodes in another. It calls all nodes of
//! the store. Each line shows the reads, writes, failed calls and violations so far, the longest time for which
//! a key was unavailable since the previous line, and the state of the store. When the state is `settled`, you
//! can kill the next node without losing data.
//!
//! A violation is a part of one key's history that no order of its operations can explain. Examples are a lost
//! write, or a read that returns an older value than an earlier read. The first violations are printed at the
//! end of the run.
//!
//! `cargo run --example consistency -- 127.0.0.1:9900`

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use thrifty_p2p::cli::{TlsOptions, end_on_signals};
use thrifty_p2p::error::Error;
use thrifty_p2p::location::Location;
use thrifty_p2p::plural::counted;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::shutdown::Shutdown;
use thrifty_p2p::status::store::StoreStatus;

#[allow(dead_code, unused_imports)] // The tests use all of it.
#[path = "checker.rs"]
// The tests also load it by path, which is why its submodules are in this directory.
mod checker;

use checker::{AnyNode, KeyValueStore, Nodes, Report, Workload};

/// The numbers of writer threads and reader threads.
const WRITERS: usize = 4;
const READERS: usize = 4;

/// The time between two lines of output.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// The time allowed for the final reads and for deleting the keys.
const END_TIMEOUT: Duration = Duration::from_secs(15);

/// The exit statuses, for `--help`.
const STATUSES: &str = "Exit status: 0 if no call failed and there was no violation, 1 if a call \
    failed, there was a violation or a check was undecided, 2 for invalid usage or if the store cannot \
    be reached, and 130 after a second Ctrl-C.";

/// Writes and reads keys in a store, checks that the results are linearizable, and prints one line per second
#[derive(Parser)]
#[command(after_help = STATUSES)]
struct Options {
    /// Address of any node of the store
    #[arg(value_name = "HOST:PORT")]
    peer: Location,

    /// Stop after this many seconds [default: run until Ctrl-C]
    #[arg(long, value_name = "SECONDS")]
    seconds: Option<u64>,

    #[command(flatten, next_help_heading = "TLS")]
    tls: TlsOptions,
}

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(report) if report.is_clean() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("{e}");
            ExitCode::from(2)
        }
    }
}

/// Runs the workload and prints one line per second. When the time is up or Ctrl-C is pressed, it prints the
/// first problems, deletes its keys, and prints a summary.
fn run(options: Options) -> Result<Report, Error> {
    let dialer = Dialer::new(options.tls.identity()?);
    let peer = options.peer;
    StoreStatus::ask(&dialer, &peer)?;
    let nodes = Nodes::that_may_exit([peer.clone()]);
    let connect = || AnyNode::of(dialer.clone(), nodes.clone(), 0);
    // The process id keeps the keys of two runs apart.
    let name = format!("consistency {}", std::process::id());
    let workload = Workload::start(&name, WRITERS, READERS, connect);

    let stop = Shutdown::new();
    end_on_signals(&stop, || "the keys of this run stay in the store".into());

    let duration = options.seconds.map(Duration::from_secs);
    let began = Instant::now();
    let (mut longest, mut is_answered) = (Duration::ZERO, true);
    while duration.is_none_or(|duration| began.elapsed() < duration) {
        let line_began = Instant::now();
        let state = refresh(&dialer, &nodes, &peer);
        is_answered = state.is_some();
        let state = state.unwrap_or_else(|| "no node answers".into());
        let is_stopped = stop.wait_for(LINE_INTERVAL.saturating_sub(line_began.elapsed()));
        let (read, write) = workload.reset_stalls();
        longest = longest.max(read).max(write);
        println!("{}  {state}", workload.report().line(read.max(write)));
        if is_stopped {
            break;
        }
    }
    let keys: Vec<Vec<u8>> = (0..workload.keys()).map(|key| workload.key(key)).collect();

    if stop.is_requested() {
        eprintln!(
            "reading each key once more, which takes up to 30 s; press Ctrl-C again to exit immediately"
        );
    }
    // If no node is answering, there is no point in waiting for the final reads.
    let time = if is_answered {
        END_TIMEOUT
    } else {
        Duration::ZERO
    };
    nodes.close_at(Instant::now() + time);
    let report = workload.finish(is_answered.then(connect));
    for problem in &report.problems {
        eprintln!("{problem}");
    }
    let mut store = connect();
    let is_kept = |key: &&Vec<u8>| store.put(key, None).is_err();
    if let kept @ 1.. = keys.iter().filter(is_kept).count() {
        eprintln!(
            "could not delete {} with the prefix {name:?}",
            counted(kept, "key")
        );
    }
    let seconds = began.elapsed().as_secs();
    println!("in {seconds} s: {}", report.line(longest));
    Ok(report)
}

/// Updates `nodes` with the store's current nodes, asking the known nodes first and `peer` last. Returns the
/// state of the store for the output line, or `None` if no node answers.
fn refresh(dialer: &Dialer, nodes: &Nodes, peer: &Location) -> Option<String> {
    let known = nodes.locations();
    let mut replies = known.iter().chain([peer]);
    let status = replies.find_map(|peer| StoreStatus::ask(dialer, peer).ok())?;
    let replied = status.nodes.iter().filter(|node| node.stats.is_some());
    nodes.replace(replied.map(|node| node.location.clone()));
    let count = counted(status.nodes.len(), "node");
    Some(format!("{count}, {}", status.verdict()))
}
