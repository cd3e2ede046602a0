//! `Operator`: applies operations to a workspace, and makes them pay for their time and memory.

use super::memory::JobMemory;
use super::task::Interrupt;
use super::workspace::Workspace;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::procedure::{Change, Keys, Procedure, Survey};
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{MAX_WORKING_BYTES, Outcome, Reply, TOO_MUCH_DATA};
use crate::redis::workers::Effort;
use crate::store::access::OPERATION_TIMEOUT;
use crate::sys::Instant;

/// The error with which an interrupt passes through a procedure, or through a round that starts again. No client sees
/// it.
const INTERRUPTED: Reply = Reply::unavailable("UNAVAILABLE the command was interrupted");

const TOO_MANY_LISTINGS: Reply = Reply::error(
    "ERR the script or transaction has spent ten seconds on commands on all keys, and has changed nothing",
);

/// What the operations of one task may take.
#[derive(Clone, Copy)]
pub(super) struct Allowance<'a> {
    pub memory: &'a JobMemory,
    pub effort: Effort,
    /// If a script calls the operations, the most bytes that one of them may compute.
    pub in_script: Option<usize>,
}

impl Allowance<'_> {
    /// Pays for `more` bytes that an operation needs for the moment. The round has `computed` bytes without them.
    fn pay(self, computed: usize, more: usize) -> Result<(), Interrupt> {
        let is_too_much = match self.in_script {
            Some(max_bytes) => more > max_bytes,
            None => self.effort == Effort::Brief && computed + more > BRIEF_RUN.memory,
        };
        if is_too_much {
            return Err(Interrupt::Slow);
        }
        Ok(self.memory.cover(more)?)
    }
}

pub(super) struct Operator<'w, 'a> {
    service: &'w Service,
    workspace: &'w mut Workspace<'a>,
    allowance: Allowance<'w>,
    /// What has interrupted the running procedure.
    interrupt: Option<Interrupt>,
    /// The bytes of the replies that the running procedure has got from its operations. It may keep them all.
    reply_bytes: usize,
}

impl<'w, 'a> Operator<'w, 'a> {
    pub fn new(
        service: &'w Service,
        workspace: &'w mut Workspace<'a>,
        allowance: Allowance<'w>,
    ) -> Self {
        Operator {
            service,
            workspace,
            allowance,
            interrupt: None,
            reply_bytes: 0,
        }
    }

    /// Applies an operation, and returns its reply. It changes nothing if it fails or is interrupted.
    pub fn run(&mut self, key: &[u8], operation: &Operation) -> Result<Reply, Interrupt> {
        let began = self
            .workspace
            .has_remote_value()
            .then(|| (Instant::now(), self.workspace.waiting_time));
        let result = self.run_untimed(key, operation);
        // Nearly all of that time goes into fetching chunks.
        if let Some((began, waited)) = began {
            self.workspace.waiting_time = waited + began.elapsed();
        }
        if self.workspace.has_lost_value() {
            return Err(Interrupt::Failed(INTERRUPTED));
        }
        result
    }

    fn run_untimed(&mut self, key: &[u8], operation: &Operation) -> Result<Reply, Interrupt> {
        if let Operation::Across(procedure) = operation {
            return self.run_procedure(procedure);
        }
        let (allowance, store, may_change) = (
            self.allowance,
            self.workspace.store,
            !operation.only_reads(),
        );
        // Among several keys, a key that the store refuses would fail the whole round.
        if may_change
            && self.workspace.is_for_several_keys()
            && let Err(refusal) = store.check_key(key)
        {
            return Ok(refusal.into());
        }
        let position = self.workspace.open(key)?;
        let length = operation.written_length(self.workspace.state(position));
        self.pay_for_value(position, length)?;
        let computed = self.workspace.tally.computed_bytes + length;
        if matches!(operation, Operation::Addition(..))
            && !self.workspace.state(position).exists()
            && let Err(refusal) = store.require_collections()
        {
            return Ok(refusal.into());
        }
        let kept = self.reply_bytes;
        let pay = |more| allowance.pay(computed, kept + more);
        pay(0)?;
        let reply = self
            .workspace
            .with(position, may_change, |state| operation.apply(state, pay))?;
        self.workspace.tally.has_writer |= may_change;
        if let Reply::Bytes(copied) = &reply {
            self.workspace.tally.computed_bytes += copied.len();
        }
        Ok(reply)
    }

    /// Pays for the value of a key, and for writing `length` bytes to it.
    fn pay_for_value(&mut self, position: usize, length: usize) -> Result<(), Interrupt> {
        let Allowance {
            memory,
            effort,
            in_script,
        } = self.allowance;
        // All scripts of a round share the work of rewriting a collection. On a worker, a brief run is enough.
        let is_shared_work =
            || effort == Effort::Unlimited && self.workspace.state(position).kind().is_some();
        if in_script.is_some_and(|max_bytes| length > max_bytes && !is_shared_work()) {
            return Err(Interrupt::Slow);
        }
        Ok(self.workspace.pay_for(position, length, memory)?)
    }

    fn run_procedure(&mut self, procedure: &Procedure) -> Result<Reply, Interrupt> {
        let (allowance, computed) = (self.allowance, self.workspace.tally.computed_bytes);
        let mut paid = Ok(());
        let mut allow = |bytes| {
            paid = allowance.pay(computed, bytes);
            paid.is_ok()
        };
        let mut meter = Meter::new(&mut allow);
        self.workspace.expect(procedure.keys.iter().cloned());
        self.workspace.save();
        let kept = self.reply_bytes;
        let outcome = (procedure.run)(self, &mut meter);
        self.reply_bytes = kept;
        let spent = meter.spent;
        let interrupt = self.interrupt.take().or(paid.err());
        self.workspace
            .keep_if(outcome.is_ok() && interrupt.is_none());
        // The work counts even if its result is undone.
        self.workspace.tally.computed_bytes += spent;
        let (Ok(reply) | Err(reply)) = outcome;
        interrupt.map_or(Ok(reply), Err)
    }

    fn pass_on<T>(&mut self, result: Result<T, Interrupt>) -> Result<T, Reply> {
        result.map_err(|interrupt| {
            self.interrupt = Some(interrupt);
            INTERRUPTED
        })
    }

    fn open_and_pay(&mut self, key: &[u8], written: usize) -> Result<usize, Reply> {
        let opened = self.workspace.open(key);
        let paid =
            opened.and_then(|position| self.pay_for_value(position, written).map(|()| position));
        self.pass_on(paid)
    }
}

impl Keys for Operator<'_, '_> {
    fn read(&mut self, key: &[u8]) -> Result<KeyState, Reply> {
        let position = self.open_and_pay(key, 0)?;
        self.workspace.with(position, false, KeyState::count_lookup);
        Ok(self.workspace.state(position).clone())
    }

    fn peek(&mut self, key: &[u8]) -> Result<&KeyState, Reply> {
        let position = self.open_and_pay(key, 0)?;
        Ok(self.workspace.state(position))
    }

    fn write(&mut self, key: &[u8], state: &KeyState) -> Result<(), Reply> {
        self.workspace.store.check_key(key)?;
        state.check_size()?;
        let position = self.open_and_pay(key, state.footprint())?;
        self.workspace.with(position, true, |own| own.assign(state));
        self.workspace.tally.has_writer = true;
        Ok(())
    }

    fn apply(&mut self, key: &[u8], operation: &Operation) -> Outcome {
        let result = self.run(key, operation);
        let reply = self.pass_on(result)?;
        self.reply_bytes += reply.stored_bytes();
        match reply {
            error if error.is_error() => Err(error),
            _ if self.reply_bytes > MAX_WORKING_BYTES => Err(TOO_MUCH_DATA),
            reply => Ok(reply),
        }
    }

    fn expect(&mut self, keys: Vec<KeyBytes>) {
        self.workspace.expect(keys.into_iter());
    }

    fn blank(&self) -> KeyState {
        self.workspace.blank()
    }

    fn survey(&mut self, database: Database, run: &dyn Fn(&mut Survey<'_>) -> Outcome) -> Outcome {
        if self.allowance.effort == Effort::Brief {
            return self.pass_on(Err(Interrupt::Slow));
        }
        let (began, waited) = (Instant::now(), self.workspace.waiting_time);
        // The time limit of a script does not cover its waits.
        if waited > OPERATION_TIMEOUT {
            return self.pass_on(Err(Interrupt::Failed(TOO_MANY_LISTINGS)));
        }
        let outcome = run(&mut Survey {
            service: self.service,
            catalog: self.workspace.store,
            database,
            memory: self.allowance.memory.sibling(),
            transaction: Some(self),
        });
        self.workspace.waiting_time = waited + began.elapsed();
        outcome
    }

    fn changes(&self) -> Vec<Change> {
        self.workspace.changes()
    }
}
