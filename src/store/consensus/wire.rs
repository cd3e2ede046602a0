//! Conversions between the generated structs and those of the consensus.

use super::configuration::{
    Configuration, ConfigurationId, ExitStatus, MAX_VOTING_MEMBERS, VotingMember,
};
use super::paxos::{Ballot, PaxosState};
use super::report::Report;
use super::state::Promises;
use crate::diststore as wire;
use crate::store::placement::NodeId;

/// What is converted, or why it cannot be.
type Decoded<T> = Result<T, String>;

/// The largest era, epoch or round. No network counts so far, and adding to it cannot overflow.
const MAX_COUNT: i64 = i64::MAX / 2;

fn count(number: Option<i64>) -> Decoded<u64> {
    let number = number.filter(|number| (0..=MAX_COUNT).contains(number));
    Ok(number.ok_or("an impossible era, epoch or round")? as u64)
}

fn list<W, T>(items: Option<Vec<W>>, decode: impl Fn(W) -> Decoded<T>) -> Decoded<Vec<T>> {
    let items = items.unwrap_or_default();
    if items.len() > MAX_VOTING_MEMBERS {
        return Err(format!("more than {MAX_VOTING_MEMBERS} members"));
    }
    items.into_iter().map(decode).collect()
}

fn to_seat(seat: &VotingMember) -> wire::Seat {
    let node = wire::NodeId::from(&seat.node);
    wire::Seat::new(seat.voter as i64, node, seat.is_durable, seat.is_leaving)
}

fn from_seat(seat: wire::Seat) -> Decoded<VotingMember> {
    Ok(VotingMember {
        voter: seat.voter.unwrap_or(0) as u64,
        node: seat.node.ok_or("a seat without a node")?.try_into()?,
        is_durable: seat.is_durable.unwrap_or(false),
        is_leaving: seat.is_leaving.unwrap_or(false),
    })
}

fn to_stamp(stamp: ConfigurationId) -> wire::Stamp {
    wire::Stamp::new(stamp.era as i64, stamp.epoch as i64, stamp.founder as i64)
}

fn from_stamp(stamp: Option<wire::Stamp>) -> Decoded<ConfigurationId> {
    let stamp = stamp.ok_or("a missing stamp")?;
    Ok(ConfigurationId {
        era: count(stamp.era)?,
        epoch: count(stamp.epoch)?,
        founder: stamp.founder.unwrap_or(0) as u64,
    })
}

fn to_configuration(it: &Configuration) -> wire::Configuration {
    let seats = |seats: &[VotingMember]| seats.iter().map(to_seat).collect::<Vec<_>>();
    wire::Configuration::new(to_stamp(it.stamp), seats(&it.seats), seats(&it.absent))
}

fn from_configuration(it: wire::Configuration) -> Decoded<Configuration> {
    Ok(Configuration {
        stamp: from_stamp(it.stamp)?,
        seats: list(it.seats, from_seat)?,
        absent: list(it.absent, from_seat)?,
    })
}

fn to_vote(synod: &PaxosState<Configuration>) -> wire::Vote {
    let ballot = |ballot: Ballot| wire::Ballot::new(ballot.round as i64, ballot.voter as i64);
    let accepted = synod.accepted.as_ref().map(|(_, it)| to_configuration(it));
    wire::Vote::new(
        ballot(synod.promised),
        synod.accepted_in().map(ballot),
        accepted,
    )
}

fn from_ballot(ballot: Option<wire::Ballot>) -> Decoded<Ballot> {
    let ballot = ballot.ok_or("a missing ballot")?;
    Ok(Ballot {
        round: count(ballot.round)?,
        voter: ballot.voter.unwrap_or(0) as u64,
    })
}

fn from_vote(vote: Option<wire::Vote>) -> Decoded<PaxosState<Configuration>> {
    let vote = vote.ok_or("a missing vote")?;
    let accepted = match vote.accepted {
        Some(it) => Some((from_ballot(vote.accepted_in)?, from_configuration(it)?)),
        None => None,
    };
    Ok(PaxosState {
        promised: from_ballot(vote.promised)?,
        accepted,
    })
}

pub(super) fn to_report(report: &Report, network: String) -> wire::Report {
    let with = |fate: ExitStatus| {
        let nodes = report.fates.iter().filter(|(_, it)| **it == fate);
        Some(nodes.map(|(node, _)| node.into()).collect())
    };
    wire::Report {
        network: Some(network),
        sender: Some(to_seat(&report.sender)),
        gossip_generation: Some(report.gossip_generation),
        is_goodbye: Some(report.is_goodbye),
        stamp: Some(to_stamp(report.stamp)),
        configuration: report.configuration.as_ref().map(to_configuration),
        vote: Some(to_vote(&report.synod)),
        vote_counts: Some(report.vote_counts),
        unheard: Some(report.unheard.iter().map(|voter| *voter as i64).collect()),
        exited: with(ExitStatus::Ended),
        lost: with(ExitStatus::Lost),
        declared: with(ExitStatus::Declared),
        served: Some(report.served.iter().map(Into::into).collect()),
        grants: Some(report.grants),
    }
}

/// The report of a node of that network.
pub(super) fn from_report(report: wire::Report, network: &str) -> Decoded<Report> {
    if report.network.as_deref() != Some(network) {
        return Err("a report of another network".into());
    }
    let with = |nodes, fate| {
        list(nodes, |node: wire::NodeId| {
            Ok((NodeId::try_from(node)?, fate))
        })
    };
    let fates = [
        with(report.exited, ExitStatus::Ended)?,
        with(report.lost, ExitStatus::Lost)?,
        with(report.declared, ExitStatus::Declared)?,
    ];
    Ok(Report {
        sender: from_seat(report.sender.ok_or("a message without its sender")?)?,
        gossip_generation: report.gossip_generation.unwrap_or(0),
        is_goodbye: report.is_goodbye.unwrap_or(false),
        stamp: from_stamp(report.stamp)?,
        configuration: report.configuration.map(from_configuration).transpose()?,
        synod: from_vote(report.vote)?,
        vote_counts: report.vote_counts.unwrap_or(false),
        unheard: list(report.unheard, |voter| Ok(voter as u64))?,
        fates: fates.into_iter().flatten().collect(),
        served: list(report.served, NodeId::try_from)?.into_iter().collect(),
        grants: report.grants.unwrap_or(false),
    })
}

pub(super) fn to_promises(it: &Promises, network: String) -> wire::Promises {
    let (configuration, vote) = (to_configuration(&it.configuration), to_vote(&it.synod));
    wire::Promises::new(network, it.voter as i64, it.generation, configuration, vote)
}

/// The promises, and the network in which they were given.
pub(super) fn from_promises(it: wire::Promises) -> Decoded<(Promises, String)> {
    let promises = Promises {
        voter: it.voter.unwrap_or(0) as u64,
        generation: it.generation.unwrap_or(0),
        configuration: from_configuration(it.configuration.unwrap_or_default())?,
        synod: from_vote(it.vote)?,
    };
    Ok((promises, it.network.unwrap_or_default()))
}
