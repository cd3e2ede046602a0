//! What each kind of command does on a signal. For example, the first signal makes a node leave gracefully, and
//! the second makes it exit immediately. A node that has left exits with status 0. The other commands end as
//! follows:
//!
//! * `storedump FILE` removes its temporary file, `storeload` and a `storedel` of many keys report how far they got,
//!   `storework` gives its tasks back, and `--watch` of a status command restores the terminal. After SIGTERM or SIGHUP
//!   they exit with status 130.
//! * `storebench` prints its results and deletes its keys. After SIGTERM or SIGHUP it exits with its usual status.
//! * A command that follows events or watches keys exits with status 0 after SIGTERM or SIGHUP.
//! * `storelock` exits as its command does.
//! * Any other command dies of the signal.

use std::sync::OnceLock;
use std::time::Duration;

use log::{error, info};
use nix::sys::signal::{SigSet, Signal};

use super::delivery::{make_abortable, set_handler};
use super::exit::{INTERRUPTED, end};
use crate::base::shutdown::Shutdown;
use crate::node::Node;
use crate::sys::Instant;

/// A signal that arrives within this time after the first is treated as a duplicate. The `timeout` command
/// signals both its child and the child's process group, and a closing terminal also sends its signal twice.
const REPEATED_AFTER: Duration = Duration::from_millis(500);

/// Requests a graceful shutdown on the first SIGINT (Ctrl-C), SIGTERM or SIGHUP. A second signal, at least half
/// a second later, makes the process exit immediately. `at_risk` describes for the log what such an exit loses.
pub fn end_on_signals(shutdown: &Shutdown, at_risk: impl Fn() -> String + Send + 'static) {
    set_handler(leave_or_end(shutdown, at_risk));
}

/// Like [`end_on_signals`], but for a node. Until the node begins to join a cluster, a signal makes the process
/// exit as described in [`end_while_starting`].
pub(crate) fn end_node_on_signals(node: &Node, at_risk: impl Fn() -> String + Send + 'static) {
    let mut leave = leave_or_end(node.endpoint().shutdown(), at_risk);
    let node = node.clone();
    set_handler(move || match node.has_started() {
        true => leave(),
        false => end_at_start(),
    });
}

/// Makes a starting node exit with status 0 on SIGINT (Ctrl-C), SIGTERM or SIGHUP. This is safe at any point,
/// because no other node knows it yet.
///
/// Call this function before anything else, because process 1 of a container ignores signals that have no handler.
pub(crate) fn end_while_starting() {
    set_handler(end_at_start);
}

fn end_at_start() {
    info!("this node was stopped before it had joined a cluster");
    end(0);
}

/// Makes a client command exit on SIGINT (Ctrl-C), SIGTERM or SIGHUP when it runs as process 1 of a container,
/// which would otherwise ignore them. Any other process keeps the default action, as its shell expects.
pub(crate) fn end_as_first_process() {
    if std::process::id() == 1 {
        set_handler(|| end(INTERRUPTED));
    }
}

/// Returns the signal handler of a running node.
fn leave_or_end(
    shutdown: &Shutdown,
    at_risk: impl Fn() -> String + Send + 'static,
) -> impl FnMut() + Send + 'static {
    let shutdown = shutdown.clone();
    let first = OnceLock::new();
    move || {
        let age = first.get_or_init(Instant::now).elapsed();
        if age >= REPEATED_AFTER {
            error!("exiting immediately: {}", at_risk());
            make_abortable();
            end(INTERRUPTED);
        }
        if !shutdown.is_requested() {
            info!("leaving the cluster; repeat the signal to exit immediately");
        }
        shutdown.request();
    }
}

/// Makes the process exit with status 0 on SIGINT (Ctrl-C), SIGTERM or SIGHUP. Use it in commands that run until
/// they are interrupted and have no work to finish.
pub fn end_with_success() {
    set_handler(|| end(0));
}

/// Like [`end_with_success`], except that Ctrl-C makes the process die of SIGINT, which stops a calling script.
pub(crate) fn abort_or_end_with_success() {
    make_abortable();
    end_with_success();
}

/// Calls `stop` on SIGINT (Ctrl-C), SIGTERM or SIGHUP, so that a command can cut its work short and still print its
/// results. After Ctrl-C, [`run`](super::run) then dies of SIGINT instead of returning, which stops a calling
/// script. A second signal, at least half a second later, ends the process immediately.
pub fn finish_early_on_signals(stop: impl Fn() + Send + 'static) {
    let first = OnceLock::new();
    make_abortable();
    set_handler(move || {
        if first.get_or_init(Instant::now).elapsed() >= REPEATED_AFTER {
            end(INTERRUPTED);
        }
        stop();
    });
}

/// Blocks SIGHUP if the process was started with that signal ignored, as `nohup` does. Otherwise installing our
/// handler would undo the effect of `nohup`.
///
/// Call this function before starting any thread, because threads inherit the set of blocked signals.
pub(super) fn keep_hangup_ignored() {
    if own_signals("SigIgn:").contains(Signal::SIGHUP) {
        // Blocking a valid signal cannot fail.
        let _ = SigSet::from(Signal::SIGHUP).thread_block();
    }
}

/// Returns the signals in the line of `/proc/self/status` that starts with `label`, or none on other systems.
pub(crate) fn own_signals(label: &str) -> SigSet {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(label));
    let bits = line
        .and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok())
        .unwrap_or(0);
    Signal::iterator()
        .filter(|signal| bits & 1 << (*signal as u32 - 1) != 0)
        .collect()
}
