//! Converts between the generated Thrift structs and the types of the consensus, and validates what it decodes.

use std::sync::Arc;

use super::configuration::{
    Configuration, ConfigurationId, ExitStatus, MAX_VOTING_MEMBERS, VotingMember,
};
use super::layout::Layout;
use super::leases::LEASE_MS;
use super::paxos::{Ballot, PaxosState};
use super::report::{Relayed, Report};
use super::state::Promises;
use crate::base::encoding::{decode, encode};
use crate::diststore as wire;
use crate::protocol::PROTOCOL;
use crate::protocol::placement::ProcessId;

/// A decoded value, or a message that says why the input is invalid.
type Decoded<T> = Result<T, String>;

/// The largest era, epoch or round that is accepted. No cluster counts this far, and the limit leaves enough
/// room that incrementing a counter cannot overflow.
const MAX_COUNT: i64 = i64::MAX / 2;

/// Decodes an era, epoch or round.
fn count(number: Option<i64>) -> Decoded<u64> {
    match number {
        Some(number @ 0..=MAX_COUNT) => Ok(number as u64),
        _ => Err("an era, epoch or round is missing or out of range".into()),
    }
}

fn node_count(number: i32) -> usize {
    number.clamp(0, MAX_VOTING_MEMBERS as i32) as usize
}

/// Decodes a list that has at most one item for each member. A missing list is treated as empty.
fn list<W, T>(items: Option<Vec<W>>, decode: impl Fn(W) -> Decoded<T>) -> Decoded<Vec<T>> {
    let items = items.unwrap_or_default();
    if items.len() > MAX_VOTING_MEMBERS {
        return Err(format!("a list has more than {MAX_VOTING_MEMBERS} members"));
    }
    items.into_iter().map(decode).collect()
}

fn to_member(member: &VotingMember) -> wire::Seat {
    let node = wire::NodeId::from(&member.node);
    wire::Seat::new(
        member.voter as i64,
        node,
        member.is_durable,
        member.is_leaving,
        member.is_retiring,
    )
}

fn from_member(member: wire::Seat) -> Decoded<VotingMember> {
    Ok(VotingMember {
        voter: member.voter.unwrap_or(0) as u64,
        node: member
            .node
            .ok_or("a voting member is missing its node id")?
            .try_into()?,
        is_durable: member.is_durable.unwrap_or(false),
        is_leaving: member.is_leaving.unwrap_or(false),
        is_retiring: member.is_retiring.unwrap_or(false),
    })
}

fn to_configuration_id(id: ConfigurationId) -> wire::Stamp {
    wire::Stamp::new(id.era as i64, id.epoch as i64, id.founder as i64)
}

fn from_configuration_id(id: Option<wire::Stamp>) -> Decoded<ConfigurationId> {
    let id = id.ok_or("a configuration id is missing")?;
    Ok(ConfigurationId {
        era: count(id.era)?,
        epoch: count(id.epoch)?,
        founder: id.founder.unwrap_or(0) as u64,
    })
}

fn to_configuration(configuration: &Configuration) -> wire::Configuration {
    let seats = |members: &[VotingMember]| members.iter().map(to_member).collect::<Vec<_>>();
    wire::Configuration {
        stamp: Some(to_configuration_id(configuration.id)),
        seats: Some(seats(&configuration.members)),
        absent: Some(seats(&configuration.absent)),
        tie_breaker: configuration.standbys.first().map(to_member),
        more_standbys: configuration.standbys.get(1..).map(seats),
        cluster_size: Some(configuration.cluster_size as i32),
        smallest_placement: Some(configuration.smallest_placement as i32),
        layout: configuration.layout.as_ref().map(encode),
    }
}

fn from_configuration(configuration: wire::Configuration) -> Decoded<Configuration> {
    let mut standbys = Vec::from_iter(configuration.tie_breaker);
    standbys.extend(configuration.more_standbys.into_iter().flatten());
    let decoded = Configuration {
        id: from_configuration_id(configuration.stamp)?,
        members: list(configuration.seats, from_member)?,
        absent: list(configuration.absent, from_member)?,
        standbys: list(Some(standbys), from_member)?,
        cluster_size: configuration.cluster_size.map_or(0, node_count),
        smallest_placement: configuration.smallest_placement.map_or(0, node_count),
        layout: of_log(configuration.layout)?,
    };
    let fits = |layout: &Arc<Layout>| {
        let (members, absent) = (decoded.members.len(), decoded.absent.len());
        layout.leader < members && (layout.shares.len(), layout.absent.len()) == (members, absent)
    };
    if !decoded.layout.as_ref().is_none_or(fits) {
        return Err("a layout does not fit its members".into());
    }
    Ok(decoded)
}

/// Decodes a field that has the encoding of the log.
fn of_log<T: serde::de::DeserializeOwned>(bytes: Option<Vec<u8>>) -> Decoded<Option<Arc<T>>> {
    let decoded = bytes.map(|bytes| decode(&bytes)).transpose();
    decoded.map_err(|e| e.to_string())
}

fn to_vote(paxos: &PaxosState<Configuration>) -> wire::Vote {
    let ballot = |ballot: Ballot| wire::Ballot::new(ballot.round as i64, ballot.voter as i64);
    let accepted = paxos
        .accepted
        .as_ref()
        .map(|(_, next)| to_configuration(next));
    wire::Vote::new(
        ballot(paxos.promised),
        paxos.accepted_in().map(ballot),
        accepted,
    )
}

fn from_ballot(ballot: Option<wire::Ballot>) -> Decoded<Ballot> {
    let ballot = ballot.ok_or("a vote is missing its ballot")?;
    Ok(Ballot {
        round: count(ballot.round)?,
        voter: ballot.voter.unwrap_or(0) as u64,
    })
}

fn from_vote(vote: Option<wire::Vote>) -> Decoded<PaxosState<Configuration>> {
    let vote = vote.ok_or("the sender's vote is missing")?;
    let accepted = match vote.accepted {
        Some(next) => Some((from_ballot(vote.accepted_in)?, from_configuration(next)?)),
        None => None,
    };
    Ok(PaxosState {
        promised: from_ballot(vote.promised)?,
        accepted,
    })
}

fn to_relayed(relayed: &Relayed) -> wire::Relayed {
    let uncovered = relayed.uncovered.iter().map(|voter| *voter as i64);
    wire::Relayed {
        uncovered: Some(uncovered.collect()),
        contact_age_ms: Some(relayed.contact_age_ms as i32),
        lease_ms: Some(relayed.lease_ms as i32),
    }
}

fn from_relayed(relayed: wire::Relayed) -> Decoded<Relayed> {
    let millis = |time: Option<i32>| match time.map(u64::try_from) {
        Some(Ok(time @ 0..=LEASE_MS)) => Ok(time),
        _ => Err("a relayed time is missing or out of range"),
    };
    Ok(Relayed {
        uncovered: list(relayed.uncovered, |voter| Ok(voter as u64))?,
        contact_age_ms: millis(relayed.contact_age_ms)?,
        lease_ms: millis(relayed.lease_ms)?,
    })
}

/// Encodes a report from a node of the cluster named `network`.
pub(super) fn to_report(report: &Report, network: String) -> wire::Report {
    let with_status = |status: ExitStatus| {
        let nodes = report
            .exit_statuses
            .iter()
            .filter(|(_, known)| **known == status);
        Some(nodes.map(|(node, _)| node.into()).collect())
    };
    wire::Report {
        network: Some(network),
        sender: Some(to_member(&report.sender)),
        gossip_generation: Some(report.gossip_generation),
        is_goodbye: Some(report.is_exiting),
        stamp: Some(to_configuration_id(report.configuration_id)),
        configuration: report.configuration.as_ref().map(to_configuration),
        vote: Some(to_vote(&report.vote)),
        vote_counts: Some(report.vote_counts),
        unheard: Some(
            report
                .silent_members
                .iter()
                .map(|voter| *voter as i64)
                .collect(),
        ),
        exited: with_status(ExitStatus::Exited),
        lost: with_status(ExitStatus::Lost),
        declared: with_status(ExitStatus::Declared),
        outlived: with_status(ExitStatus::Outlived),
        served: Some(report.served_placement.iter().map(Into::into).collect()),
        grants: Some(report.grants),
        is_resting: Some(report.is_resting),
        relayed: report.relayed.as_ref().map(to_relayed),
        grants_covered: Some(report.grants_covered),
        is_out_of_service: Some(report.is_out_of_service),
        holds_store: Some(report.holds_store),
        protocol: Some(PROTOCOL),
        cluster_size: Some(report.cluster_size as i32),
        claim: report.claim.as_ref().map(encode),
    }
}

/// Decodes a report. Fails if the report is invalid, or does not come from the cluster named `network`.
pub(super) fn from_report(report: wire::Report, network: &str) -> Decoded<Report> {
    if report.network.as_deref() != Some(network) {
        return Err("the report comes from another cluster".into());
    }
    let with_status = |nodes, status| {
        list(nodes, |node: wire::NodeId| {
            Ok((ProcessId::try_from(node)?, status))
        })
    };
    let exit_statuses = [
        with_status(report.exited, ExitStatus::Exited)?,
        with_status(report.lost, ExitStatus::Lost)?,
        with_status(report.declared, ExitStatus::Declared)?,
        with_status(report.outlived, ExitStatus::Outlived)?,
    ];
    Ok(Report {
        sender: from_member(report.sender.ok_or("the report does not name its sender")?)?,
        gossip_generation: report.gossip_generation.unwrap_or(0),
        is_exiting: report.is_goodbye.unwrap_or(false),
        configuration_id: from_configuration_id(report.stamp)?,
        configuration: report.configuration.map(from_configuration).transpose()?,
        vote: from_vote(report.vote)?,
        vote_counts: report.vote_counts.unwrap_or(false),
        silent_members: list(report.unheard, |voter| Ok(voter as u64))?,
        exit_statuses: exit_statuses.into_iter().flatten().collect(),
        served_placement: list(report.served, ProcessId::try_from)?
            .into_iter()
            .collect(),
        grants: report.grants.unwrap_or(false),
        is_resting: report.is_resting.unwrap_or(false),
        relayed: report.relayed.map(from_relayed).transpose()?,
        grants_covered: report.grants_covered.unwrap_or(false),
        is_out_of_service: report.is_out_of_service.unwrap_or(false),
        holds_store: report.holds_store.unwrap_or(false),
        cluster_size: report.cluster_size.map_or(0, node_count),
        claim: of_log(report.claim)?,
    })
}

/// Encodes promises that were made in the cluster named `network`.
pub(super) fn to_promises(promises: &Promises, network: String) -> wire::Promises {
    wire::Promises {
        network: Some(network),
        voter: Some(promises.voter as i64),
        generation: Some(promises.generation),
        earlier_generations: Some(promises.earlier_generations.clone()),
        configuration: Some(to_configuration(&promises.configuration)),
        vote: Some(to_vote(&promises.vote)),
    }
}

/// Decodes saved promises, and returns them with the name of the cluster in which they were made.
pub(super) fn from_promises(saved: wire::Promises) -> Decoded<(Promises, String)> {
    let promises = Promises {
        voter: saved.voter.unwrap_or(0) as u64,
        generation: saved.generation.unwrap_or(0),
        earlier_generations: saved.earlier_generations.unwrap_or_default(),
        configuration: from_configuration(saved.configuration.unwrap_or_default())?,
        vote: from_vote(saved.vote)?,
    };
    Ok((promises, saved.network.unwrap_or_default()))
}
