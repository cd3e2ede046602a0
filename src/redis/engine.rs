//! `Engine`: the store behind the port, which replicates either each key by itself or all writes in one log.

use crate::base::refusal::StoreError;
use crate::node::Node;
use crate::protocol::databases::DATABASES;
use crate::protocol::features::Feature;
use crate::protocol::limits::max_stored;
use crate::store::access::Count;
use crate::store::log_store::LogStore;
use crate::store::store::Store;
use crate::store::thrift_port::StoreHandler;
use crate::store::work_memory::WorkMemory;
use crate::sys::Instant;

/// The limit for a string or an item, and the limit for a collection, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct ValueLimits {
    pub max_value: usize,
    pub max_collection: usize,
}

impl ValueLimits {
    pub fn of(store: &Store) -> ValueLimits {
        ValueLimits {
            max_value: store.max_value(),
            max_collection: store.max_collection(),
        }
    }
}

#[derive(Clone)]
pub(crate) enum Engine {
    PerKey(StoreHandler),
    Log(LogStore),
}

impl Engine {
    /// Returns the store, for the code that only runs without the log.
    pub fn per_key(&self) -> &StoreHandler {
        match self {
            Engine::PerKey(store) => store,
            Engine::Log(_) => unreachable!("this node runs the log"),
        }
    }

    pub fn log(&self) -> Option<&LogStore> {
        match self {
            Engine::PerKey(_) => None,
            Engine::Log(store) => Some(store),
        }
    }

    pub fn local_node(&self) -> &Node {
        match self {
            Engine::PerKey(store) => store.local_node(),
            Engine::Log(store) => &store.node,
        }
    }

    /// Returns the present date on the clock by which values expire.
    pub fn date(&self) -> i64 {
        let node = self.local_node();
        node.date_of(node.time())
    }

    pub fn value_limits(&self) -> ValueLimits {
        match self {
            Engine::PerKey(store) => ValueLimits::of(store),
            Engine::Log(store) => ValueLimits {
                max_value: store.local().limits.value,
                max_collection: store.max_collection,
            },
        }
    }

    /// Returns the length of the longest message that a client may publish.
    pub fn max_payload(&self) -> usize {
        match self {
            Engine::PerKey(store) => store.bus.max_body(),
            Engine::Log(store) => max_stored(store.node.endpoint().server().limits().max_message),
        }
    }

    pub fn work_memory(&self) -> &WorkMemory {
        match self {
            Engine::PerKey(store) => store.work_memory(),
            Engine::Log(store) => &store.work_memory,
        }
    }

    /// Returns the estimated memory that this node's keys and values use, and its limit if there is one.
    pub fn memory(&self) -> (usize, Option<usize>) {
        match self {
            Engine::PerKey(store) => store.memory(),
            Engine::Log(store) => {
                let (memory, table) = (&store.local().memory, &store.local().table);
                (
                    memory.counted(table.usage()),
                    memory.limit().map(|_| memory.present_limit()),
                )
            }
        }
    }

    /// Returns true if clients should come to this node.
    pub fn serves_clients(&self) -> bool {
        match self {
            Engine::PerKey(store) => store.serves_clients(),
            Engine::Log(store) => store.serves_clients(),
        }
    }

    /// Returns true if this node has heard from the majority lately.
    pub fn has_contact(&self) -> bool {
        match self {
            Engine::PerKey(store) => store.bus.receiver.review(),
            Engine::Log(store) => store
                .local()
                .epoch()
                .is_some_and(|it| store.local().has_lease(&it)),
        }
    }

    /// Returns the number of members that are out of reach, or that died before this process started.
    pub fn absent_members(&self) -> usize {
        let status = match self {
            Engine::PerKey(store) => store.lease_status(),
            Engine::Log(store) => store.lease_status(),
        };
        let (node, voters) = (
            self.local_node(),
            status.map_or(0, |it| it.configuration.voters().count()),
        );
        node.out_of_reach()
            .len()
            .max(voters.saturating_sub(node.ring().len()))
    }

    /// Returns the number of nodes that are sure to hold an acknowledged write of any key.
    pub fn live_replicas(&self) -> usize {
        match self {
            Engine::PerKey(store) => store.live_replicas(),
            Engine::Log(store) => store.live_replicas(),
        }
    }

    pub fn expired_values(&self) -> u64 {
        match self {
            Engine::PerKey(store) => store.expired_values(),
            Engine::Log(store) => store.local().expired_values(),
        }
    }

    /// Returns the number of values that have been evicted, or None if no keys are a cache.
    pub fn evicted(&self) -> Option<u64> {
        match self {
            Engine::PerKey(store) => store.evictor.evicted(),
            Engine::Log(store) => store.evicted(),
        }
    }

    /// Counts the keys of each database. It may block until the deadline.
    pub fn count_keys(&self, deadline: Instant) -> Result<[Count; DATABASES], StoreError> {
        match self {
            Engine::PerKey(store) => store.count_keys(deadline),
            Engine::Log(store) => {
                let mut counts = store.count_keys(deadline)?;
                for count in &mut counts {
                    count.expiries +=
                        i128::from(store.node.date_of(0)) * i128::from(count.expiring);
                }
                Ok(counts)
            }
        }
    }

    /// Checks that all members keep the databases apart.
    pub fn require_databases(&self) -> Result<(), StoreError> {
        match self {
            Engine::PerKey(store) => store.require_databases(),
            Engine::Log(store) => store.keys.require(Feature::Databases),
        }
    }
}
