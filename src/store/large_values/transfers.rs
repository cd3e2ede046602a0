//! `Transfers`: does the slow work on contents, on threads that no request waits for. It copies them from other nodes,
//! saves them on disk, and applies the patches that remove much.
//!
//! Whoever needs a content asks again until it is there. A finished content is kept for them as a loan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::loans::{Loans, Term};
use crate::protocol::large::{Assembly, Content, ContentId, Damaged, Patch, sizes};
use crate::protocol::placement::{Key, KeyBytes};
use crate::store::cluster::view::View;
use crate::store::storage::Storage;
use crate::sys::{Condvar, Instant, Mutex, thread, wait_while};

/// The most long and short contents that are on their way. Each takes a thread, and memory that no limit counts yet.
const MAX_LONG: usize = 2;
const MAX_SHORT: usize = 8;

/// How long a failure waits to be reported.
const FAILURE_LIFE: Duration = Duration::from_secs(1);

/// Why a content is not ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    /// It is being copied or saved, or waits for that.
    OnItsWay,
    /// Its holder has failed or has dropped it, or the disk has no room. A further request starts again.
    Unavailable,
}

enum State {
    Running { is_long: bool },
    Failed(Instant),
}

/// Shared between threads.
pub(super) struct Transfers {
    view: Arc<View>,
    storage: Arc<Storage>,
    loans: Arc<Loans>,
    /// The lock is held only to look up or change a state.
    states: Mutex<BTreeMap<ContentId, State>>,
    has_ended: Condvar,
}

impl Transfers {
    pub fn new(view: &Arc<View>, storage: &Arc<Storage>, loans: &Arc<Loans>) -> Arc<Transfers> {
        Arc::new(Transfers {
            view: view.clone(),
            storage: storage.clone(),
            loans: loans.clone(),
            states: Mutex::default(),
            has_ended: Condvar::new(),
        })
    }

    /// Starts to copy a remote content. Waits until the deadline if it is short.
    pub fn copy(
        self: &Arc<Self>,
        key: Key<'_>,
        remote: Arc<Content>,
        deadline: Instant,
    ) -> Result<Arc<Content>, Missing> {
        let (link, is_long) = (remote.link, remote.link.is_long());
        let deadline = if is_long { Instant::now() } else { deadline };
        self.run(key, (link.id, is_long), deadline, |own, key| {
            own.transfer(key, remote)
        })?;
        self.storage
            .catalog
            .find_whole(&link)
            .ok_or(Missing::OnItsWay)
    }

    /// Applies a patch to its whole base. If that is slow, the call waits only until the deadline.
    ///
    /// # Errors
    /// Fails with `Unavailable` if the patch does not fit.
    pub fn patch(
        self: &Arc<Self>,
        key: Key<'_>,
        base: Option<Arc<Content>>,
        patch: &Arc<Patch>,
        deadline: Instant,
    ) -> Result<Arc<Content>, Missing> {
        if !patch.is_slow() {
            let content = Content::patched(base.as_deref(), patch);
            return content.map(Arc::new).or(Err(Missing::Unavailable));
        }
        let (link, patch) = (patch.result, patch.clone());
        self.run(key, (link.id, false), deadline, move |own, key| {
            own.keep(key, &Arc::new(Content::patched(base.as_deref(), &patch)?));
            Ok(())
        })?;
        self.storage
            .catalog
            .find_whole(&link)
            .ok_or(Missing::OnItsWay)
    }

    /// Returns once a row for this whole content would be quick to write, and otherwise starts to save the content.
    pub fn save(self: &Arc<Self>, key: Key<'_>, content: &Arc<Content>) -> Result<(), Missing> {
        if !self.needs_saving(content) {
            return Ok(());
        }
        let content = content.clone();
        self.run(key, (content.link.id, true), Instant::now(), |own, key| {
            own.transfer(key, content)
        })
    }

    pub fn forget_failures(&self) {
        let is_old =
            |state: &State| matches!(state, State::Failed(at) if at.elapsed() > FAILURE_LIFE);
        self.states.lock().retain(|_, state| !is_old(state));
    }

    fn needs_saving(&self, content: &Content) -> bool {
        content.link.is_long()
            && self
                .storage
                .archive()
                .is_some_and(|it| !it.has(&content.link.id))
    }

    /// Starts the work on a content unless some is running, and waits for its end until the deadline.
    fn run(
        self: &Arc<Self>,
        key: Key<'_>,
        (id, is_long): (ContentId, bool),
        deadline: Instant,
        work: impl FnOnce(&Transfers, &[u8]) -> Result<(), Damaged> + Send + 'static,
    ) -> Result<(), Missing> {
        let mut states = self.states.lock();
        if !states.contains_key(&id) {
            let is_alike = |state: &&State| matches!(state, State::Running { is_long: own } if *own == is_long);
            if states.values().filter(is_alike).count()
                >= if is_long { MAX_LONG } else { MAX_SHORT }
            {
                return Err(Missing::OnItsWay);
            }
            states.insert(id, State::Running { is_long });
            drop(states);
            let (transfers, key) = (self.clone(), KeyBytes::from(key.bytes));
            let transfer = move || transfers.end(id, work(&transfers, &key));
            if thread::Builder::new()
                .name("large value".into())
                .spawn(transfer)
                .is_err()
            {
                self.end(id, Err(Damaged));
            }
            states = self.states.lock();
        }
        let is_running =
            |states: &mut BTreeMap<_, _>| matches!(states.get(&id), Some(State::Running { .. }));
        wait_while(&self.has_ended, &mut states, deadline, is_running);
        match states.get(&id) {
            None => Ok(()),
            Some(State::Running { .. }) => Err(Missing::OnItsWay),
            Some(State::Failed(_)) => {
                states.remove(&id);
                Err(Missing::Unavailable)
            }
        }
    }

    fn transfer(&self, key: &[u8], mut content: Arc<Content>) -> Result<(), Damaged> {
        // A transfer may have ended since the caller looked.
        if let Some(whole) = self.storage.catalog.find_whole(&content.link) {
            content = whole;
        }
        if !content.is_whole() {
            debug!("copying the large value of {}", Key::new(key));
            let max_bytes = sizes().brief_work().min(self.view.max_stored());
            let mut assembly = Assembly::new(content.link);
            while let Some(first) = assembly.next() {
                assembly.add(&content.piece(first, max_bytes)?)?;
            }
            content = Arc::new(assembly.finish()?);
        }
        self.keep(key, &content);
        if let Some(archive) = self.storage.archive()
            && self.needs_saving(&content)
        {
            if !archive.save(&content, self.storage.disk()) {
                return Err(Damaged);
            }
            self.keep(key, &content);
        }
        Ok(())
    }

    fn keep(&self, key: &[u8], content: &Arc<Content>) {
        self.loans.keep(key, content, Term::Copy);
        self.storage.catalog.add(content);
    }

    fn end(&self, id: ContentId, result: Result<(), Damaged>) {
        let mut states = self.states.lock();
        match result {
            Ok(()) => states.remove(&id),
            Err(Damaged) => states.insert(id, State::Failed(Instant::now())),
        };
        self.has_ended.notify_all();
    }
}
