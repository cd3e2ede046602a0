//! Encodes and decodes a lineage, for the status exchange and for the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::rebalance::{gaps, nodes};
use crate::diststore as wire;
use crate::protocol::wire::{DecodeError, MAX_LISTED_NODES};
use crate::store::lineage::{
    Absentees, Base, Knowledge, Lineage, MAX_BRANCHES, MAX_LISTED, Term, TermId, Writes,
};
use crate::store::rebalance::{LineageReport, Role};

/// The maximum number of terms that is accepted. Lineages fold their terms long before they have this many.
const MAX_TERMS: usize = 4_096;

/// Decodes a count or a time, and leaves room to add to it.
fn bounded(number: Option<i64>) -> i64 {
    number.unwrap_or(0).clamp(0, i64::MAX / 2)
}

impl From<TermId> for wire::TermId {
    fn from(id: TermId) -> wire::TermId {
        wire::TermId::new(id.number as i64, id.placement as i64)
    }
}

impl From<wire::TermId> for TermId {
    fn from(id: wire::TermId) -> TermId {
        TermId {
            number: bounded(id.number) as u64,
            placement: id.placement_id.unwrap_or(0) as u64,
        }
    }
}

fn to_term((id, term): (&TermId, &Term)) -> wire::Term {
    let writers = term
        .writes
        .as_ref()
        .and_then(|writes| writes.writers.as_ref());
    wire::Term {
        id: Some((*id).into()),
        knowledge: Some(wire::Knowledge(term.knowledge as i32)),
        written_since: term.writes.as_ref().map(|writes| writes.since),
        writers: writers.map(|ids| ids.iter().flat_map(|id| id.to_be_bytes()).collect()),
        successor: term.successor.map(Into::into),
        cleared_at: Some(term.cleared_at),
        forgotten_before: Some(term.forgotten_before),
    }
}

fn from_term(term: wire::Term) -> (TermId, Term) {
    let writers = term.writers.map(|bytes| {
        bytes
            .as_chunks()
            .0
            .iter()
            .map(|id| u16::from_be_bytes(*id))
            .collect()
    });
    let decoded = Term {
        knowledge: match term.knowledge {
            Some(wire::Knowledge::PASSED) => Knowledge::Passed,
            Some(wire::Knowledge::MERGED) => Knowledge::Merged,
            _ => Knowledge::Heard,
        },
        writes: term.written_since.map(|since| Writes { since, writers }),
        successor: term.successor.map(Into::into),
        cleared_at: bounded(term.cleared_at),
        forgotten_before: bounded(term.forgotten_before),
    };
    (term.id.unwrap_or_default().into(), decoded)
}

fn to_base(base: &Base) -> wire::BaseTerm {
    wire::BaseTerm {
        id: Some(base.term.into()),
        members: Some(base.members.iter().map(Into::into).collect()),
        holder: Some((&base.holder).into()),
        replicas: Some(base.replicas as i32),
    }
}

fn from_base(base: wire::BaseTerm) -> Result<Base, DecodeError> {
    let members = base.members.unwrap_or_default();
    if !(1..=MAX_LISTED_NODES).contains(&members.len()) {
        return Err(format!(
            "a base must have from 1 to {MAX_LISTED_NODES} members"
        ));
    }
    Ok(Base {
        term: base.id.unwrap_or_default().into(),
        members: nodes(members)?.into_iter().collect(),
        holder: base.holder.unwrap_or_default().try_into()?,
        replicas: base.replicas.unwrap_or(1).max(1) as usize,
    })
}

/// Version 0.1.3 records no foundings. Its oldest base identifies the store, or in a first join its oldest term.
fn from_foundings(
    ids: Option<Vec<wire::TermId>>,
    terms: &BTreeMap<TermId, Term>,
) -> BTreeSet<TermId> {
    if let Some(ids) = ids {
        return ids.into_iter().take(MAX_LISTED).map(Into::into).collect();
    }
    let oldest = terms
        .iter()
        .min_by_key(|(_, term)| term.knowledge != Knowledge::Merged);
    oldest.into_iter().map(|(id, _)| *id).collect()
}

fn to_branch(branch: &Lineage) -> wire::Branch {
    let wire::Lineage { terms, gaps, .. } = branch.into();
    wire::Branch { terms, gaps }
}

fn from_branch(wire::Branch { terms, gaps }: wire::Branch) -> Result<Lineage, DecodeError> {
    Lineage::try_from(wire::Lineage {
        terms,
        gaps,
        foundings: Some(Vec::new()),
        ..wire::Lineage::default()
    })
}

impl From<&Lineage> for wire::Lineage {
    fn from(lineage: &Lineage) -> wire::Lineage {
        let Absentees {
            silent,
            ahead,
            gone,
        } = &lineage.absentees;
        let absent = silent
            .iter()
            .map(|(node, term)| wire::AbsentMember::new(wire::NodeId::from(node), *term as i64));
        wire::Lineage {
            base: lineage.base.as_ref().map(to_base),
            terms: Some(lineage.terms.iter().map(to_term).collect()),
            gaps: Some(lineage.gaps.iter().map(Into::into).collect()),
            branches: Some(lineage.branches.iter().map(to_branch).collect()),
            absent: Some(absent.collect()),
            ahead: Some(ahead.iter().map(Into::into).collect()),
            gone: Some(gone.iter().map(Into::into).collect()),
            has_imported_keys: Some(lineage.has_imported_keys),
            foundings: Some(lineage.foundings.iter().copied().map(Into::into).collect()),
            processes: Some(lineage.processes.iter().map(Into::into).collect()),
        }
    }
}

impl TryFrom<wire::Lineage> for Lineage {
    type Error = DecodeError;

    fn try_from(lineage: wire::Lineage) -> Result<Lineage, DecodeError> {
        let terms = lineage.terms.unwrap_or_default();
        let absent = lineage.absent.unwrap_or_default();
        let [processes, ahead, gone] =
            [lineage.processes, lineage.ahead, lineage.gone].map(Option::unwrap_or_default);
        let listed = absent.len() + processes.len() + ahead.len() + gone.len();
        if terms.len() > MAX_TERMS || listed > MAX_LISTED_NODES {
            return Err("the lineage lists too many terms or members".into());
        }
        let from_absent = |it: wire::AbsentMember| {
            Ok((
                it.node.unwrap_or_default().try_into()?,
                bounded(it.term) as u64,
            ))
        };
        let branches = lineage.branches.into_iter().flatten().take(MAX_BRANCHES);
        let terms = terms.into_iter().map(from_term).collect();
        Ok(Lineage {
            foundings: from_foundings(lineage.foundings, &terms),
            base: lineage.base.map(from_base).transpose()?,
            terms,
            gaps: gaps(lineage.gaps.unwrap_or_default())?,
            branches: branches.map(from_branch).collect::<Result<_, _>>()?,
            absentees: Absentees {
                silent: absent
                    .into_iter()
                    .map(from_absent)
                    .collect::<Result<_, DecodeError>>()?,
                ahead: nodes(ahead)?.into_iter().collect(),
                gone: nodes(gone)?,
            },
            processes: nodes(processes)?,
            has_imported_keys: lineage.has_imported_keys.unwrap_or(false),
        })
    }
}

impl From<&LineageReport> for wire::LineageReport {
    fn from(report: &LineageReport) -> wire::LineageReport {
        wire::LineageReport {
            is_witness: (report.role != Role::Undecided).then_some(report.role == Role::Witness),
            is_partial: report.is_partial.then_some(true),
            term: Some(report.term_number as i64),
            revision: Some(report.revision as i64),
            seen_revision: report.seen_revision.map(|revision| revision as i64),
            lineage: report.lineage.as_deref().map(Into::into),
        }
    }
}

impl TryFrom<wire::LineageReport> for LineageReport {
    type Error = DecodeError;

    fn try_from(report: wire::LineageReport) -> Result<LineageReport, DecodeError> {
        Ok(LineageReport {
            role: match report.is_witness {
                None => Role::Undecided,
                Some(true) => Role::Witness,
                Some(false) => Role::Newcomer,
            },
            is_partial: report.is_partial == Some(true),
            term_number: bounded(report.term) as u64,
            revision: report.revision.unwrap_or(0) as u64,
            seen_revision: report.seen_revision.map(|revision| revision as u64),
            lineage: report
                .lineage
                .map(Lineage::try_from)
                .transpose()?
                .map(Arc::new),
        })
    }
}
