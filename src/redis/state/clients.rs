//! `Clients`: the open connections of the port, as other threads see them.
//!
//! A connection moves between threads and has no lock. It copies its [`Activity`] here once for each slice, so a
//! pipeline pays for one copy however many commands it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::base::closer::Closer;
use crate::protocol::databases::Database;
use crate::redis::profile::Profile;
use crate::redis::pubsub::inbox::Inbox;
use crate::redis::wire::reply::Resp;
use crate::sys::{Instant, Mutex};

#[derive(Default)]
pub(crate) struct Clients {
    /// The lock is held only to add, remove or copy entries.
    by_id: Mutex<BTreeMap<i64, Arc<Entry>>>,
}

pub(crate) struct Entry {
    pub id: i64,
    pub opened: Instant,
    pub closer: Arc<Closer>,
    /// True once the end of the input has been read. With TLS, the socket may stay open after that.
    pub has_all_input: AtomicBool,
    /// The lock is held only to update or copy it.
    pub activity: Mutex<Activity>,
}

#[derive(Clone)]
pub(crate) struct Activity {
    pub profile: Arc<Profile>,
    pub database: Database,
    pub resp: Resp,
    pub traffic: Traffic,
    /// The number of subscriptions of each kind.
    pub subscriptions: [usize; 4],
    pub backlog: Backlog,
    /// Messages keep arriving while the connection has no slice.
    pub inbox: Option<Arc<Inbox>>,
}

/// What a connection has yet to run or to send.
#[derive(Default, Clone, Copy)]
pub(crate) struct Backlog {
    /// The number of commands in its transaction, if one has begun.
    pub queued: Option<usize>,
    pub is_blocked: bool,
    pub command_bytes: usize,
    pub output_bytes: usize,
}

impl Activity {
    pub fn unsent_bytes(&self) -> usize {
        let waiting = self
            .inbox
            .as_ref()
            .and_then(|inbox| inbox.waiting_bytes().ok());
        self.backlog.output_bytes + waiting.unwrap_or(0)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Traffic {
    pub commands: u64,
    pub last_command: &'static str,
    pub last_received: Instant,
    pub bytes_received: u64,
    pub bytes_sent: u64,
    /// The bytes that have been received, but not handled yet.
    pub bytes_waiting: usize,
}

impl Traffic {
    pub fn new(now: Instant) -> Traffic {
        Traffic {
            commands: 0,
            last_command: "NULL",
            last_received: now,
            bytes_received: 0,
            bytes_sent: 0,
            bytes_waiting: 0,
        }
    }
}

impl Clients {
    pub fn add(&self, id: i64, closer: &Arc<Closer>, profile: &Arc<Profile>) -> Arc<Entry> {
        let opened = Instant::now();
        let activity = Activity {
            profile: profile.clone(),
            database: Database::default(),
            resp: Resp::default(),
            traffic: Traffic::new(opened),
            subscriptions: Default::default(),
            backlog: Backlog::default(),
            inbox: None,
        };
        let entry = Arc::new(Entry {
            id,
            opened,
            closer: closer.clone(),
            has_all_input: AtomicBool::new(false),
            activity: Mutex::new(activity),
        });
        self.by_id.lock().insert(id, entry.clone());
        entry
    }

    pub fn remove(&self, id: i64) {
        self.by_id.lock().remove(&id);
    }

    /// Ends the connections of at least this age. Their commands may stall for ten seconds, so it does not wait.
    pub fn cut_off(&self, age: Duration) {
        for client in self.open() {
            if client.opened.elapsed() >= age {
                client.closer.cut_off();
            }
        }
    }

    /// Returns the connections that are not being closed, with the oldest first.
    pub fn open(&self) -> Vec<Arc<Entry>> {
        let by_id = self.by_id.lock();
        by_id
            .values()
            .filter(|entry| !entry.closer.is_requested())
            .cloned()
            .collect()
    }
}
