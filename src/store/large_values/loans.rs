//! `Loans`: keeps versions of large values in memory while other nodes and clients read them.
//!
//! A loan only spares its reader a new start. A version shares most of its chunks with the later ones, so it is cheap.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::protocol::large::Content;
use crate::sys::{Instant, Mutex};

/// The most versions of one key that are kept, and the most keys. A busy key has thousands of versions in a second.
const MAX_VERSIONS: usize = 16;
const MAX_KEYS: usize = 65_536;

/// Says for how long a content is kept after its last use.
#[derive(Clone, Copy)]
pub(crate) enum Term {
    /// For a command that reads some chunks.
    Read,
    /// For a copy of all pieces, and for a content that waits for its write to be sent again.
    Copy,
}

impl Term {
    fn length(self) -> Duration {
        match self {
            Term::Read => Duration::from_secs(2),
            Term::Copy => Duration::from_secs(12),
        }
    }
}

struct Loan {
    content: Arc<Content>,
    until: Instant,
}

/// The loans by the hash of their key. Shared between threads. The lock is held only to look up or change loans.
#[derive(Default)]
pub(super) struct Loans(Mutex<BTreeMap<u64, Vec<Loan>>>);

impl Loans {
    pub fn keep(&self, key: &[u8], content: &Arc<Content>, term: Term) {
        let (key, until) = (xxh3_64(key), Instant::now() + term.length());
        let mut all = self.0.lock();
        if all.len() >= MAX_KEYS && !all.contains_key(&key) {
            all.pop_first();
        }
        let loans = all.entry(key).or_default();
        match loans
            .iter_mut()
            .find(|loan| Arc::ptr_eq(&loan.content, content))
        {
            Some(loan) => loan.until = loan.until.max(until),
            None => {
                let content = content.clone();
                loans.push(Loan { content, until });
            }
        }
        if loans.len() > MAX_VERSIONS {
            loans.sort_by_key(|loan| loan.until);
            loans.remove(0);
        }
    }

    pub fn drop_expired(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, loans| {
            loans.retain(|loan| now < loan.until);
            !loans.is_empty()
        });
    }
}
