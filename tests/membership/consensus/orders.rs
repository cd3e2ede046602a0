//! Tests one Paxos decision under every order of events. Any state that a member has ever had may reach any member
//! at any time.

use std::collections::{BTreeSet, HashSet};

use thrifty_p2p::protocol::placement::ProcessId;
use thrifty_p2p::testing::consensus::{
    Configuration, ExitStatus, ExitStatuses, PaxosState, Voter, VotingMember,
};

use super::cluster::location;

/// Each member proposes its own number.
type Vote = PaxosState<Voter>;

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    /// The vote of each member, or `None` if the member has exited.
    members: Vec<Option<Vote>>,
    sent: BTreeSet<(Voter, Vote)>,
    ballots: usize,
    chosen: BTreeSet<Voter>,
}

#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    /// Running members are wrongly considered lost.
    FalseProof,
    /// A voter restarts without its promises.
    ForgottenPromises,
}

struct Search {
    configuration: Configuration,
    flaw: Option<Flaw>,
}

impl Search {
    /// Returns all states that one step of the member `at` can lead to.
    fn steps(&self, state: &State, at: usize) -> Vec<State> {
        let (me, Some(own)) = (at as Voter, &state.members[at]) else {
            return Vec::new();
        };
        let members = self.configuration.members.iter().zip(&state.members);
        let lost = members.filter(|(_, it)| it.is_none() || self.flaw == Some(Flaw::FalseProof));
        let exit_statuses: ExitStatuses = lost
            .map(|(member, _)| (member.node.clone(), ExitStatus::Lost))
            .collect();
        let is_quorum = |voters: &[Voter]| self.configuration.is_quorum(me, voters, &exit_statuses);
        let sent: Vec<(Voter, &Vote)> = state.sent.iter().map(|(from, it)| (*from, it)).collect();
        let mut all = Vec::new();
        let mut step = |ballots: usize, change: &dyn Fn(&mut Vote)| {
            let mut vote = own.clone();
            change(&mut vote);
            if vote != *own {
                let mut next = State {
                    ballots,
                    ..state.clone()
                };
                next.sent.insert((me, vote.clone()));
                next.members[at] = Some(vote);
                all.push(next);
            }
        };
        if state.ballots > 0 {
            step(state.ballots - 1, &|vote| vote.begin(me));
        }
        if self.flaw == Some(Flaw::ForgottenPromises) {
            step(state.ballots, &|vote| *vote = Vote::default());
        }
        for (_, other) in &sent {
            step(state.ballots, &|vote| vote.follow(other));
        }
        for heard in (0..1 << state.members.len()).filter(|set| set & 1 << me == 0) {
            let others = sent.iter().filter(|(from, _)| heard & 1 << from != 0);
            let others: Vec<_> = others.copied().collect();
            step(state.ballots, &|vote| {
                vote.propose(me, &others, is_quorum, Some(me))
            });
        }
        if let Some(value) = own.chosen(&sent, is_quorum) {
            let mut next = state.clone();
            next.chosen.insert(*value);
            all.push(next);
        }
        // An exit changes the quorums only if the number of members is even. Otherwise it is the same as taking no
        // more steps, which the search already covers.
        if state.members.len().is_multiple_of(2) {
            let mut next = state.clone();
            next.members[at] = None;
            all.push(next);
        }
        all
    }
}

/// Returns the largest number of values that any order of events chooses. The search stops when it finds two.
fn most_chosen(members: usize, ballots: usize, flaw: Option<Flaw>) -> usize {
    let member = |at| VotingMember {
        voter: at as Voter,
        node: ProcessId::new(location(at), 1),
        is_durable: false,
        is_leaving: false,
        is_retiring: false,
    };
    let configuration = Configuration {
        members: (0..members).map(member).collect(),
        ..Configuration::default()
    };
    let search = Search {
        configuration,
        flaw,
    };
    let mut open = vec![State {
        members: vec![Some(Vote::default()); members],
        ballots,
        ..State::default()
    }];
    let (mut seen, mut most) = (HashSet::new(), 0);
    while let Some(state) = open.pop().filter(|_| most < 2) {
        most = state.chosen.len().max(most);
        let next = (0..members).flat_map(|at| search.steps(&state, at));
        open.extend(next.filter(|next| seen.insert(next.clone())));
    }
    println!(
        "{members} members, {ballots} ballots: {} states",
        seen.len()
    );
    most
}

#[test]
fn one_value_is_chosen_in_every_order() {
    let mut sizes = vec![(1, 3), (2, 3), (3, 2)];
    if std::env::var_os("CONSENSUS_SEEDS").is_some() {
        sizes.push((3, 3));
    }
    for (members, ballots) in sizes {
        assert_eq!(most_chosen(members, ballots, None), 1, "of {members}");
    }
}

#[test]
fn false_proof_or_forgotten_promises_let_two_values_be_chosen() {
    assert_eq!(most_chosen(2, 2, Some(Flaw::FalseProof)), 2);
    assert_eq!(most_chosen(2, 2, Some(Flaw::ForgottenPromises)), 2);
}
