//! `Holders`: reads the keys that other nodes hold, for the leader and for a new replica.
//!
//! A question names an epoch and a frame. The holder answers from its table once it has applied that frame, and only
//! within that epoch. It needs no lease, because whatever is made of the answer takes effect through the same epoch.
//!
//! | part | job |
//! |---|---|
//! | this file | Asks. |
//! | `answers` | Answers. |
//! | `question` | Defines both. |

mod answers;
mod question;

use std::sync::Arc;
use std::time::Duration;

use serde_bytes::ByteBuf;

use self::answers::not_held;
use super::local::{Epoch, Index, Local};
use super::table::Count;
use crate::base::encoding::{decode, encode};
use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::node::Node;
use crate::protocol::databases::DATABASES;
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::types::{Client, PAGE_TIMEOUTS};
use crate::rpc::pool::Pool;

pub(crate) use self::answers::{Answers, LOAN_TIME};
pub(crate) use self::question::{Answer, KeyPage, Listing, Question, Shipped, Topic};

pub(crate) struct Holders {
    pub answers: Answers,
    node: Node,
    pub(super) calls: Pool<Client>,
}

/// Returns the error for an answer that does not suit its question.
pub(crate) fn misfit() -> StoreError {
    RefusalKind::Unavailable.because("a holder's answer is malformed")
}

/// Returns the error for a request that needs a closed range.
pub(crate) fn closed() -> StoreError {
    RefusalKind::Unavailable.because(
        "all replicas of some keys may be unreachable; start them, or give them up with storestatus --declare-gone",
    )
}

impl Holders {
    pub fn new(node: Node, local: Arc<Local>) -> Arc<Holders> {
        Arc::new(Holders {
            answers: Answers::new(local),
            calls: Pool::new(
                node.member_dialer().for_slow_links(),
                StoreSyncClient::new,
                PAGE_TIMEOUTS,
            ),
            node,
        })
    }

    /// Asks the holder at `to`, which may be this node. Blocks for one call.
    ///
    /// # Errors
    /// Fails if the holder does not answer within the epoch.
    pub fn ask(
        &self,
        (epoch, after): (&Epoch, Index),
        to: &Location,
        topic: Topic,
    ) -> Result<Answer, StoreError> {
        if epoch.is_over() {
            return Err(not_held());
        } else if *to == epoch.me.location {
            return self.answers.read(epoch, topic);
        }
        let epoch = (epoch.layout.identity, epoch.id);
        let question = encode(&Question {
            epoch,
            after,
            topic,
        });
        match self.calls.call(to, |holder| holder.ask(question.clone())) {
            Ok(answer) => decode(&answer).map_err(|_| misfit()),
            Err(e) => {
                if e.is_unreachable() {
                    self.node.report_unreachable(to, &e);
                }
                Err(RefusalKind::Unavailable.because(e.to_string()))
            }
        }
    }

    /// Ends the calls to a node that may never answer them.
    pub fn hang_up(&self, location: &Location) {
        self.calls.close_all(location);
    }

    /// Closes the connections that are not in use. If a link has been cut, the next call then takes a detour.
    pub fn close_idle(&self) {
        self.calls.close_all_idle();
    }

    /// Returns a run of records or a chunk of a large value.
    pub fn bytes(&self, epoch: &Epoch, to: &Location, topic: Topic) -> Result<Vec<u8>, StoreError> {
        match self.ask((epoch, 0), to, topic)? {
            Answer::Bytes(bytes) => Ok(bytes.into_vec()),
            _ => Err(misfit()),
        }
    }

    /// Asks the holders of a key in turn, this node first, until one answers. This node's table must be up to date.
    pub fn ask_any(&self, key: Key<'_>, topic: impl Fn() -> Topic) -> Result<Answer, StoreError> {
        let local = &self.answers.local;
        let (epoch, mut answer) = (local.epoch().ok_or_else(not_held)?, Err(closed()));
        for seat in epoch
            .seats_from_own()
            .filter(|it| epoch.layout.shares[*it].held.contains(key.point))
        {
            answer = answer
                .or_else(|_| self.ask((&epoch, local.applied()), epoch.location(seat), topic()));
        }
        answer
    }

    /// Lowers the idle time of each key to the shortest that another holder reports. A silent holder is ignored.
    pub fn add_reads(&self, epoch: &Epoch, keys: &mut [(Key<'_>, &mut Duration)]) {
        for seat in epoch.seats_from_own().skip(1) {
            let held = &epoch.layout.shares[seat].held;
            let keys = Vec::from_iter(keys.iter_mut().filter(|(key, _)| held.contains(key.point)));
            let names = Vec::from_iter(keys.iter().map(|(key, _)| ByteBuf::from(key.bytes)));
            if !names.is_empty()
                && let Ok(Answer::IdleTimes(times)) =
                    self.ask((epoch, 0), epoch.location(seat), Topic::IdleTimes(names))
            {
                for ((_, idle), time) in keys.into_iter().zip(times) {
                    **idle = time.unwrap_or(Duration::MAX).min(**idle);
                }
            }
        }
    }

    /// Returns a page of the keys of the whole store. This node must have applied the frame of `at`.
    pub fn list(&self, at: (&Epoch, Index), listing: &Listing) -> Result<KeyPage, StoreError> {
        let (mut pages, mut all) = (Vec::new(), KeyPage::default());
        for (seat, ranges) in whole_ring(at.0)? {
            match self.ask(
                at,
                at.0.location(seat),
                Topic::Keys(ranges, listing.clone()),
            )? {
                Answer::Keys(page) => pages.push(page),
                _ => return Err(misfit()),
            }
        }
        if pages.len() == 1 {
            return Ok(pages.remove(0));
        }
        let place = |key: &ByteBuf| (listing.point.map(|_| Key::new(key).point), key.clone());
        let end = pages
            .iter()
            .filter_map(|page| page.next.as_ref().map(place))
            .min();
        all.keys
            .extend(pages.into_iter().flat_map(|page| page.keys));
        all.keys
            .retain(|(key, _)| end.as_ref().is_none_or(|end| place(key) < *end));
        all.keys.sort_by_cached_key(|(key, _)| place(key));
        let first_left_out = all.keys.get(listing.limit).map(|(key, _)| key.clone());
        all.keys.truncate(listing.limit);
        all.next = first_left_out.or(end.map(|(_, key)| key));
        Ok(all)
    }

    /// Counts the values of each database in the same way, including those that have expired but are not deleted yet.
    pub fn count(&self, at: (&Epoch, Index)) -> Result<[Count; DATABASES], StoreError> {
        let (epoch, parts) = (at.0, whole_ring(at.0)?);
        if epoch.held.is_all() {
            return Ok(self.answers.local.count());
        }
        // Each table keeps count of the keys for which it is the first replica. Any other ranges take a scan.
        let questions: Vec<_> = if epoch.layout.is_settled() && !epoch.placement.is_empty() {
            epoch
                .placement
                .members()
                .map(|it| (&it.location, None))
                .collect()
        } else {
            parts
                .into_iter()
                .map(|(seat, ranges)| (epoch.location(seat), Some(ranges)))
                .collect()
        };
        let mut totals = [Count::default(); DATABASES];
        for (to, ranges) in questions {
            let Answer::Counts(counts) = self.ask(at, to, Topic::Counts(ranges))? else {
                return Err(misfit());
            };
            totals
                .iter_mut()
                .zip(counts)
                .for_each(|(total, count)| total.add(count));
        }
        Ok(totals)
    }
}

fn whole_ring(epoch: &Epoch) -> Result<Vec<(usize, Ranges)>, StoreError> {
    if !epoch.closed.is_empty() {
        return Err(closed());
    }
    Ok(epoch.divide(&Ranges::all()))
}
