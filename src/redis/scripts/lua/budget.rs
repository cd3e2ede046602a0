//! `Budget`: the time and memory that the running script may still use.
//!
//! A hook charges for Lua's instructions, and Rust functions charge for their own work. A stop is recorded here
//! and raised as an error. Every function that catches errors asks the budget, and raises the stop again.
//!
//! An instruction cannot be interrupted, and may read all of the script's memory. A script can therefore overrun
//! its time by `HOOK_INTERVAL` such instructions.

use std::cell::RefCell;
use std::time::Duration;

use mlua::{Error, HookTriggers, Lua, Result, VmState};

use super::collector::{self, Collector};
use crate::redis::wire::reply::Resp;
use crate::sys::Instant;

/// The deepest nesting of a reply. A level takes several KiB of stack in a debug build.
pub(super) const MAX_DEPTH: usize = 128;

/// The number of steps between two readings of the clock.
const HOOK_INTERVAL: usize = 32;

/// The number of bytes that can be copied or scanned in about the time of one instruction.
const BYTES_PER_STEP: usize = 16;

/// The number of steps at which a `Meter` charges the budget.
const METER_INTERVAL: usize = 256;

/// The limits of one run.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub time: Duration,
    /// Roughly the number of instructions. It stops a script in the simulator, whose clock stands still meanwhile.
    pub steps: u64,
    /// The bytes in addition to what the interpreter holds already. Arguments and the reply count.
    pub memory: usize,
}

/// Why a script did not run to its end. A script cannot catch any of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stopped {
    /// The script ran out of time or steps.
    Time,
    Memory,
    /// A function has more arguments, results or open tables than mlua can refer to, although Redis may accept them.
    Values,
    ByHost,
}

thread_local! {
    /// A run stays on its thread. The Lua state could keep the account too, but a call of `redis.call` needs it several
    /// times, and mlua takes a lock and searches a map for each.
    static BUDGET: RefCell<Option<Budget>> = const { RefCell::new(None) };
}

/// The account of the current run.
pub(super) struct Budget {
    pub limits: Limits,
    pub started: Instant,
    pub stopped: Option<Stopped>,
    /// The version of the protocol that the script has chosen for the replies of its commands.
    pub resp: Resp,
    /// The most memory that the Lua state may hold.
    pub ceiling: usize,
    collector: Collector,
    steps: u64,
    /// The number of steps at which the clock is read next.
    next_reading: u64,
}

/// The size of all errors that Rust functions have raised in a state. Their texts lie outside Lua's heap, and a
/// script can keep them alive, so they are never assumed to be freed.
struct ErrorBytes(usize);

/// Adds up the charges for many small values, because reaching the budget costs as much as handling such a value.
///
/// While the allocator has a limit, mlua creates a closure for each access to a table. A meter therefore lifts that
/// limit while the heap is far below it, and checks again at each charge.
pub(super) struct Meter<'a> {
    lua: &'a Lua,
    unpaid_steps: usize,
}

impl Meter<'_> {
    pub fn new(lua: &Lua) -> Meter<'_> {
        Meter {
            lua,
            unpaid_steps: 0,
        }
    }

    /// Counts the handling of one value of this size.
    pub fn count(&mut self, bytes: usize) -> Result<()> {
        self.unpaid_steps += steps_for(bytes);
        if self.unpaid_steps < METER_INTERVAL {
            return Ok(());
        }
        self.charge()
    }

    /// Charges for what has been counted, and lifts or restores the limit.
    pub fn charge(&mut self) -> Result<()> {
        // At worst, the tables double and a string as large as the heap is copied.
        let (lua, ceiling) = (self.lua, ceiling());
        let is_far = has_room(lua, 3 * lua.used_memory());
        lua.set_memory_limit(if is_far { 0 } else { ceiling })?;
        spend(lua, std::mem::take(&mut self.unpaid_steps))
    }

    pub fn finish(self) -> Result<()> {
        spend(self.lua, self.unpaid_steps)
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        // This fails only for a state that mlua has not created.
        let _ = self.lua.set_memory_limit(ceiling());
    }
}

/// Makes Lua's instructions count, also in coroutines.
pub(super) fn install(lua: &Lua) -> Result<()> {
    let triggers = HookTriggers::new().every_nth_instruction(HOOK_INTERVAL as u32);
    lua.set_global_hook(triggers, |lua, _| check(lua).map(|()| VmState::Continue))
}

/// Opens the account of a new run.
pub(super) fn start(lua: &Lua, limits: Limits) {
    BUDGET.set(Some(Budget {
        limits,
        started: Instant::now(),
        stopped: None,
        resp: Resp::Two,
        ceiling: lua.used_memory().saturating_add(limits.memory),
        collector: Collector::start(lua, limits.memory),
        steps: 0,
        next_reading: HOOK_INTERVAL as u64,
    }));
}

pub(super) fn with<T>(task: impl FnOnce(&mut Budget) -> T) -> T {
    BUDGET.with_borrow_mut(|budget| task(budget.as_mut().expect("a run has started")))
}

/// Returns the most memory that the Lua state may hold.
pub(super) fn ceiling() -> usize {
    with(|budget| budget.ceiling)
}

/// Stops the script, and returns the error to raise. The first reason is kept.
pub(super) fn stop(reason: Stopped) -> Error {
    with(|budget| _ = budget.stopped.get_or_insert(reason));
    Error::runtime("the script was stopped")
}

/// Charges for work, keeps the collector in step, and fails if the script is stopped.
pub(super) fn spend(lua: &Lua, steps: usize) -> Result<()> {
    let is_over = with(|budget| {
        budget.steps += steps as u64;
        let mut is_over = budget.stopped.is_some() || budget.steps > budget.limits.steps;
        if budget.steps >= budget.next_reading {
            budget.next_reading = budget.steps + HOOK_INTERVAL as u64;
            is_over |= budget.started.elapsed() > budget.limits.time;
            let ceiling = budget.ceiling;
            budget.collector.pace(lua, lua.used_memory(), ceiling);
        }
        is_over
    });
    if is_over {
        return Err(stop(Stopped::Time));
    }
    Ok(())
}

/// Charges for handling one value of this size.
pub(super) fn spend_bytes(lua: &Lua, bytes: usize) -> Result<()> {
    spend(lua, steps_for(bytes))
}

fn steps_for(bytes: usize) -> usize {
    4 + bytes / BYTES_PER_STEP
}

/// Reads the clock, and fails if the script is stopped.
pub(super) fn check(lua: &Lua) -> Result<()> {
    spend(lua, HOOK_INTERVAL)
}

/// Returns true if this many more bytes fit without a collection.
pub(super) fn has_room(lua: &Lua, bytes: usize) -> bool {
    lua.used_memory().saturating_add(bytes) <= ceiling()
}

/// Makes room for this many more bytes, by a collection if necessary, or else stops the script.
pub(super) fn require_room(lua: &Lua, bytes: usize) -> Result<()> {
    let (needed, ceiling) = (lua.used_memory().saturating_add(bytes), ceiling());
    with(|budget| budget.collector.pace(lua, needed, ceiling));
    if needed <= ceiling {
        return Ok(());
    }
    if collector::collect(lua, ceiling.saturating_sub(bytes)).is_err() || !has_room(lua, bytes) {
        return Err(stop(Stopped::Memory));
    }
    Ok(())
}

/// Charges for a value of about this size, and builds it. Like a [`Meter`], it lifts the limit while that is far away.
pub(super) fn build<T>(lua: &Lua, bytes: usize, build: impl FnOnce() -> Result<T>) -> Result<T> {
    require_room(lua, bytes)?;
    spend_bytes(lua, bytes)?;
    // At worst, the table of strings doubles, and each short item becomes a table.
    if !has_room(lua, lua.used_memory() + 4 * bytes) {
        return build();
    }
    let limit = lua.set_memory_limit(0)?;
    let built = build();
    lua.set_memory_limit(limit)?;
    built
}

/// Charges for the arguments of a call. Each string counts as often as it is passed, and all must fit the limit.
pub(super) fn admit_arguments(lua: &Lua, bytes: usize) -> Result<()> {
    if bytes > with(|budget| budget.limits.memory) {
        return Err(stop(Stopped::Memory));
    }
    spend_bytes(lua, bytes)
}

/// Stops the script if compiling a source of this length could take longer than the whole run may.
pub(super) fn admit_source(lua: &Lua, length: usize) -> Result<()> {
    // The compiler takes quadratic time for a chain such as `a or a or a`.
    let worst_case = Duration::from_nanos((length as u64).pow(2) / 16);
    if worst_case > with(|budget| budget.limits.time) {
        return Err(stop(Stopped::Time));
    }
    spend(lua, length)
}

/// Charges for the texts of an error that a Rust function has raised.
pub(super) fn charge_error(lua: &Lua, bytes: usize) -> Result<()> {
    lua.set_app_data(ErrorBytes(error_bytes(lua) + bytes));
    // A limit of 0 would mean no limit.
    let ceiling = ceiling().saturating_sub(bytes).max(1);
    with(|budget| budget.ceiling = ceiling);
    lua.set_memory_limit(ceiling)?;
    require_room(lua, 0)
}

/// Returns the most memory that a state may be holding.
pub(super) fn held_bytes(lua: &Lua) -> usize {
    lua.used_memory() + error_bytes(lua)
}

fn error_bytes(lua: &Lua) -> usize {
    lua.app_data_ref::<ErrorBytes>().map_or(0, |bytes| bytes.0)
}

/// Extends a buffer, and charges for the work.
pub(super) fn append(lua: &Lua, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    extend(lua, buffer, bytes)?;
    spend_bytes(lua, bytes.len())
}

/// Extends a buffer, which counts as the script's memory.
pub(super) fn extend(lua: &Lua, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    let length = buffer.len() + bytes.len();
    if length > buffer.capacity() {
        require_room(lua, length.max(2 * buffer.capacity()))?;
    }
    buffer.extend_from_slice(bytes);
    Ok(())
}
