//! `Notices`: the members that want to be told of the next write of a key.
//!
//! A request is answered once, so a busy key cannot flood a member that is slow to ask again. Requests are not saved
//! or handed over. A member that still waits repeats its request every [`RENEWAL`], and whenever the members change.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::sys::{Instant, Mutex};

pub(crate) const RENEWAL: Duration = Duration::from_secs(10);

/// A request that has not been repeated for this long is dropped.
const LIFETIME: Duration = RENEWAL.saturating_mul(3);

/// The requests are divided by the hashes of their keys, so that most writes take no lock and few share one.
const SHARDS: usize = 32;

/// Further requests in a shard are not kept. Their members learn of a write when they repeat them.
const MAX_REQUESTS: usize = 32 * 1024;

/// Sends the notice for a key to the member with this generation. It must not block.
type Sender = Box<dyn Fn(&[u8], i64) + Send + Sync>;

/// Shared between threads.
#[derive(Default)]
pub(crate) struct Notices {
    shards: [Shard; SHARDS],
    sender: OnceLock<Sender>,
}

#[derive(Default)]
struct Shard {
    /// The lock is held only to add or remove requests.
    requests: Mutex<Requests>,
    has_requests: AtomicBool,
}

#[derive(Default)]
struct Requests {
    /// When each request was made, by the hash of its key and the generation of its member.
    made_at: BTreeMap<(u64, i64), Instant>,
    pruned_at: Option<Instant>,
}

impl Requests {
    fn prune(&mut self, now: Instant) {
        if self.pruned_at.is_none_or(|at| now - at >= RENEWAL) {
            self.made_at.retain(|_, at| now - *at < LIFETIME);
            self.pruned_at = Some(now);
        }
    }
}

impl Notices {
    pub fn send_with(&self, sender: Sender) {
        self.sender.get_or_init(|| sender);
    }

    /// Records a request. The caller must read the table afterwards, or it could miss a write in between.
    pub fn request(&self, key: &[u8], generation: i64) {
        let ((hash, shard), now) = (self.shard_of(key), Instant::now());
        let mut requests = shard.requests.lock();
        requests.prune(now);
        if requests.made_at.len() < MAX_REQUESTS {
            requests.made_at.insert((hash, generation), now);
        }
        shard.has_requests.store(true, SeqCst);
    }

    /// Answers and removes the requests for `key`.
    pub fn on_changed(&self, key: &[u8]) {
        let (hash, shard) = self.shard_of(key);
        if !shard.has_requests.load(SeqCst) {
            return;
        }
        let mut requests = shard.requests.lock();
        requests.prune(Instant::now());
        let of_key = (hash, i64::MIN)..=(hash, i64::MAX);
        let due = Vec::from_iter(requests.made_at.range(of_key).map(|(request, _)| *request));
        for request in &due {
            requests.made_at.remove(request);
        }
        shard
            .has_requests
            .store(!requests.made_at.is_empty(), SeqCst);
        drop(requests);
        if let Some(send) = self.sender.get() {
            for (_, generation) in due {
                send(key, generation);
            }
        }
    }

    fn shard_of(&self, key: &[u8]) -> (u64, &Shard) {
        let hash = xxh3_64(key);
        (hash, &self.shards[hash as usize % SHARDS])
    }
}
