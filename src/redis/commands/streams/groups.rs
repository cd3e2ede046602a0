//! `XGROUP`, which manages the consumer groups of a stream and their consumers.

use super::common::{
    GroupName, RECORD_WORK, Visit, addition, consumption, parse_bound, parse_id, wrong_options,
};
use crate::protocol::collections::stream::{ALL_IDS, Group, Header, Id, Stream};
use crate::redis::commands::definition::Handler::{Connection, Key};
use crate::redis::commands::definition::{Access, Call, Command, command};
use crate::redis::commands::operation::Parsed;
use crate::redis::state::client::Client;
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::reply::{OK, Outcome, Reply, count, flag};

const SYNTAX: &str = "CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER,key,group,[argument ...]";

#[rustfmt::skip]
pub(in crate::redis::commands) const COMMANDS: &[Command] = &[
    command("xgroup", -2, SYNTAX, Connection(&[("help", 0, 0)], help)).with_children(&[
        command("xgroup|create", -5, "", Key(Access::Write, 1, create)),
        command("xgroup|setid", -5, "", Key(Access::Write, 1, set_id)),
        command("xgroup|destroy", 4, "", Key(Access::Write, 1, destroy)),
        command("xgroup|createconsumer", 5, "", Key(Access::Write, 1, create_consumer)),
        command("xgroup|delconsumer", 5, "", Key(Access::Write, 1, delete_consumer)),
    ]),
];

const NO_STREAM: Reply = Reply::error(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
     to create an empty stream automatically.",
);

fn help(_: &mut Client, _: &[&[u8]]) -> Outcome {
    let lines = [
        "XGROUP CREATE <key> <group> <id>|$ [MKSTREAM] [ENTRIESREAD <n>] adds a group that begins after this id.",
        "XGROUP SETID <key> <group> <id>|$ [ENTRIESREAD <n>] makes a group go on after this id.",
        "XGROUP DESTROY <key> <group> removes a group with its pending entries.",
        "XGROUP CREATECONSUMER <key> <group> <consumer> adds a consumer before its first read.",
        "XGROUP DELCONSUMER <key> <group> <consumer> removes a consumer with its pending entries.",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}

fn group_name(call: &Call<'_>) -> GroupName {
    GroupName::new(call.arguments[1], call.rest[0])
}

fn find_group(name: &GroupName, stream: Stream<'_>) -> Result<Group, Reply> {
    if !stream.exists() {
        return Err(NO_STREAM);
    }
    name.find_in_existing(stream)
}

/// Where `CREATE` or `SETID` puts a group.
struct Start {
    /// None stands for the end of the stream. Redis checks the key before it checks the id.
    id: Option<Result<Id, Reply>>,
    entries_read: Option<i64>,
    creates_stream: bool,
}

impl Start {
    fn parse(call: &Call<'_>, parse: fn(&[u8]) -> Result<Id, Reply>) -> Result<Start, Reply> {
        let mut start = Start {
            id: (call.rest[1] != b"$").then(|| parse(call.rest[1])),
            entries_read: None,
            creates_stream: false,
        };
        let mut options = &call.rest[2..];
        loop {
            options = match options {
                [] => return Ok(start),
                [name, rest @ ..] if is(name, "mkstream") && call.name == "xgroup|create" => {
                    start.creates_stream = true;
                    rest
                }
                [name, given, rest @ ..] if is(name, "entriesread") => {
                    start.entries_read = match integer(given)? {
                        -1 => None,
                        read @ 0.. => Some(read),
                        _ => {
                            return Err(Reply::error(
                                "ERR value for ENTRIESREAD must be positive or -1",
                            ));
                        }
                    };
                    rest
                }
                _ => return Err(wrong_options("XGROUP", call.arguments[0])),
            };
        }
    }

    fn group(&self, header: Header) -> Result<Group, Reply> {
        Ok(Group {
            last_delivered: self.id.clone().unwrap_or(Ok(header.last_id))?,
            entries_read: self.entries_read,
        })
    }
}

fn create(call: &Call<'_>) -> Parsed {
    let (name, start) = (call.rest[0].to_vec(), Start::parse(call, parse_id)?);
    addition(call.rest, move |stream, _| {
        if !stream.read().exists() && !start.creates_stream {
            return Err(NO_STREAM);
        }
        let group = start.group(stream.read().header())?;
        if stream.read().group(&name).is_some() {
            return Err(Reply::error("BUSYGROUP Consumer Group name already exists"));
        }
        if !stream.read().exists() {
            stream.set_header(Header::default())?;
        }
        stream.set_group(&name, group)?;
        Ok(OK)
    })
}

fn set_id(call: &Call<'_>) -> Parsed {
    let (name, start) = (
        group_name(call),
        Start::parse(call, |id| parse_bound(id, 0))?,
    );
    consumption(move |stream, _| {
        find_group(&name, stream.read())?;
        stream.set_group(&name.group, start.group(stream.read().header())?)?;
        Ok(OK)
    })
}

fn destroy(call: &Call<'_>) -> Parsed {
    let name = call.rest[0].to_vec();
    consumption(move |stream, meter| {
        if !stream.read().exists() {
            return Err(NO_STREAM);
        }
        let existed = stream.read().group(&name).is_some();
        meter.removal(stream.0, 2 * stream.read().pending(&name, ALL_IDS).len())?;
        stream.remove_group(&name)?;
        Ok(flag(existed))
    })
}

fn create_consumer(call: &Call<'_>) -> Parsed {
    let (name, consumer, now) = (group_name(call), call.rest[1].to_vec(), call.now);
    addition(call.rest, move |stream, _| {
        find_group(&name, stream.read())?;
        let is_new = stream.read().consumer(&name.group, &consumer).is_none();
        if is_new {
            Visit::Idle(now).record(stream, &name.group, &consumer)?;
        }
        Ok(flag(is_new))
    })
}

fn delete_consumer(call: &Call<'_>) -> Parsed {
    let (name, consumer) = (group_name(call), call.rest[1].to_vec());
    consumption(move |stream, meter| {
        find_group(&name, stream.read())?;
        let pending = stream
            .read()
            .pending_of(&name.group, &consumer, ALL_IDS)
            .len();
        meter.work(pending.saturating_mul(RECORD_WORK))?;
        stream.remove_consumer(&name.group, &consumer)?;
        Ok(count(pending))
    })
}
