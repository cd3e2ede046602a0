//! `Record`: the tasks of one name, as the store holds them.
//!
//! Format 2 is the word `2` and the record as JSON. Format 1, which is only read, is one task as a line of text:
//! `1 STATE FAILURES [SESSION [REASON]]`.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::files::Fingerprint;

const FORMAT: &str = "2 ";

/// Returns the values in the name of a task. A name has several values if the list has columns.
pub fn values(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.split(|byte| *byte == 0)
}

/// The value of a name's key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The number of the first worker that has listed the name, and the name's position in that list.
    pub order: Option<(u64, usize)>,
    /// One task for each different file that the name stands for.
    pub tasks: Vec<Task>,
}

/// The work on one name, or on one of the files with that name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// How far the task has got.
    pub state: State,
    /// The number of attempts that have failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failures: u32,
    /// The file of the latest attempt, or else of the first machine that has listed one.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) file: Option<Fingerprint>,
    pub(super) listings: Vec<Listing>,
}

/// How far a task has got.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Nobody has claimed the task.
    #[default]
    Waiting,
    /// A session has claimed the task. When a record is read, a claim without a lock becomes `Abandoned`.
    Running {
        /// The id of the session.
        session: String,
        /// Identifies the directory that holds the task's file.
        origin: Option<u64>,
    },
    /// The task waits again, because this session has ended. Its result still counts if it comes before a new claim.
    Abandoned(String),
    /// The task has succeeded, or its last attempt has failed.
    Finished(Run),
}

/// The attempt that has finished a task.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The id of the worker's session.
    pub session: String,
    /// The number that the plan has given to that worker. Format 1 has 0.
    pub(super) worker: u64,
    /// The position of the command in [`Plan::commands`](super::Plan::commands). Format 1 has none.
    pub command: Option<usize>,
    /// The start in milliseconds since 1970.
    pub started: u64,
    /// The duration in milliseconds.
    pub millis: u64,
    /// Why the attempt has failed, if it has.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: Option<Failure>,
    /// What the command has printed. Format 1 does not know that.
    pub output: Option<Output>,
    /// The tasks that have shared the command line, if there were several.
    #[serde(skip_serializing_if = "is_default")]
    pub group: Option<Group>,
    /// The number of the worker that has yet to print the output. In a group, only the first task has it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) held_by: Option<u64>,
    /// The stamp of the file after the attempt, if it has changed during the attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) altered: Option<u64>,
}

/// The tasks of one command line.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Group {
    /// A random number that all of them have.
    pub id: u64,
    /// Their number.
    pub size: usize,
}

/// How an attempt has failed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// The command's exit status. It is 0 after a signal, and -1 if there is none for another reason.
    pub status: i16,
    /// The signal that has ended the command, or 0.
    pub signal: u8,
    /// An explanation for people, without control characters.
    pub reason: String,
}

/// The sizes of a task's stdout and stderr, and the place that holds one after the other.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Output {
    /// The bytes of stdout.
    pub stdout: u64,
    /// The bytes of stderr.
    pub stderr: u64,
    pub(super) kept: Kept,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kept {
    Here(String),
    /// In the chunks with this id, whose bytes have this hash.
    Chunks {
        id: u64,
        hash: u64,
    },
    Nowhere,
}

/// Says that a worker can run a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Listing {
    /// The number that the plan has given to the worker.
    pub worker: u64,
    pub host: String,
    /// A hash of the worker's directory if the name is relative. A later worker with the same host and directory
    /// sees the same file, so another stamp means that the file has changed.
    pub directory: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub file: Option<Fingerprint>,
    /// The number of this worker's attempts that have failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failures: u32,
}

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        encode(FORMAT, self)
    }

    pub fn decode(value: &[u8]) -> Option<Record> {
        let record = decode(FORMAT, value).or_else(|| Record::decode_format_1(value))?;
        record
            .tasks
            .iter()
            .all(Task::is_printable)
            .then_some(record)
    }

    fn decode_format_1(value: &[u8]) -> Option<Record> {
        let mut fields = str::from_utf8(value)
            .ok()?
            .strip_prefix("1 ")?
            .splitn(4, ' ');
        let (state, failures) = (fields.next()?, fields.next()?.parse().ok()?);
        let [session, reason] = [(); 2].map(|()| String::from(fields.next().unwrap_or_default()));
        let state = match state {
            "listed" | "shared" => State::Waiting,
            "running" => State::Running {
                session,
                origin: None,
            },
            "done" | "failed" => State::Finished(Run {
                session,
                failure: (state == "failed").then_some(Failure::without_status(reason)),
                ..Run::default()
            }),
            _ => return None,
        };
        Some(Record {
            order: None,
            tasks: vec![Task {
                state,
                failures,
                ..Task::default()
            }],
        })
    }

    /// Leaves out each task that has only repeated an earlier one, because no digest showed its file to be a copy.
    pub fn drop_repeats(&mut self) {
        for at in (1..self.tasks.len()).rev() {
            let (earlier, task) = (&self.tasks[..at], &self.tasks[at]);
            if earlier.iter().any(|other| task.repeats(other)) {
                self.tasks.remove(at);
            }
        }
    }

    /// Returns the task that `session` has claimed, even if the session has ended since.
    pub fn claim_of(&mut self, session: &str) -> Option<&mut Task> {
        let is_claimed = |task: &&mut Task| task.run().is_none() && task.session() == Some(session);
        self.tasks.iter_mut().find(is_claimed)
    }
}

impl Task {
    /// Returns the attempt that has finished the task.
    pub fn run(&self) -> Option<&Run> {
        match &self.state {
            State::Finished(run) => Some(run),
            _ => None,
        }
    }

    /// Returns how the last attempt has failed, if no further attempt follows.
    pub fn failure(&self) -> Option<&Failure> {
        self.run()?.failure.as_ref()
    }

    /// Returns the id of the session that has claimed or finished the task.
    pub fn session(&self) -> Option<&str> {
        match &self.state {
            State::Waiting => None,
            State::Running { session, .. } | State::Abandoned(session) => Some(session),
            State::Finished(run) => Some(&run.session),
        }
    }

    /// Returns the hosts that have listed the task, in sorted order.
    pub fn hosts(&self) -> Vec<&str> {
        let mut hosts = Vec::from_iter(self.listings.iter().map(|listing| &listing.host[..]));
        hosts.sort_unstable();
        hosts.dedup();
        hosts
    }

    /// Makes the task wait again if it has failed.
    pub(super) fn reset_if_failed(&mut self) {
        if self.failure().is_some() {
            self.reset();
        }
    }

    pub(super) fn reset(&mut self) {
        (self.state, self.failures) = (State::Waiting, 0);
        self.listings
            .iter_mut()
            .for_each(|listing| listing.failures = 0);
    }

    /// Returns true if both tasks have the same result, and nothing shows that their files differ.
    fn repeats(&self, other: &Task) -> bool {
        let files = self.file.zip(other.file);
        files.is_some_and(|(one, other)| !one.differs_from(&other))
            && self.failure() == other.failure()
            && self.output_hash().is_some()
            && self.output_hash() == other.output_hash()
    }

    /// Returns the size of stdout and a hash of the output, if the store has an output of this task alone.
    fn output_hash(&self) -> Option<(u64, u64)> {
        let run = self.run().filter(|run| run.group.is_none())?;
        let output = run.output.as_ref()?;
        match &output.kept {
            Kept::Here(text) => Some((output.stdout, xxh3_64(text.as_bytes()))),
            Kept::Chunks { hash, .. } => Some((output.stdout, *hash)),
            Kept::Nowhere => None,
        }
    }

    /// Returns true if the texts that are printed on terminals have no control characters.
    fn is_printable(&self) -> bool {
        let hosts = self.listings.iter().map(|listing| &listing.host[..]);
        let reason = self.failure().map(|failure| &failure.reason[..]);
        let mut texts = hosts.chain(self.session()).chain(reason);
        !texts.any(|text| text.contains(char::is_control))
    }
}

impl Run {
    /// Returns the group, unless it has succeeded and printed nothing. Such a result holds for each of its names.
    pub fn shared_result(&self) -> Option<&Group> {
        let is_empty = |output: &Output| output.stdout == 0 && output.stderr == 0;
        let is_silent = self.failure.is_none() && self.output.as_ref().is_some_and(is_empty);
        self.group.as_ref().filter(|_| !is_silent)
    }
}

impl Failure {
    /// Returns a failure in which the command has neither exited nor died of a signal.
    pub fn without_status(reason: String) -> Failure {
        Failure {
            status: -1,
            signal: 0,
            reason,
        }
    }
}

/// Returns `format`, followed by `value` as JSON.
pub(super) fn encode(format: &str, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::from(format);
    serde_json::to_writer(&mut bytes, value).expect("the keys of all maps are strings");
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(format: &str, value: &[u8]) -> Option<T> {
    serde_json::from_slice(value.strip_prefix(format.as_bytes())?).ok()
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_format_1_are_read() {
        let task = |line: &str| Record::decode(line.as_bytes()).unwrap().tasks.remove(0);
        assert_eq!(task("1 listed 0 a:1:f"), Task::default());
        assert_eq!(task("1 shared 0"), Task::default());
        let running = task("1 running 1 a:1:f");
        assert_eq!(
            (running.session(), running.run(), running.failures),
            (Some("a:1:f"), None, 1)
        );
        assert_eq!(task("1 done 0 a:1:f").run().unwrap().failure, None);
        let failed = task("1 failed 3 a:1:f exit status 1");
        assert_eq!(
            (&failed.failure().unwrap().reason[..], failed.failures),
            ("exit status 1", 3)
        );
    }

    #[test]
    fn records_of_format_2_are_read_and_written_unchanged() {
        let value = concat!(
            r#"2 {"order":[1,7],"tasks":[{"state":"waiting","listings":[{"worker":1,"host":"a","directory":0}]},"#,
            r#"{"state":{"running":{"session":"a:1:f","origin":5}},"listings":[]},"#,
            r#"{"state":{"abandoned":"a:1:f"},"listings":[]},"#,
            r#"{"state":{"finished":{"session":"b:1:f","worker":2,"command":0,"started":1,"millis":2,"#,
            r#""output":{"stdout":1,"stderr":0,"kept":{"here":"\n"}}}},"listings":[]},"#,
            r#"{"state":{"finished":{"session":"b:1:f","worker":2,"command":0,"started":1,"millis":2,"#,
            r#""output":{"stdout":1,"stderr":0,"kept":"nowhere"}}},"listings":[]},"#,
            r#"{"state":{"finished":{"session":"b:1:f","worker":2,"command":0,"started":1,"millis":2,"#,
            r#""failure":{"status":3,"signal":0,"reason":"exit status 3"},"#,
            r#""output":{"stdout":900,"stderr":0,"kept":{"chunks":{"id":4,"hash":5}}},"#,
            r#""group":{"id":8,"size":2},"held_by":2,"altered":9}},"failures":1,"#,
            r#""file":{"stamp":1,"sample":2,"place":7,"digest":3},"#,
            r#""listings":[{"worker":2,"host":"b","directory":6,"#,
            r#""file":{"stamp":1,"sample":2,"place":7},"failures":1}]}]}"#,
        );
        let record = Record::decode(value.as_bytes()).unwrap();
        assert_eq!(str::from_utf8(&record.encode()), Ok(value));
    }

    #[test]
    fn other_values_are_not_records() {
        for value in [
            "",
            "apple",
            "2 done 0",
            r#"3 {"tasks":[]}"#,
            "1 done",
            "1 lost 0",
            "1 done 0 \x1b[2J",
            r#"2 {"tasks":[{"state":{"abandoned":"\u001b[2J"},"listings":[]}]}"#,
        ] {
            assert_eq!(Record::decode(value.as_bytes()), None, "{value}");
        }
    }
}
