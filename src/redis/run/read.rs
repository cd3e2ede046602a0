//! Answers a command that only reads at its origin, without a message.

use super::command::run_on_keys;
use super::quota::Quota;
use super::workspace::{Source, Workspace};
use crate::protocol::databases::Database;
use crate::protocol::header::has_header;
use crate::protocol::placement::Key;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::commands::operation::Operation;
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::local::{Local, Obstacle, Read};
use crate::store::table::Row;

/// A reply, and the numbers of keys that the read has and has not found.
pub(crate) type Found = (Reply, [u64; 2]);

/// Why a read has no reply yet.
pub(crate) enum Unanswered {
    Obstacle(Obstacle),
    /// It needs at least this quota.
    Lack(usize),
}

impl From<Obstacle> for Unanswered {
    fn from(obstacle: Obstacle) -> Unanswered {
        Unanswered::Obstacle(obstacle)
    }
}

/// Makes one attempt at a read, with a quota of this many bytes.
pub(crate) fn attempt(
    (service, local, read): (&Service, &Local, &Read<'_>),
    (command, arguments): (&Command, &[&[u8]]),
    database: Database,
    (quota, effort): (usize, Effort),
) -> Result<Found, Unanswered> {
    if command.name == "get"
        && let Some(key) = database.stored(arguments[0])
    {
        let value = read.get(Key::new(&key))?.and_then(|entry| entry.value);
        if value
            .as_deref()
            .is_none_or(|it| it.len() <= quota && !has_header(it))
        {
            let lookups = counted(value.is_some());
            return Ok((Reply::value(value), lookups));
        }
    }
    let time = local.clock();
    let now = local.node.date_of(time);
    if let Handler::Key(..) = command.handler
        && let Ok((key, query @ Operation::Query(..))) = command.plan_one(arguments, database, now)
        && let Some(found) = read.inspect(Key::new(&key), |row| in_place(&query, row))?
    {
        return Ok(found);
    }
    let mut workspace = Workspace::new(service, local, Source::Table(read), time);
    workspace.quota = Quota::new(match effort {
        Effort::Brief => quota.min(BRIEF_RUN.memory),
        Effort::Unlimited => quota,
    });
    let reply = run_on_keys(&mut workspace, command, database, arguments);
    match (workspace.obstacle, workspace.quota.lack(&reply)) {
        (Some(obstacle), _) => Err(obstacle.into()),
        (None, Some(bytes)) => Err(Unanswered::Lack(bytes)),
        (None, None) => Ok((reply, workspace.lookups)),
    }
}

/// Answers a query without a copy of its collection, if it succeeds with little work.
fn in_place(query: &Operation, row: Option<&Row<'_>>) -> Option<Found> {
    let value = row.map(|row| (row.value(), row.attachment()));
    Some((query.query_stored(value)?, counted(row.is_some())))
}

fn counted(is_hit: bool) -> [u64; 2] {
    [is_hit, !is_hit].map(u64::from)
}
