//! Decides which processes of the job a signal is meant for, and which of them it has reached by itself.
//!
//! A process cannot tell whether a signal was sent to it alone or to its whole process group. The supervisor
//! therefore waits for a moment, and compares which of the three processes of `storelock` have received the signal.

use std::collections::BTreeSet;

use nix::sys::signal::{SigSet, Signal};

use crate::programs::cli;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Receiver {
    Front,
    Supervisor,
    Launcher,
}

/// A part of the job, from the narrowest to the widest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    Nobody,
    Command,
    /// The processes in the process group of `storelock`.
    Group,
    /// These and the processes in the group of the command, which may have a group of its own, as `timeout` does.
    Foreground,
    Everybody,
}

/// Returns the part of the job that a signal with these receivers has reached too.
pub fn reached(receivers: &BTreeSet<Receiver>, is_service: bool) -> Audience {
    use Receiver::{Front, Launcher, Supervisor};
    match Vec::from_iter(receivers)[..] {
        [Front, Launcher] => Audience::Group,
        // systemd signals all processes of a service. Other senders have picked the three by their executable.
        [Front, Supervisor, Launcher] if is_service => Audience::Everybody,
        _ => Audience::Nobody,
    }
}

/// Returns the part of the job that should get a signal. `is_fatal` is false if the job was started immune to it.
pub fn meant_for(signal: Signal, reached: Audience, is_fatal: bool) -> Audience {
    use Signal::{SIGCONT, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGWINCH};
    match signal {
        // A terminal would have sent these to the command's group, had the command been run by itself.
        SIGINT | SIGQUIT | SIGWINCH if reached == Audience::Group => Audience::Foreground,
        SIGTSTP | SIGCONT => Audience::Foreground,
        SIGINT | SIGTERM if is_fatal => Audience::Everybody,
        _ => Audience::Command,
    }
}

pub fn is_fatal_by_default(signal: Signal) -> bool {
    use Signal::{SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};
    !matches!(
        signal,
        SIGCHLD | SIGCONT | SIGSTOP | SIGTSTP | SIGTTIN | SIGTTOU | SIGURG | SIGWINCH
    )
}

/// Returns SIGCHLD and the signals that are passed on.
pub fn awaited() -> SigSet {
    SigSet::from_iter(passed_on()) | Signal::SIGCHLD
}

/// Takes the blocked signals that have arrived and would be passed on.
pub fn take_pending() -> Vec<Signal> {
    let pending = cli::own_signals("ShdPnd:");
    // Each of these two cancels the other, so a wait for one of them might not end.
    let lasting = passed_on().filter(|signal| !matches!(signal, Signal::SIGTSTP | Signal::SIGCONT));
    lasting
        .filter(|signal| pending.contains(*signal))
        .flat_map(|signal| SigSet::from(signal).wait())
        .collect()
}

/// Leaves out the signals that are about the receiver's own children, pipes and terminal, and the real-time signals.
fn passed_on() -> impl Iterator<Item = Signal> {
    use Signal::{SIGCHLD, SIGKILL, SIGPIPE, SIGSTOP, SIGTTIN, SIGTTOU};
    Signal::iterator().filter(|signal| {
        !matches!(
            signal,
            SIGCHLD | SIGKILL | SIGPIPE | SIGSTOP | SIGTTIN | SIGTTOU
        )
    })
}
