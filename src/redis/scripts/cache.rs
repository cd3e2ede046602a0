//! `ScriptCache`: the scripts that this node knows by their SHA-1.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::lua::{Script, Sha, sha_of};
use crate::redis::recent::Recent;
use crate::redis::wire::reply::Reply;
use crate::sys::Mutex;

/// The most bytes of scripts from each origin.
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// How a script has arrived. A client that builds a new text for each `EVAL` must not push out the loaded scripts.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    Load,
    Eval,
}

pub(crate) struct Cached {
    pub script: Script,
    /// True once one of its runs has published.
    pub has_published: AtomicBool,
}

/// What the leader of the log has done to its cache.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum ScriptChange {
    Added(ByteBuf, Origin),
    Flushed,
}

/// The locks are held only to add or find a script or a change. Changes are recorded only while there is a list.
#[derive(Default)]
pub(crate) struct ScriptCache(Mutex<Scripts>, Mutex<Option<Vec<ScriptChange>>>);

struct Scripts {
    loaded: Recent<Sha, Arc<Cached>>,
    evaluated: Recent<Sha, Arc<Cached>>,
}

impl Default for Scripts {
    fn default() -> Scripts {
        Scripts {
            loaded: Recent::new(5_000, MAX_BYTES),
            evaluated: Recent::new(500, MAX_BYTES),
        }
    }
}

impl Scripts {
    fn len(&self) -> usize {
        self.loaded.len() + self.evaluated.len()
    }
}

impl ScriptCache {
    pub fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Finds a script by its SHA-1, in any case.
    pub fn get(&self, sha: &[u8]) -> Option<Arc<Cached>> {
        let mut sha = Sha::try_from(sha).ok()?;
        sha.make_ascii_lowercase();
        let mut scripts = self.0.lock();
        scripts
            .loaded
            .get(&sha)
            .or_else(|| scripts.evaluated.get(&sha))
    }

    pub fn add(&self, source: &[u8], origin: Origin) -> Result<Arc<Cached>, Reply> {
        let sha = sha_of(source);
        let cached = match self.get(&sha) {
            Some(known) if origin == Origin::Eval => return Ok(known),
            Some(known) => known,
            None => Arc::new(Cached {
                script: Script::new(source)?,
                has_published: AtomicBool::new(false),
            }),
        };
        self.record(|| ScriptChange::Added(source.to_vec().into(), origin));
        let mut scripts = self.0.lock();
        scripts.evaluated.remove(&sha);
        match origin {
            Origin::Load => scripts.loaded.insert(sha, cached.clone(), source.len()),
            Origin::Eval => scripts.evaluated.insert(sha, cached.clone(), source.len()),
        }
        Ok(cached)
    }

    /// Forgets all scripts, and returns their number.
    pub fn flush(&self) -> usize {
        self.record(|| ScriptChange::Flushed);
        mem::take(&mut *self.0.lock()).len()
    }

    /// Calls `run`, and also returns the changes that it has made.
    pub fn recording<T>(&self, run: impl FnOnce() -> T) -> (T, Vec<ScriptChange>) {
        *self.1.lock() = Some(Vec::new());
        let result = run();
        (result, self.1.lock().take().unwrap_or_default())
    }

    /// Returns the changes that turn any cache into this one.
    pub fn as_changes(&self) -> Vec<ScriptChange> {
        let (scripts, mut changes) = (self.0.lock(), vec![ScriptChange::Flushed]);
        for (origin, cached) in [
            (Origin::Load, &scripts.loaded),
            (Origin::Eval, &scripts.evaluated),
        ] {
            changes.extend(
                cached
                    .values()
                    .map(|it| ScriptChange::Added(it.script.source.to_vec().into(), origin)),
            );
        }
        changes
    }

    pub fn apply(&self, change: &ScriptChange) {
        match change {
            // The leader has accepted the same text.
            ScriptChange::Added(source, origin) => _ = self.add(source, *origin),
            ScriptChange::Flushed => _ = self.flush(),
        }
    }

    fn record(&self, change: impl FnOnce() -> ScriptChange) {
        if let Some(changes) = &mut *self.1.lock() {
            changes.push(change());
        }
    }
}
