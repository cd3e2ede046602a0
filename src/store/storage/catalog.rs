//! `Catalog`: finds the contents of large values by their ids. It keeps none of them in memory.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use foldhash::fast::RandomState;

use crate::protocol::large::{Content, ContentId, Link};
use crate::protocol::versions::Value;
use crate::sys::Mutex;

/// Shared between threads.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The lock is held only to look up or change entries.
    contents: Mutex<HashMap<ContentId, Weak<Content>, RandomState>>,
    is_used: AtomicBool,
}

impl Catalog {
    /// Returns true if this node has ever had a large value.
    pub fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Adds a content. One that is not whole replaces only another whose source has failed.
    pub fn add(&self, content: &Arc<Content>) {
        self.is_used.store(true, Relaxed);
        let mut contents = self.contents.lock();
        let known = contents.entry(content.link.id).or_default();
        if content.is_whole() || known.upgrade().is_none_or(|known| known.is_lost()) {
            *known = Arc::downgrade(content);
        }
    }

    pub fn add_contents_of(&self, value: &Value) {
        let contents = value.attachment().into_iter().flat_map(|it| &it.contents);
        contents.for_each(|content| self.add(content));
    }

    /// Returns the content with this id, whose chunks may be at another node.
    pub fn find(&self, id: &ContentId) -> Option<Arc<Content>> {
        self.contents.lock().get(id)?.upgrade()
    }

    pub fn find_whole(&self, link: &Link) -> Option<Arc<Content>> {
        self.find(&link.id)
            .filter(|content| content.is_whole() && content.link == *link)
    }

    /// Removes the entries of the contents that have been dropped. Call this now and then.
    pub fn forget_unused(&self) {
        let mut contents = self.contents.lock();
        contents.retain(|_, content| content.strong_count() > 0);
        let needed = 2 * contents.len();
        contents.shrink_to(needed);
    }
}
