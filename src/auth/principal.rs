//! `Principal`: the node or user at the other end of one connection.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use serde_bytes::Bytes;

use super::account::{Account, Login};
use super::audit::Audit;
use super::entry::Entry;
use super::right::{Right, shown};
use crate::base::encoding::{decode, encode};
use crate::base::refusal::StoreError;

/// Cloning is cheap.
#[derive(Clone)]
pub(crate) enum Principal {
    /// A node in a cluster without users, or anybody at a port that cannot tell its callers apart.
    Unrestricted,
    /// A node in a cluster with users. Nothing is checked, but its connection is closed if its account is revoked.
    Node {
        _login: Arc<Restricted>,
    },
    Client(Arc<Restricted>),
}

pub(crate) struct Restricted {
    name: Vec<u8>,
    /// The account, and its entry at the time of the login. None if the node has no users. The client may then do
    /// everything that is not reserved for nodes.
    account: Option<(Arc<Account>, Arc<Entry>)>,
    login: Arc<Login>,
    audit: Arc<Audit>,
}

/// The name, the address and the rights of a client. The rights are None if its node has no users.
type Warrant<'a> = (&'a Bytes, SocketAddr, Option<Vec<Right<'a>>>);

impl Principal {
    /// Returns what another node needs to act for this principal. It is empty if nothing has to be checked.
    pub fn warrant(&self) -> Vec<u8> {
        let Principal::Client(client) = self else {
            return Vec::new();
        };
        let entry = client
            .account
            .as_ref()
            .map(|(account, _)| account.entry.load());
        let warrant: Warrant<'_> = (
            Bytes::new(&client.name),
            client.login.peer,
            entry.as_ref().map(|it| it.rights()),
        );
        encode(&warrant)
    }

    /// Returns the principal for which a member has made a [`warrant`](Principal::warrant).
    pub fn from_warrant(warrant: &[u8], audit: &Arc<Audit>) -> Principal {
        if warrant.is_empty() {
            return Principal::Unrestricted;
        }
        let (name, peer, rights): Warrant<'_> =
            decode(warrant).expect("a member has encoded the warrant");
        let account = rights.map(|rights| Account::new(Entry::with(&rights, name)));
        Principal::new(
            name,
            account,
            &Login {
                closer: Weak::new(),
                peer,
            },
            audit,
        )
    }

    pub(super) fn new(
        name: &[u8],
        account: Option<Arc<Account>>,
        login: &Login,
        audit: &Arc<Audit>,
    ) -> Principal {
        let login = Arc::new(login.clone());
        let account = account.map(|account| {
            account.add(&login);
            let entry = account.entry.load_full();
            (account, entry)
        });
        let holder = Arc::new(Restricted {
            name: account
                .as_ref()
                .map_or(name, |(_, entry)| &entry.name)
                .to_vec(),
            account,
            login,
            audit: audit.clone(),
        });
        if holder.has(Right::Node) {
            Principal::Node { _login: holder }
        } else {
            Principal::Client(holder)
        }
    }

    /// Returns the name of the user, in a form without spaces or control characters.
    pub fn user(&self) -> Option<String> {
        match self {
            Principal::Client(client) if client.account.is_some() => Some(shown(&client.name)),
            _ => None,
        }
    }

    pub fn has(&self, right: Right<'_>) -> bool {
        match self {
            Principal::Unrestricted | Principal::Node { .. } => true,
            Principal::Client(client) => client.has(right),
        }
    }

    /// Checks a right that `operation` needs. Logs and counts a denial.
    pub fn check(&self, operation: &str, right: Right<'_>) -> Result<(), StoreError> {
        match self {
            Principal::Client(client) if !client.has(right) => Err(client.deny(operation, right)),
            _ => Ok(()),
        }
    }
}

impl Restricted {
    pub fn has(&self, right: Right<'_>) -> bool {
        match &self.account {
            Some((account, entry)) => account.allows(entry, right) || right == Right::Anyone,
            None => right != Right::Node,
        }
    }

    /// Logs and counts that the client lacks a right, and returns the refusal.
    #[cold]
    pub fn deny(&self, operation: &str, right: Right<'_>) -> StoreError {
        let name = shown(&self.name);
        let who = match &self.account {
            _ if name.is_empty() => "a certificate without exactly one common name (CN)".into(),
            None => format!("the client \"{name}\""),
            Some(_) if self.has(Right::User) => format!("the user \"{name}\""),
            Some(_) => format!("\"{name}\" is not in the file of users, and so"),
        };
        self.audit.show_denial(operation, name, &self.login);
        let why = format_args!("{who} lacks {right} (for {operation})");
        self.audit.deny(why, &self.login)
    }
}
