//! Sends messages and questions to all members, and adds up their answers. No member is ever left out of a result.

use std::sync::Arc;

use crate::diststore::{BusAnswer, BusMessage, BusTopic};
use crate::redis::wire::reply::Reply;
use crate::store::bus::{Answers, Bus};

const UNANSWERED: Reply = Reply::unavailable(
    "UNAVAILABLE a member has neither answered nor been removed within ten seconds",
);
pub(crate) const UNDELIVERED: Reply = Reply::error(
    "OUTCOMEUNKNOWN the command was executed, but its message may not have reached every node",
);

pub(crate) fn message(topic: BusTopic, name: &[u8], body: &[u8]) -> Arc<BusMessage> {
    Arc::new(BusMessage::new(topic, name.into(), body.into()))
}

/// Returns the answers of all members to one question. Blocks.
pub(crate) fn ask(bus: &Bus, topic: BusTopic, name: &[u8]) -> Result<Vec<BusAnswer>, Reply> {
    let answers = bus.send(&[message(topic, name, b"")])?.into_iter();
    answers
        .map(|answer| Ok(answer.ok_or(UNANSWERED)?.1))
        .collect()
}

/// Returns the [`totals`] for some questions. Blocks.
pub(crate) fn count(bus: &Bus, questions: &[Arc<BusMessage>]) -> Result<Vec<i64>, Reply> {
    totals(bus.send(questions)?, questions.len()).ok_or(UNANSWERED)
}

/// Adds up what the members have counted for each of this many messages. Returns None if an answer is missing.
pub(crate) fn totals(answers: Answers, messages: usize) -> Option<Vec<i64>> {
    let mut totals = vec![0; messages];
    for answer in answers {
        let (index, answer) = answer?;
        totals[index] += answer.count.unwrap_or(0);
    }
    Some(totals)
}
