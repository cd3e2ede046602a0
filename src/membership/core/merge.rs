//! Merges the records that arrive in an `exchange`.

use std::sync::Arc;

use super::{Membership, Now};
use crate::base::location::Location;
use crate::membership::action::{Call, Failure, Purpose};
use crate::membership::config;
use crate::membership::event::{EventKind, RejectReason};
use crate::membership::gossip::Gossip;
use crate::membership::member::{Member, Status};
use crate::membership::table::Merge;

/// What the merge of one gossip changed.
#[derive(Default)]
struct MergeResult {
    /// True if a record in the table was added or replaced.
    learned: bool,
    /// Locations whose records are newer here than in the gossip.
    newer: Vec<Location>,
}

/// Returns true if both names can refer to the same cluster. A name without an id matches every cluster
/// of the same service type.
pub fn networks_fit(one: &str, other: &str) -> bool {
    let parts = |name| str::split_once(name, '/').unwrap_or((name, ""));
    let ((name, id), (other_name, other_id)) = (parts(one), parts(other));
    name == other_name && (id == other_id || id.is_empty() || other_id.is_empty())
}

impl Membership {
    /// Merges the request of an `exchange`, and returns the reply.
    pub(super) fn on_exchange_request(&mut self, request: Gossip) -> Gossip {
        if !self.accept_network(&request.network) {
            self.report_foreign_network(&request.sender, &request.network);
            return self.gossip_of(Vec::new());
        }
        let result = self.merge_gossip(&request);
        self.record_contact(&request.sender, Some(request.digest));
        if self.ring.contains(&request.sender) {
            self.local_health.on_call(self.now.monotonic);
        }
        let members = self.reply_records(&request, result.newer);
        Gossip {
            learned: result.learned,
            ..self.gossip_of(members)
        }
    }

    /// Returns true if a node whose cluster name is `network` can be a member of this node's cluster. A
    /// name without an id matches every cluster of the same service type.
    pub fn fits_network(&self, network: &str) -> bool {
        networks_fit(&self.network, network)
    }

    /// Returns true if gossip from the cluster `network` belongs to this node's cluster. A node that
    /// has no cluster id yet adopts the first id that it receives.
    fn accept_network(&mut self, network: &Arc<str>) -> bool {
        let fits = self.fits_network(network);
        if fits && network.len() > self.network.len() {
            self.network = network.clone();
        }
        fits
    }

    /// Handles the reply to an `exchange`.
    pub(super) fn on_exchange_reply(&mut self, call: Call, reply: Gossip) {
        if !self.accept_network(&reply.network) {
            self.report_foreign_network(&call.peer, &reply.network);
            return self.on_replaced(&call);
        }
        let was_alone = self.is_alone();
        let digest_before = self.digest();
        let result = self.merge_gossip(&reply);
        if was_alone && call.full {
            // The other members already know the records that a joining node learns, so it only spreads
            // its own record.
            self.rumors = vec![self.me.clone()];
        }
        self.record_contact(&reply.sender, Some(reply.digest));
        if reply.sender != call.peer {
            return self.on_other_sender(&call, reply.sender);
        }
        self.candidates.remove(&call.peer);
        self.end_cut_link(&call.peer);
        self.record_answer(&call);
        let is_gossip = call.purpose == Purpose::Gossip;
        let is_useful = result.learned || reply.learned;
        if is_gossip {
            self.count_exchange(is_useful);
        }
        // Different digests need no push-pull in two cases. Useful gossip is followed by more gossip
        // anyway, and records that changed here during the call could not have been in the request.
        let is_explained = is_gossip && is_useful || digest_before != call.digest;
        if reply.digest != self.digest() && !call.full && !is_explained {
            self.push_pull(&call.peer);
        }
    }

    /// Handles a reply whose sender differs from the location that was called. Either `call.peer` is an
    /// alias, or another node has taken over the address.
    pub(super) fn on_other_sender(&mut self, call: &Call, sender: Location) {
        if let Some(advertised) = self.seeds.get_mut(&call.peer) {
            *advertised = Some(sender);
        }
        self.candidates.remove(&call.peer);
        if self.table.get(&call.peer).is_some() {
            self.on_replaced(call);
        }
    }

    /// Handles a reply from a different node at a member's location, which proves that the member has
    /// exited.
    fn on_replaced(&mut self, call: &Call) {
        self.on_failure(call, Failure::Refused);
        self.on_proof(&call.peer);
    }

    fn merge_gossip(&mut self, gossip: &Gossip) -> MergeResult {
        let mut result = MergeResult::default();
        if gossip.refused > 0 {
            let reason = RejectReason::Unreadable(gossip.refused);
            self.report_rejected(&gossip.sender, reason);
        }
        for member in &gossip.members {
            let merged = if member.location == self.me {
                self.merge_own(member)
            } else {
                self.merge_other(member)
            };
            let is_new = matches!(merged, Ok(Merge::Applied(None)));
            if gossip.ended.contains(&member.location) && self.take_proof(member) && !is_new {
                self.add_rumor(&member.location);
                result.learned = true;
            }
            match merged {
                Ok(Merge::Applied(before)) => {
                    result.learned = true;
                    // Expire a new tombstone when the sender does. Otherwise nodes that restart would
                    // pass it back and forth forever.
                    if let (None, Some(left)) = (before, gossip.forget_in.get(&member.location)) {
                        let at = self.now.monotonic + *left;
                        self.timers.shorten(&member.location, at);
                    }
                }
                Ok(Merge::Unchanged) => {}
                Ok(Merge::Stale) => result.newer.push(member.location.clone()),
                Err(reason) => self.report_rejected(&gossip.sender, reason),
            }
        }
        result
    }

    /// Accepts the sender's proof that this member's process has exited. Returns true if this node did
    /// not know.
    fn take_proof(&mut self, member: &Member) -> bool {
        let known = self.table.get(&member.location);
        let is_same = |known: &Member| known.generation == member.generation;
        known.is_some_and(is_same) && self.on_proof(&member.location)
    }

    /// Merges the record of another member.
    fn merge_other(&mut self, member: &Member) -> Result<Merge, RejectReason> {
        // Nearly all records that arrive are known, so these cases come first.
        let known = self.table.get(&member.location);
        let is_declared =
            |(last, _): &(i64, _)| member.status != Status::Alive && member.incarnation <= *last;
        let is_new = match known {
            Some(known) if known == member => return Ok(Merge::Unchanged),
            Some(known) if !member.supersedes(known) => return Ok(Merge::Stale),
            Some(known) => !known.status.is_live(),
            None if self
                .declared_gone
                .get(&member.location)
                .is_some_and(is_declared) =>
            {
                return Ok(Merge::Unchanged);
            }
            None => true,
        };
        if member.incarnation > self.max_incarnation(1) {
            return Err(RejectReason::ClockSkew);
        }
        let is_full = self.table.live() >= self.config.max_live;
        if member.status.is_live() && is_new && is_full {
            return Err(RejectReason::TableFull);
        }
        let declared = self.declared_gone.get(&member.location);
        let was_declared_gone = known.is_none()
            && !member.is_legacy()
            && declared.is_some_and(|(last, _)| member.generation <= *last);
        if was_declared_gone || known.is_some_and(|known| member.was_declared_down(known)) {
            // The member has refuted a suspicion or is leaving, and does not know that it has since
            // been declared down. The other members have continued without it, so it must return with a
            // new generation, even if it only wants to leave.
            self.apply(member.with_status(Status::Down));
            return Ok(Merge::Stale);
        }
        let before = known.map(|known| known.status);
        let merged = self.apply(member.clone());
        let kind = match (before, member.status) {
            (Some(Status::Alive), Status::Suspect) => Some(EventKind::SuspectedByOthers),
            (Some(Status::Suspect), Status::Alive) => Some(EventKind::RefutedByMember),
            _ => None,
        };
        if let Some(kind) = kind {
            self.push_event(&member.location, kind);
        }
        Ok(merged)
    }

    /// Compares a received record about this node with the node's own record, and refutes the received
    /// record if it is larger.
    fn merge_own(&mut self, received: &Member) -> Result<Merge, RejectReason> {
        let own = self.own_record();
        if *received == own {
            return Ok(Merge::Unchanged);
        }
        if received.supersedes(&own) || own.was_declared_down(received) {
            // Allow twice the usual clock skew, because this node must be able to refute any record
            // that other nodes accept. The exception is a record that this node has withdrawn: the
            // other nodes drop that record too, and would reject the refutation.
            if received.incarnation > self.max_incarnation(if self.was_ahead { 1 } else { 2 }) {
                return Err(RejectReason::ClockSkew);
            }
            let is_this_process = received.generation == own.generation;
            if is_this_process && received.status != Status::Alive {
                self.local_health.degrade();
            }
            let was_removed = is_this_process && !received.status.is_live();
            let incarnation = received.incarnation.max(own.incarnation);
            self.refute(own, incarnation, was_removed);
        }
        Ok(Merge::Stale)
    }

    /// Announces this node's status (ALIVE, or LEFT if it is leaving) with an incarnation above
    /// `refuted`. If the node `was_removed` from the rings of other members, it also takes a new
    /// generation, because it has missed what they did in the meantime.
    pub(super) fn refute(&mut self, own: Member, refuted: i64, was_removed: bool) {
        let incarnation = self.now.unix_millis.max(refuted + 1);
        let generation = if was_removed {
            incarnation
        } else {
            own.generation
        };
        self.apply(Member {
            incarnation,
            generation,
            ..own
        });
        self.push_event(&self.me.clone(), EventKind::Refuted(incarnation));
    }

    /// Handles a change of the cluster time by dropping the records that are now too far in the future.
    /// This node takes a new generation if its own record is too far ahead. It also does so if it
    /// `is_starting`, because a generation must show when the process became a member.
    pub(crate) fn on_time_set(&mut self, now: Now, is_starting: bool) {
        self.now.unix_millis = now.unix_millis;
        let (own, limit) = (self.own_record(), self.max_incarnation(1));
        let others = self
            .table
            .iter()
            .filter(|member| member.location != self.me);
        let ahead: Vec<Member> = others
            .filter(|member| member.incarnation > limit)
            .cloned()
            .collect();
        for member in ahead {
            self.forget(&member.location);
        }
        self.was_ahead |= own.incarnation > limit;
        if is_starting || own.incarnation > limit {
            // If a member still has a larger record of this node, it will send that record, and this
            // node will refute it.
            self.table.forget(&own.location);
            self.apply(Member {
                incarnation: now.unix_millis,
                generation: now.unix_millis,
                ..own
            });
            self.push_event(&self.me.clone(), EventKind::Restarted);
        }
    }

    /// Returns the largest acceptable incarnation, which is the current time plus `times` the allowed
    /// clock skew.
    fn max_incarnation(&self, times: i64) -> i64 {
        let skew = config::MAX_CLOCK_SKEW.as_millis() as i64;
        let now = self.now.unix_millis;
        now.saturating_add(skew.saturating_mul(times))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_node_whose_time_was_set_back_does_not_outbid_its_record_of_before() {
        let at = |hours: i64| Now {
            monotonic: Duration::ZERO,
            unix_millis: hours * 3_600_000,
        };
        let me = "127.0.0.1:1".parse().unwrap();
        let mut node = Membership::new(me, "a".into(), Vec::new(), Default::default(), at(136), 1);
        let before = node.own_record();
        node.on_time_set(at(100), true);
        assert!(node.merge_own(&before).is_err());
        assert_eq!(node.own_record().incarnation, at(100).unix_millis);
    }
}
