//! `Users`: follows the file of users, and keeps the accounts up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::{info, warn};
use ring::digest::{SHA256, digest};

use super::account::Account;
use super::entry::Entry;
use super::password::{Guess, Verdict};
use super::policy::{Certificate, Credential, Policy};
use super::right::shown;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::base::watched_file::{WatchedFile, unusable};
use crate::sys::{ArcSwap, Instant, Mutex};

/// How often the file is read. A change takes effect when two reads in a row agree, because a half-written file is
/// often valid, and would disconnect the users in its second half.
const CHECK_INTERVAL: Duration = Duration::from_millis(800);

/// The most addresses whose certificates are remembered.
const MAX_MEMBERS: usize = 10_000;

pub(crate) struct Users {
    current: ArcSwap<Version>,
    /// The accounts that connections use. The lock is held while an account gets its entry, so that no account misses
    /// a change.
    accounts: Mutex<BTreeMap<Credential, Weak<Account>>>,
    /// The certificates of this node and of the nodes that it has called. No other lock is taken under this lock.
    members: Mutex<BTreeMap<Location, Certificate>>,
    /// Why the file on disk is not fully in force. The lock is held only to copy or replace the text.
    failure: Mutex<Option<String>>,
    /// When a right was last taken away. The lock is held only to copy or replace the time.
    revoked_at: Mutex<Option<Instant>>,
}

/// One version of the file.
struct Version {
    file: WatchedFile,
    digest: String,
    policy: Policy,
}

impl Users {
    /// Reads the file.
    ///
    /// # Errors
    /// [`Error::Usage`] if it cannot be read or has a mistake.
    pub fn load(path: &Path) -> Result<Users, Error> {
        let version = Version::new(WatchedFile::read(path)?, &Policy::default())?;
        info!("loaded {}", version.summary());
        Ok(Users {
            current: ArcSwap::from_pointee(version),
            accounts: Mutex::default(),
            members: Mutex::default(),
            failure: Mutex::new(None),
            revoked_at: Mutex::new(None),
        })
    }

    /// Keeps applying the changes of the file until `shutdown` is requested. A member keeps its rights for as long as
    /// it `is_running`, so that a mistake in the file cannot split the cluster.
    pub fn follow_file(&self, shutdown: &Shutdown, is_running: impl Fn(&Location) -> bool) {
        let mut previous = None;
        while !shutdown.wait_for(CHECK_INTERVAL) {
            self.accounts
                .lock()
                .retain(|_, account| account.strong_count() > 0);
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
            let reloaded =
                read.and_then(|file| self.reload(file, &is_running).map_err(|e| e.to_string()));
            let failure = reloaded.unwrap_or_else(|why| {
                Some(format!("the previous users stay in force, because {why}"))
            });
            if failure != self.failure()
                && let Some(warning) = &failure
            {
                warn!("{warning}");
            }
            *self.failure.lock() = failure;
        }
    }

    /// Applies the file if anything has changed. Returns a warning if a member had to be spared.
    fn reload(
        &self,
        file: WatchedFile,
        is_running: impl Fn(&Location) -> bool,
    ) -> Result<Option<String>, Error> {
        let old = self.current.load_full();
        if file == old.file && old.policy.spared.is_empty() {
            return Ok(None);
        }
        let (mut new, mut warning) = (Version::new(file, &old.policy)?, None);
        let members = self.members.lock().clone();
        for (member, certificate) in members {
            let Err(why) = new.policy.check_member(&certificate) else {
                continue;
            };
            if is_running(&member) {
                new.policy.spared.insert(certificate);
                warning = Some(format!(
                    "{member} stays a member only until it stops: its certificate {why}"
                ));
            } else {
                self.members.lock().remove(&member);
            }
        }
        if new.file != old.file || new.policy.spared != old.policy.spared {
            self.replace(&old, Arc::new(new));
        }
        Ok(warning)
    }

    fn replace(&self, old: &Version, new: Arc<Version>) {
        if !new.policy.keeps_all_of(&old.policy) {
            *self.revoked_at.lock() = Some(Instant::now());
        }
        self.current.store(new.clone());
        // The accounts that need a slow hash come last, so that they delay no other change.
        let undecided = self.awaiting_hash(&new.policy);
        self.review(|credential| !undecided.contains(credential));
        for credential in undecided {
            self.learn(credential.guess().expect("only a password has a hash"));
            self.review(|other| *other == credential);
        }
        info!("reloaded {}", new.summary());
    }

    /// Returns the credentials that keep all their rights if their password matches a hash that has yet to be computed.
    fn awaiting_hash(&self, policy: &Policy) -> BTreeSet<Credential> {
        let mut accounts = self.accounts.lock().clone();
        accounts.retain(|credential, account| {
            credential
                .guess()
                .is_some_and(|guess| self.judge(guess) == Verdict::Unknown)
                && account
                    .upgrade()
                    .is_some_and(|account| policy.keeps(&account.entry.load()))
        });
        accounts.into_keys().collect()
    }

    /// Gives the selected accounts their present entries, and revokes the accounts that would lose a right.
    fn review(&self, is_selected: impl Fn(&Credential) -> bool) {
        let mut revoked = Vec::new();
        self.accounts.lock().retain(|credential, account| {
            if is_selected(credential)
                && let Some(account) = account.upgrade()
            {
                let entry = self.entry_for(credential);
                if !entry.includes(&account.entry.load()) {
                    revoked.push(account);
                    return false;
                }
                account.entry.store(entry);
            }
            true
        });
        for account in revoked {
            *self.revoked_at.lock() = Some(Instant::now());
            account.revoke();
            let name = shown(&account.entry.load().name);
            info!("closed the connections of \"{name}\" that have lost a right or their password");
        }
    }

    fn entry_for(&self, credential: &Credential) -> Arc<Entry> {
        let is_member = |certificate: &Certificate| {
            self.members
                .lock()
                .values()
                .any(|known| known == certificate)
        };
        self.current
            .load_full()
            .policy
            .entry_for(credential, is_member)
    }

    /// Returns the account of a credential. It has no rights if the credential belongs to nobody.
    pub(super) fn account(&self, credential: Credential) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(&credential).and_then(Weak::upgrade) {
            return account;
        }
        let account = Account::new(self.entry_for(&credential));
        accounts.insert(credential, Arc::downgrade(&account));
        account
    }

    /// Records the certificate with which `member` serves.
    ///
    /// # Errors
    /// Fails if this node would deny the member's calls. The error can follow "the certificate".
    pub fn accept_member(
        &self,
        member: &Location,
        certificate: &Certificate,
    ) -> Result<(), String> {
        self.current.load().policy.check_member(certificate)?;
        let mut members = self.members.lock();
        if members.len() >= MAX_MEMBERS {
            members.pop_first();
        }
        let before = members.insert(member.clone(), certificate.clone());
        drop(members);
        if before.as_ref() != Some(certificate) {
            self.review(|credential| matches!(credential, Credential::Certificate(held) if held == certificate));
        }
        Ok(())
    }

    pub fn names_nodes(&self) -> bool {
        self.current.load().policy.names_nodes
    }

    pub(super) fn entry(&self, name: &[u8]) -> Option<Arc<Entry>> {
        self.current.load().policy.entry(name).cloned()
    }

    /// Judges a guess without the slow hash.
    pub fn judge(&self, guess: Guess<'_>) -> Verdict {
        self.entry(guess.user)
            .map_or(Verdict::Wrong, |entry| entry.judge(guess.password))
    }

    /// Computes the slow hashes, after which [`judge`](Users::judge) recognizes the guess if it is right.
    pub fn learn(&self, guess: Guess<'_>) {
        for hash in self
            .entry(guess.user)
            .iter()
            .flat_map(|entry| &entry.passwords)
        {
            hash.learn(guess.password);
        }
    }

    /// Returns true if a request that is denied now may have been allowed at `time`.
    pub fn has_revoked_since(&self, time: Instant) -> bool {
        *self.revoked_at.lock() >= Some(time)
    }

    /// Returns the beginning of what `sha256sum` prints for the file that is in force.
    pub fn digest(&self) -> String {
        self.current.load().digest.clone()
    }

    /// Returns the warning that the file on disk is not fully in force, if that is so.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}

impl Version {
    fn new(file: WatchedFile, earlier: &Policy) -> Result<Version, Error> {
        let policy = Policy::parse(&file.contents, earlier).map_err(|why| unusable(&file, why))?;
        let digest = digest(&SHA256, &file.contents);
        Ok(Version {
            digest: hex::encode(&digest.as_ref()[..6]),
            file,
            policy,
        })
    }

    fn summary(&self) -> String {
        format!(
            "{} from {} ({})",
            counted(self.policy.users(), "user"),
            self.file,
            self.digest
        )
    }
}
