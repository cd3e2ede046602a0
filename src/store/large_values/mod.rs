//! `LargeValues`: brings the contents of [large values](crate::protocol::large) to the nodes that need them.
//!
//! The other parts of the store pass links around as they do any value. They call this part where a value crosses
//! between nodes:
//!
//! | a node that | calls | which |
//! |---|---|---|
//! | has computed a write | [`offer`](LargeValues::offer) | names a holder of the content. |
//! | must store a value | [`complete`](LargeValues::complete) | applies the patch, or starts to copy the content. |
//! | answers a read | [`lend`](LargeValues::lend) | keeps that version for a moment, whatever is written next. |
//! | has read a link | [`open`](LargeValues::open) | fetches only the chunks that are used. |
//!
//! No write is acknowledged until every replica has its whole content, except for a *newcomer* (`replication`). A
//! replica that is still copying asks for the write again, so only the writes of that key wait.
//!
//! - `transfers` copies, saves and patches contents on background threads.
//! - `remote` calls the node that has a content.
//! - `loans` keeps contents in memory for other nodes and for clients.
//! - `uploads` collects the pieces that clients send.

mod loans;
mod remote;
mod transfers;
pub(super) mod uploads;
pub(crate) mod warnings;

use std::sync::Arc;
use std::time::Duration;

use log::warn;

use self::loans::Loans;
pub(crate) use self::loans::Term;
use self::remote::RemoteContent;
pub(crate) use self::transfers::Missing;
use self::transfers::Transfers;
use self::uploads::Uploads;
use self::warnings::size_warnings;
use super::cluster::peers::Peers;
use super::cluster::view::View;
use super::storage::Storage;
use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::collections::to_large;
use crate::protocol::large::{Attachment, Content, ContentId, Link, sizes};
use crate::protocol::placement::Key;
use crate::protocol::transactions::{has_links, links_in};
use crate::protocol::versions::{Entry, Value};
use crate::sys::{Block, Instant};

/// How long a write waits for a short content before it is left for another attempt.
pub(crate) const PATIENCE: Duration = Duration::from_millis(20);

/// Shared between threads.
pub(crate) struct LargeValues {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    loans: Arc<Loans>,
    transfers: Arc<Transfers>,
    pub uploads: Uploads,
}

impl LargeValues {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>, storage: &Arc<Storage>) -> Arc<LargeValues> {
        let loans = Arc::default();
        Arc::new(LargeValues {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            transfers: Transfers::new(view, storage, &loans),
            uploads: {
                let storage = storage.clone();
                Uploads::new(storage.limits.value, move |key, entry| {
                    storage.check_replicated_write(key, entry)
                })
            },
            loans,
        })
    }

    /// Returns true if a flat value of this length should become large now. The large form of a collection takes more
    /// memory, and a full node must still let its clients remove items.
    pub fn should_convert(&self, length: usize) -> bool {
        length >= sizes().large_value && self.storage.full_memory().is_none()
    }

    /// Returns the form in which a primary should write a stored value again, so that the next write need not send it.
    pub fn for_rewrite(&self, key: &[u8], value: Value) -> Value {
        if !self.should_convert(value.len()) {
            return value;
        }
        let Some(large) = to_large(key, &value, self.view.max_stored()) else {
            return value;
        };
        self.storage.catalog.add_contents_of(&large);
        large.until(value.expires_at())
    }

    /// Prepares a new value for its way to the primary. Its content can be found for as long as the result exists.
    pub fn offer(&self, value: Value) -> Value {
        let Some(attachment) = value.attachment() else {
            return value;
        };
        self.storage.catalog.add_contents_of(&value);
        // This node passes on the pieces of a base that it has only read.
        attachment
            .base
            .iter()
            .for_each(|base| self.storage.catalog.add(base));
        let attachment = Attachment {
            holder: Some(self.view.node.location().clone()),
            ..attachment.clone()
        };
        value.with_attachment(attachment)
    }

    /// Returns `value` with the whole contents of all its links, ready for the table and the disk. Missing contents are
    /// copied in the background from `holder`, or else from any holder that the value names. The call waits for short
    /// ones until the deadline.
    pub fn complete(
        &self,
        key: Key<'_>,
        value: &Value,
        holder: Option<&Location>,
        deadline: Instant,
    ) -> Result<Value, Missing> {
        let given = value.attachment().cloned().unwrap_or_default();
        let obtain = |link: Link| {
            let attached = given
                .content(&link)
                .or(given.base.as_ref().filter(|it| it.link == link));
            if let Some(content) = attached
                .filter(|it| it.is_whole())
                .cloned()
                .or_else(|| self.storage.catalog.find_whole(&link))
            {
                return Ok(content);
            }
            // A content that this node has only opened knows where its pieces are.
            let remote = attached.filter(|it| it.is_unchanged_remote()).cloned();
            let remote =
                remote.or_else(|| Some(self.remote(key, link, holder.or(given.holder.as_ref())?)));
            self.transfers
                .copy(key, remote.ok_or(Missing::Unavailable)?, deadline)
        };
        let mut whole = Attachment::default();
        for link in links_in(value) {
            let mut content = None;
            if let Some(patch) = given.patch.as_ref().filter(|patch| patch.result == link) {
                content = self.storage.catalog.find_whole(&link);
                // The disk needs the base even if the result is known, but can do without it.
                let base = match patch.base {
                    Some(base) if content.is_some() => self.storage.catalog.find_whole(&base),
                    base => base.map(obtain).transpose()?,
                };
                if content.is_none() {
                    match self.transfers.patch(key, base.clone(), patch, deadline) {
                        Ok(patched) => content = Some(patched),
                        Err(Missing::OnItsWay) => return Err(Missing::OnItsWay),
                        Err(Missing::Unavailable) => warn!(
                            "a patch of {key} does not fit its base, so the whole value is copied"
                        ),
                    }
                }
                if content.is_some() {
                    (whole.patch, whole.base) = (Some(patch.clone()), base);
                }
            }
            let content = content.map_or_else(|| obtain(link), Ok)?;
            self.storage.catalog.add(&content);
            match &whole.patch {
                Some(patch)
                    if patch.result == link && (patch.base.is_none() || whole.base.is_some()) =>
                {
                    whole
                        .base
                        .iter()
                        .try_for_each(|base| self.transfers.save(key, base))?
                }
                _ => self.transfers.save(key, &content)?,
            }
            whole.contents.push(content);
        }
        Ok(value.clone().with_attachment(whole))
    }

    /// Works like [`complete`](LargeValues::complete) for any entry. It leaves the entry as it is if that fails.
    #[inline]
    pub fn complete_entry(
        &self,
        key: Key<'_>,
        entry: &mut Entry,
        holder: Option<&Location>,
        deadline: Instant,
    ) -> Result<(), Missing> {
        if has_links(entry)
            && let Some(value) = &mut entry.value
        {
            *value = self.complete(key, value, holder, deadline)?;
        }
        Ok(())
    }

    /// Keeps the contents of a value for a caller who gets its links.
    pub fn lend(&self, key: &[u8], value: &Value, term: Term) {
        for content in value.attachment().into_iter().flat_map(|it| &it.contents) {
            self.storage.catalog.add(content);
            self.loans.keep(key, content, term);
        }
    }

    /// Lends the contents of an entry that answers another node's read.
    pub fn for_peer(&self, key: &[u8], entry: Entry) -> Entry {
        if let Some(value) = &entry.value {
            self.lend(key, value, Term::Read);
        }
        entry
    }

    /// Attaches contents to the links in an entry that `holder` has returned. Never blocks.
    pub fn open(&self, key: &[u8], entry: &mut Entry, holder: &Location) {
        if !has_links(entry) {
            return;
        }
        let content = |link| {
            let own = self.storage.catalog.find_whole(&link);
            own.unwrap_or_else(|| self.remote(Key::new(key), link, holder))
        };
        entry.value = entry.value.take().map(|value| {
            let attachment = Attachment {
                contents: links_in(&value).map(content).collect(),
                ..Attachment::default()
            };
            value.with_attachment(attachment)
        });
    }

    fn remote(&self, key: Key<'_>, link: Link, holder: &Location) -> Arc<Content> {
        let source = RemoteContent::new(&self.peers, holder, key.bytes, link.id);
        Arc::new(Content::remote(link, Arc::new(source)))
    }

    /// Returns a content that a caller is reading, and keeps it for a further term.
    ///
    /// # Errors
    /// Fails if this node does not have that version any more.
    pub fn borrow(&self, key: &[u8], id: &[u8], term: Term) -> Result<Arc<Content>, StoreError> {
        let content = ContentId::try_from(id)
            .ok()
            .and_then(|id| self.storage.catalog.find(&id))
            .filter(|content| !content.is_lost());
        let content = content.ok_or_else(|| {
            RefusalKind::Unavailable
                .because("this node does not have that version of the value any more")
        })?;
        self.loans.keep(key, &content, term);
        Ok(content)
    }

    /// Returns a sentence for each of the largest collections that are near their limit and have this primary.
    pub fn warnings(&self) -> Vec<String> {
        let (routing, max) = (self.view.routing(), self.storage.max_collection());
        size_warnings(&self.storage.table, max, |key| {
            routing.primary(key) == Some(routing.me())
        })
    }

    /// Frees what is not needed any more, and then works on the disk or sleeps until `pause` has passed.
    pub fn tidy(&self, pause: Duration) {
        let (until, archive) = (Instant::now() + pause, self.storage.archive());
        self.uploads.drop_idle();
        if self.storage.catalog.is_used() {
            self.loans.drop_expired();
            self.transfers.forget_failures();
            self.storage.catalog.forget_unused();
            Block::free_unused();
        }
        if let Some(archive) = archive {
            archive.forget_unused();
            while archive.work(self.storage.disk())
                && Instant::now() < until
                && !self.view.is_stopped()
            {}
        }
        self.view
            .rest(until.saturating_duration_since(Instant::now()));
    }
}
