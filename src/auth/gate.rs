//! `Gate`: turns a certificate or a password into a principal. All ports of a node share one gate.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use super::account::Login;
use super::password::{Guess, Verdict};
use super::principal::{Audit, Principal};
use super::right::shown;
use super::users::Users;

#[derive(Default)]
pub(crate) struct Gate {
    /// Set before any port is served, or never.
    pub users: OnceLock<Arc<Users>>,
    pub audit: Arc<Audit>,
}

/// What a verified certificate says about its holder.
#[derive(Clone)]
pub(crate) struct Certificate {
    /// The common name. It is empty unless there is exactly one, and no user has that name.
    pub name: String,
    pub purpose: Purpose,
}

/// What the extended key usage of a certificate allows, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Client,
    /// The extension is missing, which allows everything. Nodes of earlier releases may have such certificates. With
    /// users they count as a client's, so that an oversight does not give a user all rights.
    Unstated,
    Node,
}

impl Gate {
    /// Returns the principal of a connection with this certificate.
    pub fn admit(&self, certificate: &Certificate, login: &Login) -> Principal {
        let name = certificate.name.as_bytes();
        let account = match (self.users.get(), certificate.purpose) {
            (None, Purpose::Node | Purpose::Unstated) => return Principal::Unrestricted,
            (None, Purpose::Client) => None,
            (Some(users), Purpose::Node) => {
                users.note_node(name);
                return Principal::Unrestricted;
            }
            (Some(users), Purpose::Client | Purpose::Unstated) => Some(users.account(name)),
        };
        Principal::client(name, account, login, &self.audit)
    }

    /// Returns the principal of a connection if its password is [known](Users::learn) to be right.
    pub fn log_in(&self, guess: Guess<'_>, login: &Login) -> Option<Principal> {
        let account = self.users.get()?.account(guess.user);
        if account.entry.load().judge(guess.password) != Verdict::Right {
            return None;
        }
        Some(Principal::client(
            guess.user,
            Some(account),
            login,
            &self.audit,
        ))
    }

    /// Logs and counts a failed login.
    pub fn report_failed_login(&self, user: &[u8], login: &Login) {
        // An unknown name may be a password in the wrong place.
        let why = if self.users.get().is_some_and(|users| users.contains(user)) {
            format!("wrong password for the user \"{}\"", shown(user))
        } else {
            "there is no such user".into()
        };
        self.audit.failed_logins.fetch_add(1, Relaxed);
        self.audit
            .log
            .warn(format_args!("failed login from {}: {why}", login.peer));
    }
}
