//! `Users`: follows the file of users, and keeps the accounts up to date.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{info, warn};
use ring::digest::{SHA256, digest};

use super::account::Account;
use super::entry::{self, Entry};
use super::password::{Guess, Verdict};
use super::right::shown;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::base::watched_file::{WatchedFile, unusable};
use crate::sys::{ArcSwap, Instant, Mutex};

/// How often the file is read. A change takes effect when two reads in a row agree, because a half-written file is
/// often valid, and would disconnect the users in its second half.
const CHECK_INTERVAL: Duration = Duration::from_millis(800);

pub(crate) struct Users {
    current: ArcSwap<Version>,
    /// Why the file on disk cannot be used. The lock is held only to copy or replace the text.
    failure: Mutex<Option<String>>,
}

/// The accounts of one version of the file.
struct Version {
    file: WatchedFile,
    digest: String,
    accounts: BTreeMap<Vec<u8>, Arc<Account>>,
    /// Has the connections of all other names. The next version revokes it, so that a new user's client reconnects.
    strangers: Arc<Account>,
    /// When a user last lost a right.
    revoked_at: Option<Instant>,
}

impl Users {
    /// Reads the file.
    ///
    /// # Errors
    /// [`Error::Usage`] if it cannot be read or has a mistake.
    pub fn load(path: &Path) -> Result<Users, Error> {
        let version = Version::new(WatchedFile::read(path)?, &BTreeMap::new())?;
        info!("loaded {}", version.summary());
        Ok(Users {
            current: ArcSwap::from_pointee(version),
            failure: Mutex::new(None),
        })
    }

    /// Keeps applying the changes of the file until `shutdown` is requested.
    pub fn follow_file(&self, shutdown: &Shutdown) {
        let mut previous = None;
        while !shutdown.wait_for(CHECK_INTERVAL) {
            let read = self
                .current
                .load_full()
                .file
                .read_again()
                .map_err(|e| e.to_string());
            if previous.as_ref() != Some(&read) {
                previous = Some(read);
                continue;
            }
            let applied = read.and_then(|file| self.apply(file).map_err(|e| e.to_string()));
            let failure = applied
                .err()
                .map(|why| format!("the previous users stay in force, because {why}"));
            if failure != self.failure()
                && let Some(warning) = &failure
            {
                warn!("{warning}");
            }
            *self.failure.lock() = failure;
        }
    }

    fn apply(&self, file: WatchedFile) -> Result<(), Error> {
        let old = self.current.load_full();
        if file == old.file {
            return Ok(());
        }
        let mut new = Version::new(file, &old.accounts)?;
        let mut revoked = old.accounts.clone();
        revoked.retain(|name, account| {
            !new.accounts
                .get(name)
                .is_some_and(|kept| Arc::ptr_eq(kept, account))
        });
        new.revoked_at = if revoked.is_empty() {
            old.revoked_at
        } else {
            Some(Instant::now())
        };
        let summary = new.summary();
        self.current.store(Arc::new(new));
        old.strangers.revoke();
        for (name, account) in revoked {
            account.revoke();
            info!(
                "the user {} has lost a right or a password, and with it any open connections",
                shown(&name)
            );
        }
        info!("reloaded {summary}");
        Ok(())
    }

    /// Returns the account of a user, or an account without rights if there is no such user.
    pub(super) fn account(&self, name: &[u8]) -> Arc<Account> {
        let current = self.current.load();
        current
            .accounts
            .get(name)
            .unwrap_or(&current.strangers)
            .clone()
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.current.load().accounts.contains_key(name)
    }

    /// Judges a guess without the slow hash.
    pub fn judge(&self, guess: Guess<'_>) -> Verdict {
        self.account(guess.user).entry.load().judge(guess.password)
    }

    /// Computes the slow hashes, after which [`judge`](Users::judge) recognizes the guess if it is right.
    pub fn learn(&self, guess: Guess<'_>) {
        for hash in &self.account(guess.user).entry.load_full().passwords {
            hash.learn(guess.password);
        }
    }

    /// Returns true if a request that is denied now may have been allowed at `time`.
    pub fn has_revoked_since(&self, time: Instant) -> bool {
        self.current.load().revoked_at >= Some(time)
    }

    /// Returns the beginning of what `sha256sum` prints for the file that is in force.
    pub fn digest(&self) -> String {
        self.current.load().digest.clone()
    }

    /// Returns the warning that the file on disk cannot be used, if that is so.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Records that a node's certificate has this name. The rights of a user with that name would be an illusion.
    pub(super) fn note_node(&self, name: &[u8]) {
        if self.contains(name) && !self.account(name).has_node_certificate.swap(true, Relaxed) {
            warn!("{}", unrestricted_warning(name));
        }
    }

    /// Returns a sentence for each problem that an operator has to fix.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.failure());
        for (name, account) in &self.current.load_full().accounts {
            if account.has_node_certificate.load(Relaxed) {
                warnings.push(unrestricted_warning(name));
            }
        }
        warnings
    }
}

impl Version {
    /// Parses the file. The users who have lost nothing keep their `earlier` accounts, which get the new entries.
    fn new(file: WatchedFile, earlier: &BTreeMap<Vec<u8>, Arc<Account>>) -> Result<Version, Error> {
        let mut accounts = BTreeMap::new();
        for (name, entry) in entry::parse(&file.contents).map_err(|why| unusable(&file, why))? {
            let account = match earlier.get(&name) {
                Some(account) => successor(account, entry),
                None => Account::new(entry),
            };
            accounts.insert(name, account);
        }
        let digest = digest(&SHA256, &file.contents);
        Ok(Version {
            digest: digest.as_ref()[..6]
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
            file,
            accounts,
            strangers: Account::new(Entry::default()),
            revoked_at: None,
        })
    }

    fn summary(&self) -> String {
        format!(
            "{} from {} ({})",
            counted(self.accounts.len(), "user"),
            self.file,
            self.digest
        )
    }
}

/// Returns the account that has a user's new entry.
fn successor(account: &Arc<Account>, mut entry: Entry) -> Arc<Account> {
    let before = account.entry.load_full();
    // What has been learned about a password stays valid.
    for hash in &mut entry.passwords {
        if let Some(known) = before.passwords.iter().find(|known| *known == hash) {
            *hash = known.clone();
        }
    }
    if !entry.includes(&before) {
        return Account::new(entry);
    }
    account.entry.store(Arc::new(entry));
    account.clone()
}

fn unrestricted_warning(name: &[u8]) -> String {
    format!(
        "a certificate with the name of the user {} allows server authentication, so it has all rights of a node; a \
         user's certificate must allow only client authentication",
        shown(name)
    )
}
