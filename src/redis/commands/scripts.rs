//! `EVAL`, its relatives and `SCRIPT`.
//!
//! `SCRIPT LOAD` sends a script to all members, and a node that lacks a script asks the others for it. It therefore
//! does not matter at which node a client loads a script after `NOSCRIPT`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::definition::Handler::{self, Server};
use super::definition::{
    ANY, Command, Context, Eval, Place, ServerCommand, command, declared_keys,
};
use super::rights::{ADMIN, Rights};
use crate::auth::Right;
use crate::diststore::BusTopic;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::scripts::cache::{Cached, Origin};
use crate::redis::scripts::interpreters::LONG_RUN;
use crate::redis::scripts::invocation::{Invocation, NO_KEY};
use crate::redis::scripts::lua::{Script, Sha};
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::{is, is_flush_mode, stored_key};
use crate::redis::wire::reply::{OK, Outcome, Reply, flag};
use crate::redis::workers::Effort;

const EVAL: &str = "script,numkeys,[key ...],[argument ...]";
const EVALSHA: &str = "sha1,numkeys,[key ...],[argument ...]";

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("evalsha", -3, EVALSHA, Handler::Script(Eval { by_sha: true, is_read_only: false })),
    command("eval", -3, EVAL, Handler::Script(Eval { by_sha: false, is_read_only: false })),
    command("evalsha_ro", -3, EVALSHA, Handler::Script(Eval { by_sha: true, is_read_only: true })),
    command("eval_ro", -3, EVAL, Handler::Script(Eval { by_sha: false, is_read_only: true })),
    command("script", -2, "LOAD|EXISTS|SHOW|FLUSH|KILL,[argument ...]", Server(ServerCommand {
        subcommands: &[("load", 1, 1), ("exists", 1, ANY), ("show", 1, 1), ("flush", 0, ANY), ("kill", 0, 0)],
        requires: script_right, effort: Effort::Unlimited, place: Place::Leader,
        also_for: &[], run: script,
    })),
    command("function", -2, "FLUSH", Server(ServerCommand {
        subcommands: &[("flush", 0, ANY)], requires: ADMIN, effort: Effort::Brief, place: Place::Origin,
        also_for: &[], run: function,
    })),
];

pub(crate) const NO_SCRIPT: Reply = Reply::error("NOSCRIPT No matching script. Please use EVAL.");

pub(crate) const NOT_FROM_SCRIPT: Reply =
    Reply::error("ERR This command is not allowed from script");

pub(crate) const TOO_MANY_VALUES: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR a function in the script has too many arguments, results or levels of nesting, so the request has changed nothing",
);

/// A script of up to this many bytes compiles in about the time of a brief run.
const SHORT_SCRIPT: usize = 8 * 1024;

impl Eval {
    /// Returns true if the script mentions a command that publishes, or if this node does not know the script yet.
    pub fn may_publish(self, service: &Service, arguments: &[&[u8]]) -> bool {
        let mentions = |source: &[u8]| source.windows("publish".len()).any(|it| is(it, "publish"));
        if !self.by_sha {
            return mentions(arguments[0]);
        }
        let cached = service.scripts.get(arguments[0]);
        cached.is_none_or(|cached| mentions(&cached.script.source))
    }

    /// Returns the call that the arguments describe, with the stored form of its first key. Only with
    /// unlimited effort does it ask the other members for the script.
    pub fn prepare(
        self,
        client: &Client,
        database: Database,
        arguments: &[&[u8]],
        effort: Effort,
    ) -> Result<(KeyBytes, Arc<Invocation>), Reply> {
        let (service, keys) = (&client.service, declared_keys(arguments)?);
        let key = match keys.first() {
            Some(first) => stored_key(database, first)?,
            None => KeyBytes::from(NO_KEY),
        };
        // A script may declare a name that is no valid key, as long as it does not use it.
        let other_keys = keys
            .iter()
            .skip(1)
            .filter_map(|name| stored_key(database, name).ok());
        let other_keys = other_keys.filter(|other| *other != key).collect();
        let cached = if self.by_sha {
            find(service, arguments[0], effort).ok_or(NO_SCRIPT)?
        } else {
            service.scripts.add(arguments[0], Origin::Eval)?
        };
        let copy = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect();
        let invocation = Invocation {
            keys: copy(keys),
            other_keys,
            values: copy(&arguments[2 + keys.len()..]),
            is_read_only: self.is_read_only || cached.script.is_read_only,
            cached,
            database,
            principal: client.principal()?.clone(),
            client: client.profile.clone(),
            reported: 0.into(),
            nanos: 0.into(),
            resp: client.resp,
            seed: service.next_seed.fetch_add(1, Relaxed),
            effects: Default::default(),
        };
        Ok((key, Arc::new(invocation)))
    }
}

pub(crate) fn out_of_time() -> Reply {
    let time = LONG_RUN.time;
    let message = format!(
        "the request has exceeded the time limit of {time:?} for its scripts, so it has changed nothing"
    );
    Reply::refused(Refusal::OverLimit, message)
}

pub(crate) fn out_of_memory(limit: usize) -> Reply {
    let message = format!(
        "a script has exceeded its memory limit of {} MiB, so the request has changed nothing",
        limit >> 20
    );
    Reply::refused(Refusal::OverLimit, message)
}

fn find(service: &Service, sha: &[u8], effort: Effort) -> Option<Arc<Cached>> {
    let cached = service.scripts.get(sha);
    if cached.is_some() || effort == Effort::Brief || sha.len() != size_of::<Sha>() {
        return cached;
    }
    service
        .scripts
        .add(&service.find(BusTopic::FIND_SCRIPT, sha)?, Origin::Load)
        .ok()
}

fn script_right<'a>(rights: &Rights<'_>, arguments: &[&'a [u8]]) -> Option<Right<'a>> {
    if is(arguments[0], "load") || is(arguments[0], "exists") {
        return None;
    }
    rights.need(Right::Admin)
}

/// Runs `SCRIPT`.
fn script(Context { service, .. }: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    let rest = &arguments[1..];
    let find = |sha| find(service, sha, Effort::Unlimited);
    match arguments[0].to_ascii_lowercase().as_slice() {
        b"load" => load(service, rest[0]),
        b"exists" => Ok(Reply::Array(
            rest.iter().map(|sha| flag(find(sha).is_some())).collect(),
        )),
        b"show" => Ok(Reply::Bytes(
            find(rest[0]).ok_or(NO_SCRIPT)?.script.source.to_vec(),
        )),
        b"kill" => Err(Reply::error(
            "NOTBUSY No script blocks this server. Scripts end at their time limit.",
        )),
        _ if is_flush_mode(rest) => {
            service.tell_all(BusTopic::FLUSH_SCRIPTS, b"");
            Ok(OK)
        }
        _ => Err(Reply::error(
            "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
        )),
    }
}

fn load(service: &Service, source: &[u8]) -> Outcome {
    let (script, mut permit) = (Script::new(source)?, None);
    if source.len() > SHORT_SCRIPT {
        permit = Some(service.interpreters.permit()?);
    }
    service
        .interpreters
        .with(|interpreter| interpreter.compile(&script))??;
    drop(permit);
    service.tell_all(BusTopic::LOAD_SCRIPT, source);
    Ok(Reply::Bytes(script.sha.into()))
}

/// Runs `FUNCTION FLUSH`, with which test suites begin. There are never any functions to flush.
fn function(_: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    if !is_flush_mode(&arguments[1..]) {
        let text = "ERR FUNCTION FLUSH only supports SYNC|ASYNC option";
        return Err(Reply::error(text));
    }
    Ok(OK)
}
