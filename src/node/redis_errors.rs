//! `RedisErrors`: counts the errors of the Redis port, and reports the commands that it has refused.
//!
//! Many libraries swallow an error, and then serve stale data or admit every request. Only the server can tell the
//! operator that such an application does not work.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use crate::base::log_limit::LogLimiter;
use crate::base::plural::counted;
use crate::sys::{Instant, Mutex};

/// The most error codes, and the most refused commands, that are counted separately. Clients can invent both.
const MAX_NAMES: usize = 128;
const MAX_NAME_LEN: usize = 40;

/// Stands for any further code, and for a name that is not fit for a log.
const OTHER: &str = "OTHER";

/// How often the same refusal is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The status reports up to `MAX_REPORTED` refusals that are younger than this.
const RECENT: Duration = Duration::from_secs(3600);
const MAX_REPORTED: usize = 10;

/// Why the port has refused a command that Redis may have run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    Unsupported,
    SeveralKeys,
    /// A transaction on several keys, which an option would allow.
    Transaction,
    OverLimit,
    OutOfSpace,
    OlderNodes,
}

impl Refusal {
    /// Returns the label for metrics, and the reason for people.
    pub fn texts(self) -> (&'static str, &'static str) {
        match self {
            Refusal::Unsupported => ("unsupported", "it is not supported"),
            Refusal::SeveralKeys => (
                "several_keys",
                "it needs several keys at one instant (CROSSSLOT)",
            ),
            Refusal::Transaction => (
                "transaction",
                "it touches several keys (CROSSSLOT, see --redis-transactions)",
            ),
            Refusal::OverLimit => ("over_limit", "it exceeds a limit on size or time"),
            Refusal::OutOfSpace => ("out_of_space", "a node's memory or disk is full (OOM)"),
            Refusal::OlderNodes => ("older_nodes", "the cluster has legacy nodes"),
        }
    }
}

struct Tally {
    count: u64,
    last_time: Instant,
    last_client: String,
    next_log: Instant,
}

/// The locks are held only to count or to copy.
#[derive(Default)]
pub(crate) struct RedisErrors {
    codes: Mutex<BTreeMap<String, u64>>,
    refusals: Mutex<BTreeMap<(Refusal, String), Tally>>,
    log: LogLimiter,
}

impl RedisErrors {
    /// Counts an error reply under its first word.
    pub fn count(&self, error: &str) {
        let (mut codes, mut code) = (
            self.codes.lock(),
            plain(error.split(' ').next().unwrap_or_default()),
        );
        if codes.len() >= MAX_NAMES && !codes.contains_key(code) {
            code = OTHER;
        }
        *codes.entry(code.into()).or_default() += 1;
    }

    /// Counts and logs a refusal. It gets no arguments, because they may be secret.
    pub fn refuse(&self, refusal: Refusal, command: &str, client: impl Display) {
        // The command that has brought in a second key is not to blame.
        let command = if refusal == Refusal::Transaction {
            "multi"
        } else {
            command
        };
        let (key, now) = (
            (refusal, plain(command).to_ascii_lowercase()),
            Instant::now(),
        );
        let mut refusals = self.refusals.lock();
        if refusals.len() >= MAX_NAMES && !refusals.contains_key(&key) {
            let oldest = refusals.values().map(|tally| tally.last_time).min();
            refusals.retain(|_, tally| Some(tally.last_time) != oldest);
        }
        let new = Tally {
            count: 0,
            last_time: now,
            last_client: String::new(),
            next_log: now,
        };
        let tally = refusals.entry(key.clone()).or_insert(new);
        tally.count += 1;
        (tally.last_time, tally.last_client) = (now, client.to_string());
        if now >= tally.next_log {
            tally.next_log = now + LOG_INTERVAL;
            let sentence = describe(&key, tally);
            drop(refusals);
            self.log.warn(format_args!("{sentence}"));
        }
    }

    pub fn codes(&self) -> BTreeMap<String, u64> {
        self.codes.lock().clone()
    }

    /// Returns the label, the command and the count of each refusal.
    pub fn refusals(&self) -> Vec<(&'static str, String, u64)> {
        let refusals = self.refusals.lock();
        refusals
            .iter()
            .map(|((refusal, command), tally)| (refusal.texts().0, command.clone(), tally.count))
            .collect()
    }

    /// Returns a sentence for each recent refusal, with the latest first.
    pub fn recent(&self) -> Vec<String> {
        let refusals = self.refusals.lock();
        let mut recent = Vec::from_iter(
            refusals
                .iter()
                .filter(|(_, tally)| tally.last_time.elapsed() < RECENT),
        );
        recent.sort_by_key(|(_, tally)| Reverse(tally.last_time));
        let mut sentences = Vec::new();
        for (key, tally) in recent.iter().take(MAX_REPORTED) {
            sentences.push(format!(
                "{}, {} s ago",
                describe(key, tally),
                tally.last_time.elapsed().as_secs()
            ));
        }
        if recent.len() > MAX_REPORTED {
            let others = counted(recent.len() - MAX_REPORTED, "other Redis command");
            sentences.push(format!("refused {others}; see INFO errorstats"));
        }
        sentences
    }
}

fn describe((refusal, command): &(Refusal, String), tally: &Tally) -> String {
    format!(
        "refused {} {} on the Redis port, because {}; last from {}",
        command.to_ascii_uppercase().replace('|', " "),
        counted(tally.count, "time"),
        refusal.texts().1,
        tally.last_client
    )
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

    #[test]
    fn invented_names_take_limited_room_and_do_not_hide_a_later_refusal() {
        let errors = RedisErrors::default();
        for name in
            ('a'..='z').flat_map(|one| ('a'..='z').map(move |other| format!("{one}{other}")))
        {
            errors.count(&name);
            errors.refuse(Refusal::Unsupported, &name, "a client");
        }
        errors.refuse(Refusal::Unsupported, "BLPOP", "a client");
        errors.refuse(Refusal::Unsupported, "a\r\nb:c", "a client");
        assert_eq!(errors.codes().len(), MAX_NAMES + 1);
        assert_eq!(errors.codes().values().sum::<u64>(), 26 * 26);
        assert!(errors.refusals().len() <= MAX_NAMES);
        for command in ["blpop", "other"] {
            assert!(
                errors
                    .refusals()
                    .contains(&("unsupported", command.into(), 1))
            );
        }
        assert_eq!(errors.recent().len(), MAX_REPORTED + 1);
    }
}
