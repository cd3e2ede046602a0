//! `Record`: the state of one task, as the store holds it.
//!
//! Format 1 is one line of text, `1 STATE FAILURES [WORKER [REASON]]`. An example is
//! `1 failed 3 db2:4711:5f0c9a31be72 exit status 1`.

const FORMAT: &str = "1";

/// How far a task has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The task waits, and only one worker has listed it.
    Listed,
    /// The task waits, and several workers may be able to run it.
    Shared,
    /// A worker has claimed the task. If that worker's session has ended, the task waits again.
    Running,
    /// The task has succeeded.
    Done,
    /// The last attempt at the task has failed.
    Failed,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            State::Listed => "listed",
            State::Shared => "shared",
            State::Running => "running",
            State::Done => "done",
            State::Failed => "failed",
        }
    }

    fn named(name: &str) -> Option<State> {
        use State::{Done, Failed, Listed, Running, Shared};
        [Listed, Shared, Running, Done, Failed]
            .into_iter()
            .find(|state| state.name() == name)
    }
}

/// The value of a task's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// How far the task has got.
    pub state: State,
    /// The number of attempts that have failed.
    pub failures: u32,
    /// The id of the session that has claimed the task last, or else of the session to whose share it belongs.
    /// It is empty if there is neither.
    pub worker: String,
    /// Why that session's attempt has failed. It is empty otherwise.
    pub reason: String,
}

impl Record {
    /// Returns the record of a task that nobody has attempted.
    pub(super) fn new(state: State) -> Record {
        Record {
            state,
            failures: 0,
            worker: String::new(),
            reason: String::new(),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let Record {
            state,
            failures,
            worker,
            reason,
        } = self;
        let line = format!("{FORMAT} {} {failures} {worker} {reason}", state.name());
        line.trim_end().into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Record> {
        let line = str::from_utf8(value).ok()?;
        let mut fields = line.splitn(5, ' ');
        // The fields are printed on terminals.
        if fields.next()? != FORMAT || line.contains(char::is_control) {
            return None;
        }
        Some(Record {
            state: State::named(fields.next()?)?,
            failures: fields.next()?.parse().ok()?,
            worker: fields.next().unwrap_or_default().into(),
            reason: fields.next().unwrap_or_default().into(),
        })
    }

    pub(super) fn is_claim_of(&self, session: &str) -> bool {
        self.state == State::Running && self.worker == session
    }
}

/// What a worker has found out about a task.
#[derive(Clone)]
pub(super) struct Observation {
    pub record: Record,
    pub version: i64,
    /// True if the session that the record names still had its lock after the record was read.
    pub is_worker_alive: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_format_1_are_read_and_written_unchanged() {
        for (line, state, failures, worker, reason) in [
            ("1 listed 0 a:1:f", State::Listed, 0, "a:1:f", ""),
            ("1 shared 0", State::Shared, 0, "", ""),
            ("1 running 1 a:1:f", State::Running, 1, "a:1:f", ""),
            ("1 done 0 a:1:f", State::Done, 0, "a:1:f", ""),
            (
                "1 failed 3 a:1:f exit status 1",
                State::Failed,
                3,
                "a:1:f",
                "exit status 1",
            ),
        ] {
            let record = Record {
                state,
                failures,
                worker: worker.into(),
                reason: reason.into(),
            };
            assert_eq!(record.encode(), line.as_bytes());
            assert_eq!(Record::decode(line.as_bytes()), Some(record));
        }
    }

    #[test]
    fn other_values_are_not_records() {
        for value in [
            "",
            "apple",
            "2 done 0",
            "1 done",
            "1 lost 0",
            "1 done 0 \x1b[2J",
        ] {
            assert_eq!(Record::decode(value.as_bytes()), None, "{value}");
        }
    }
}
