//! The table of commands, the errors for the commands that are not in it, and `COMMAND`, which describes it.

use std::sync::LazyLock;

use super::connection::{self, SERVER_NAME};
use super::definition::{ANY, Access, Command, Context, Handler, Place, ServerCommand, command};
use super::rights::NO_RIGHT;
use super::{
    algebra, bitmaps, diagnostics, expiry, flush, geo, hashes, hyperloglog, info, keys, keyspace,
    lcs, lists, object, pubsub, role, scripts, sentinel, server, sets, sort, sorted_sets, streams,
    strings,
};
use crate::node::redis_errors::Refusal;
use crate::redis::sentinel::Port;
use crate::redis::wire::arguments::is;
use crate::redis::wire::reply::{Outcome, Reply, quoted};
use crate::redis::workers::Effort;

#[rustfmt::skip]
const DESCRIBE: &[Command] = &[
    command("command", -1, "[COUNT|LIST|INFO|DOCS],[name ...]", Handler::Server(ServerCommand {
        subcommands: &[("count", 0, ANY), ("list", 0, ANY), ("info", 0, 1024), ("docs", 0, 1024)],
        requires: NO_RIGHT, effort: Effort::Unlimited, place: Place::Origin,
        also_for: &[], run: describe,
    })),
];

/// The lists of commands, each with its group in the help. The most frequent ones come first, and are found fastest.
static GROUPS: &[(&str, &[Command])] = &[
    ("string", strings::COMMANDS),
    ("generic", keys::COMMANDS),
    ("generic", expiry::COMMANDS),
    ("scripting", scripts::COMMANDS),
    ("hash", hashes::COMMANDS),
    ("set", sets::COMMANDS),
    ("sorted-set", sorted_sets::COMMANDS),
    ("list", lists::COMMANDS),
    ("stream", streams::entries::COMMANDS),
    ("stream", streams::reading::COMMANDS),
    ("stream", streams::pending::COMMANDS),
    ("stream", streams::groups::COMMANDS),
    ("stream", streams::info::COMMANDS),
    ("set", algebra::OF_SETS),
    ("sorted-set", algebra::OF_SORTED_SETS),
    ("string", lcs::COMMANDS),
    ("bitmap", bitmaps::COMMANDS),
    ("hyperloglog", hyperloglog::COMMANDS),
    ("geo", geo::COMMANDS),
    ("generic", sort::COMMANDS),
    ("pubsub", pubsub::COMMANDS),
    ("transactions", connection::TRANSACTIONS),
    ("connection", connection::COMMANDS),
    ("generic", keyspace::COMMANDS),
    ("generic", object::COMMANDS),
    ("server", flush::COMMANDS),
    ("server", info::COMMANDS),
    ("server", server::COMMANDS),
    ("server", diagnostics::COMMANDS),
    ("server", role::COMMANDS),
    ("sentinel", sentinel::COMMANDS),
    ("server", DESCRIBE),
];

/// The commands of Redis that this server lacks, each group with the reason.
const UNSUPPORTED: [(&str, &str); 4] = [
    (
        "fields that expire are not supported",
        "hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl",
    ),
    ("functions are not supported; use EVAL", "fcall fcall_ro"),
    (
        "cluster support disabled: cluster mode is not supported or needed, because every node answers for \
         every key",
        "asking cluster",
    ),
    (
        "this command is not supported",
        "acl bgrewriteaof bgsave debug dump failover lastsave migrate module msetex psync replicaof restore save \
         shutdown slaveof swapdb sync waitaof",
    ),
];

fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

/// Returns the command that runs a request with these words, of which only the first two matter.
pub(crate) fn resolve(words: &[&[u8]]) -> Option<&'static Command> {
    let command = find(words.first()?)?;
    Some(words.get(1).map_or(command, |word| command.resolve(word)))
}

/// Returns the command that a script calls with these words, of which there is at least one.
pub(crate) fn resolve_call(words: &[&[u8]], is_read_only: bool) -> Result<&'static Command, Reply> {
    let unknown = Reply::refusal(
        Refusal::Unsupported,
        "ERR Unknown command called from script",
    );
    let command = resolve(words).ok_or_else(|| unsupported(words[0]).unwrap_or(unknown))?;
    if !command.accepts(words.len() - 1) {
        let text = "ERR Wrong number of args calling command from script";
        return Err(Reply::error(text));
    }
    if is_read_only
        && (command.may_write(&words[1..]) || matches!(command.handler, Handler::Publish(_)))
    {
        let text = "ERR Write commands are not allowed from read-only scripts.";
        return Err(Reply::error(text));
    }
    Ok(command)
}

/// Returns true if a port of this kind accepts the command.
pub(crate) fn is_offered(command: &Command, port: Port) -> bool {
    port == Port::Data || sentinel::AT_SENTINEL_PORT.contains(&command.name)
}

/// Returns the command with this name, in any case.
fn find(name: &[u8]) -> Option<&'static Command> {
    static BY_INITIAL: LazyLock<[Vec<&Command>; 26]> = LazyLock::new(|| {
        let mut lists: [Vec<&Command>; 26] = Default::default();
        for command in all() {
            lists[usize::from(command.name.as_bytes()[0] - b'a')].push(command);
        }
        lists
    });
    let initial = name.first()?.to_ascii_lowercase().checked_sub(b'a')?;
    BY_INITIAL
        .get(usize::from(initial))?
        .iter()
        .copied()
        .find(|command| is(name, command.name))
}

/// Returns the error for a command of Redis that this server lacks, if `name` is one.
pub(crate) fn unsupported(name: &[u8]) -> Option<Reply> {
    let (reason, _) = UNSUPPORTED
        .iter()
        .find(|(_, names)| names.split(' ').any(|other| is(name, other)))?;
    // Clients that try a command and fall back to another look for the first words.
    Some(Reply::refused(
        Refusal::Unsupported,
        format!("unknown command '{}': {reason}", quoted(name)),
    ))
}

/// Returns the error for a command that is not in the table.
pub(crate) fn unknown(name: &[u8], arguments: &[&[u8]]) -> Reply {
    if let Some(error) = unsupported(name) {
        return error;
    }
    let shown = arguments.iter().take(4);
    let shown: String = shown.map(|word| format!("'{}' ", quoted(word))).collect();
    Reply::refused(
        Refusal::Unsupported,
        format!(
            "unknown command '{}', with args beginning with: {shown}",
            quoted(name)
        ),
    )
}

/// Returns the command's entry in the reply to `COMMAND`.
fn summary(command: &Command) -> Reply {
    let (first, last, step) = match command.handler {
        Handler::Key(_, at, _) => (1 + at as i64, 1 + at as i64, 1),
        Handler::Keys(each) => (1, -1, each.step as i64),
        Handler::Across(across) => across.positions.map(i64::from).into(),
        _ => (0, 0, 0),
    };
    let flag = command.access().map(|access| match access {
        Access::Read => Reply::status("readonly"),
        Access::Write => Reply::status("write"),
    });
    let may_block = matches!(command.handler, Handler::Across(across) if across.may_block);
    let blocking = may_block.then_some(Reply::status("blocking"));
    let mut fields = vec![
        Reply::string(command.name),
        Reply::Integer(command.arity.into()),
        Reply::Array(flag.into_iter().chain(blocking).collect()),
    ];
    fields.extend([first, last, step].map(Reply::Integer));
    // The ACL categories, tips, key specifications and subcommands are left empty.
    fields.extend(vec![Reply::Array(Vec::new()); 4]);
    Reply::Array(fields)
}

/// Returns the command's entry in the reply to `COMMAND DOCS`, from which `redis-cli` makes its hints.
fn documentation(command: &Command) -> (&'static str, Reply) {
    let argument = |name| {
        let kind = ("type", Reply::string("string"));
        Reply::fields(vec![("name", Reply::string(name)), kind])
    };
    let arguments = command.syntax.split_terminator(',').map(argument);
    let has_it = |list: &[Command]| list.iter().any(|other| other.name == command.name);
    let (group, _) = GROUPS
        .iter()
        .find(|(_, list)| has_it(list))
        .expect("every command is in a group");
    let summary = format!("Supported by {}.", SERVER_NAME);
    let fields = vec![
        ("summary", Reply::string(&summary)),
        ("since", Reply::string("1.0.0")),
        ("group", Reply::string(group)),
        ("arguments", Reply::Array(arguments.collect())),
    ];
    (command.name, Reply::fields(fields))
}

/// Runs `COMMAND`.
fn describe(context: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    let all = || all().filter(|command| is_offered(command, context.service.kind));
    let subcommand = arguments.first().copied().unwrap_or(b"info");
    let names = arguments.get(1..).unwrap_or_default();
    Ok(match subcommand.to_ascii_lowercase().as_slice() {
        b"count" => Reply::Integer(all().count() as i64),
        b"list" => Reply::Array(all().map(|command| Reply::string(command.name)).collect()),
        b"info" if names.is_empty() => Reply::Array(all().map(summary).collect()),
        b"info" => {
            let summary = |name: &&[u8]| find(name).map_or(Reply::Nil, summary);
            Reply::Array(names.iter().map(summary).collect())
        }
        _ => {
            let is_wanted = |command: &&Command| {
                names.is_empty() || names.iter().any(|name| is(name, command.name))
            };
            Reply::fields(all().filter(is_wanted).map(documentation).collect())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guide_names_every_command() {
        let guide = include_str!("../../guide/redis.md");
        for command in all() {
            let name = command.name.to_uppercase();
            let is_named = |end| guide.contains(&format!("`{name}{end}"));
            assert!(is_named('`') || is_named(' '), "{name}");
        }
    }

    #[test]
    fn no_supported_command_is_also_listed_as_unsupported() {
        let names = UNSUPPORTED.iter().flat_map(|(_, names)| names.split(' '));
        for name in names {
            assert!(
                !name.is_empty() && find(name.as_bytes()).is_none(),
                "{name}"
            );
        }
    }
}
