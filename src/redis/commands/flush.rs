//! `FLUSHDB` and `FLUSHALL`.

use super::definition::Handler::AllKeys;
use super::definition::{Access, Command, command};
use super::operation::procedure::Survey;
use super::rights::{ADMIN, Requirement};
use crate::auth::{Names, Right};
use crate::protocol::databases::Database;
use crate::redis::wire::arguments::is_flush_mode;
use crate::redis::wire::reply::{Outcome, SYNTAX_ERROR};

const ADMIN_OR_ALL: Requirement =
    |rights, _| rights.need(Right::Admin).and(rights.need_keys(Names::ALL));

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("flushdb", -1, "[ASYNC|SYNC]", AllKeys(Access::Write, ADMIN_OR_ALL, flush_database)),
    command("flushall", -1, "[ASYNC|SYNC]", AllKeys(Access::Write, ADMIN, flush_all)),
];

fn flush_database(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    flush(survey, Some(survey.database), arguments)
}

fn flush_all(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    flush(survey, None, arguments)
}

/// Empties one database, or all. The keys are gone when the reply arrives, even with `ASYNC`.
fn flush(survey: &mut Survey<'_>, database: Option<Database>, arguments: &[&[u8]]) -> Outcome {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX_ERROR);
    }
    let transaction = survey.transaction.as_deref_mut();
    survey
        .catalog
        .flush(database, transaction.map(|it| it as _))
}
