//! `Barrier`: decides from the seals of the next members what the next epoch keeps, and who holds which keys.
//!
//! It is the same decision whether a node has died, joined, left or finished a copy, or the whole cluster restarts.
//! The module [`log`](crate::store::log) states the rules, whose numbers the comments here use.

use std::cmp::Reverse;
use std::sync::Arc;

use super::configuration::{Configuration, ExitStatus, ExitStatuses, Voter, VotingMember};
use super::layout::{
    Claim, Identity, Index, Layout, Losses, Offer, Position, Seal, Seat, Share, Stage,
};
use crate::base::location::Location;
use crate::protocol::placement::Placement;
use crate::protocol::ranges::Ranges;

const DEFAULT_REPLICAS: usize = 3;

/// Why the next epoch cannot begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// These nodes have not reported their seals.
    Seals(Vec<Location>),
    /// Only these nodes hold some ranges, and may lack frames that the cut would commit.
    Holders(Vec<Location>),
    /// Some ranges are on one disk, until these copies are made.
    Copies(Vec<SealedCopy>),
}

/// A copy of the table and the tail of a sealed node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SealedCopy {
    pub to: Voter,
    pub from: Location,
    pub ranges: Ranges,
    /// The last frame to copy, and whether no later frame can have committed. None for closed ranges, which no frame
    /// of this epoch touches.
    pub until: Option<(Index, bool)>,
}

pub(crate) struct Barrier<'a> {
    pub current: &'a Configuration,
    /// The next configuration. It still has the layout and the absent members of `current`.
    pub next: Configuration,
    pub exit_statuses: &'a ExitStatuses,
}

/// A member of the next epoch.
struct Candidate<'a> {
    member: VotingMember,
    seal: &'a Seal,
    offer: &'a Offer,
    share: Share,
}

/// What becomes of the ranges that no candidate holds.
#[derive(Default)]
struct Orphans {
    /// The holders that may return.
    absent: Vec<(VotingMember, Share)>,
    /// The ranges of the holders that an operator has given up, or that are here but have lost frames.
    given_up: Ranges,
    /// The holders of those ranges that an operator has declared gone.
    declared: Vec<Voter>,
}

/// Returns the layout of a new store. It begins with the table of its proposer, which is empty unless that node
/// has lost its votes and founds the store alone.
pub(crate) fn found(
    identity: Identity,
    members: &[VotingMember],
    offers: &[Offer],
    table: &Seal,
) -> Layout {
    let replicas = offers.iter().find_map(|offer| offer.replicas);
    let replicas = replicas.unwrap_or(DEFAULT_REPLICAS);
    let share = |wanted: Ranges| Share {
        held: wanted.clone(),
        emptied: if table.last == 0 {
            wanted.clone()
        } else {
            Ranges::NONE
        },
        wanted,
        needs: None,
    };
    Layout {
        identity,
        replicas,
        leader: offers.iter().position(|it| it.has_redis).unwrap_or(0),
        cut: table.last,
        version: table.version,
        last_gap: 0,
        shares: place(members, replicas).into_iter().map(share).collect(),
        offers: offers.to_vec(),
        absent: Vec::new(),
        losses: Losses::default(),
    }
}

impl<'a> Barrier<'a> {
    /// Completes the next configuration. `claim_of` returns the latest claim of a node.
    pub fn decide(
        self,
        claim_of: impl Fn(&VotingMember) -> Option<&'a Claim>,
    ) -> Result<Configuration, Obstacle> {
        let (layout, mut candidates) = (self.layout(), self.candidates(claim_of)?);
        let closed = layout.closed();
        let known_commit = candidates.iter().map(|it| it.seal.committed).max();
        let known_commit = known_commit.expect("a configuration has members");
        let cut = choose_cut(&candidates, known_commit, &closed);
        for Candidate { seal, share, .. } in &mut candidates {
            share.held = seal.held.clone();
            // Mutation: `seal.last < cut` → `false` fails `at_every_step`.
            if seal.last < cut {
                share.held = &seal.held & &closed;
            }
            share.needs = Some(self.position(seal.last.min(cut)));
        }
        let claimed = Ranges::from_iter(candidates.iter().map(|it| &it.share.held));
        let orphans = self.orphans(&claimed, cut);
        let now_closed = Ranges::from_iter(orphans.absent.iter().map(|(_, share)| &share.held));
        // Rule 8. Every member has the frames up to a known commit, but an absent one may lack later ones.
        // Mutation: `cut > known_commit` → `false` fails `at_every_step`.
        if cut > known_commit && !closed.covers(&now_closed) {
            let holders = orphans
                .absent
                .iter()
                .map(|(it, _)| it.node.location.clone());
            return Err(Obstacle::Holders(holders.collect()));
        }
        let replicas = agreed_replicas(&candidates).unwrap_or(layout.replicas);
        for (candidate, ranges) in candidates
            .iter_mut()
            .zip(place(&self.next.members, replicas))
        {
            candidate.share.wanted = &ranges - &now_closed;
        }
        let copies = self.copies(&candidates, cut);
        // Mutation: `!copies.is_empty()` → `false` fails `at_every_step`.
        if !copies.is_empty() {
            return Err(Obstacle::Copies(copies));
        }
        let unheld = &(&Ranges::all() - &claimed) - &now_closed;
        self.bequeath(&mut candidates, &unheld, &orphans.given_up);
        settle(&mut candidates);
        let (absent, absent_shares) = orphans.absent.into_iter().unzip();
        let versions = candidates.iter().map(|it| it.seal.version);
        let version = versions.fold(layout.version, Ord::max);
        let has_gap = cut > layout.cut && !closed.is_empty();
        let layout = Layout {
            last_gap: if has_gap { version } else { layout.last_gap },
            identity: layout.identity,
            replicas,
            leader: self.choose_leader(&candidates),
            cut,
            version,
            offers: candidates.iter().map(|it| it.offer.clone()).collect(),
            shares: candidates.into_iter().map(|it| it.share).collect(),
            absent: absent_shares,
            losses: layout.losses.after(self.position(cut), &orphans.declared),
        };
        Ok(Configuration {
            absent,
            layout: Some(Arc::new(layout)),
            ..self.next
        })
    }

    fn layout(&self) -> &'a Layout {
        self.current
            .layout
            .as_ref()
            .expect("the store is on the log")
    }

    fn position(&self, index: Index) -> Position {
        let epoch = self.current.id;
        Position { epoch, index }
    }

    fn candidates(
        &self,
        claim_of: impl Fn(&VotingMember) -> Option<&'a Claim>,
    ) -> Result<Vec<Candidate<'a>>, Obstacle> {
        let (mut candidates, mut unsealed) = (Vec::new(), Vec::new());
        for member in &self.next.members {
            if let Some(claim) = claim_of(member)
                && let Some(Stage::Sealed(seal)) = claim.stage_in(self.current.id)
            {
                candidates.push(Candidate {
                    member: member.clone(),
                    seal,
                    offer: &claim.offer,
                    share: Share::default(),
                });
            } else {
                unsealed.push(member.node.location.clone());
            }
        }
        if unsealed.is_empty() {
            Ok(candidates)
        } else {
            Err(Obstacle::Seals(unsealed))
        }
    }

    fn orphans(&self, claimed: &Ranges, cut: Index) -> Orphans {
        let (current, layout) = (self.current, self.layout());
        let members = current.members.iter().zip(&layout.shares);
        let mut orphans = Orphans::default();
        for (holder, share) in members.chain(current.absent.iter().zip(&layout.absent)) {
            let (held, status) = (&share.held - claimed, self.exit_statuses.get(&holder.node));
            if self.next.member(holder.voter).is_some() || status == Some(&ExitStatus::Declared) {
                orphans.given_up |= &held;
                if !held.is_empty() && self.next.member(holder.voter).is_none() {
                    orphans.declared.push(holder.voter);
                }
            } else if !held.is_empty() && status < Some(&ExitStatus::Lost) {
                let (mut emptied, mut needs) = (&share.emptied & &held, share.needs);
                // A commit proves that every member has begun this epoch.
                if cut > layout.cut && current.member(holder.voter).is_some() {
                    (emptied, needs) = (Ranges::NONE, Some(self.position(cut)));
                }
                let share = Share {
                    held,
                    wanted: Ranges::NONE,
                    emptied,
                    needs,
                };
                orphans.absent.push((holder.clone(), share));
            }
        }
        orphans
    }

    /// Returns the copies that rule 7 demands.
    fn copies(&self, candidates: &[Candidate<'_>], cut: Index) -> Vec<SealedCopy> {
        let (layout, mut copies) = (self.layout(), Vec::new());
        if self.next.cluster_size < 2 {
            return copies;
        }
        let closed = layout.closed();
        // A range that has never had a second holder gets it by an ordinary move, which stops no writes.
        let mut weak = &held_twice(&layout.shares) | &closed;
        weak -= &held_twice(candidates.iter().map(|it| &it.share));
        let is_sure = candidates
            .iter()
            .any(|it| it.seal.is_sure && it.seal.last >= cut);
        for from in candidates {
            let only_there = &from.share.held & &weak;
            // With one replica, the range is merely moving.
            if only_there.is_empty() || layout.replicas < 2 {
                continue;
            }
            for to in candidates {
                let needed = &(&only_there & &to.share.wanted) - &to.share.held;
                let open = (&needed - &closed, Some((cut, is_sure)));
                let parts = [open, (&needed & &closed, None)].into_iter();
                let parts = parts.filter(|(ranges, _)| !ranges.is_empty());
                copies.extend(parts.map(|(ranges, until)| SealedCopy {
                    to: to.member.voter,
                    from: from.member.node.location.clone(),
                    ranges,
                    until,
                }));
            }
        }
        copies
    }

    /// Finds holders for the ranges to which no holder will return.
    ///
    /// A range that is `given_up` goes to the node with its most recent keys, because they may be the last copies. If
    /// its holders have died without disks, it starts empty.
    fn bequeath(&self, candidates: &mut [Candidate<'_>], unheld: &Ranges, given_up: &Ranges) {
        let mut remains = Vec::new();
        for (seat, Candidate { seal, share, .. }) in candidates.iter().enumerate() {
            remains.push((Some(self.position(seal.last)), seat, seal.held.clone()));
            let earlier = seal.remains.iter();
            remains.extend(earlier.map(|(at, ranges)| (Some(*at), seat, ranges.clone())));
            remains.push((None, seat, share.wanted.clone()));
        }
        remains.sort_by_key(|(position, ..)| Reverse(*position));
        let mut left = unheld & given_up;
        for (_, seat, ranges) in remains {
            candidates[seat].share.held |= &(&ranges & &left);
            left -= &ranges;
        }
        for Candidate { share, .. } in candidates {
            share.emptied = &(unheld - given_up) & &share.wanted;
            share.held |= &share.emptied;
        }
    }

    /// Keeps the leader if that is possible. Each term of the order matters more than the next.
    fn choose_leader(&self, candidates: &[Candidate<'_>]) -> Seat {
        let former = &self.current.members[self.layout().leader];
        let merit = |seat: &Seat| {
            let candidate = &candidates[*seat];
            (
                candidate.offer.has_redis && !candidate.member.is_leaving,
                !candidate.member.is_leaving,
                !candidate.share.held.is_empty(),
                // A process that has been running has the scripts of the Redis clients.
                self.current.contains(&candidate.member.node),
                candidate.member.voter == former.voter,
                Reverse(*seat),
            )
        };
        let best = (0..candidates.len()).max_by_key(merit);
        best.expect("a configuration has members")
    }
}

/// Rule 5. Returns the smallest last frame of the members that have every committed frame.
///
/// A node that may have lost frames sets the cut only if nobody else can, or if a range would otherwise have no holder.
/// The same whole frames are then lost everywhere.
fn choose_cut(candidates: &[Candidate<'_>], known_commit: Index, closed: &Ranges) -> Index {
    let mut seals = Vec::from_iter(candidates.iter().map(|it| it.seal));
    seals.retain(|seal| seal.last >= known_commit);
    seals.sort_by_key(|seal| Reverse(seal.last));
    let sure = seals.iter().filter(|seal| seal.is_sure);
    // Mutation: `sure.map(|seal| seal.last).min()` → `sure.map(|seal| seal.last).max()` fails `at_every_step`.
    let mut cut = sure.map(|seal| seal.last).min().unwrap_or(seals[0].last);
    let mut covered = closed.clone();
    for seal in seals {
        if !covered.covers(&seal.held) {
            cut = cut.min(seal.last);
        }
        covered |= &seal.held;
    }
    cut
}

/// Lets the former holders drop their ranges, once all members have what the ring gives them.
fn settle(candidates: &mut [Candidate<'_>]) {
    let is_complete = |it: &Candidate<'_>| it.share.held.covers(&it.share.wanted);
    if candidates.iter().all(is_complete) {
        for Candidate { share, .. } in candidates {
            share.held = share.wanted.clone();
        }
    }
}

/// Returns the number of replicas that all members were started with, if they agree.
fn agreed_replicas(candidates: &[Candidate<'_>]) -> Option<usize> {
    let first = candidates[0].offer.replicas;
    first.filter(|_| candidates.iter().all(|it| it.offer.replicas == first))
}

/// Returns the ranges that the ring gives each member. Members that are leaving get none, unless all of them are.
fn place(members: &[VotingMember], replicas: usize) -> Vec<Ranges> {
    let are_all_leaving = members.iter().all(|it| it.is_leaving);
    let placed = members
        .iter()
        .filter(|it| are_all_leaving || !it.is_leaving);
    let placement = Placement::new(placed.map(|it| it.node.clone()));
    let ranges = Ranges::of_placement(&placement, replicas);
    let of = |member: &VotingMember| match placement.index_of(&member.node) {
        Some(index) => ranges[usize::from(index)].clone(),
        None => Ranges::NONE,
    };
    members.iter().map(of).collect()
}

fn held_twice<'a>(shares: impl IntoIterator<Item = &'a Share>) -> Ranges {
    let (mut once, mut twice) = (Ranges::NONE, Ranges::NONE);
    for share in shares {
        twice |= &(&once & &share.held);
        once |= &share.held;
    }
    twice
}
