//! `Gate`: turns a certificate or a password into a principal. All ports of a node share one gate.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use super::account::Login;
use super::audit::Audit;
use super::password::{Guess, Verdict};
use super::policy::{Certificate, Credential, Purpose};
use super::principal::Principal;
use super::right::{Right, shown};
use super::trust::Trust;
use super::users::Users;
use crate::base::refusal::StoreError;

#[derive(Default)]
pub(crate) struct Gate {
    /// Set before any port is served, or never.
    pub users: OnceLock<Arc<Users>>,
    pub trust: Trust,
    pub audit: Arc<Audit>,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gate")
    }
}

impl Gate {
    /// Returns the principal of a connection with this certificate.
    pub fn admit(&self, certificate: &Certificate, login: &Login) -> Principal {
        let account = match self.users.get() {
            Some(users) => Some(users.account(Credential::Certificate(certificate.clone()))),
            None if certificate.purpose == Purpose::Client => None,
            None => return Principal::Unrestricted,
        };
        Principal::new(certificate.name(), account, login, &self.audit)
    }

    /// Returns the principal of a connection if its password is [known](Users::learn) to be right.
    pub fn log_in(&self, guess: Guess<'_>, login: &Login) -> Option<Principal> {
        let users = self.users.get()?;
        if users.judge(guess) != Verdict::Right {
            return None;
        }
        let account = users.account(Credential::Password {
            user: guess.user.to_vec(),
            password: guess.password.to_vec(),
        });
        let principal = Principal::new(guess.user, Some(account), login, &self.audit);
        // The file may have changed since the password was judged.
        Some(principal).filter(|principal| principal.has(Right::User))
    }

    /// Logs and counts that `operation` was denied to a caller without a certificate, and returns the refusal.
    pub fn deny_anonymous(&self, operation: &str, login: &Login) -> StoreError {
        let why = format_args!("{operation} needs a client certificate");
        self.audit.deny(why, login)
    }

    /// Logs and counts that `host` was turned away from this `port`, and returns the refusal.
    pub fn deny_stranger(&self, host: IpAddr, port: &str) -> StoreError {
        let host = host.to_canonical();
        self.audit.turn_away(format!(
            "the node does not trust {host} at its {port} port; start the node with --trust {host} or with a whole \
             network (also in THRIFTY_TRUST), or use TLS"
        ))
    }

    /// Logs and counts a failed login.
    pub fn report_failed_login(&self, user: &[u8], login: &Login) {
        // An unknown name may be a password in the wrong place.
        let why = if self
            .users
            .get()
            .is_some_and(|users| users.entry(user).is_some())
        {
            format!("wrong password for the user \"{}\"", shown(user))
        } else {
            "there is no such user".into()
        };
        self.audit.fail_login(why, login);
    }
}
