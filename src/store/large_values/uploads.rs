//! `Uploads`: collects the pieces of the large collections that clients such as `storeload` send.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::collections::verify;
use crate::protocol::large::{Assembly, Attachment, Content, ContentId, Damaged, Link};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::versions::{Entry, Value};
use crate::sys::{Instant, Mutex};

/// The most uploads at once. Their memory counts towards no limit until they are written.
const MAX_UPLOADS: usize = 4;

/// How long an upload is kept without a call.
const MAX_IDLE: Duration = Duration::from_secs(30);

enum Upload {
    Arriving(Assembly),
    Whole(Arc<Content>),
}

/// Fails if the store has no room for an entry, which holds only a link.
type CheckRoom = dyn Fn(Key<'_>, &Entry) -> Result<(), StoreError> + Send + Sync;

type Name = (KeyBytes, ContentId);

/// Shared between threads.
pub(crate) struct Uploads {
    check_room: Box<CheckRoom>,
    max_item: usize,
    /// The uploads with the time of their last call. The lock is held only briefly, and an upload is None while a call
    /// works on it.
    all: Mutex<BTreeMap<Name, (Option<Upload>, Instant)>>,
    is_used: AtomicBool,
}

impl Uploads {
    pub fn new(
        max_item: usize,
        check_room: impl Fn(Key<'_>, &Entry) -> Result<(), StoreError> + Send + Sync + 'static,
    ) -> Uploads {
        Uploads {
            check_room: Box::new(check_room),
            max_item,
            all: Mutex::default(),
            is_used: AtomicBool::new(false),
        }
    }

    /// Adds the records from the position `first` on. A piece that has been added before is ignored.
    ///
    /// # Errors
    /// Fails if the collection is malformed or has no room, or if the earlier pieces are not here.
    pub fn add(
        &self,
        key: &[u8],
        link: &[u8],
        first: usize,
        records: &[u8],
    ) -> Result<(), StoreError> {
        let link = decode(link)?;
        let name = (key.into(), link.id);
        if first == 0 {
            self.begin(&name, link)?;
        }
        let taken = self
            .all
            .lock()
            .get_mut(&name)
            .and_then(|(upload, _)| upload.take());
        let result = match taken.ok_or_else(unknown)? {
            Upload::Arriving(assembly) if assembly.next() == Some(first) => {
                self.extend(assembly, records)
            }
            Upload::Arriving(assembly) if assembly.next() < Some(first) => Err(Damaged),
            upload => Ok(upload),
        };
        let mut all = self.all.lock();
        let Ok(upload) = result else {
            all.remove(&name);
            return Err(RefusalKind::Invalid.because(
                "the pieces do not form the collection that their link describes, or an item exceeds --max-value",
            ));
        };
        all.insert(name, (Some(upload), Instant::now()));
        Ok(())
    }

    fn begin(&self, name: &Name, link: Link) -> Result<(), StoreError> {
        let entry = Entry {
            version: 0,
            value: Some(link.encode().into()),
        };
        // A link could claim a small size for many records.
        if link.memory() / 4 > link.size {
            return Err(RefusalKind::Invalid.because("the link describes no collection"));
        }
        (self.check_room)(Key::new(&name.0), &entry)?;
        let mut all = self.all.lock();
        if all.len() >= MAX_UPLOADS && !all.contains_key(name) {
            return Err(RefusalKind::Unavailable
                .because("this node is busy with other uploads; try again later"));
        }
        self.is_used.store(true, Relaxed);
        let upload = Upload::Arriving(Assembly::new(link));
        all.entry(name.clone())
            .or_insert((Some(upload), Instant::now()));
        Ok(())
    }

    fn extend(&self, mut assembly: Assembly, records: &[u8]) -> Result<Upload, Damaged> {
        assembly.add(records)?;
        if assembly.next().is_some() {
            return Ok(Upload::Arriving(assembly));
        }
        // The client's id could be that of another content.
        let content = Arc::new(assembly.finish()?.with_new_id());
        verify(&content, self.max_item)?;
        Ok(Upload::Whole(content))
    }

    /// Returns the value to write for an upload that is whole. It stays, so that the write can be tried again.
    ///
    /// # Errors
    /// Fails if there is no such upload.
    pub fn value(&self, key: &[u8], link: &[u8]) -> Result<Value, StoreError> {
        let mut all = self.all.lock();
        let Some((Some(Upload::Whole(content)), used_at)) =
            all.get_mut(&(key.into(), decode(link)?.id))
        else {
            return Err(unknown());
        };
        *used_at = Instant::now();
        Ok(Value::of(key, &content.link.encode()).with_attachment(Attachment::of(content.clone())))
    }

    /// Drops an upload whose write has a final result.
    pub fn end(&self, key: &[u8], link: &[u8]) {
        if let Some(link) = Link::within(link) {
            self.all.lock().remove(&(key.into(), link.id));
        }
    }

    pub fn drop_idle(&self) {
        if self.is_used.load(Relaxed) {
            self.all
                .lock()
                .retain(|_, (_, used_at)| used_at.elapsed() < MAX_IDLE);
        }
    }
}

fn decode(link: &[u8]) -> Result<Link, StoreError> {
    Link::within(link).ok_or_else(|| RefusalKind::Invalid.because("the link is malformed"))
}

fn unknown() -> StoreError {
    RefusalKind::Unavailable
        .because("this node does not have the earlier pieces of the value; send them again")
}
