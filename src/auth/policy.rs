//! `Policy`: decides which rights a certificate or a password has under one version of the file of users.
//!
//! Most CAs issue the same kind of certificate to servers and clients, so the file should name the nodes. If it names
//! none, a certificate that allows server authentication is a node's, unless it has the name of a user and is not known
//! to belong to a member. Removing a line must not give anybody all rights, so a running node remembers the removed
//! users, and whether the file has ever named a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::{self, Entry};
use super::password::{Guess, Verdict};
use super::right::{Right, shown};

/// The most names of removed users that are remembered.
const MAX_REMOVED: usize = 100_000;

/// What a verified certificate says about its holder.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Certificate {
    /// These names are looked up in the file of users, in this order.
    pub names: Vec<String>,
    pub purpose: Purpose,
}

/// What the extended key usage of a certificate allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Client,
    /// The extension is missing, which allows everything. With users, such a certificate is a node's only if the file
    /// says so, because an oversight must not give a client all rights.
    Unstated,
    Server,
}

/// What a connection has authenticated with. It has no `Debug`, so that it cannot end up in a log.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Credential {
    Certificate(Certificate),
    /// Only the password itself can show that a new hash in the file differs just in its salt.
    Password {
        user: Vec<u8>,
        password: Vec<u8>,
    },
}

#[derive(Default)]
pub(super) struct Policy {
    entries: BTreeMap<Vec<u8>, Arc<Entry>>,
    /// The names that only earlier versions of the file had.
    removed: BTreeSet<Vec<u8>>,
    /// True if this version or an earlier one has named a node.
    pub names_nodes: bool,
    /// The certificates of running members, which stay nodes although the file denies them.
    pub spared: BTreeSet<Certificate>,
}

impl Certificate {
    /// Returns the first name, or nothing if there is none.
    pub(super) fn name(&self) -> &[u8] {
        self.names.first().map_or(b"", String::as_bytes)
    }

    /// Checks that a node without users could run with this certificate. The error can follow "the certificate".
    pub fn check_can_serve(&self) -> Result<(), String> {
        if self.purpose == Purpose::Client {
            let why = "is a client certificate: a node needs a certificate that also allows server authentication";
            return Err(why.into());
        }
        Ok(())
    }
}

impl Credential {
    pub fn guess(&self) -> Option<Guess<'_>> {
        match self {
            Credential::Certificate(_) => None,
            Credential::Password { user, password } => Some(Guess { user, password }),
        }
    }
}

impl Policy {
    /// Parses the file, and keeps what the `earlier` policy has learned about the hashes that are still there.
    pub fn parse(contents: &[u8], earlier: &Policy) -> Result<Policy, String> {
        let mut policy = Policy::default();
        for (name, mut entry) in entry::parse(contents)? {
            let known = earlier
                .entry(&name)
                .map_or(&[][..], |before| &before.passwords);
            for hash in &mut entry.passwords {
                if let Some(same) = known.iter().find(|known| *known == hash) {
                    *hash = same.clone();
                }
            }
            policy.entries.insert(name, Arc::new(entry));
        }
        policy.names_nodes =
            earlier.names_nodes || policy.entries.values().any(|entry| entry.is_node());
        let former = earlier.entries.keys().chain(&earlier.removed);
        policy.removed = former
            .filter(|name| policy.entry(name).is_none())
            .take(MAX_REMOVED)
            .cloned()
            .collect();
        Ok(policy)
    }

    pub fn users(&self) -> usize {
        self.entries
            .values()
            .filter(|entry| !entry.is_node())
            .count()
    }

    pub fn entry(&self, name: &[u8]) -> Option<&Arc<Entry>> {
        self.entries.get(name)
    }

    /// Returns true if the user of an earlier `entry` has lost no right.
    pub fn keeps(&self, entry: &Entry) -> bool {
        self.entry(&entry.name)
            .is_some_and(|own| own.includes(entry))
    }

    pub fn keeps_all_of(&self, earlier: &Policy) -> bool {
        earlier.entries.values().all(|entry| self.keeps(entry))
    }

    /// Returns the rights of a credential. A password must be known to be right.
    pub fn entry_for(
        &self,
        credential: &Credential,
        is_member: impl FnOnce(&Certificate) -> bool,
    ) -> Arc<Entry> {
        match credential {
            Credential::Certificate(certificate) => self.entry_of_holder(certificate, is_member),
            Credential::Password { user, password } => match self.entry(user) {
                Some(entry) if entry.judge(password) == Verdict::Right => entry.clone(),
                _ => Entry::with(&[Right::Anyone], user),
            },
        }
    }

    fn entry_of_holder(
        &self,
        certificate: &Certificate,
        is_member: impl FnOnce(&Certificate) -> bool,
    ) -> Arc<Entry> {
        let listed = certificate
            .names
            .iter()
            .find_map(|name| self.entry(name.as_bytes()));
        let has_users_name = listed.is_some()
            || certificate
                .names
                .iter()
                .any(|name| self.removed.contains(name.as_bytes()));
        let is_node_by_usage = !self.names_nodes
            && certificate.purpose == Purpose::Server
            && (!has_users_name || is_member(certificate));
        if is_node_by_usage || self.spared.contains(certificate) {
            return Entry::with(&[Right::Node], certificate.name());
        }
        match listed {
            Some(entry) if entry.is_node() && certificate.purpose == Purpose::Client => {
                Entry::with(&[Right::User], &entry.name)
            }
            Some(entry) => entry.clone(),
            None => Entry::with(&[Right::Anyone], certificate.name()),
        }
    }

    /// Checks that a member with this certificate has the rights of a node. The error can follow "the certificate".
    pub fn check_member(&self, certificate: &Certificate) -> Result<(), String> {
        certificate.check_can_serve()?;
        let entry = self.entry_of_holder(certificate, |_| true);
        if entry.is_node() {
            return Ok(());
        }
        let line = format!("\"{} node\"", shown(&entry.name));
        let why = if entry.name.is_empty() {
            "it has no name that the file of users could list: reissue it with one common name (CN)"
                .into()
        } else if !self.names_nodes {
            format!(
                "it has no extended key usage: name every node in the file of users, with a line such as {line}"
            )
        } else {
            format!("the file of users lacks the line {line}")
        };
        Err(format!("is not a node's, because {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::Purpose::{Client, Server, Unstated};
    use super::*;

    #[test]
    fn a_certificate_is_a_nodes_only_in_the_documented_cases() {
        let (unnamed, named) = ("shop monitor", "shop monitor\nstore node");
        // An arrow separates the versions of a file.
        for (file, names, purpose, is_member, expected) in [
            (unnamed, "store", Server, false, Right::Node),
            (unnamed, "store", Unstated, true, Right::Anyone),
            (unnamed, "shop", Server, false, Right::Monitor),
            (unnamed, "shop", Server, true, Right::Node),
            (unnamed, "shop", Client, true, Right::Monitor),
            ("shop -> a -> b", "shop", Server, false, Right::Anyone),
            ("store node -> a", "other", Server, false, Right::Anyone),
            (named, "store", Server, false, Right::Node),
            (named, "other store", Unstated, false, Right::Node),
            (named, "store", Client, false, Right::User),
            (named, "shop store", Server, true, Right::Monitor),
            (named, "other", Server, true, Right::Anyone),
        ] {
            let policy = file
                .split(" -> ")
                .fold(Policy::default(), |earlier, version| {
                    Policy::parse(version.as_bytes(), &earlier).unwrap()
                });
            let certificate = Certificate {
                names: names.split(' ').map(Into::into).collect(),
                purpose,
            };
            let entry = policy.entry_of_holder(&certificate, |_| is_member);
            let rights = [Right::Node, Right::Monitor, Right::User, Right::Anyone];
            assert_eq!(
                rights.into_iter().find(|right| entry.allows(*right)),
                Some(expected),
                "{names} in {file:?}"
            );
        }
    }
}
