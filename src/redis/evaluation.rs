//! `Evaluation`: applies tasks to the state of one key, within the effort that the thread can afford.

use std::sync::atomic::Ordering::Relaxed;

use super::interpreters::{BRIEF_RUN, LONG_RUN};
use super::lua::{Arguments, Limits, Stopped};
use super::need::Effort;
use super::operation::State;
use super::reply::{MAX_WORKING_BYTES, Reply, TOO_MUCH_DATA};
use super::script_host::{Halt, ScriptHost};
use super::service::Service;
use super::task::{Effects, Invocation, Task};
use crate::protocol::placement::KeyBytes;
use crate::store::Entry;
use crate::sys::Instant;

const SECOND_KEY: Reply =
    Reply::error("CROSSSLOT a script can touch only one key, so it has changed nothing");
pub(super) const UNDECLARED_KEY: Reply =
    Reply::error("CROSSSLOT this script can touch only KEYS[1], so it has changed nothing");

/// Why a task has no reply yet. It has left the state as it was.
pub(super) enum Interrupt {
    /// It needs a worker, and a long run if it is a script.
    Slow,
    /// It is a script that wants this other key.
    Moved(KeyBytes),
}

/// What the scripts of one task may take together.
#[derive(Clone, Copy)]
struct Run {
    effort: Effort,
    began: Instant,
}

pub(super) struct Evaluation<'a> {
    pub state: State,
    service: &'a Service,
    key: &'a [u8],
    effort: Effort,
}

impl<'a> Evaluation<'a> {
    pub fn new(
        service: &'a Service,
        key: &'a [u8],
        entry: Option<Entry>,
        effort: Effort,
    ) -> Evaluation<'a> {
        let state = State::new(entry, service.store.date(), service.store.max_value());
        Evaluation {
            state,
            service,
            key,
            effort,
        }
    }

    /// Applies a task, and gives its scripts a brief run.
    pub fn apply(&mut self, task: &Task) -> Result<Reply, Interrupt> {
        self.apply_within(
            task,
            Run {
                effort: Effort::Brief,
                began: Instant::now(),
            },
        )
    }

    /// Applies a task, and gives its scripts a long run if they need one and the thread can afford it.
    pub fn apply_patiently(&mut self, task: &Task) -> Result<Reply, Interrupt> {
        match self.apply(task) {
            Err(Interrupt::Slow) if self.effort == Effort::Unlimited => (),
            result => return result,
        }
        match self.service.interpreters.permit() {
            Ok(_permit) => self.apply_within(
                task,
                Run {
                    effort: Effort::Unlimited,
                    began: Instant::now(),
                },
            ),
            Err(busy) => Ok(busy),
        }
    }

    fn apply_within(&mut self, task: &Task, run: Run) -> Result<Reply, Interrupt> {
        match task {
            Task::Plain(operation) => {
                let bytes = self
                    .state
                    .computed_bytes
                    .saturating_add(operation.cost(self.state.len()));
                if self.effort == Effort::Brief && bytes > BRIEF_RUN.memory {
                    return Err(Interrupt::Slow);
                }
                Ok(self.state.apply(operation))
            }
            Task::Script(invocation) => self.run_script(invocation, run),
            Task::Transaction(_, Some(version)) if !self.state.has_version(*version) => {
                Ok(Reply::NilArray)
            }
            Task::Transaction(tasks, _) => {
                let before = self.state.clone();
                let result = self.transact(tasks, run);
                if !matches!(result, Ok(Reply::Array(_))) {
                    self.state = before;
                }
                result
            }
        }
    }

    fn transact(&mut self, tasks: &[Task], run: Run) -> Result<Reply, Interrupt> {
        let (mut replies, mut bytes) = (Vec::with_capacity(tasks.len()), 0);
        for task in tasks {
            let reply = match self.apply_within(task, run) {
                Err(Interrupt::Moved(_)) => return Ok(UNDECLARED_KEY),
                result => result?,
            };
            // The replies can keep every intermediate value in memory.
            bytes += reply.stored_bytes();
            if bytes.min(self.state.computed_bytes) > MAX_WORKING_BYTES {
                return Ok(TOO_MUCH_DATA);
            }
            replies.push(reply);
        }
        Ok(Reply::Array(replies))
    }

    fn run_script(&mut self, invocation: &Invocation, run: Run) -> Result<Reply, Interrupt> {
        *invocation.effects.lock() = Effects::default();
        let limits = if run.effort == Effort::Brief {
            BRIEF_RUN
        } else {
            LONG_RUN
        };
        let limits = Limits {
            time: limits.time.saturating_sub(run.began.elapsed()),
            ..limits
        };
        let arguments = Arguments {
            keys: &invocation.keys,
            values: &invocation.values,
            seed: invocation.seed,
            resp: invocation.resp,
        };
        let (cached, interpreters) = (&invocation.cached, &self.service.interpreters);
        let mut host = ScriptHost::new(
            self.service,
            invocation,
            self.key,
            self.state.clone(),
            run.effort,
        );
        let result = interpreters
            .with(|interpreter| interpreter.run(&cached.script, &arguments, limits, &mut host));
        match (result.unwrap_or_else(Ok), host.halt) {
            // As in Redis, a script that ends with an error keeps what it has done until then.
            (Ok(reply), _) => {
                cached.has_run.store(true, Relaxed);
                // The script's intermediate values have been freed, but its reply and its messages remain.
                let published: usize = host
                    .effects
                    .publications
                    .iter()
                    .map(|message| message.body.len())
                    .sum();
                host.state.computed_bytes =
                    self.state.computed_bytes + reply.stored_bytes() + published;
                self.state = host.state;
                *invocation.effects.lock() = host.effects;
                Ok(reply)
            }
            (_, Some(Halt::SecondKey)) => Ok(SECOND_KEY),
            (_, Some(Halt::OtherKey(key))) => {
                cached.has_strayed.store(true, Relaxed);
                Err(Interrupt::Moved(key))
            }
            _ if run.effort == Effort::Brief => Err(Interrupt::Slow),
            (Err(Stopped::Time), _) => Ok(Reply::failure(format!(
                "the script has exceeded its time limit of {:?}, so it has changed nothing",
                LONG_RUN.time
            ))),
            _ => Ok(Reply::failure(format!(
                "the script has exceeded its memory limit of {} MiB, so it has changed nothing",
                LONG_RUN.memory >> 20
            ))),
        }
    }
}
