//! `PaxosState`: one member's state in single-decree Paxos (Lamport, "Paxos Made Simple", 2001).
//!
//! Members send their whole state in place of the four messages. A promise that arrives is a request to
//! promise the same, and an accepted value is a request to accept it.

use super::configuration::Voter;

/// Orders the attempts to choose. Only its voter gives it a value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// 0 before the first attempt.
    pub round: u64,
    /// Who has begun it.
    pub voter: Voter,
}

/// What a member has promised and accepted. It must be saved before it is sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PaxosState<V> {
    /// It accepts nothing in a smaller ballot.
    pub promised: Ballot,
    /// What it has accepted last.
    pub accepted: Option<(Ballot, V)>,
}

impl<V: Clone> PaxosState<V> {
    /// Begins a ballot above all that this member knows.
    pub fn begin(&mut self, voter: Voter) {
        let round = self.promised.round + 1;
        self.promised = Ballot { round, voter };
    }

    /// Accepts and promises what another member has, as far as its own promise allows.
    pub fn follow(&mut self, other: &PaxosState<V>) {
        if other.accepted_in() >= Some(self.promised) {
            self.accepted.clone_from(&other.accepted);
        }
        self.promised = self.promised.max(other.promised);
    }

    /// Gives the ballot of `me` its value, if a quorum has promised it: the latest that one of them has
    /// accepted, or else what is `wanted`.
    pub fn propose(
        &mut self,
        me: Voter,
        others: &[(Voter, &PaxosState<V>)],
        is_quorum: impl Fn(&[Voter]) -> bool,
        wanted: Option<V>,
    ) {
        let ballot = self.promised;
        if ballot.round == 0 || ballot.voter != me || self.accepted_in() == Some(ballot) {
            return;
        }
        let all = others.iter().copied().chain([(me, &*self)]);
        let (voters, states): (Vec<_>, Vec<_>) =
            all.filter(|(_, state)| state.promised == ballot).unzip();
        let accepted = states.iter().filter_map(|state| state.accepted.as_ref());
        let latest = accepted.max_by_key(|(ballot, _)| *ballot);
        let value = latest.map(|(_, value)| value.clone()).or(wanted);
        if let Some(value) = value.filter(|_| is_quorum(&voters)) {
            self.accepted = Some((ballot, value));
        }
    }

    /// The value that this member has accepted, if a quorum of the `votes` has in the same ballot.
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

    /// The ballot of what it has accepted.
    pub fn accepted_in(&self) -> Option<Ballot> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }
}
