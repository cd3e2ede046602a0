//! [`watch`]: refreshes a status display every second, until the user presses `q`.
//!
//! On a terminal, the display is redrawn in place on the alternate screen. Otherwise each refresh prints one line.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use console::Term;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::termios::{
    _POSIX_VDISABLE, InputFlags, LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr,
};

use super::{Undo, print_parts, undo_at_end};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::sys::Instant;

/// The pause between two refreshes, in milliseconds.
const PAUSE: u16 = 1_000;

/// The number of rates that the sparkline shows.
const RATES: usize = 40;

/// This many lines at the end are shown even on a small terminal, because they contain the summary.
const LAST_LINES: usize = 4;

/// `ENTER` switches to the alternate screen, hides the cursor and turns off line wrapping. `LEAVE` reverts that.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The content of one refresh.
pub struct View {
    /// The full text, which is shown on a terminal.
    pub text: String,
    /// A one-line summary, which is printed when there is no terminal.
    pub line: String,
    /// The total number of calls served so far, if known. The display shows how fast it grows.
    pub calls: Option<u64>,
}

/// A guard that turns off the terminal's echo and line buffering, and restores them when it is dropped.
struct Terminal {
    _undo: Undo,
}

impl Terminal {
    /// Prepares the terminal. Returns `None` if stdin or stdout is not a terminal.
    fn open() -> Option<Terminal> {
        let stdin = io::stdin();
        if !stdin.is_terminal() || !io::stdout().is_terminal() {
            return None;
        }
        let before = tcgetattr(&stdin).ok()?;
        let mut raw = before.clone();
        raw.local_flags &= !(LocalFlags::ICANON | LocalFlags::ECHO);
        // Ctrl-C remains a signal, because it must also reach the shell of a calling script. The keys that suspend
        // or quit a process are turned off, because their signals would not restore the terminal.
        for key in [
            SpecialCharacterIndices::VSUSP,
            SpecialCharacterIndices::VQUIT,
        ] {
            raw.control_chars[key as usize] = _POSIX_VDISABLE;
        }
        // Turn off flow control. Otherwise Ctrl-S would block our writes, and the command could not exit.
        raw.input_flags &= !InputFlags::IXON;
        let undo = undo_at_end(move || {
            // These calls only fail if the terminal is gone, and then there is nothing to restore.
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &before);
            let _ = print_parts(&[LEAVE]);
        });
        tcsetattr(&stdin, SetArg::TCSANOW, &raw).ok()?;
        print_parts(&[ENTER]).ok()?;
        Some(Terminal { _undo: undo })
    }

    /// Waits for input until the next refresh. Returns true if the user pressed `q` or Ctrl-D, or if stdin was
    /// closed. Ctrl-C counts too, on a terminal that was already set not to turn it into a signal.
    fn is_quit(&self) -> bool {
        let stdin = io::stdin();
        let mut polled = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
        let mut keys = [0; 64];
        let has_keys = poll(&mut polled, PAUSE).is_ok_and(|ready| ready > 0);
        let read = if has_keys {
            stdin.lock().read(&mut keys)
        } else {
            Ok(0)
        };
        has_keys && !matches!(read, Ok(1..) if !keys.iter().any(|key| b"qQ\x03\x04".contains(key)))
    }
}

/// Calls `look` with a node once a second and displays the result, until the user presses `q` or the reader of
/// stdout goes away. If the node cannot be reached, continues with the next node in `nodes`.
///
/// # Errors
/// Returns the errors of `look`, or an error if stdout cannot be written.
pub fn watch(
    mut nodes: Vec<Location>,
    mut look: impl FnMut(&Location) -> Result<View, Error>,
) -> Result<(), Error> {
    let terminal = Terminal::open();
    let mut rates = VecDeque::new();
    let mut before: Option<(Instant, u64)> = None;
    let mut shown_at = None;
    loop {
        let view = telling_age(shown_at, terminal.is_some(), || {
            let mut view = look(&nodes[0]);
            for _ in 1..nodes.len() {
                if view.as_ref().is_err_and(Error::is_unreachable) {
                    nodes.rotate_left(1);
                    view = look(&nodes[0]);
                }
            }
            view
        })?;
        let now = *shown_at.insert(Instant::now());
        if let (Some((at, last)), Some(calls)) = (before, view.calls) {
            rates.push_back(calls.saturating_sub(last) as f64 / (now - at).as_secs_f64());
            rates.drain(..rates.len().saturating_sub(RATES));
        }
        before = view.calls.map(|calls| (now, calls));
        let rate = rates.back().map(|rate| format!("{rate:.0} calls/s"));
        let rate = rate.unwrap_or_default();
        let shown = if terminal.is_some() {
            let spark = sparkline(rates.make_contiguous());
            let text = format!("{}{rate} {spark}\nPress q to quit", view.text);
            let rows = usize::from(Term::stdout().size().0);
            // Draw from the top left corner, and clear the rest of each line and the rest of the screen.
            format!("\x1b[H{}\x1b[J", fitting(&text, rows).join("\x1b[K\r\n"))
        } else {
            format!("{}  {rate}\n", view.line)
        };
        if !print_parts(&[shown.as_bytes()])? || terminal.as_ref().is_some_and(Terminal::is_quit) {
            return Ok(());
        }
        if terminal.is_none() {
            std::thread::sleep(Duration::from_millis(PAUSE.into()));
        }
    }
}

/// Runs `look`. If it is slow, reports once a second how old the displayed status is. The report goes to the last
/// line of the terminal, or to the log if there is no terminal.
fn telling_age(
    shown_at: Option<Instant>,
    is_terminal: bool,
    look: impl FnOnce() -> Result<View, Error>,
) -> Result<View, Error> {
    let Some(shown_at) = shown_at else {
        return look();
    };
    std::thread::scope(|scope| {
        let (_looking, ended) = channel::<()>();
        let tell = move || {
            while ended.recv_timeout(Duration::from_millis(PAUSE.into()))
                == Err(RecvTimeoutError::Timeout)
            {
                let age = shown_at.elapsed().as_secs();
                let note = format!("this status is {age} s old: waiting for an answer");
                match is_terminal {
                    // Ignore a write error here, because the next refresh will report it.
                    true => drop(print_parts(&[
                        b"\r\x1b[7m",
                        note.as_bytes(),
                        b"\x1b[m\x1b[K",
                    ])),
                    false => ::log::warn!("{note}"),
                }
            }
        };
        std::thread::Builder::new()
            .spawn_scoped(scope, tell)
            .map_err(Error::Io)?;
        look()
    })
}

/// Returns the lines of `text` that fit on the screen. If there are too many, lines in the middle are omitted.
fn fitting(text: &str, rows: usize) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    let last = lines.len().saturating_sub(LAST_LINES);
    lines.drain(rows.saturating_sub(LAST_LINES).min(last)..last);
    lines
}

/// Draws one bar for each rate, scaled so that the largest rate has the full height.
fn sparkline(rates: &[f64]) -> String {
    let largest = rates.iter().copied().fold(1.0, f64::max);
    let bar = |rate: &f64| BARS[(rate / largest * (BARS.len() - 1) as f64).round() as usize];
    rates.iter().map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_a_small_terminal_the_first_and_the_last_lines_are_seen() {
        assert_eq!(
            fitting("1\n2\n3\n4\n5\n6\n7", 6),
            ["1", "2", "4", "5", "6", "7"]
        );
        assert_eq!(fitting("1\n2\n3", 24), ["1", "2", "3"]);
        assert_eq!(fitting("1\n2\n3\n4\n5", 2), ["2", "3", "4", "5"]);
    }

    #[test]
    fn a_sparkline_has_a_bar_for_each_rate() {
        assert_eq!(sparkline(&[]), "");
        assert_eq!(sparkline(&[0.0, 50.0, 100.0]), "▁▅█");
        assert_eq!(sparkline(&[0.0; 3]), "▁▁▁");
    }
}
