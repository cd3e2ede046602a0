//! `Collector`: decides when Lua collects garbage, so that garbage does not use up a script's memory.
//!
//! Lua 5.1 does not collect when an allocation fails. By default it also does only a small step of a collection per
//! allocation, however large that is, and so falls far behind a script that makes long strings. Here each collection
//! runs to its end, and begins while there is still room.

use std::mem;

use mlua::state::{GcIncParams, GcMode};
use mlua::{Lua, Result};

/// The most garbage that is not worth a collection.
pub(super) const TOLERATED_GARBAGE: usize = 256 * 1024;

/// The least growth of the heap between two collections. A nearly full heap would otherwise be collected nonstop.
const MIN_GROWTH_PERCENT: usize = 5;

/// The most growth between two collections. It allows for live data that grow in a leap after the pace was set.
const MAX_GROWTH_PERCENT: usize = 50;

/// The most copies that a script can make of a string between two hooks, at one copy per instruction.
const MAX_COPIES: usize = 32;

#[derive(PartialEq)]
pub(super) enum Collector {
    /// Nothing is collected until the heap reaches the size `until`, or is much larger than at the `last` check.
    /// Such a leap may be one large string, whose copies could fill the heap before the next check.
    Off { until: usize, last: usize },
    /// A collection begins when the heap has this percentage of its size after the last one.
    On(usize),
}

impl Collector {
    /// Turns collections off at the start of a run, so that the previous run's pace has no effect.
    pub fn start(lua: &Lua, memory_limit: usize) -> Collector {
        lua.gc_stop();
        let used = lua.used_memory();
        Collector::Off {
            until: used + memory_limit / 6,
            last: used,
        }
    }

    /// Lets garbage fill a quarter of the room between `used` and `ceiling`.
    ///
    /// The pace applies after the next collection. The remaining room is for data that become live until then, and for
    /// the allocation that sets off a collection.
    pub fn pace(&mut self, lua: &Lua, used: usize, ceiling: usize) {
        let room = ceiling.saturating_sub(used);
        if let Collector::Off { until, last } = self {
            let leap = TOLERATED_GARBAGE.max(room / MAX_COPIES);
            if used < *until && used < *last + leap {
                *last = used;
                return;
            }
            lua.gc_restart();
        }
        let growth = room / 4 / used.div_ceil(100);
        let pause = 100 + growth.clamp(MIN_GROWTH_PERCENT, MAX_GROWTH_PERCENT);
        if mem::replace(self, Collector::On(pause)) == Collector::On(pause) {
            return;
        }
        // A multiplier of 0 makes a step unlimited.
        let pace = GcIncParams::default()
            .pause(pause as i32)
            .step_multiplier(0);
        lua.gc_set_mode(GcMode::Incremental(pace));
    }
}

/// Collects at least once, and until the heap has at most `goal` bytes or hardly shrinks any more.
///
/// One collection only halves Lua's stacks and its buffer for concatenation.
pub(super) fn collect(lua: &Lua, goal: usize) -> Result<()> {
    loop {
        let before = lua.used_memory();
        lua.gc_collect()?;
        let after = lua.used_memory();
        if after <= goal || before.saturating_sub(after) < TOLERATED_GARBAGE / 4 {
            return Ok(());
        }
    }
}
