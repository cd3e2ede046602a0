//! `Account`: the current entry and the open connections of one certificate or password.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use super::entry::Entry;
use super::right::Right;
use crate::base::closer::Closer;
use crate::sys::{ArcSwap, Mutex};

/// An account only ever gains rights. If its holder loses one, the account is revoked and another takes its place.
pub(super) struct Account {
    pub entry: ArcSwap<Entry>,
    is_revoked: AtomicBool,
    /// None once the account is revoked. The lock is held only to add or take logins.
    logins: Mutex<Option<Vec<Weak<Login>>>>,
}

/// A connection, for as long as it acts as one user.
#[derive(Clone)]
pub(crate) struct Login {
    pub closer: Weak<Closer>,
    pub peer: SocketAddr,
}

impl Account {
    pub fn new(entry: Arc<Entry>) -> Arc<Account> {
        Arc::new(Account {
            entry: ArcSwap::new(entry),
            is_revoked: AtomicBool::new(false),
            logins: Mutex::new(Some(Vec::new())),
        })
    }

    /// Returns true if the account has a right. It tries one of its `earlier` entries first, because loading the
    /// current entry would take longer than the check.
    #[inline]
    pub fn allows(&self, earlier: &Entry, right: Right<'_>) -> bool {
        !self.is_revoked.load(SeqCst) && (earlier.allows(right) || self.entry.load().allows(right))
    }

    /// Makes sure that the connection is closed when the account is revoked.
    pub fn add(&self, login: &Arc<Login>) {
        let mut logins = self.logins.lock();
        let Some(logins) = &mut *logins else {
            return login.close();
        };
        if logins.len() == logins.capacity() {
            logins.retain(|login| login.strong_count() > 0);
            // This leaves enough room that the sweeps take constant time for each login.
            logins.reserve(logins.len());
        }
        logins.push(Arc::downgrade(login));
    }

    /// Closes all connections, and denies the requests that have already arrived on them.
    pub fn revoke(&self) {
        let logins = self.logins.lock().take().unwrap_or_default();
        // The connections go first, so that no client is denied a right that it keeps in the next account.
        for login in logins.iter().filter_map(Weak::upgrade) {
            login.close();
        }
        self.is_revoked.store(true, SeqCst);
    }
}

impl Login {
    fn close(&self) {
        if let Some(closer) = self.closer.upgrade() {
            closer.close();
        }
    }
}
