//! `ScriptCache`: the scripts that this node knows by their SHA-1.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::lua::{Script, Sha, sha_of};
use crate::redis::recent::Recent;
use crate::redis::wire::reply::Reply;
use crate::sys::Mutex;

/// The most bytes of scripts from each origin.
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// How a script has arrived. A client that builds a new text for each `EVAL` must not push out the loaded scripts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Load,
    Eval,
}

pub(crate) struct Cached {
    pub script: Script,
    /// True once one of its runs has published.
    pub has_published: AtomicBool,
}

/// The lock is held only to add or find a script.
#[derive(Default)]
pub(crate) struct ScriptCache(Mutex<Scripts>);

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
        mem::take(&mut *self.0.lock()).len()
    }
}
