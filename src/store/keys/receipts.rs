//! `Receipts`: the results of recent writes, by which the leader recognizes a retry.
//!
//! A receipt is a hidden key that expires. It is an effect of the same frame as its write, so it commits, moves and
//! is stored with the same guarantees. Writes with consecutive ids share a key, which keeps a bulk load cheap.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::encoding::{decode, encode};
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind, StoreError};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::Executed;
use crate::protocol::transactions::receipt_key;
use crate::protocol::versions::{Entry, Value, written_at};
use crate::store::log::Draft;

/// How long a receipt is kept. No attempt runs later than half of this after its origin has got it.
pub(super) const LIFE: Duration = Duration::from_mins(1);

pub(crate) type Written = Result<Executed, StoreError>;

/// The number of ids that share a key.
const PER_KEY: i64 = 32;

/// One attempt of a write or a transaction that its client may send again.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Attempt {
    #[serde(with = "postcard::fixint::le")]
    pub origin: i64,
    #[serde(with = "postcard::fixint::le")]
    pub number: i64,
    /// True if an earlier attempt may have taken effect.
    pub is_retry: bool,
    /// The cluster time after which the attempt must not run.
    pub deadline: i64,
}

impl Attempt {
    /// Returns what the attempts that share a key have in common.
    pub(super) fn group(&self) -> (i64, i64) {
        (self.origin, self.number.div_euclid(PER_KEY))
    }

    pub(super) fn receipt_key(&self) -> KeyBytes {
        let (origin, group) = self.group();
        receipt_key(origin, group)
    }

    /// Returns true if this value of its [key](Attempt::receipt_key) has its receipt.
    pub(super) fn has_receipt_in(&self, value: Option<Value>) -> bool {
        decoded(value)
            .iter()
            .any(|(place, _)| *place == self.place())
    }

    fn place(&self) -> u8 {
        self.number.rem_euclid(PER_KEY) as u8
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Receipt {
    Write(Written),
    /// The position of the comparison that has not held, if there was one.
    Transaction(Option<usize>),
}

/// The receipts of one key.
pub(super) struct Receipts {
    pub group: (i64, i64),
    /// None if the key's range is closed.
    key: Option<KeyBytes>,
    receipts: Vec<(u8, Receipt)>,
    is_changed: bool,
}

impl Receipts {
    pub fn open(draft: &Draft<'_>, attempt: &Attempt) -> Receipts {
        let key = Some(attempt.receipt_key()).filter(|key| draft.check_open(Key::new(key)).is_ok());
        let value = key.as_ref().and_then(|key| draft.get(Key::new(key))?.value);
        Receipts {
            group: attempt.group(),
            key,
            receipts: decoded(value),
            is_changed: false,
        }
    }

    /// Returns the result of an earlier attempt, or None if this attempt may run.
    pub fn find(
        &self,
        draft: &Draft<'_>,
        attempt: &Attempt,
    ) -> Result<Option<Receipt>, StoreError> {
        let place = attempt.place();
        // Mutation: `*known == place` → `*known == place && false` fails `retried_on_the_log`.
        if let Some((_, receipt)) = self.receipts.iter().find(|(known, _)| *known == place) {
            return Ok(Some(receipt.clone()));
        }
        let gap_age = draft.time - written_at(draft.epoch().layout.last_gap);
        let may_lack_receipt = self.key.is_none() || gap_age < LIFE.as_millis() as i64;
        if attempt.deadline < draft.local.clock() || (attempt.is_retry && may_lack_receipt) {
            return Err(RefusalKind::OutcomeUnknown.because(format!(
                "this attempt cannot be told from an earlier one any more; the write {MAY_HAVE_TAKEN_EFFECT}"
            )));
        }
        Ok(None)
    }

    pub fn add(&mut self, attempt: &Attempt, receipt: Receipt) {
        self.receipts.push((attempt.place(), receipt));
        self.is_changed = true;
    }

    pub fn save(self, draft: &mut Draft<'_>) {
        if let Some(key) = self.key.filter(|_| self.is_changed) {
            let expiry = draft.time + LIFE.as_millis() as i64;
            let value = Some(Value::of(&key, &encode(&self.receipts)).until(Some(expiry)));
            let version = draft.next_version();
            draft.put(Key::new(&key), Entry { version, value });
        }
    }
}

fn decoded(value: Option<Value>) -> Vec<(u8, Receipt)> {
    value.and_then(|it| decode(&it).ok()).unwrap_or_default()
}
