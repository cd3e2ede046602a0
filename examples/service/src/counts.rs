//! `Counts` holds the visits that one node has counted or taken over.
//!
//! A page's count is the sum of tallies. Each tally has a unique id and grows on only one node, so of two copies of
//! a tally the higher is right. A node can therefore take the same pages twice, as it does if its confirmation is lost.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use thrifty_p2p::{HashRing, Location};

/// The tallies of each page, by id.
pub type Pages = BTreeMap<String, BTreeMap<String, i64>>;

pub struct Counts {
    pages: Pages,
    /// The id under which this node counts.
    tally: String,
}

impl Counts {
    pub fn new() -> Counts {
        Counts {
            pages: Pages::new(),
            tally: random_id(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Counts a visit, and returns the page's total.
    pub fn count(&mut self, page: String) -> i64 {
        let tallies = self.pages.entry(page).or_default();
        *tallies.entry(self.tally.clone()).or_default() += 1;
        tallies.values().sum()
    }

    /// Adds the pages of another node.
    pub fn take(&mut self, pages: Pages) {
        for (page, tallies) in pages {
            let own = self.pages.entry(page).or_default();
            for (id, visits) in tallies {
                let known = own.entry(id).or_default();
                *known = visits.max(*known);
            }
        }
    }

    /// Returns a copy of the pages that belong to other nodes than `me`, by owner.
    pub fn moves(&self, ring: &HashRing<Location>, me: &Location) -> BTreeMap<Location, Pages> {
        let mut moves: BTreeMap<Location, Pages> = BTreeMap::new();
        for (page, tallies) in &self.pages {
            if let Some(owner) = ring.owner(page.as_bytes())
                && owner != me
            {
                let pages = moves.entry(owner.clone()).or_default();
                pages.insert(page.clone(), tallies.clone());
            }
        }
        moves
    }

    /// Forgets pages that another node has taken.
    pub fn remove(&mut self, pages: &Pages) {
        self.pages.retain(|page, _| !pages.contains_key(page));
        // If a page comes back, its old tally must not start again from zero.
        self.tally = random_id();
    }
}

fn random_id() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}
