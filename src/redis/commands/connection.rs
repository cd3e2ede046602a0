//! The commands about a connection. Those that end it or make a transaction change its session, which runs them.

use super::clients;
use super::definition::Handler::{Connection, Control, Login, Select, Server};
use super::definition::{Caller, Command, Context, Place, ServerCommand, Verb, command};
use super::rights::NO_RIGHT;
use super::role::Role;
use crate::auth::Guess;
use crate::protocol::databases::Database;
use crate::protocol::updates::parse_number;
use crate::redis::profile::DEFAULT_USER;
use crate::redis::sentinel::Port;
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::{database, is};
use crate::redis::wire::reply::{OK, Outcome, Reply, Resp, SYNTAX_ERROR, quoted};
use crate::redis::workers::Effort;

pub(super) const TRANSACTIONS: &[Command] = &[
    command("watch", -2, "key", Control(Verb::Watch)),
    command("unwatch", 1, "", Control(Verb::Unwatch)),
    command("multi", 1, "", Control(Verb::Multi)),
    command("exec", 1, "", Control(Verb::Exec)),
    command("discard", 1, "", Control(Verb::Discard)),
];

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("reset", 1, "", Control(Verb::Reset)),
    command("quit", -1, "", Control(Verb::Quit)),
    command("ping", -1, "[message]", Server(ServerCommand {
        subcommands: &[],
        requires: NO_RIGHT, effort: Effort::Brief, place: Place::Origin,
        also_for: &[Caller::Script, Caller::Listener], run: ping,
    })),
    command("echo", 2, "message", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, place: Place::Origin,
        also_for: &[Caller::Script], run: echo,
    })),
    command("hello", -1, "[version],[AUTH user password],[SETNAME name]", Login(
        |arguments| Hello::parse(arguments).ok()?.guess, hello,
    )),
    command("auth", -2, "[user],password", Login(|arguments| guess_of(arguments).ok(), auth)),
    command("select", 2, "database", Select(select)),
    command("client", -2, "ID|INFO|GETNAME|SETNAME|SETINFO|LIST|KILL|UNBLOCK,[argument ...]", Connection(
        &[("id", 0, 0), ("getname", 0, 0), ("setname", 1, 1), ("setinfo", 2, 2)], client,
    )).with_children(clients::SUBCOMMANDS),
    command("readonly", 1, "", Connection(&[], |_, _| Ok(OK))),
    command("readwrite", 1, "", Connection(&[], |_, _| Ok(OK))),
];

/// The version of Redis that clients are told. Some refuse to work with a version before 7.
pub(crate) const REDIS_VERSION: &str = "7.2.4";

pub(crate) const SERVER_NAME: &str = env!("CARGO_PKG_NAME");

/// The longest name of a client or of its library, in bytes.
const MAX_NAME: usize = 1024;

/// The arguments of `HELLO`.
struct Hello<'a> {
    resp: Option<Resp>,
    guess: Option<Guess<'a>>,
    name: Option<String>,
}

impl<'a> Hello<'a> {
    fn parse(arguments: &[&'a [u8]]) -> Result<Hello<'a>, Reply> {
        let resp = match arguments.first().map(|version| parse_number(version)) {
            None => None,
            Some(Some(2)) => Some(Resp::Two),
            Some(Some(3)) => Some(Resp::Three),
            Some(Some(_)) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            Some(None) => {
                let text = "ERR Protocol version is not an integer or out of range";
                return Err(Reply::error(text));
            }
        };
        let (mut options, mut guess, mut name) =
            (arguments.get(1..).unwrap_or_default(), None, None);
        loop {
            options = match options {
                [] => break,
                [option, user, password, rest @ ..] if is(option, "auth") => {
                    guess = Some(Guess { user, password });
                    rest
                }
                [option, given, rest @ ..] if is(option, "setname") => {
                    name = Some(checked_name(given, "Client names")?);
                    rest
                }
                [option, ..] => {
                    let message = format!("Syntax error in HELLO option '{}'", quoted(option));
                    return Err(Reply::failure(message));
                }
            };
        }
        Ok(Hello { resp, guess, name })
    }
}

fn hello(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let Hello { resp, guess, name } = Hello::parse(arguments)?;
    if let Some(guess) = guess {
        client.log_in(guess)?;
    }
    if !client.is_authenticated() {
        return Err(Reply::error(
            "NOAUTH HELLO needs the password: send AUTH first, or use HELLO <proto> AUTH <user> <password>",
        ));
    }
    client.resp = resp.unwrap_or(client.resp);
    if let Some(name) = name {
        client.profile_mut().name = name;
    }
    let mut fields = vec![
        ("server", Reply::string(SERVER_NAME)),
        ("version", Reply::string(REDIS_VERSION)),
        ("proto", Reply::Integer(client.resp as i64)),
        ("id", Reply::Integer(client.id)),
        ("mode", Reply::string(client.service.mode())),
    ];
    if client.service.kind == Port::Data {
        fields.push(("role", Reply::string(Role::of(&client.service).name())));
    }
    fields.push(("modules", Reply::Array(Vec::new())));
    Ok(Reply::fields(fields))
}

fn auth(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    match arguments {
        // Clients recognize this error by its text.
        [_] if client.service.is_open() && client.service.kind == Port::Data => Err(Reply::error(
            "ERR AUTH <password> called without any password configured for the default user.",
        )),
        _ => client.log_in(guess_of(arguments)?),
    }
}

/// Parses the arguments of `AUTH`.
fn guess_of<'a>(arguments: &[&'a [u8]]) -> Result<Guess<'a>, Reply> {
    match arguments {
        [password] => Ok(Guess {
            user: DEFAULT_USER.as_bytes(),
            password,
        }),
        [user, password] => Ok(Guess { user, password }),
        _ => Err(SYNTAX_ERROR),
    }
}

fn ping(context: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    match (arguments, context.caller) {
        ([_, _, ..], _) => Err(Reply::wrong_arity("ping")),
        (_, Caller::Listener) => Ok(Reply::Array(vec![
            Reply::string("pong"),
            Reply::Bytes(arguments.concat()),
        ])),
        ([], _) => Ok(Reply::status("PONG")),
        ([message], _) => Ok(Reply::Bytes(message.to_vec())),
    }
}

fn echo(_: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    Ok(Reply::Bytes(arguments[0].to_vec()))
}

fn select(service: &Service, arguments: &[&[u8]]) -> Result<Database, Reply> {
    let database = database(arguments[0])?;
    if database != Database::default() {
        service.store.require_databases()?;
    }
    Ok(database)
}

fn client(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let subcommand = quoted(arguments[0]).to_ascii_lowercase();
    match (subcommand.as_str(), &arguments[1..]) {
        ("id", []) => return Ok(Reply::Integer(client.id)),
        ("getname", []) if client.profile.name.is_empty() => return Ok(Reply::Nil),
        ("getname", []) => return Ok(Reply::string(&client.profile.name)),
        ("setname", [name]) => client.profile_mut().name = checked_name(name, "Client names")?,
        ("setinfo", [field, name]) if is(field, "lib-name") => {
            client.profile_mut().library = checked_name(name, "lib-name")?;
        }
        ("setinfo", [field, version]) if is(field, "lib-ver") => {
            client.profile_mut().library_version = checked_name(version, "lib-ver")?;
        }
        _ => {
            return Err(Reply::failure(format!(
                "Unrecognized option '{}'",
                quoted(arguments[1])
            )));
        }
    }
    Ok(OK)
}

fn checked_name(name: &[u8], what: &str) -> Result<String, Reply> {
    if name.len() > MAX_NAME {
        let message = format!("{what} cannot have more than {MAX_NAME} bytes.");
        return Err(Reply::failure(message));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        let message = format!("{what} cannot contain spaces, newlines or special characters.");
        return Err(Reply::failure(message));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}
