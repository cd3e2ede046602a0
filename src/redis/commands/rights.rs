//! `Rights`: lets a command say which rights it needs.

use crate::auth::{Action, Names, Restricted, Right};
use crate::redis::wire::glob;

/// Returns the first right that a user lacks for a command with these arguments.
pub(super) type Requirement = for<'a> fn(&Rights<'_>, &[&'a [u8]]) -> Option<Right<'a>>;

pub(super) const NO_RIGHT: Requirement = |_, _| None;
pub(super) const MONITOR: Requirement = |rights, _| rights.need(Right::Monitor);
pub(super) const ADMIN: Requirement = |rights, _| rights.need(Right::Admin);

/// Each method returns the first right that the user lacks.
pub(crate) struct Rights<'u> {
    pub user: &'u Restricted,
    /// What the command does with the keys of the selected database.
    pub on_keys: Action,
}

impl Rights<'_> {
    pub fn need<'a>(&self, right: Right<'a>) -> Option<Right<'a>> {
        if self.user.has(right) {
            None
        } else {
            Some(right)
        }
    }

    pub fn need_keys<'a>(&self, names: Names<'a>) -> Option<Right<'a>> {
        self.need(Right::To(self.on_keys, names))
    }

    pub fn need_each<'a: 'b, 'b>(
        &self,
        action: Action,
        names: impl IntoIterator<Item = &'b &'a [u8]>,
    ) -> Option<Right<'a>> {
        let mut names = names.into_iter();
        names.find_map(|name| self.need(Right::To(action, Names::Exactly(name))))
    }
}

/// Returns a set that contains all names that match the pattern.
pub(super) fn matching(pattern: &[u8]) -> Names<'_> {
    match glob::prefix(pattern) {
        name if name == pattern => Names::Exactly(name),
        prefix => Names::Prefix(prefix),
    }
}
