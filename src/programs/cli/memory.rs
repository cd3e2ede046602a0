//! `MemoryPlan`: chooses a store node's limit on memory from its options, its container and its machine.

use log::{info, warn};

use crate::store::container::Container;
use crate::sys::{machine_memory, memory_limit};

pub(crate) struct MemoryPlan {
    /// The limit for keys and values, if there is one.
    pub limit: Option<usize>,
    pub container: Option<Container>,
}

impl MemoryPlan {
    /// Takes `--max-memory` and `--max-work-memory`. Logs the limit that it has chosen, or a limit that cannot be met.
    pub fn new(
        max_memory: Option<usize>,
        work_memory: Option<usize>,
        has_disk: bool,
    ) -> MemoryPlan {
        if max_memory == Some(0) {
            return MemoryPlan {
                limit: None,
                container: None,
            };
        }
        let machine = match machine_memory() {
            0 => usize::MAX,
            bytes => bytes,
        };
        let container_of = |bytes| Container::new(bytes, has_disk, max_memory, work_memory);
        let container =
            memory_limit().map(|bytes| container_of(bytes.min(machine as u64) as usize));
        match (max_memory, container) {
            (Some(limit), None)
                if machine != usize::MAX && limit > container_of(machine).capacity() =>
            {
                warn!(
                    "--max-memory of {} MiB needs more than the {} MiB of this machine, so the node can be killed \
                     before it refuses a write; lower it to {} MiB",
                    limit >> 20,
                    machine >> 20,
                    container_of(machine).default_limit() >> 20
                )
            }
            (_, Some(container)) => log_container(container, max_memory),
            (_, None) => (),
        }
        MemoryPlan {
            limit: max_memory.or(container.map(Container::default_limit)),
            container,
        }
    }
}

fn log_container(container: Container, max_memory: Option<usize>) {
    let (size, default) = (container.bytes >> 20, container.default_limit() >> 20);
    match max_memory {
        None => info!(
            "the container (cgroup) has {size} MiB of memory, so keys and values may take {default} MiB; see \
             --max-memory"
        ),
        Some(limit) if limit > container.capacity() => warn!(
            "--max-memory of {} MiB needs more than the {size} MiB of the container (cgroup), so the node will be full \
             earlier; lower it to {default} MiB, or raise the container's limit",
            limit >> 20
        ),
        Some(_) => (),
    }
    if container.overhead() > container.bytes / 3 * 2 {
        warn!("a busy node can be killed in a container of {size} MiB; give it at least 128 MiB");
    }
}
