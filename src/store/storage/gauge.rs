//! Measures the memory of the process, so that the limits follow the room in its container.

use std::time::Duration;

use super::memory::MemoryBudget;
use crate::base::shutdown::Shutdown;
use crate::store::table::Table;
use crate::store::work_memory::WorkMemory;
use crate::sys::anonymous_memory;

const GAUGE_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the store stops. It returns at once if the node has no container.
pub(crate) fn gauge(
    stopped: &Shutdown,
    (memory, table): (&MemoryBudget, &Table),
    work_memory: &WorkMemory,
) {
    while let Some(container) = memory.container()
        && !stopped.is_requested()
    {
        let (resident, reserved) = (anonymous_memory(), work_memory.used());
        // Requests reserve memory for their worst case, so only a part of it is resident.
        let without = |reserved: usize| resident.saturating_sub(reserved / 2);
        // What a request has borrowed is not available to keys.
        let lasting = without(reserved.min(container.work_memory));
        memory.adapt(table.usage(), lasting);
        if let Some(bytes) = container.loan(without(reserved)) {
            work_memory.lend(bytes);
        }
        stopped.wait_for(GAUGE_INTERVAL);
    }
}
