//! `CLIENT INFO`, `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`, which cover the connections of this node.

use std::os::fd::AsRawFd;
use std::sync::Arc;

use log::info;

use super::definition::Handler::{Connection, Operator};
use super::definition::{Command, command};
use super::rights::{ADMIN, MONITOR};
use crate::base::plural::counted;
use crate::protocol::updates::parse_number;
use crate::redis::state::client::Client;
use crate::redis::state::clients::{Activity, Entry, Traffic};
use crate::redis::wire::arguments::{at_least, integer, is};
use crate::redis::wire::reply::{OK, Outcome, Reply, SYNTAX_ERROR, count, flag, quoted};

pub(super) const SUBCOMMANDS: &[Command] = &[
    command("client|info", 2, "", Connection(&[], describe_caller)),
    command("client|list", -2, "", Operator(&[], MONITOR, list)),
    command("client|kill", -3, "", Operator(&[], ADMIN, kill)),
    command("client|unblock", -3, "", Operator(&[], ADMIN, unblock)),
];

/// The most words of filters, each of which is compared with every connection.
const MAX_ARGUMENTS: usize = 1024;

/// The types of client in Redis. No client here is a primary or a replica.
const TYPES: [&str; 6] = ["normal", "pubsub", "master", "primary", "replica", "slave"];

/// A connection at one instant.
struct Row {
    entry: Arc<Entry>,
    activity: Activity,
}

impl Row {
    fn of(entry: Arc<Entry>) -> Row {
        let activity = entry.activity.lock().clone();
        Row { entry, activity }
    }

    fn age(&self) -> usize {
        self.entry.opened.elapsed().as_secs() as usize
    }

    fn idle(&self) -> usize {
        self.activity.traffic.last_received.elapsed().as_secs() as usize
    }

    fn local_address(&self) -> String {
        let address = self.entry.closer.tcp.local_addr();
        address
            .map(|address| address.to_string())
            .unwrap_or_default()
    }

    fn flag(&self) -> char {
        match self.activity.subscriptions {
            [0, 0, 0, 0] if self.activity.backlog.queued.is_some() => 'x',
            [0, 0, 0, 0] if self.activity.backlog.is_blocked => 'b',
            [0, 0, 0, 0] => 'N',
            [0, 0, 0, _] => 'O',
            _ => 'P',
        }
    }

    fn type_name(&self) -> &'static str {
        if self.flag() == 'P' {
            "pubsub"
        } else {
            "normal"
        }
    }

    /// Returns the fields of Redis 7.2. All unsent bytes count as `omem`, because there is no fixed buffer for replies.
    fn line(&self) -> String {
        let Activity {
            profile,
            traffic,
            backlog,
            subscriptions: [channels, patterns, shards, _],
            ..
        } = &self.activity;
        let (input, commands, output) = (
            traffic.bytes_waiting,
            backlog.command_bytes,
            self.activity.unsent_bytes(),
        );
        let (queued, running_bytes, queued_bytes) = match backlog.queued {
            Some(count) => (count as i64, 0, commands),
            None => (-1, commands, 0),
        };
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} \
             ssub={shards} multi={queued} qbuf={input} qbuf-free=0 argv-mem={running_bytes} multi-mem={queued_bytes} \
             obl=0 oll=0 omem={output} tot-mem={} events={} cmd={} user={} redir=-1 resp={} lib-name={} lib-ver={}",
            self.entry.id,
            profile.peer,
            self.local_address(),
            self.entry.closer.tcp.as_raw_fd(),
            profile.name,
            self.age(),
            self.idle(),
            self.flag(),
            self.activity.database.number(),
            input + commands + output,
            if output > 0 { "rw" } else { "r" },
            traffic.last_command,
            profile.user(),
            self.activity.resp as u8,
            profile.library,
            profile.library_version,
        )
    }
}

/// Leaves out the totals of `CLIENT LIST`, because some clients reject a field that they do not know.
fn describe_caller(client: &mut Client, _: &[&[u8]]) -> Outcome {
    // An earlier command of the same transaction may have changed the settings.
    let backlog = client.entry.activity.lock().backlog;
    client.report(backlog);
    Ok(Reply::text(Row::of(client.entry.clone()).line() + "\n"))
}

fn list(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let mut text = String::new();
    for row in select(client, &arguments[1..])? {
        let Traffic {
            bytes_received,
            bytes_sent,
            commands,
            ..
        } = row.activity.traffic;
        let line = format!(
            "{} tot-net-in={bytes_received} tot-net-out={bytes_sent} tot-cmds={commands}\n",
            row.line()
        );
        client.cover_reply(line.len())?;
        text += &line;
    }
    Ok(Reply::text(text))
}

fn kill(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let rows = match &arguments[1..] {
        [address] => select(client, &[b"addr", address])?,
        filters => select(client, &[&[&b"skipme"[..], b"yes"], filters].concat())?,
    };
    for row in &rows {
        if row.entry.id == client.id {
            client.is_closing = true;
        } else {
            row.entry.closer.close();
        }
    }
    if let Some(first) = rows.first() {
        let (killer, closed) = (&client.profile, counted(rows.len(), "connection"));
        info!(
            "CLIENT KILL from {killer} closed {closed}, starting with {}",
            first.activity.profile
        );
    }
    match arguments {
        [_, _] if rows.is_empty() => Err(Reply::error("ERR No such client")),
        [_, _] => Ok(OK),
        _ => Ok(count(rows.len())),
    }
}

fn unblock(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let reply = match arguments[2..] {
        [] => Reply::NilArray,
        [reason] if is(reason, "timeout") => Reply::NilArray,
        [reason] if is(reason, "error") => {
            Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
        }
        [_] => {
            return Err(Reply::error(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
        _ => return Err(Reply::wrong_arity("client|unblock")),
    };
    let id = integer(arguments[1])?;
    let service = &client.service;
    Ok(flag(
        service.blocked.unblock(id, reply.clone()) || service.waiters.unblock(id, reply),
    ))
}

/// Returns the connections that pass all filters.
fn select(client: &Client, mut filters: &[&[u8]]) -> Result<Vec<Row>, Reply> {
    if filters.len() > MAX_ARGUMENTS {
        return Err(Reply::failure(format!(
            "the filters may have at most {MAX_ARGUMENTS} words"
        )));
    }
    let mut rows = Vec::from_iter(client.service.clients.open().into_iter().map(Row::of));
    let mut skips_caller = false;
    while let [name, value, ..] = *filters {
        let (equals, mut values) = (|text: &str| text.as_bytes() == value, 1);
        match name.to_ascii_lowercase().as_slice() {
            b"id" => {
                let ids = Vec::from_iter(filters[1..].iter().map_while(|id| parse_number(id)));
                if ids.is_empty() || ids.iter().any(|id| *id < 1) {
                    return Err(Reply::error("ERR client-id should be greater than 0"));
                }
                rows.retain(|row| ids.contains(&row.entry.id));
                values = ids.len();
            }
            b"addr" => rows.retain(|row| equals(&row.activity.profile.peer.to_string())),
            b"ip" => rows
                .retain(|row| equals(&row.activity.profile.peer.ip().to_canonical().to_string())),
            b"laddr" => rows.retain(|row| equals(&row.local_address())),
            b"user" => rows.retain(|row| equals(row.activity.profile.user())),
            b"name" => rows.retain(|row| equals(&row.activity.profile.name)),
            b"lib-name" => rows.retain(|row| equals(&row.activity.profile.library)),
            b"type" if TYPES.iter().any(|known| is(value, known)) => {
                rows.retain(|row| is(value, row.type_name()))
            }
            b"type" => {
                return Err(Reply::failure(format!(
                    "Unknown client type '{}'",
                    quoted(value)
                )));
            }
            b"maxage" => {
                let seconds = at_least(1, value, "ERR maxage should be greater than 0")?;
                rows.retain(|row| row.age() >= seconds);
            }
            b"idle" => {
                let seconds = at_least(1, value, "ERR idle should be greater than 0")?;
                rows.retain(|row| row.idle() >= seconds);
            }
            b"skipme" if is(value, "yes") || is(value, "no") => skips_caller = is(value, "yes"),
            _ => break,
        }
        filters = &filters[1 + values..];
    }
    if !filters.is_empty() {
        return Err(SYNTAX_ERROR);
    }
    rows.retain(|row| !skips_caller || row.entry.id != client.id);
    Ok(rows)
}
