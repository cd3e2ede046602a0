//! `locatekeys`: prints the owner of each key, or the keys that one node owns.
//!
//! One thread reads keys and adds them to the `Listing`. The main thread flushes the listing regularly, so that
//! output appears promptly even when the input is slow. It also updates the listing when the members change.
//! A single lock guards the listing and its output, and no network call is made while that lock is held.
//!
//! The command is not called `locate`, because that name belongs to the system's file finder.

mod input;
mod listing;
mod members;
mod share;

use std::io::{self, BufWriter};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use log::warn;
use nix::poll::{PollFd, PollFlags, poll};

use self::input::Input;
use self::listing::{Format, Listing};
use self::members::Watcher;
use self::share::{Selection, Share};
use crate::base::error::Error;
use crate::programs::cli::{self, ClientOptions};
use crate::sys::{Instant, Mutex, thread};

/// The maximum time that output stays in the buffer, in milliseconds.
const FLUSH_PAUSE: u8 = 20;

/// The pause between two checks for membership changes.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

const AFTER_HELP: &str = "Example: to see which node owns each file, run:\n  \
    find /data -name '*.gz' | locatekeys\n\n\
    --mine divides a list only if all hosts have the same list. To run a command once for each name, use storework.\n\n\
    Exit status: 0 on success; 2 if the arguments or the input are invalid; 3 if no suitable node can be \
    reached, or no node matches --mine, --of or --tag; 4 if the operation failed or timed out; 7 if access was \
    denied.";

/// Print the owner of each key, or the keys that one node owns
///
/// By default, each output line contains the owner, a tab and the key. A key can be any string, such as a
/// file name. The command fetches the member list from one node and computes the owners locally.
#[derive(Parser)]
#[command(name = "locatekeys", version, disable_help_flag = true, after_help = AFTER_HELP)]
struct Options {
    #[command(flatten)]
    input: Input,

    #[command(flatten)]
    selection: Selection,

    /// Keep printing the keys that the node takes over
    ///
    /// The command runs until Ctrl-C, and requires --mine or --of. Think of each key as a job for the node that
    /// owns the key. When a node fails, other nodes take over all its keys within seconds. Those keys are printed
    /// again for the new owners, even if the failed node had already finished the jobs. Two nodes can own the same
    /// key for a moment after a membership change, and throughout a network partition. With --json, the command
    /// also prints the keys that the node loses.
    #[arg(long, requires = "whose")]
    follow: bool,

    /// Wait until the cluster has at least N nodes
    ///
    /// Give the number of nodes that share the list. The first node to start is alone and owns every key, so --mine
    /// and --of need this option. With --tag, only nodes that have the tag are counted.
    #[arg(long, value_name = "N")]
    min_nodes: Option<usize>,

    /// Print one JSON object per key
    ///
    /// The schema is src/guide/schema/locatekeys.json.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options| cli::until_closed(locate(options)))
}

fn locate(options: Options) -> Result<(), Error> {
    if options.selection.divides() && options.min_nodes.is_none() {
        return Err(Error::Usage(
            "--mine and --of need --min-nodes N, where N is the number of nodes that share the list: until all of \
             them have joined, several machines would get the same keys"
                .into(),
        ));
    }
    drop(cli::stdout()?);
    let format = match (options.json, options.input.null) {
        (true, _) => Format::Json,
        (false, true) => Format::Text(0),
        (false, false) => Format::Text(b'\n'),
    };
    let (mut watcher, share) = wait_for_share(&options)?;
    if options.follow {
        cli::abort_or_end_with_success();
    }
    let output = BufWriter::with_capacity(64 * 1024, io::stdout());
    let listing = Arc::new(Mutex::new(Listing::new(
        share,
        format,
        options.follow,
        output,
    )));
    let end_of_input = Arc::new(Mutex::new(None));
    let (listed, end) = (listing.clone(), end_of_input.clone());
    let read = move || {
        let result = options.input.read(|key| listed.lock().add(key));
        *end.lock() = Some(result);
    };
    thread::Builder::new().spawn(read).map_err(Error::Io)?;
    let mut looked_at = Instant::now();
    while wait_while_read() {
        let end = end_of_input.lock().take();
        listing.lock().flush()?;
        if end.transpose()?.is_some() && !options.follow {
            break;
        }
        if options.follow && looked_at.elapsed() > LOOK_PAUSE {
            if watcher.look()? {
                let share = options.selection.share(watcher.members())?;
                if let Some(lack) = options.selection.lack(&share, watcher.members()) {
                    warn!("no keys are assigned at the moment: {lack}");
                }
                listing.lock().change(share)?;
            }
            looked_at = Instant::now();
        }
    }
    Ok(())
}

/// Computes the initial share. With `--min-nodes`, retries until enough nodes are up, because the nodes and even
/// the peer may still be starting.
fn wait_for_share(options: &Options) -> Result<(Watcher, Share), Error> {
    let mut told = String::new();
    loop {
        let lack = match first_share(options) {
            Err(e @ (Error::NoPeer(_) | Error::Refused(..))) if options.min_nodes.is_some() => {
                e.to_string()
            }
            found => return found.inspect(|_| cli::keeps_waiting("")),
        };
        if lack != told {
            warn!("waiting: {lack}");
            cli::keeps_waiting(&lack);
            told = lack;
        }
        thread::sleep(LOOK_PAUSE);
    }
}

/// Makes one attempt to compute the share. Fails with [`Error::NoPeer`] if the cluster lacks the nodes that the
/// options ask for.
fn first_share(options: &Options) -> Result<(Watcher, Share), Error> {
    let (dialer, nodes) = options.client.location_nodes()?;
    let mut watcher = Watcher::new(dialer, nodes);
    watcher.look()?;
    let share = options.selection.share(watcher.members())?;
    let least = options.min_nodes.filter(|least| share.nodes() < *least);
    let too_few = least.map(|least| format!("{} of {least} nodes", share.nodes()));
    match too_few.or(options.selection.lack(&share, watcher.members())) {
        Some(lack) => Err(Error::NoPeer(lack)),
        None => Ok((watcher, share)),
    }
}

/// Waits until the next flush is due. Returns false if the reader of stdout has gone away.
fn wait_while_read() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    poll(&mut polled, FLUSH_PAUSE) != Ok(1)
}
