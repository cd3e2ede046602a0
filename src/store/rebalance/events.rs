//! The events that the caller reports. Each updates the state, and most then let the rebalance advance.

use std::sync::Arc;

use super::attempt::AttemptId;
use super::participants::{Authority, Liveness, MemberSnapshot};
use super::progress::Phase;
use super::saved::Saved;
use super::state::Rebalance;
use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};
use crate::protocol::stripes::Cursor;
use crate::protocol::versions::{writer_of, written_at};
use crate::store::lineage::{Lineage, TermId, Writes};

impl Rebalance {
    /// Starts a new cluster with this node as its first member. The replication factor is `replicas`,
    /// unless the node already requires a different value.
    pub fn bootstrap(&mut self, replicas: usize) {
        self.record.update(|it| it.absentees.ahead.clear());
        self.start_list(replicas);
        self.advance();
    }

    /// Records that this node has joined, which allows it to start a placement list if no member has one.
    /// Before it has joined, the node may simply not have heard of the member that has a list.
    pub fn mark_joined(&mut self) {
        self.has_joined = true;
        self.advance();
    }

    /// Records what gossip knows at the cluster time `now`.
    pub(crate) fn observe(&mut self, liveness: Liveness, now: i64) {
        self.now = now;
        // After a restart, gossip does not know whom the directory remembers, and the verdict depends on that.
        if self.read_placement.is_some() && self.must_reload().is_none() && !self.awaits_verdict {
            self.record.set_silent(&liveness.silent);
        }
        if self.participants.liveness != liveness {
            self.participants.liveness = liveness;
            self.changes += 1;
            self.advance();
        }
    }

    /// Stops waiting for the lost members at this address. `voters` are those that the consensus cannot reach. Returns
    /// true if anything was waiting for such a member.
    pub(crate) fn declare_gone(&mut self, address: &Location, voters: &[ProcessId]) -> bool {
        let is_there = |member: &ProcessId| member.location == *address;
        let was_awaited = voters.iter().any(is_there)
            || self.gap_members().any(|it| it == address)
            || self.wait.iter().any(|it| it.members.contains(address));
        let mut lost = Vec::from_iter(self.gaps.iter().flat_map(|gap| &gap.lost).cloned());
        // One declaration also ends the waits that would follow the present one. Without any wait, the record can
        // name members that are running.
        if was_awaited {
            lost.extend(self.facts().awaitable().cloned());
            lost.retain(|member| self.is_gone(member));
        }
        for member in lost.iter().chain(voters).filter(|it| is_there(it)) {
            self.record.update(|it| it.absentees.declare_gone(member));
        }
        self.changes += 1;
        self.advance();
        was_awaited
    }

    /// Records that this node is out of service, so that the other members write without it.
    pub fn on_out_of_service(&mut self) {
        // A node that has never held keys has none that could be outdated.
        if self.holds_store() {
            let members = self.placements.iter().flat_map(|known| known.members());
            let others = members.filter(|node| node.location != self.me.location);
            let ahead = others.cloned().collect();
            self.record.update(|it| it.absentees.ahead = ahead);
        }
    }

    /// Records whether this node's store was founded by mistake. If so, the node refuses all requests.
    pub(crate) fn set_second_store(&mut self, is_second_store: bool) {
        self.routing.is_second_store = is_second_store;
        self.advance();
    }

    pub(crate) fn on_lineage_saved(&mut self, lineage: Arc<Lineage>) {
        self.record.saved = Some(lineage);
        self.publish_recorded_writes();
    }

    /// Adds a write to the current term. The members' later writes are included in advance.
    pub(crate) fn record_write(&mut self, version: i64) {
        let members = self.current().members().map(|node| node.writer_id().into());
        let writes = Writes {
            since: written_at(version).min(self.term_began_at),
            writers: Some(members.chain([version]).map(writer_of).collect()),
        };
        let term = self.record.term;
        self.record.update(|it| it.term(term).add_writes(&writes));
        self.publish_recorded_writes();
    }

    /// Records that this node is going to drop tombstones from before `time`, which were cleared in `base`. Returns
    /// false if it must not, because a rebalance has begun and the peers may have its lineage already.
    pub(crate) fn forget_deletions(&mut self, base: Option<TermId>, time: i64) -> bool {
        let current = self.record.term;
        if !self.is_settled() || base != Some(current) {
            return false;
        }
        self.record.update(|lineage| {
            let term = lineage.term(current);
            term.forgotten_before = term.forgotten_before.max(time);
        });
        true
    }

    /// Forgets the gaps that await nobody. A directory that returns with their keys then gives way.
    pub(crate) fn forget_abandoned_gaps(&mut self) {
        self.record
            .update(|lineage| lineage.gaps.retain(|gap| !gap.awaited.is_empty()));
        self.advance();
    }

    /// Records that the caller has vetted the values against `witness`.
    pub(crate) fn on_vetted(&mut self, witness: ProcessId) {
        self.record.vetted_by.insert(witness);
        self.changes += 1;
        self.advance();
    }

    /// Applies a new set of members, and installs a new placement if the live members have changed.
    pub fn update_members(&mut self, members: MemberSnapshot) {
        let known = &self.participants;
        if members.me == self.me && members.live == known.live && members.leaving == known.leaving {
            return;
        }
        let placement = Placement::new(members.live.iter().cloned());
        // Other nodes may have imported keys from a process that has joined and left unseen.
        let has_missed_source = members.leaving.iter().any(|node| known.is_down(node));
        let must_install = placement.id() != self.current().id() || has_missed_source;
        // The empty nodes must not take themselves for a new store if the members that they were joining go down.
        let mut unseen = Vec::from_iter(known.live.difference(&members.live).cloned());
        // Mutation: `self.facts().is_joining(member)` → `false` fails `joins_a_single_one`.
        unseen.retain(|member| self.facts().is_joining(member));
        for member in unseen {
            self.record.update(|it| it.absentees.add_ahead(member));
        }
        if must_install {
            let recurs = self.knows(placement.id());
            self.recurrences = self.recurrences.saturating_add(recurs.into());
            self.end_term();
        }
        if members.me != self.me {
            self.rejoin_as(members.me.clone());
        }
        self.participants.update(members);
        if must_install {
            self.install(Arc::new(placement));
        } else {
            // The placement is unchanged, but the set of leaving members may have changed. Leaving members
            // also send keys, so a different node may now be responsible for sending a key.
            self.restart_transfer();
        }
        self.record
            .vetted_by
            .retain(|node| self.participants.statuses.contains_key(node));
        self.changes += 1;
        self.advance();
    }

    /// Records that a call to `node` has failed, which marks the node as gone if it is leaving. Returns
    /// true if this call marked it as gone. The call has no effect if the members are chosen by consensus.
    pub fn mark_gone(&mut self, node: &ProcessId) -> bool {
        let is_news = !self.is_agreed()
            && self.participants.leaving.contains(node)
            && self.participants.unresponsive.insert(node.clone());
        // The remaining sources have skipped the keys that the gone node was supposed to send. The copy
        // must start again, so that the next replica of each such key sends it.
        if is_news {
            // Mutation: `self.restart_transfer()` → `()` fails `leaving_node_that_dies`.
            self.restart_transfer();
            self.changes += 1;
            self.advance();
        }
        is_news
    }

    /// Records that the caller has published a snapshot of the current state (see
    /// [`routing`](Rebalance::routing)), and makes the transitions that have become possible.
    pub fn on_published(&mut self) {
        self.drain.is_published = true;
        self.advance();
    }

    /// Applies a new set of members, and records whether gossip or consensus (the `authority`) chose them.
    pub(crate) fn follow(&mut self, authority: Authority, members: MemberSnapshot) {
        if authority.vote.is_some() {
            // Under consensus, a lease decides whether this node may serve. Confirmations are not needed.
            self.routing.reconfirmed_by = None;
            self.set_founders(0);
        }
        if self.authority != authority {
            self.changes += 1;
        }
        // The authority and the members must change together, with no phase transition in between. A
        // returning node moves from the authority's absent set to the members. In between it would be in
        // neither set, so this node would stop waiting for its keys.
        self.routing.authority = authority;
        self.update_members(members);
        self.advance();
    }

    /// Records that a page from `source` has been applied. `next` is the start of the next page, or None if
    /// this was the last page.
    pub fn pulled(&mut self, attempt_id: AttemptId, source: &ProcessId, next: Option<Cursor>) {
        // The transfer may have restarted while the page was in flight. Accepting the old cursor would
        // skip keys that the new attempt needs, or even mark the source as complete.
        // Mutation: `attempt_id == self.attempt.id` → `true` fails `a_last_page`.
        if attempt_id == self.attempt.id && self.phase == Phase::Drained {
            match next {
                Some(cursor) => self.attempt.sources.insert(source.clone(), cursor),
                None => self.attempt.sources.remove(source),
            };
            self.changes += 1;
            self.advance();
        }
    }

    /// Records that the caller has saved `saved` durably.
    pub fn on_saved(&mut self, saved: Saved) {
        if let Some(disk) = &mut self.disk {
            self.switch_number = self.switch_number.max(saved.switch_number);
            disk.saved = saved;
            disk.reserve = None;
            self.changes += 1;
            self.advance();
        }
    }

    /// Records that the caller has loaded the keys that [`must_reload`](Rebalance::must_reload) asked for.
    /// `has_lost_keys` means that some of them may exist on no other node. This node then sends all its keys
    /// to their replicas.
    pub fn on_reloaded(&mut self, has_lost_keys: bool) {
        if let Some(disk) = &mut self.disk {
            disk.must_reload = None;
            self.offers_all |= has_lost_keys;
            self.record.vetted_by.clear();
            self.changes += 1;
            self.advance();
        }
    }
}
