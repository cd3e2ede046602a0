//! `locatekeys`: prints the owner of each key, or the keys that one node owns.
//!
//! One thread reads keys into the `Listing`. The main thread flushes it, so that keys of a slow input
//! come out in time, and tells it when the members have changed. One lock guards the listing with its
//! output; no call is made under it.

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
use crate::cli::{self, ClientOptions};
use crate::error::Error;
use crate::sys::{Instant, Mutex, thread};

/// How long output stays in its buffer, in milliseconds.
const FLUSH_PAUSE: u8 = 20;

/// The pause between two looks at the members.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

const AFTER_HELP: &str = "Example, the same on every machine:\n  \
    find /data -name '*.gz' | locatekeys --mine --follow | xargs -d '\\n' -n1 -P4 process\n\n\
    Exit status: 0 done, 2 wrong usage, 3 no peer, or no node for --mine, --of or --tag, 4 the call \
    failed or took too long.";

/// Prints the owner of each key, or the keys that one node owns
///
/// A line for each key: its owner, a tab, the key. A key is any name, such as that of a file. One node
/// is asked for the members, and the owners are computed here.
#[derive(Parser)]
#[command(name = "locatekeys", version, disable_help_flag = true, after_help = AFTER_HELP)]
struct Options {
    #[command(flatten)]
    input: Input,

    #[command(flatten)]
    selection: Selection,

    /// With --mine or --of: go on until ctrl-C, and print each key that enters the share
    ///
    /// Each key has an owner at every time, and the keys of a dead node move within seconds, also
    /// those that it had finished. Two machines may work on one key: for a moment while their views
    /// differ, and as long as the network is split. With --json, lost keys are printed too.
    #[arg(long, requires = "whose")]
    follow: bool,

    /// Wait until there are so many nodes (with --tag: that have it); a node alone owns every key
    #[arg(long, value_name = "N")]
    min_nodes: Option<usize>,

    /// Print a JSON object in a line for each key (src/guide/schema/locatekeys.json)
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientOptions,
}

/// The program.
pub fn main() -> ExitCode {
    super::run(|options| cli::until_closed(locate(options)))
}

fn locate(options: Options) -> Result<(), Error> {
    drop(cli::stdout()?);
    let format = match (options.json, options.input.null) {
        (true, _) => Format::Json,
        (false, true) => Format::Text(0),
        (false, false) => Format::Text(b'\n'),
    };
    let (mut watcher, share) = wait_for_share(&options)?;
    if options.follow {
        cli::end_with_success();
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
                    warn!("no share for now: {lack}");
                }
                listing.lock().change(share)?;
            }
            looked_at = Instant::now();
        }
    }
    Ok(())
}

/// With `--min-nodes` the nodes may be just starting, the peer too.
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

/// [`Error::NoPeer`] if the nodes that the options ask for are not there.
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

/// Waits until it is time to flush. False if nobody reads stdout any more.
fn wait_while_read() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    poll(&mut polled, FLUSH_PAUSE) != Ok(1)
}
