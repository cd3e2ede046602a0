//! The commands that work on keys of any type.

use super::definition::{Access, Call, Command, EachKey, Handler, command, reads};
use super::operation::{Operation, Parsed};
use crate::redis::wire::reply::{Reply, flag};

pub(super) const COMMANDS: &[Command] = &[
    command("del", -2, "key,[key ...]", DELETE),
    command("unlink", -2, "key,[key ...]", DELETE),
    command("exists", -2, "key,[key ...]", EXISTS),
    command("touch", -2, "key,[key ...]", EXISTS),
    reads("type", 2, "key", type_name),
];

const DELETE: Handler = Handler::Keys(EachKey {
    access: Access::Write,
    step: 1,
    parse: |_| Ok(Operation::Delete),
    combine: count_found,
});

const EXISTS: Handler = Handler::Keys(EachKey {
    access: Access::Read,
    step: 1,
    parse: |_| Operation::read(|state| Ok(flag(state.exists()))),
    combine: count_found,
});

fn count_found(replies: Vec<Reply>) -> Reply {
    let found = replies.iter().filter(|reply| **reply == Reply::Integer(1));
    Reply::Integer(found.count() as i64)
}

fn type_name(_: &Call<'_>) -> Parsed {
    Operation::read(|state| Ok(Reply::status(state.type_name())))
}
