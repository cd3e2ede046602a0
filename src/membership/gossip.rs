//! [`Gossip`] is the message that nodes send in the request and the reply of an `exchange`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::member::Member;
use crate::base::location::Location;
use crate::locator;

/// The maximum number of records in one gossip message. Even a full member table has fewer records, so
/// a longer message is malformed and is rejected as a whole.
pub const MAX_RECORDS: usize = 10_000;

/// The maximum length of a cluster name in bytes.
pub const MAX_NETWORK_NAME: usize = 255;

/// The request or the reply of an `exchange`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossip {
    /// The node that sent the message.
    pub sender: Location,
    /// The sender's cluster name, which is its service type followed by a slash and the cluster id, if
    /// the sender has an id yet. Clusters with different names do not merge.
    pub network: Arc<str>,
    /// The sender's digest: the wrapping sum of its live records' digests.
    pub digest: u64,
    /// Rumors, corrections to the receiver's records, or all records of the sender.
    pub members: Vec<Member>,
    /// True in a request if `members` holds all records of the sender. The reply then holds the records
    /// that the sender lacks.
    pub full: bool,
    /// True in a reply if the request changed the member table of the replying node. The caller then
    /// keeps gossiping.
    pub learned: bool,
    /// In the reply to `members`: the peer through which the sender is joining.
    pub joins: Option<Location>,
    /// For members that are down or have left, the time until the sender drops their records.
    pub forget_in: BTreeMap<Location, Duration>,
    /// The members that are DOWN and whose processes are known to have exited.
    pub ended: BTreeSet<Location>,
    /// The number of malformed records that were skipped during decoding. It is 0 in an outgoing
    /// message.
    pub refused: usize,
}

impl TryFrom<locator::Gossip> for Gossip {
    type Error = String;

    /// Decodes a gossip message. Malformed records are skipped and counted. An error means that the
    /// whole message is rejected, and says why.
    fn try_from(wire: locator::Gossip) -> Result<Gossip, String> {
        let sender = wire.sender.unwrap_or_default();
        let sender = Location::try_from(&sender);
        let sender = sender.map_err(|e| format!("the gossip message has no valid sender: {e}"))?;
        let network = wire.network.unwrap_or_default();
        let has_control = network.chars().any(char::is_control);
        if network.is_empty() || network.len() > MAX_NETWORK_NAME || has_control {
            return Err("the gossip message has no valid cluster name".into());
        }
        let records = wire.members.unwrap_or_default();
        if records.len() > MAX_RECORDS {
            let count = records.len();
            return Err(format!(
                "the gossip message has {count} records, but at most {MAX_RECORDS} are accepted"
            ));
        }
        let members: Vec<Member> = records.iter().filter_map(Member::from_wire).collect();
        let forget_in = |record: &locator::Member| {
            let location = Location::try_from(record.location.as_ref()?).ok()?;
            let millis = record.forget_in?.max(0) as u64;
            Some((location, Duration::from_millis(millis)))
        };
        let ended = records
            .iter()
            .filter(|record| record.has_ended == Some(true));
        let ended = ended.filter_map(|record| record.location.as_ref()?.try_into().ok());
        Ok(Gossip {
            ended: ended.collect(),
            sender,
            network: network.into(),
            digest: wire.membership_digest.unwrap_or(0) as u64,
            forget_in: records.iter().filter_map(forget_in).collect(),
            refused: records.len() - members.len(),
            members,
            full: wire.full.unwrap_or(false),
            learned: wire.learned.unwrap_or(false),
            joins: wire.joins.and_then(|peer| Location::try_from(&peer).ok()),
        })
    }
}

impl From<&Gossip> for locator::Gossip {
    fn from(gossip: &Gossip) -> locator::Gossip {
        let member = |member: &Member| {
            let forget_in = gossip.forget_in.get(&member.location);
            locator::Member {
                forget_in: forget_in.map(|time| time.as_millis() as i64),
                has_ended: gossip.ended.contains(&member.location).then_some(true),
                ..member.into()
            }
        };
        let members: Vec<locator::Member> = gossip.members.iter().map(member).collect();
        locator::Gossip {
            sender: Some((&gossip.sender).into()),
            network: Some(gossip.network.to_string()),
            membership_digest: Some(gossip.digest as i64),
            members: Some(members),
            full: Some(gossip.full),
            learned: gossip.learned.into(),
            joins: gossip.joins.as_ref().map(Into::into),
            ..locator::Gossip::default()
        }
    }
}
