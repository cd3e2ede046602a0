//! `SlowKeys`: warns about large collections that are written often, because each write replicates all their items.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::log_limit::LogLimiter;
use crate::protocol::collections::Kind;
use crate::protocol::placement::Key;
use crate::sys::{Instant, Mutex};

/// A key gets a warning once it has had `OFTEN` writes of at least `LARGE` bytes within a period.
const LARGE: usize = 256 * 1024;
const OFTEN: u32 = 50;
const PERIOD: Duration = Duration::from_secs(300);

/// The most keys whose writes are counted.
const MAX_KEYS: usize = 256;

#[derive(Default)]
pub(crate) struct SlowKeys {
    /// The lock is held only to count.
    writes: Mutex<BTreeMap<Vec<u8>, Writes>>,
    log: LogLimiter,
}

struct Writes {
    since: Instant,
    count: u32,
    time: Duration,
}

impl SlowKeys {
    /// Records that a collection of this many bytes has been written in this time.
    pub fn record(&self, key: &[u8], kind: Kind, bytes: usize, time: Duration) {
        if bytes < LARGE {
            return;
        }
        let (mut all, now) = (self.writes.lock(), Instant::now());
        all.retain(|_, writes| now < writes.since + PERIOD);
        if all.len() >= MAX_KEYS && !all.contains_key(key) {
            let fewest = all.values().map(|writes| writes.count).min();
            all.retain(|_, writes| Some(writes.count) != fewest);
        }
        let writes = all.entry(key.to_vec()).or_insert(Writes {
            since: now,
            count: 0,
            time: Duration::ZERO,
        });
        writes.count += 1;
        writes.time += time;
        if writes.count == OFTEN {
            let average = writes.time / OFTEN;
            drop(all);
            self.log.warn(format_args!(
                "the {} {} has grown slow: it is written often, and each write replicates all its {bytes} bytes and \
                 takes {average:.1?}; trim it, or split it over several keys",
                kind.name(),
                Key::new(key)
            ));
        }
    }
}
