//! `Plan`: what all workers of a job agree on. Its format 1 is the word `1` and the plan as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::record::Run;

pub(super) const FORMAT: &str = "1 ";

/// The value of a job's key `plan`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The commands that have finished tasks, and at the end the present command. Workers only compare them with their
    /// own command, and never run them.
    pub commands: Vec<Command>,
    pub(super) halt: Option<Halt>,
    /// The number of each worker's tasks that count towards `halt`.
    pub(super) tallies: BTreeMap<u64, usize>,
    pub(super) is_halted: bool,
    /// The highest number that a worker has got.
    pub(super) newest: u64,
    /// The numbers of the workers by the ids of their sessions. When a plan is read, it loses the ended sessions.
    pub(super) sessions: BTreeMap<String, u64>,
    /// The hosts of the workers that have not reached the end of their lists, by the workers' numbers.
    pub open_lists: BTreeMap<u64, String>,
}

/// Everything that decides which command line a name gets.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The program and its arguments, or one script.
    pub words: Vec<OsString>,
    /// True if a shell runs the only word.
    pub is_script: bool,
    /// True if placeholders such as `{1}` select values.
    pub has_columns: bool,
    /// The pattern that splits a name into values.
    pub separator: Option<String>,
    /// The most names on one command line.
    pub group: usize,
}

/// A rule that ends a job early, such as `now,fail=1`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Halt {
    /// The job runs all its tasks.
    Never,
    /// The running tasks finish, and no others start.
    Soon(Event, Limit),
    /// The running tasks are stopped.
    Now(Event, Limit),
}

/// Which finished tasks count towards a halt.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Event {
    /// Those that have failed.
    Fail,
    /// Those that have succeeded.
    Success,
    /// Both.
    Done,
}

/// How many tasks it takes to halt a job.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Limit {
    /// This number.
    Tasks(usize),
    /// This share of all names.
    Percent(f64),
}

impl Plan {
    /// Returns what has halted the job, if it is halted.
    pub fn halted_by(&self) -> Option<Event> {
        let (event, _) = self.halt?.condition()?;
        self.is_halted.then_some(event)
    }

    /// Returns true if some worker has a session.
    pub fn has_workers(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Returns true if a worker is running. A worker that has started after this plan was read counts as running.
    pub(super) fn is_alive(&self, worker: u64) -> bool {
        worker > self.newest || self.sessions.values().any(|number| *number == worker)
    }

    /// Returns the condition under which the job will halt, unless it has halted.
    pub(super) fn pending_halt(&self) -> Option<(Event, Limit)> {
        if self.is_halted {
            None
        } else {
            self.halt?.condition()
        }
    }

    pub(super) fn tally(&self) -> usize {
        self.tallies.values().sum()
    }

    /// Lets a halted job go on, and starts to count again.
    pub(super) fn resume(&mut self) {
        self.tallies.clear();
        self.is_halted = false;
    }

    /// Forgets the open lists of ended workers on the hosts that `is_meant`.
    pub(super) fn drop_open_lists(&mut self, is_meant: impl Fn(&str) -> bool) {
        let running = BTreeSet::from_iter(self.sessions.values());
        self.open_lists
            .retain(|worker, host| running.contains(worker) || !is_meant(host));
    }
}

impl Halt {
    fn condition(self) -> Option<(Event, Limit)> {
        match self {
            Halt::Never => None,
            Halt::Soon(event, limit) | Halt::Now(event, limit) => Some((event, limit)),
        }
    }
}

impl Event {
    pub(super) fn includes(self, run: &Run) -> bool {
        match self {
            Event::Fail => run.failure.is_some(),
            Event::Success => run.failure.is_none(),
            Event::Done => true,
        }
    }
}

impl Limit {
    pub(super) fn is_reached(self, tally: usize, total: usize) -> bool {
        match self {
            Limit::Tasks(limit) => tally >= limit,
            Limit::Percent(limit) => tally > 0 && tally as f64 * 100.0 >= limit * total as f64,
        }
    }
}

impl FromStr for Halt {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Halt, &'static str> {
        parse(text).ok_or(
            "expected never, or a rule such as now,fail=1: now or soon, then fail, success or done, and then a \
             number or a percentage",
        )
    }
}

fn parse(text: &str) -> Option<Halt> {
    // The numbers are GNU parallel's short forms.
    let text = match text {
        "never" | "0" => return Some(Halt::Never),
        "1" => "soon,fail=1",
        "2" => "now,fail=1",
        rule => rule,
    };
    let (when, condition) = text.split_once(',')?;
    let (event, limit) = condition.split_once('=')?;
    let event = match event {
        "fail" => Event::Fail,
        "success" => Event::Success,
        "done" => Event::Done,
        _ => return None,
    };
    let limit = match limit.strip_suffix('%') {
        Some(percent) => Limit::Percent(
            percent
                .parse()
                .ok()
                .filter(|share| (0.0..=100.0).contains(share))?,
        ),
        None => Limit::Tasks(limit.parse().ok().filter(|count| *count > 0)?),
    };
    match when {
        "soon" => Some(Halt::Soon(event, limit)),
        "now" => Some(Halt::Now(event, limit)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::work::record::{decode, encode};

    #[test]
    fn rules_have_the_syntax_of_gnu_parallel() {
        assert_eq!("2".parse(), Ok(Halt::Now(Event::Fail, Limit::Tasks(1))));
        assert_eq!(
            "soon,success=2.5%".parse(),
            Ok(Halt::Soon(Event::Success, Limit::Percent(2.5)))
        );
        for wrong in [
            "",
            "now",
            "now,fail",
            "now,fail=0",
            "now,fail=101%",
            "now,fail=NaN%",
            "later,fail=1",
        ] {
            assert!(wrong.parse::<Halt>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn plans_of_format_1_are_read_and_written_unchanged() {
        let value = concat!(
            r#"1 {"commands":[{"words":[{"Unix":[108,115]}],"is_script":false,"has_columns":true,"separator":",","#,
            r#""group":1}],"halt":{"now":["fail",{"tasks":1}]},"tallies":{"1":1},"is_halted":true,"newest":2,"#,
            r#""sessions":{"a:1:f":2},"open_lists":{"2":"a"}}"#,
        );
        let plan: Plan = decode(FORMAT, value.as_bytes()).unwrap();
        assert_eq!(str::from_utf8(&encode(FORMAT, &plan)), Ok(value));
    }
}
