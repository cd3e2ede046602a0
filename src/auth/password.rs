//! `PasswordHash`: what a node knows about a user's password.
//!
//! The file has an Argon2 hash, which is slow on purpose. Many applications log in for every request, so a node
//! computes that hash only once for each password that it is sent, and no more after it has seen the right one.

use std::collections::VecDeque;
use std::sync::{LazyLock, OnceLock};

use argon2::password_hash::{Error as HashError, PasswordHasher, PasswordVerifier, phc};
use argon2::{Algorithm, Argon2, Params, Version};
use ring::hmac;

use crate::sys::{Mutex, random_bits};

/// The longest password, in bytes. A client that has not authenticated may only send small requests.
pub(crate) const MAX_PASSWORD: usize = 4096;

/// The most memory that a hash may ask for, in KiB, and the most passes over that memory.
const MAX_MEMORY: u32 = 128 * 1024;
const MAX_PASSES: u32 = 16;

/// How many wrong passwords are remembered for one hash.
const MAX_WRONG: usize = 256;

static FINGERPRINT_KEY: LazyLock<hmac::Key> =
    LazyLock::new(|| hmac::Key::new(hmac::HMAC_SHA256, &random_bits().to_be_bytes()));

/// Returns the hash of a password for the file of users, with a random salt.
pub(crate) fn hash_password(password: &[u8]) -> String {
    let hash = Argon2::default().hash_password_with_salt(password, &random_bits().to_be_bytes());
    hash.expect("the parameters are valid").to_string()
}

/// A name and a password that a client has sent. It has no `Debug`, so that it cannot end up in a log.
#[derive(Clone, Copy)]
pub(crate) struct Guess<'a> {
    pub user: &'a [u8],
    pub password: &'a [u8],
}

/// What can be said about a guess at once, from the worst case to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Wrong,
    /// Only the slow hash can tell.
    Unknown,
    Right,
}

/// A keyed digest of a password. The key exists only in this process's memory. The time that it takes to compare two
/// fingerprints therefore reveals nothing about their passwords.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub fn of(password: &[u8]) -> Fingerprint {
        let tag = hmac::sign(&FINGERPRINT_KEY, password);
        Fingerprint(tag.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

pub(super) struct PasswordHash {
    slow: phc::PasswordHash,
    /// The right password, once a client has sent it.
    right: OnceLock<Fingerprint>,
    /// The latest wrong passwords. Without them, a fleet of clients with one outdated password would keep the right
    /// password waiting for its hash. The lock is held only to search or extend the list.
    wrong: Mutex<VecDeque<Fingerprint>>,
}

impl PasswordHash {
    /// Parses a hash. The error does not repeat `text`, which may be a password that somebody forgot to hash.
    pub fn parse(text: &str) -> Result<PasswordHash, String> {
        let invalid = "password= needs an Argon2 hash; make one with storeserver --hash-password, and put it in \
                       single quotes if it passes through a shell";
        let slow = phc::PasswordHash::new(text).or(Err(invalid))?;
        let params = Params::try_from(&slow).or(Err(invalid))?;
        if Algorithm::new(slow.algorithm.as_str()).is_err()
            || slow
                .version
                .is_some_and(|version| Version::try_from(version).is_err())
            || slow.hash.is_none()
        {
            return Err(invalid.into());
        }
        if params.m_cost() > MAX_MEMORY || params.t_cost() > MAX_PASSES {
            return Err(format!(
                "a hash may have at most m={MAX_MEMORY} and t={MAX_PASSES}"
            ));
        }
        Ok(PasswordHash {
            slow,
            right: OnceLock::new(),
            wrong: Mutex::default(),
        })
    }

    pub fn judge(&self, password: &[u8]) -> Verdict {
        let fingerprint = Fingerprint::of(password);
        match self.right.get() {
            Some(right) if *right == fingerprint => Verdict::Right,
            None if !self.wrong.lock().contains(&fingerprint) => Verdict::Unknown,
            _ => Verdict::Wrong,
        }
    }

    /// Computes the slow hash if necessary, and remembers the result.
    pub fn learn(&self, password: &[u8]) {
        if self.judge(password) != Verdict::Unknown {
            return;
        }
        let fingerprint = Fingerprint::of(password);
        match Argon2::default().verify_password(password, &self.slow) {
            Ok(()) => _ = self.right.set(fingerprint),
            Err(HashError::PasswordInvalid) => {
                let mut wrong = self.wrong.lock();
                wrong.truncate(MAX_WRONG - 1);
                wrong.push_front(fingerprint);
            }
            // A lack of memory must not lock the right password out for good.
            Err(_) => (),
        }
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &PasswordHash) -> bool {
        self.slow == other.slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_password_needs_the_slow_hash_twice() {
        let hash = PasswordHash::parse(&hash_password(b"secret")).unwrap();
        hash.learn(b"wrong");
        assert_eq!(hash.judge(b"wrong"), Verdict::Wrong);
        assert_eq!(hash.judge(b"secret"), Verdict::Unknown);
        hash.learn(b"secret");
        assert_eq!(hash.judge(b"secret"), Verdict::Right);
        assert_eq!(hash.judge(b"other"), Verdict::Wrong);
    }
}
