//! `LogLimiter` limits the rate of log lines that peers can cause.
//!
//! Without a limit, a peer that connects often enough could fill the disk that holds the log.

use std::fmt;
use std::time::Duration;

use log::warn;

use crate::base::plural::counted;
use crate::sys::{Instant, Mutex};

/// The maximum number of lines per second. Further lines are only counted.
const MAX_LINES: u32 = 20;

/// Logs a limited number of warnings per second, and can be shared between threads. The lock guards the
/// counters of the current second, and is not held while a line is written.
#[derive(Default)]
pub(crate) struct LogLimiter(Mutex<Window>);

/// The lines of one second.
#[derive(Default)]
struct Window {
    start: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Window {
    /// Returns `None` if the line must be suppressed. Otherwise returns the number of lines that were
    /// suppressed since the last line was logged.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let is_over = |start| now.saturating_duration_since(start) >= Duration::from_secs(1);
        if self.start.is_none_or(is_over) {
            (self.start, self.logged) = (Some(now), 0);
        }
        if self.logged == MAX_LINES {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl LogLimiter {
    /// Logs the line as a warning, unless the rate limit has been reached.
    pub fn warn(&self, line: fmt::Arguments<'_>) {
        let admitted = self.0.lock().admit(Instant::now());
        match admitted {
            Some(0) => warn!("{line}"),
            Some(suppressed) => warn!(
                "{line} (suppressed {})",
                counted(suppressed, "similar line")
            ),
            None => (),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_logs_some_lines_a_second_and_the_next_line_counts_the_rest() {
        let (mut window, now) = (Window::default(), Instant::now());
        let logged = (0..1000).filter_map(|_| window.admit(now)).count();
        assert_eq!(logged, MAX_LINES as usize);
        let later = now + Duration::from_secs(1);
        assert_eq!(window.admit(later), Some(1000 - u64::from(MAX_LINES)));
        assert_eq!(window.admit(later), Some(0));
    }
}
