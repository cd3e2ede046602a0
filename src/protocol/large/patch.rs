//! `Patch`: the step from one version of a content to another. Patches are sent to replicas, and stored on disk.
//!
//! | part | content |
//! |---|---|
//! | a [`Link`] | the result |
//! | one byte | 1 if a second link follows, and 0 if the patch begins with no records |
//! | a link | the base |
//! | each splice | a position, the count of the records that it removes there, and the length and the bytes of a run |
//!
//! The numbers of a splice are written like the [length of a record](super::records).

use std::ops::Range;

use super::link::{LINK_LEN, Link};
use super::records::{Damaged, put_number, take_number};
use super::sizes::sizes;
use super::tree::Tree;

#[derive(Debug)]
pub(crate) struct Patch {
    pub result: Link,
    pub base: Option<Link>,
    bytes: Vec<u8>,
}

/// Encodes a splice, without the bytes of its run.
pub(super) fn put_splice(positions: &Range<usize>, run_len: usize, bytes: &mut Vec<u8>) {
    for number in [positions.start, positions.len(), run_len] {
        put_number(number, bytes);
    }
}

/// Applies encoded splices to a tree.
pub(super) fn apply_splices(mut splices: &[u8], tree: &mut Tree) -> Result<(), Damaged> {
    while !splices.is_empty() {
        let mut number = || take_number(&mut splices).ok_or(Damaged);
        let (position, removed, length) = (number()?, number()?, number()?);
        let run = splices.split_off(..length).ok_or(Damaged)?;
        tree.splice(position..position.saturating_add(removed), run)?;
    }
    Ok(())
}

impl Patch {
    pub(super) fn new<'a>(
        result: Link,
        base: Option<Link>,
        splices: impl IntoIterator<Item = &'a [u8]>,
    ) -> Patch {
        let mut bytes = result.encode();
        bytes.push(base.is_some().into());
        bytes.extend(base.iter().flat_map(Link::encode));
        for splice in splices {
            bytes.extend_from_slice(splice);
        }
        Patch {
            result,
            base,
            bytes,
        }
    }

    /// Checks only the links. The splices are checked when they are applied.
    pub fn decode(bytes: Vec<u8>) -> Result<Patch, Damaged> {
        let link_at = |start| {
            bytes
                .get(start..start + LINK_LEN)
                .and_then(Link::within)
                .ok_or(Damaged)
        };
        let base = match bytes.get(LINK_LEN) {
            Some(0) => None,
            Some(1) => Some(link_at(LINK_LEN + 1)?),
            _ => return Err(Damaged),
        };
        let result = link_at(0)?;
        Ok(Patch {
            result,
            base,
            bytes,
        })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns true if the patch removes so much that other keys must not wait for it, however short it is.
    pub fn is_slow(&self) -> bool {
        let before = self.base.map_or(0, |base| base.totals.bytes);
        before > self.result.totals.bytes + sizes().brief_work()
    }

    /// Turns the records of the base into those of the result. Fails if they are not what the links describe.
    pub(super) fn apply(&self, mut tree: Tree) -> Result<Tree, Damaged> {
        if tree.totals() != self.base.map(|base| base.totals).unwrap_or_default() {
            return Err(Damaged);
        }
        let start = LINK_LEN + 1 + self.base.map_or(0, |_| LINK_LEN);
        apply_splices(&self.bytes[start..], &mut tree)?;
        (tree.totals() == self.result.totals)
            .then_some(tree)
            .ok_or(Damaged)
    }
}
