//! `PaxosState`: one member's state in single-decree Paxos (Lamport, "Paxos Made Simple", 2001).
//!
//! Instead of the four Paxos messages, members send each other their whole state. The receiver treats the
//! sender's promise as a request to promise the same ballot, and the sender's accepted value as a request to
//! accept that value. A value is chosen once a quorum has accepted it in the same ballot.

use super::configuration::Voter;

/// Identifies and orders the attempts to choose a value. Only the voter that started a ballot may propose a
/// value in it, so each ballot has at most one value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The number of the attempt. It is 0 before the first attempt.
    pub round: u64,
    /// The member that started the ballot.
    pub voter: Voter,
}

/// What a member has promised and accepted. The state must be saved before it is sent to another member.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PaxosState<V> {
    /// The highest ballot that the member has promised. It accepts no value from a lower ballot.
    pub promised: Ballot,
    /// The value that the member accepted last, with the ballot in which it was proposed.
    pub accepted: Option<(Ballot, V)>,
}

impl<V: Clone> PaxosState<V> {
    /// Starts a ballot for `voter` that is higher than every ballot this member has seen.
    pub fn begin(&mut self, voter: Voter) {
        let round = self.promised.round + 1;
        self.promised = Ballot { round, voter };
    }

    /// Copies the value that `other` has accepted, unless this member has promised a higher ballot. In either
    /// case, keeps the higher of the two members' promises.
    pub fn follow(&mut self, other: &PaxosState<V>) {
        // Accept first. Once this member has copied the other's newer promise, it would have to reject the
        // value.
        if other.accepted_in() >= Some(self.promised) {
            self.accepted.clone_from(&other.accepted);
        }
        self.promised = self.promised.max(other.promised);
    }

    /// Proposes a value by accepting it, if `me` started the current ballot and a quorum has promised that
    /// ballot. The value is the latest one that a member of the quorum has accepted. If none of them has
    /// accepted anything, the value is `wanted`.
    pub fn propose(
        &mut self,
        me: Voter,
        others: &[(Voter, &PaxosState<V>)],
        is_quorum: impl Fn(&[Voter]) -> bool,
        wanted: Option<V>,
    ) {
        let ballot = self.promised;
        // A ballot must never have two values, so only the member that started it proposes, and only once.
        if ballot.round == 0 || ballot.voter != me || self.accepted_in() == Some(ballot) {
            return;
        }
        let all = others.iter().copied().chain([(me, &*self)]);
        let (voters, states): (Vec<_>, Vec<_>) =
            all.filter(|(_, state)| state.promised == ballot).unzip();
        if !is_quorum(&voters) {
            return;
        }
        // An accepted value may already have been chosen without this member knowing. Proposing it again
        // instead of `wanted` is what prevents two different values from being chosen.
        let accepted = states.iter().filter_map(|state| state.accepted.as_ref());
        let latest = accepted.max_by_key(|(ballot, _)| *ballot);
        if let Some(value) = latest.map(|(_, value)| value.clone()).or(wanted) {
            self.accepted = Some((ballot, value));
        }
    }

    /// Returns the value that this member has accepted, if a quorum among `votes` has accepted it in the
    /// same ballot.
    pub fn chosen(
        &self,
        votes: &[(Voter, &PaxosState<V>)],
        is_quorum: impl Fn(&[Voter]) -> bool,
    ) -> Option<&V> {
        let (ballot, value) = self.accepted.as_ref()?;
        let same = votes
            .iter()
            .filter(|(_, vote)| vote.accepted_in() == Some(*ballot));
        let voters: Vec<Voter> = same.map(|(voter, _)| *voter).collect();
        is_quorum(&voters).then_some(value)
    }

    /// Returns the ballot in which this member last accepted a value.
    pub fn accepted_in(&self) -> Option<Ballot> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }
}
