//! Says which rights a command needs. A script's own commands are checked here too, when the script calls them.

use super::scripts::declared_keys;
use super::syntax::is;
use super::table::{Access, Command, Handler, Verb};
use crate::auth::{Action, Names, Restricted, Right};
use crate::protocol::databases::Database;
use crate::redis::pubsub::hub::Kind;
use crate::redis::wire::glob;

/// Returns the first right that `user` lacks for a command, which must have a valid number of arguments.
pub(crate) fn missing<'a>(
    user: &Restricted,
    database: Database,
    command: &Command,
    arguments: &[&'a [u8]],
) -> Option<Right<'a>> {
    let need = |right: Right<'a>| if user.has(right) { None } else { Some(right) };
    let need_each = |action: Action, names: &[&'a [u8]], step: usize| {
        let mut names = names.iter().step_by(step);
        names.find_map(|name| need(Right::To(action, Names::Exactly(name))))
    };
    let on_keys = match command.access() {
        Some(Access::Write) => Action::Write(database.into()),
        Some(Access::Read) | None => Action::Read(database.into()),
    };
    match command.handler {
        Handler::Key(..) => need(Right::To(on_keys, Names::Exactly(arguments[0]))),
        Handler::Keys(each) => need_each(on_keys, arguments, each.step()),
        Handler::Control(Verb::Watch) => need_each(on_keys, arguments, 1),
        Handler::Script(_) => need_each(on_keys, declared_keys(arguments).unwrap_or_default(), 1),
        Handler::AllKeys(..) => match command.name {
            "flushall" => need(Right::Admin),
            "flushdb" if user.has(Right::Admin) => None,
            "keys" => need(Right::To(on_keys, matching(arguments[0]))),
            "scan" => need(Right::To(on_keys, scanned(&arguments[1..]))),
            _ => need(Right::To(on_keys, Names::ALL)),
        },
        Handler::Publish(_) => need(Right::To(Action::Publish, Names::Exactly(arguments[0]))),
        Handler::Subscribe(Kind::Pattern) => {
            let mut patterns = arguments.iter();
            patterns.find_map(|pattern| need(Right::To(Action::Subscribe, matching(pattern))))
        }
        Handler::Subscribe(_) => need_each(Action::Subscribe, arguments, 1),
        Handler::Server(_) => match (command.name, arguments) {
            ("script", [verb, ..]) if is(verb, "load") || is(verb, "exists") => None,
            ("script" | "function", _) => need(Right::Admin),
            ("pubsub", [verb]) if is(verb, "numpat") => need(Right::Monitor),
            ("pubsub", [verb, channels @ ..]) if is(verb, "numsub") || is(verb, "shardnumsub") => {
                need_each(Action::Subscribe, channels, 1)
            }
            ("pubsub", [_, pattern]) => need(Right::To(Action::Subscribe, matching(pattern))),
            ("pubsub", _) => need(Right::To(Action::Subscribe, Names::ALL)),
            _ => None,
        },
        // `SELECT` is among these. Some clients ignore its failure, and would then write to the wrong database.
        Handler::Unsubscribe(_) | Handler::Connection(_) | Handler::Control(_) => None,
    }
}

/// Returns a set that contains all names that match the pattern.
fn matching(pattern: &[u8]) -> Names<'_> {
    match glob::prefix(pattern) {
        name if name == pattern => Names::Exactly(name),
        prefix => Names::Prefix(prefix),
    }
}

/// Returns the names that `SCAN` visits with these options, of which the last `MATCH` counts.
fn scanned<'a>(options: &[&'a [u8]]) -> Names<'a> {
    let last = options
        .chunks_exact(2)
        .rfind(|option| is(option[0], "match"));
    last.map_or(Names::ALL, |option| Names::Prefix(glob::prefix(option[1])))
}
