//! `Audit`: logs and counts the requests and logins that a node has turned away.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::account::Login;
use crate::base::incidents::{Incident, Incidents};
use crate::base::log_limit::LogLimiter;
use crate::base::plural::counted;
use crate::base::refusal::StoreError;

#[derive(Default)]
pub(crate) struct Audit {
    pub denials: AtomicU64,
    pub failed_logins: AtomicU64,
    incidents: Incidents<Denial>,
    log: LogLimiter,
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
