//! `Invocation`: one call of a script, and what it does outside its keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::cache::Cached;
use crate::auth::Principal;
use crate::diststore::BusMessage;
use crate::protocol::databases::{Database, MARKER};
use crate::protocol::placement::KeyBytes;
use crate::redis::profile::Profile;
use crate::redis::wire::reply::Resp;
use crate::sys::Mutex;

/// Stands in for the key of a script that declares none. No database has this stored key.
pub(crate) const NO_KEY: &[u8] = MARKER;

/// One call of a script. The script may run several times, of which one counts at most.
pub(crate) struct Invocation {
    pub cached: Arc<Cached>,
    pub keys: Vec<Vec<u8>>,
    /// The stored form of the declared keys other than the first.
    pub other_keys: Vec<KeyBytes>,
    pub values: Vec<Vec<u8>>,
    pub is_read_only: bool,
    pub principal: Principal,
    pub client: Arc<Profile>,
    /// How many of the script's refused commands have been reported.
    pub reported: AtomicUsize,
    pub database: Database,
    pub resp: Resp,
    /// All runs get the same random numbers.
    pub seed: u64,
    /// The effects of the last run. The lock is held only to replace or take them.
    pub effects: Mutex<Effects>,
    /// The time that all runs have taken.
    pub nanos: AtomicU64,
}

impl Invocation {
    pub fn time(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Relaxed))
    }
}

/// What a script does outside its keys. It waits until the script's write has committed.
#[derive(Default)]
pub(crate) struct Effects {
    pub publications: Vec<Arc<BusMessage>>,
    /// The size of the publications.
    pub bytes: usize,
    pub log: Vec<(log::Level, String)>,
}
