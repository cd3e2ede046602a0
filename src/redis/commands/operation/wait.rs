//! `Wait`: what a blocking command waits for, and what its attempts have found.
//!
//! The command's [procedure](super::procedure) never blocks. It replies with nil if there is nothing to take, which is
//! all that happens in a script or a transaction. Otherwise the connection [begins](Wait::begin) the wait, and runs the
//! procedure again whenever its waiter is woken.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::Operation;
use crate::protocol::collections::stream::Id;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::key_state::KeyState;
use crate::redis::state::client::Client;
use crate::redis::state::clients::Entry;
use crate::redis::state::service::Service;
use crate::redis::state::waiters::{Demand, Finding, Waiter};
use crate::redis::wire::reply::Reply;
use crate::sys::{Mutex, has_hung_up};

/// Returns the key and the operation that put back what the command has taken, given its reply.
pub(crate) type Undo = Box<dyn Fn(&Reply) -> Option<(KeyBytes, Operation)> + Send + Sync>;

pub(crate) struct Wait {
    pub keys: Vec<KeyBytes>,
    pub demand: Demand,
    /// None if this call does not block, and `Duration::MAX` if it has no timeout.
    pub timeout: Option<Duration>,
    /// None if the command keeps what it takes in the store, or if its client does not need that (`NOACK`).
    pub undo: Option<Undo>,
    has_looked: AtomicBool,
    caller: OnceLock<Caller>,
}

struct Caller {
    service: Arc<Service>,
    connection: Arc<Entry>,
    waiter: Arc<Waiter>,
    /// What the last attempt has found at each key. One that replies with nil has looked at all of them.
    findings: Mutex<Vec<Finding>>,
}

impl Wait {
    pub fn new(
        keys: Vec<KeyBytes>,
        demand: Demand,
        timeout: Option<Duration>,
        undo: Option<Undo>,
    ) -> Arc<Wait> {
        Arc::new(Wait {
            keys,
            demand,
            timeout,
            undo,
            has_looked: AtomicBool::new(false),
            caller: OnceLock::new(),
        })
    }

    /// Returns true if an earlier attempt has found nothing.
    pub fn is_repeated(&self) -> bool {
        self.has_looked.load(Relaxed)
    }

    /// Records that an attempt has found nothing, so that the next ones are repetitions.
    pub fn repeat(&self) {
        self.has_looked.store(true, Relaxed);
    }

    /// Records that the `nth` key has nothing to take.
    pub fn find_nothing(&self, nth: usize, state: &KeyState) {
        self.find_nothing_until(nth, state, Id::ZERO);
    }

    /// Records that the `nth` key has nothing for a reader of streams, up to its last entry.
    pub fn find_nothing_until(&self, nth: usize, state: &KeyState, last_entry: Id) {
        if let Some(caller) = self.caller.get() {
            let version = if state.exists() { state.version } else { 0 };
            caller.findings.lock()[nth] = Finding::Nothing {
                version,
                last_entry,
            };
        }
    }

    /// Returns true if the command may take from its `nth` key, which has enough for this many `takers` like it.
    pub fn may_take(&self, nth: usize, takers: usize) -> bool {
        let Some(caller) = self.caller.get() else {
            return true;
        };
        caller.findings.lock()[nth] = Finding::Claimed;
        // The read before this call may have taken seconds, so an earlier check would not do.
        !self.has_input_ended() && caller.service.waiters.claim(&caller.waiter, nth, takers)
    }

    /// Wakes all other waiters of the `nth` key, because the entries that this reader has found are there for all.
    pub fn wake_others(&self, nth: usize) {
        if let Some(caller) = self.caller.get() {
            caller.service.waiters.wake_others(&caller.waiter, nth);
        }
    }

    /// Makes the command wait on behalf of this client, until [`end`](Wait::end) is called.
    pub fn begin(&self, client: &Client) -> Arc<Waiter> {
        let waiters = &client.service.waiters;
        let caller = self.caller.get_or_init(|| Caller {
            service: client.service.clone(),
            connection: client.entry.clone(),
            waiter: waiters.create(client.id, &self.keys, &self.demand, client.waker()),
            findings: Mutex::new(vec![Finding::Claimed; self.keys.len()]),
        });
        caller.waiter.clone()
    }

    /// Returns true if the client has left, or if the node is closing the connection.
    pub fn has_input_ended(&self) -> bool {
        let Entry {
            closer,
            has_all_input,
            ..
        } = &*self.caller().connection;
        has_all_input.load(Relaxed) || closer.is_requested() || has_hung_up(&closer.tcp)
    }

    /// Lets the waiter sleep after an attempt that has replied with nil.
    pub fn sleep(&self) {
        let Caller {
            service,
            waiter,
            findings,
            ..
        } = self.caller();
        self.repeat();
        service
            .waiters
            .sleep(service.store.per_key(), waiter, &findings.lock());
    }

    pub fn end(&self) {
        let caller = self.caller();
        caller.service.waiters.remove(&caller.waiter);
    }

    fn caller(&self) -> &Caller {
        self.caller.get().expect("the wait has begun")
    }
}
