//! `MemberTable` holds all member records of a node, one for each location.
//!
//! A merge keeps the larger of two records (see [`Member::supersedes`]), so tables that have merged the
//! same records in any order are equal. The digest is kept as a running sum, so a change costs two
//! hashes regardless of the table's size.

use std::collections::{BTreeMap, BTreeSet};

use super::member::Member;
use crate::base::location::Location;

/// The records of live members, and the tombstones of members that are down or have left.
#[derive(Debug, Clone, Default)]
pub struct MemberTable {
    records: BTreeMap<Location, Member>,
    /// The live members that are legacy nodes.
    legacy: BTreeSet<Location>,
    live: usize,
    digest: u64,
}

/// The result of merging a record into a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merge {
    /// The record was stored. The value is the record that it replaced, if any.
    Applied(Option<Member>),
    /// The table had the same record.
    Unchanged,
    /// The table has a larger record.
    Stale,
}

impl MemberTable {
    /// Stores `member` if it supersedes the record of its location.
    pub fn merge(&mut self, member: Member) -> Merge {
        match self.records.get(&member.location) {
            Some(known) if *known == member => Merge::Unchanged,
            Some(known) if !member.supersedes(known) => Merge::Stale,
            _ => Merge::Applied(self.insert(member)),
        }
    }

    /// Removes the record of a location.
    pub fn forget(&mut self, location: &Location) {
        if let Some(member) = self.records.remove(location) {
            self.uncount(&member);
        }
    }

    /// The record of a location.
    pub fn get(&self, location: &Location) -> Option<&Member> {
        self.records.get(location)
    }

    /// All records, sorted by location.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.records.values()
    }

    /// The number of members that are ALIVE or SUSPECT.
    pub fn live(&self) -> usize {
        self.live
    }

    /// The wrapping sum of all live records' digests. It does not depend on their order. Tombstones
    /// are not part of it, so nodes may drop them at different times.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The live members that are legacy nodes, sorted.
    pub fn legacy(&self) -> &BTreeSet<Location> {
        &self.legacy
    }

    /// Returns the number of live members that are not legacy nodes.
    pub fn ours(&self) -> usize {
        self.live - self.legacy.len()
    }

    /// The number of members that are DOWN or LEFT.
    pub fn tombstones(&self) -> usize {
        self.records.len() - self.live
    }

    /// Stores a record and returns the record that it replaces.
    fn insert(&mut self, member: Member) -> Option<Member> {
        if member.status.is_live() {
            self.live += 1;
            self.digest = self.digest.wrapping_add(member.digest());
        }
        let before = self.records.get(&member.location).cloned();
        if let Some(before) = &before {
            self.uncount(before);
        }
        if member.status.is_live() && member.is_legacy() {
            self.legacy.insert(member.location.clone());
        }
        self.records.insert(member.location.clone(), member);
        before
    }

    /// Subtracts a removed or replaced record from the counts and the digest.
    fn uncount(&mut self, member: &Member) {
        if member.status.is_live() {
            self.live -= 1;
            self.digest = self.digest.wrapping_sub(member.digest());
            self.legacy.remove(&member.location);
        }
    }
}
