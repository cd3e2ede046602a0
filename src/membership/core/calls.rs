//! Outgoing calls: how the core starts them, and what an `exchange` contains.

use std::collections::BTreeSet;
use std::mem;

use super::Membership;
use crate::location::Location;
use crate::membership::action::{Action, Call, Purpose, Request, Token};
use crate::membership::config;
use crate::membership::gossip::Gossip;
use crate::membership::member::{Member, Status};

impl Membership {
    /// Calls `exchange` on `peer`, or `get_all` if it is a legacy node. False without a call: the
    /// peer is this node, a call to it is in flight, or too many calls are.
    pub(super) fn exchange_with(&mut self, peer: &Location, purpose: Purpose) -> bool {
        if *peer == self.me || !self.can_call() || self.is_calling(peer) {
            return false;
        }
        if self.is_legacy(peer) {
            self.call(peer, Purpose::ProbeLegacy, Request::GetAll);
        } else {
            let ended = (purpose == Purpose::Probe).then(|| self.sample_ended());
            let gossip = self.gossip_for(peer, self.is_alone(), ended.flatten());
            self.call(peer, purpose, Request::Exchange(gossip));
        }
        true
    }

    /// Exchanges all records with `peer`, at most once in each `PUSH_PULL_INTERVAL`.
    pub(super) fn push_pull(&mut self, peer: &Location) {
        let now = self.now.monotonic;
        let next = self
            .last_push_pull
            .map(|last| last + config::PUSH_PULL_INTERVAL);
        if next.is_none_or(|next| now >= next) && self.can_call() {
            self.last_push_pull = Some(now);
            let gossip = self.gossip_for(peer, true, None);
            self.call(peer, Purpose::Probe, Request::Exchange(gossip));
        }
    }

    /// Hands a call to the driver.
    pub(super) fn call(&mut self, peer: &Location, purpose: Purpose, request: Request) {
        self.last_token += 1;
        let token = Token(self.last_token);
        let call = Call {
            peer: peer.clone(),
            purpose,
            called_at: self.now.monotonic,
            digest: self.digest(),
            full: matches!(&request, Request::Exchange(gossip) if gossip.full),
        };
        self.calls.insert(token, call);
        self.outbox.push(Action {
            token,
            peer: peer.clone(),
            request,
        });
    }

    /// Is the number of calls in flight below its limit?
    pub(super) fn can_call(&self) -> bool {
        self.calls.len() < config::MAX_CALLS
    }

    fn is_calling(&self, peer: &Location) -> bool {
        self.calls.values().any(|call| call.peer == *peer)
    }

    /// The calls that the driver has to make now.
    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        mem::take(&mut self.outbox)
    }

    /// Every record, as the request of a push-pull.
    pub fn full_state(&self) -> Gossip {
        Gossip {
            full: true,
            ..self.gossip_of(self.table.iter().cloned().collect())
        }
    }

    /// Is there proof that the process of this DOWN member has ended?
    pub(super) fn has_ended(&self, member: &Member) -> bool {
        let is_down = member.status == Status::Down && !member.is_legacy();
        is_down && !self.out_of_reach.contains_key(&member.location)
    }

    /// A random member that has ended and was not declared gone. Each probe tells of one: a rumor can miss a
    /// node, and no digest shows that a node lacks a proof.
    fn sample_ended(&mut self) -> Option<Location> {
        if self.table.tombstones() == 0 {
            return None;
        }
        let is_new = |it: &Member| {
            self.declared_gone
                .get(&it.location)
                .is_none_or(|(last, _)| it.incarnation > *last)
        };
        let ended = self
            .table
            .iter()
            .filter(|it| self.has_ended(it) && is_new(it));
        let ended: Vec<&Member> = ended.collect();
        Some(self.rng.choose(&ended)?.location.clone())
    }

    /// The request for `peer`: this node's rumors and the record of `ended`, or every record if `full`.
    fn gossip_for(&self, peer: &Location, full: bool, ended: Option<Location>) -> Gossip {
        let digest = self.contacts.get(peer).and_then(|contact| contact.digest);
        let has_other_digest = digest.is_some_and(|digest| digest != self.digest());
        let may_lack_own = has_other_digest || self.status_of(peer) != Some(Status::Alive);
        let mut included = self.locations_for(peer, full, may_lack_own);
        included.extend(&ended);
        Gossip {
            full,
            ..self.gossip_of(self.records(included))
        }
    }

    /// The records of a reply: this node's rumors, or every record if the request is full, without
    /// those that the request has; and the records that are `newer` here than in the request.
    pub(super) fn reply_records(&self, request: &Gossip, newer: Vec<Location>) -> Vec<Member> {
        let may_lack_own = request.digest != self.digest();
        let mut included = self.locations_for(&request.sender, request.full, may_lack_own);
        for member in &request.members {
            included.remove(&member.location);
        }
        included.extend(&newer);
        self.records(included)
    }

    /// A gossip of this node with these records.
    pub(super) fn gossip_of(&self, members: Vec<Member>) -> Gossip {
        let gone = members.iter().filter(|member| !member.status.is_live());
        let forget_in = gone.filter_map(|member| {
            let left = self.time_to_forget(&member.location)?;
            Some((member.location.clone(), left))
        });
        let ended = members.iter().filter(|member| self.has_ended(member));
        Gossip {
            ended: ended.map(|member| member.location.clone()).collect(),
            forget_in: forget_in.collect(),
            sender: self.me.clone(),
            network: self.network.clone(),
            digest: self.digest(),
            members,
            full: false,
            learned: false,
            joins: None,
            refused: 0,
        }
    }

    /// The locations of the records for `peer`: of the rumors or of all, of this node if the peer
    /// may lack its record, and of the peer if a process there would refute its record.
    fn locations_for<'a>(
        &'a self,
        peer: &'a Location,
        all: bool,
        may_lack_own: bool,
    ) -> BTreeSet<&'a Location> {
        let mut included: BTreeSet<&Location> = if all {
            self.table.iter().map(|member| &member.location).collect()
        } else {
            self.rumors.iter().collect()
        };
        if may_lack_own {
            included.insert(&self.me);
        }
        if self.status_of(peer).is_some_and(|s| s != Status::Alive) {
            included.insert(peer);
        }
        included
    }

    fn records(&self, locations: BTreeSet<&Location>) -> Vec<Member> {
        let records = locations.into_iter().filter_map(|l| self.table.get(l));
        records.cloned().collect()
    }
}
