//! `Retention`: keeps tombstones for an hour while a legacy node may return.
//!
//! A legacy node vets nothing. If it has missed a deletion, only the tombstone shows that its value is outdated. The
//! empty file `legacy` in the data directory carries the retention over a restart.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use log::debug;

use crate::membership::Member;
use crate::node::Node;
use crate::sys::{Instant, Mutex, sync_directory};

/// The age at which a tombstone may go, and how long that applies after the last legacy node was a member.
pub(crate) const LEGACY_RETENTION: Duration = Duration::from_hours(1);

const FILE: &str = "legacy";

#[derive(Default)]
pub(crate) struct Retention {
    /// The lock is held only briefly.
    end: Mutex<End>,
    directory: OnceLock<PathBuf>,
}

/// None before the first update. Scenarios find the lock by the name of this type.
#[derive(Default)]
struct End(Option<Instant>);

impl Retention {
    pub fn use_directory(&self, directory: &Path) {
        if directory.join(FILE).exists() {
            self.end.lock().0 = Some(Instant::now() + LEGACY_RETENTION);
        }
        self.directory.get_or_init(|| directory.to_owned());
    }

    /// Notes whether a legacy node is a member, and returns true if the retention applies. Call this regularly.
    pub fn update(&self, node: &Node) -> bool {
        // A new process cannot tell for how long a legacy node has been down.
        let is_first = self.end.lock().0.is_none();
        let has_legacy =
            node.has_legacy() || (is_first && node.members().iter().any(Member::is_legacy));
        let (mut end, now) = (self.end.lock(), Instant::now());
        if has_legacy {
            end.0 = Some(now + LEGACY_RETENTION);
        }
        let applies = now < *end.0.get_or_insert(now);
        drop(end);
        self.save(applies);
        applies
    }

    /// Creates or removes the file. After a failure, the next update tries again.
    fn save(&self, applies: bool) {
        let Some(directory) = self.directory.get() else {
            return;
        };
        let path = directory.join(FILE);
        if path.exists() == applies {
            return;
        }
        let saved = if applies {
            File::create(&path).and_then(|_| sync_directory(directory))
        } else {
            fs::remove_file(&path)
        };
        if let Err(e) = saved {
            debug!("cannot update {}: {e}", path.display());
        }
    }

    /// Returns for how much longer the retention applies if no legacy node is a member from now on.
    pub fn time_left(&self) -> Duration {
        let end = self.end.lock().0;
        end.map_or(Duration::ZERO, |end| {
            end.saturating_duration_since(Instant::now())
        })
    }

    /// Handles an operator's promise that the former members will not return.
    pub fn end(&self) {
        self.end.lock().0 = Some(Instant::now());
    }
}
