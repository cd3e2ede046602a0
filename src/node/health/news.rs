//! What gossip messages say about health: the faults of members that are out of service, requests for a
//! review, and verdicts.

use std::collections::BTreeMap;

use log::Level;

use crate::base::location::Location;
use crate::locator;
use crate::membership::{Gossip, Membership, Now};
use crate::node::Node;

/// The longest description of a fault that is accepted from another node, in characters.
const MAX_FAULT_LENGTH: usize = 200;

/// The parts of a received gossip message that concern health.
#[derive(Default)]
pub(in crate::node) struct HealthNews {
    /// The cluster name of the sender.
    network: String,
    /// The location, generation and fault of each member that is out of service.
    faults: Vec<(Location, i64, String)>,
    /// The member that the sender wants to have reviewed.
    review: Option<Location>,
    /// The fault for which the receiver must go out of service.
    verdict: Option<String>,
}

impl HealthNews {
    pub fn of(gossip: &locator::Gossip) -> HealthNews {
        let fault_of = |record: &locator::Member| {
            let fault = printable_fault(record.fault.as_deref().filter(|fault| !fault.is_empty())?);
            let location = record.location.as_ref()?.try_into().ok()?;
            Some((location, record.generation?, fault))
        };
        HealthNews {
            network: gossip.network.clone().unwrap_or_default(),
            faults: gossip
                .members
                .iter()
                .flatten()
                .filter_map(fault_of)
                .collect(),
            review: gossip
                .review
                .as_ref()
                .and_then(|member| member.try_into().ok()),
            verdict: None,
        }
    }

    /// Returns the news in the reply to this node's own call, which is the only message that can carry a verdict.
    pub fn of_reply(reply: &locator::Gossip) -> HealthNews {
        HealthNews {
            verdict: reply.verdict.clone(),
            ..HealthNews::of(reply)
        }
    }
}

/// Makes a fault that another node has sent safe to log and to print.
pub(super) fn printable_fault(fault: &str) -> String {
    let printable = fault.chars().filter(|character| !character.is_control());
    printable.take(MAX_FAULT_LENGTH).collect()
}

impl Node {
    /// Returns the members that are out of service, each with a description of its fault. This node may be one
    /// of them. Blocks only briefly.
    pub fn members_out_of_service(&self) -> BTreeMap<Location, String> {
        self.read(|membership| membership.faults().clone())
    }

    /// Converts a gossip message for sending, and adds the faults of the members that are out of service.
    pub(in crate::node) fn encode_gossip(&self, gossip: &Gossip) -> locator::Gossip {
        let mut encoded = locator::Gossip::from(gossip);
        encoded.protocol = self.protocol();
        encoded.trust = self.trust_list();
        self.read(|membership| {
            for (record, member) in encoded.members.iter_mut().flatten().zip(&gossip.members) {
                record.fault = membership
                    .fault_of(&member.location, member.generation)
                    .cloned();
            }
        });
        encoded
    }

    /// Calls `merge` for the records of a gossip message, and acts on its `news`. Does not block.
    pub(in crate::node) fn merge_with_news<T>(
        &self,
        mut news: HealthNews,
        merge: impl FnOnce(&mut Membership, Now) -> T,
    ) -> T {
        // A fault must arrive together with its DOWN record. In between, the member would pass for one that has
        // crashed, and empty nodes could start a new store beside its keys.
        let merged = self.decide(|membership, now| {
            let merged = merge(membership, now);
            if !membership.fits_network(&news.network) {
                news = HealthNews::default();
            }
            news.faults.retain(|(member, generation, fault)| {
                membership.note_fault(member, *generation, fault)
            });
            merged
        });
        for (member, _, fault) in news.faults {
            self.log_notice(
                Level::Warn,
                &member,
                format!("{member} is out of service: {fault}"),
            );
        }
        if let Some(member) = news.review {
            self.request_review(&member);
        }
        if let Some(fault) = news.verdict {
            self.answer_verdict(self.generation(), &fault, true);
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_from_another_node_is_short_and_stays_on_one_line() {
        assert_eq!(printable_fault("it is\n\x1b[2Jslow"), "it is[2Jslow");
        assert_eq!(
            printable_fault(&"é".repeat(1_000)).chars().count(),
            MAX_FAULT_LENGTH
        );
    }
}
