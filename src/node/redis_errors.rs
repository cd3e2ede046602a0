//! `RedisErrors`: counts the errors of the Redis port, and reports the commands that it has refused.
//!
//! Many libraries swallow an error, and then serve stale data or admit every request. Only the server can tell the
//! operator that such an application does not work.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::base::incidents::{Incident, Incidents, MAX_KINDS};
use crate::base::log_limit::LogLimiter;
use crate::base::plural::counted;
use crate::sys::Mutex;

/// The longest error code or command that is counted by its name. Clients can invent both.
const MAX_NAME_LEN: usize = 40;

/// Stands for any further code, and for a name that is not fit for a log.
const OTHER: &str = "OTHER";

/// Tools and libraries try these commands to find out about a server, and work without them. A name without a
/// subcommand covers all subcommands.
const PROBES: &str = "acl client|capa client|getredir client|help client|maint_notifications \
    client|no-evict client|no-touch client|trackinginfo cluster command commandlog config|help config|resetstat \
    config|rewrite debug ft._list function|list function|stats lastsave latency lolwut memory module slowlog waitaof";

/// Why the port has refused a command that Redis may have run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Unsupported,
    OverLimit,
    OutOfSpace,
    LegacyNodes,
    Unavailable,
}

impl Refusal {
    /// Returns the label for metrics, and the reason for people.
    pub fn texts(self) -> (&'static str, &'static str) {
        match self {
            Refusal::Unsupported => ("unsupported", "it is not supported"),
            Refusal::OverLimit => ("over_limit", "it exceeds a limit on size or time"),
            Refusal::OutOfSpace => ("out_of_space", "a node's memory or disk is full (OOM)"),
            Refusal::LegacyNodes => ("older_nodes", "a legacy node is a member"),
            Refusal::Unavailable => ("unavailable", "the cluster is unavailable"),
        }
    }
}

/// A refusal, and the name of its command.
impl Incident for (Refusal, String) {
    fn describe(&self, times: &str) -> String {
        let (reason, command) = (
            self.0.texts().1,
            self.1.to_ascii_uppercase().replace('|', " "),
        );
        format!("refused {command} {times} on the Redis port, because {reason}")
    }

    fn describe_others(count: usize) -> String {
        format!(
            "refused {}; see INFO errorstats",
            counted(count, "other Redis command")
        )
    }
}

/// The lock is held only to count or to copy.
#[derive(Default)]
pub(crate) struct RedisErrors {
    codes: Mutex<BTreeMap<String, u64>>,
    refusals: Incidents<(Refusal, String)>,
    log: LogLimiter,
}

impl RedisErrors {
    /// Counts an error reply under its first word.
    pub fn count(&self, error: &str) {
        let (mut codes, mut code) = (
            self.codes.lock(),
            plain(error.split(' ').next().unwrap_or_default()),
        );
        if codes.len() >= MAX_KINDS && !codes.contains_key(code) {
            code = OTHER;
        }
        *codes.entry(code.into()).or_default() += 1;
    }

    /// Counts and logs a refusal. It gets no arguments, because they may be secret.
    pub fn refuse(&self, refusal: Refusal, command: &str, client: impl Display) {
        let command = plain(command).to_ascii_lowercase();
        // An outage is reported by itself, and is not the fault of a command.
        if refusal == Refusal::Unavailable
            || (refusal == Refusal::Unsupported && is_probe(&command))
        {
            return;
        }
        if let Some(sentence) = self.refusals.record(&(refusal, command), client) {
            self.log.warn(format_args!("{sentence}"));
        }
    }

    pub fn codes(&self) -> BTreeMap<String, u64> {
        self.codes.lock().clone()
    }

    /// Returns the label, the command and the count of each refusal.
    pub fn refusals(&self) -> Vec<(&'static str, String, u64)> {
        let counts = self.refusals.counts().into_iter();
        counts
            .map(|((refusal, command), count)| (refusal.texts().0, command, count))
            .collect()
    }

    /// Returns a sentence for each recent refusal, with the latest first.
    pub fn recent(&self) -> Vec<String> {
        self.refusals.recent()
    }
}

fn is_probe(command: &str) -> bool {
    let parent = command.split('|').next();
    PROBES
        .split(' ')
        .any(|probe| probe == command || Some(probe) == parent)
}

/// Returns a client's word if it looks like a command or a code, and so needs no escaping anywhere.
fn plain(name: &str) -> &str {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphabetic() || b"._-|".contains(&byte));
    if is_plain && (1..=MAX_NAME_LEN).contains(&name.len()) {
        name
    } else {
        OTHER
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::incidents::MAX_REPORTED;

    #[test]
    fn invented_names_take_limited_room_and_do_not_hide_a_later_refusal() {
        let errors = RedisErrors::default();
        for name in
            ('a'..='z').flat_map(|one| ('a'..='z').map(move |other| format!("{one}{other}")))
        {
            errors.count(&name);
            errors.refuse(Refusal::Unsupported, &name, "a client");
        }
        errors.refuse(Refusal::Unsupported, "FCALL", "a client");
        errors.refuse(Refusal::Unsupported, "a\r\nb:c", "a client");
        assert_eq!(errors.codes().len(), MAX_KINDS + 1);
        assert_eq!(errors.codes().values().sum::<u64>(), 26 * 26);
        assert!(errors.refusals().len() <= MAX_KINDS);
        for command in ["fcall", "other"] {
            assert!(
                errors
                    .refusals()
                    .contains(&("unsupported", command.into(), 1))
            );
        }
        assert_eq!(errors.recent().len(), MAX_REPORTED + 1);
    }
}
