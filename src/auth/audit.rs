//! `Audit`: logs and counts the requests and logins that a node has turned away.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use log::warn;

use super::account::Login;
use crate::base::incidents::{Incident, Incidents};
use crate::base::log_limit::LogLimiter;
use crate::base::plural::counted;
use crate::base::refusal::StoreError;
use crate::sys::{Instant, Mutex};

/// The log has at most so many lines about strangers within this time, and no line twice.
const MAX_STRANGERS: usize = 20;
const STRANGER_PAUSE: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct Audit {
    pub denials: AtomicU64,
    pub failed_logins: AtomicU64,
    incidents: Incidents<Denial>,
    log: LogLimiter,
    /// The recent lines about strangers, with their times. The lock is held only briefly.
    strangers: Mutex<BTreeMap<String, Instant>>,
}

/// Only the log names the keys, because a user who may see the status need not be allowed to list them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Denial {
    Request { operation: String, user: String },
    Login { why: String },
}

impl Incident for Denial {
    fn describe(&self, times: &str) -> String {
        match self {
            Denial::Request { operation, user } => {
                format!(
                    "denied {operation} to \"{user}\" {times} (NOPERM); the log names the missing right"
                )
            }
            Denial::Login { why } => format!("denied a login {times}: {why}"),
        }
    }

    fn describe_others(count: usize) -> String {
        format!(
            "denied {} of request; see the log",
            counted(count, "other kind")
        )
    }
}

impl Audit {
    /// Logs and counts a denial, and returns the refusal.
    pub(super) fn deny(&self, why: fmt::Arguments<'_>, login: &Login) -> StoreError {
        let denial = StoreError::denied(why);
        self.denials.fetch_add(1, Relaxed);
        self.log
            .warn(format_args!("request from {}: {denial}", login.peer));
        denial
    }

    /// Counts the denial of a stranger, and returns the refusal. A stranger may keep trying for ever, so the log
    /// mentions it only now and then.
    pub fn turn_away(&self, why: String) -> StoreError {
        let denial = StoreError::denied(&why);
        self.denials.fetch_add(1, Relaxed);
        let mut logged = self.strangers.lock();
        logged.retain(|_, at| at.elapsed() < STRANGER_PAUSE);
        if logged.len() < MAX_STRANGERS && !logged.contains_key(&why) {
            logged.insert(why, Instant::now());
            drop(logged);
            warn!("{denial}");
        }
        denial
    }

    /// Adds a denial to the status. That is for callers with credentials, who are probably applications that fail.
    pub(super) fn show_denial(&self, operation: &str, user: String, login: &Login) {
        let operation = operation.into();
        self.incidents
            .record(&Denial::Request { operation, user }, login.peer);
    }

    pub fn fail_login(&self, why: String, login: &Login) {
        self.failed_logins.fetch_add(1, Relaxed);
        self.log
            .warn(format_args!("failed login from {}: {why}", login.peer));
        self.incidents.record(&Denial::Login { why }, login.peer);
    }

    /// Returns a sentence for each kind of denial in the last hour.
    pub fn recent(&self) -> Vec<String> {
        self.incidents.recent()
    }
}
