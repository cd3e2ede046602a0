//! Finds the reasons why a store restricts its clients less than its operator expects.

use std::collections::BTreeMap;

use super::{NodeStatus, StoreStatus, printable};
use crate::status::table::list;

impl StoreStatus {
    /// Returns a sentence for each problem with the users, such as nodes whose files differ.
    pub fn access_warnings(&self) -> Vec<String> {
        let (mut legacy, mut open) = (Vec::new(), Vec::new());
        let mut by_warning: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let mut by_file: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in self
            .nodes
            .iter()
            .filter(|node| node.is_legacy || node.stats.is_some())
        {
            let name = node.location.name();
            match node.users_digest() {
                None => legacy.push(name),
                Some("") => open.push(name),
                Some(digest) => by_file.entry(digest).or_default().push(name),
            }
            let own = node
                .stats
                .iter()
                .flat_map(|stats| &stats.access_warnings)
                .flatten();
            for warning in own {
                by_warning.entry(warning).or_default().push(name);
            }
        }
        let mut warnings = Vec::from_iter(
            by_warning
                .iter()
                .map(|(warning, nodes)| format!("{}: {warning}", list(nodes))),
        );
        let has_tls = self
            .stats()
            .any(|stats| stats.certificate_expires_at > Some(0));
        if !legacy.is_empty() && (has_tls || !by_file.is_empty()) {
            warnings.push(format!(
                "every client has the rights of a node at {}, because legacy nodes enforce nothing; stop them",
                list(&legacy)
            ));
        }
        if !open.is_empty() && !by_file.is_empty() {
            warnings.push(format!(
                "every client can reach all keys at {}; start all nodes with --users",
                list(&open)
            ));
        }
        if by_file.len() > 1 {
            let files = by_file
                .iter()
                .map(|(digest, nodes)| format!("{digest} at {}", list(nodes)));
            warnings.push(format!(
                "the nodes have different files of users: {}",
                Vec::from_iter(files).join("; ")
            ));
        }
        warnings.iter().map(|warning| printable(warning)).collect()
    }
}

impl NodeStatus {
    /// Returns the digest of the node's file of users. It is empty without users, and None for a legacy node.
    pub(super) fn users_digest(&self) -> Option<&str> {
        self.stats.as_ref()?.users_digest.as_deref()
    }
}
