//! The table of commands, the errors for the commands that are not in it, and `COMMAND`, which describes it.

use self::Access::{Read, Write};
use self::Handler::{AllKeys, Control, Key, Keys, Server};
use super::client::{self, Client, unknown_subcommand};
use super::operation::TimeForm::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::operation::{Operation, SetIf, SetReply};
use super::reply::{Outcome, Reply, quoted};
use super::syntax::{Call, EachKey, KeyOperation, Parsed, integer, is};
use super::{info, keyspace};
use crate::protocol::placement::KeyBytes;
use crate::store::store::Store;

/// One command.
pub(super) struct Command {
    pub name: &'static str,
    /// The arguments, separated by commas. Optional ones are in brackets, and `...` stands for repetitions.
    syntax: &'static str,
    /// The number of words in a request, including the name. A negative number is a minimum.
    arity: i8,
    pub handler: Handler,
}

/// How a command is run. The functions get the arguments after the command's name.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    Key(Access, fn(&Call<'_>) -> Parsed),
    Keys(EachKey),
    AllKeys(Access, fn(&Store, &[&[u8]]) -> Outcome),
    Server(fn(&mut Client, &[&[u8]]) -> Outcome),
    Control(Verb),
}

#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
}

/// The commands that change the state of a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Watch,
    Unwatch,
    Multi,
    Exec,
    Discard,
    Reset,
    Quit,
}

const fn command(name: &'static str, arity: i8, syntax: &'static str, handler: Handler) -> Command {
    Command {
        name,
        syntax,
        arity,
        handler,
    }
}

const SET: &str =
    "key,value,[NX|XX|IFEQ value|IFNE value],[GET],[EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]";
const GETEX: &str = "key,[EX s|PX ms|EXAT s|PXAT ms|PERSIST]";
const EXPIRE: &str = "key,time,[NX|XX|GT|LT]";

/// All commands. They are searched in order, so the most frequent ones come first.
#[rustfmt::skip]
static COMMANDS: &[Command] = &[
    command("get", 2, "key", Key(Read, |_| Ok(Operation::Get))),
    command("set", -3, SET, Key(Write, |call| call.set())),
    command("incr", 2, "key", Key(Write, |_| Ok(Operation::Increment(1)))),
    command("decr", 2, "key", Key(Write, |_| Ok(Operation::Increment(-1)))),
    command("incrby", 3, "key,amount", Key(Write, |call| integer(call.rest[0]).map(Operation::Increment))),
    command("decrby", 3, "key,amount", Key(Write, |call| call.decrement_by())),
    command("incrbyfloat", 3, "key,amount", Key(Write, |call| call.increment_by_float())),
    command("setnx", 3, "key,value", Key(Write, |call| call.set_with(SetIf::Absent, SetReply::OneOrZero))),
    command("getset", 3, "key,value", Key(Write, |call| call.set_with(SetIf::Always, SetReply::OldValue))),
    command("setex", 4, "key,seconds,value", Key(Write, |call| call.set_expiring(Seconds))),
    command("psetex", 4, "key,milliseconds,value", Key(Write, |call| call.set_expiring(Millis))),
    command("getdel", 2, "key", Key(Write, |_| Ok(Operation::GetDelete))),
    command("getex", -2, GETEX, Key(Write, |call| call.get_expiring())),
    command("delifeq", 3, "key,value", Key(Write, |call| Ok(Operation::DeleteIfEqual(call.rest[0].into())))),
    command("append", 3, "key,value", Key(Write, |call| Ok(Operation::Append(call.rest[0].into())))),
    command("strlen", 2, "key", Key(Read, |_| Ok(Operation::Length))),
    command("getrange", 4, "key,start,end", Key(Read, |call| call.get_range())),
    command("substr", 4, "key,start,end", Key(Read, |call| call.get_range())),
    command("setrange", 4, "key,offset,value", Key(Write, |call| call.set_range())),
    command("getbit", 3, "key,offset", Key(Read, |call| call.bit_offset().map(Operation::GetBit))),
    command("setbit", 4, "key,offset,bit", Key(Write, |call| call.set_bit())),
    command("type", 2, "key", Key(Read, |_| Ok(Operation::Type))),
    command("expire", -3, EXPIRE, Key(Write, |call| call.expire(Seconds))),
    command("pexpire", -3, EXPIRE, Key(Write, |call| call.expire(Millis))),
    command("expireat", -3, EXPIRE, Key(Write, |call| call.expire(UnixSeconds))),
    command("pexpireat", -3, EXPIRE, Key(Write, |call| call.expire(UnixMillis))),
    command("ttl", 2, "key", Key(Read, |_| Ok(Operation::Expiry(Seconds)))),
    command("pttl", 2, "key", Key(Read, |_| Ok(Operation::Expiry(Millis)))),
    command("expiretime", 2, "key", Key(Read, |_| Ok(Operation::Expiry(UnixSeconds)))),
    command("pexpiretime", 2, "key", Key(Read, |_| Ok(Operation::Expiry(UnixMillis)))),
    command("persist", 2, "key", Key(Write, |_| Ok(Operation::Persist))),
    command("mget", -2, "key,[key ...]", Keys(EachKey::Get)),
    command("mset", -3, "key,value,[key value ...]", Keys(EachKey::Set)),
    command("del", -2, "key,[key ...]", Keys(EachKey::Delete)),
    command("unlink", -2, "key,[key ...]", Keys(EachKey::Delete)),
    command("exists", -2, "key,[key ...]", Keys(EachKey::Exists)),
    command("scan", -2, "cursor,[MATCH pattern],[COUNT count],[TYPE type]", AllKeys(Read, keyspace::scan)),
    command("keys", 2, "pattern", AllKeys(Read, keyspace::keys)),
    command("dbsize", 1, "", AllKeys(Read, keyspace::size)),
    command("flushdb", -1, "[ASYNC|SYNC]", AllKeys(Write, keyspace::flush)),
    command("flushall", -1, "[ASYNC|SYNC]", AllKeys(Write, keyspace::flush)),
    command("ping", -1, "[message]", Server(client::ping)),
    command("echo", 2, "message", Server(|_, arguments| Ok(Reply::Bytes(arguments[0].to_vec())))),
    command("hello", -1, "[version],[AUTH user password],[SETNAME name]", Server(client::hello)),
    command("auth", -2, "[user],password", Server(client::auth)),
    command("select", 2, "0", Server(client::select)),
    command("client", -2, "ID|INFO|GETNAME|SETNAME|SETINFO,[argument ...]", Server(client::client)),
    command("info", -1, "[section ...]", Server(info::info)),
    command("config", -2, "GET,pattern,[pattern ...]", Server(info::config)),
    command("function", -2, "FLUSH", Server(info::function)),
    command("time", 1, "", Server(info::time)),
    command("wait", 3, "replicas,timeout", Server(info::wait)),
    command("command", -1, "[COUNT|LIST|INFO|DOCS],[name ...]", Server(describe)),
    command("watch", -2, "key", Control(Verb::Watch)),
    command("unwatch", 1, "", Control(Verb::Unwatch)),
    command("multi", 1, "", Control(Verb::Multi)),
    command("exec", 1, "", Control(Verb::Exec)),
    command("discard", 1, "", Control(Verb::Discard)),
    command("reset", 1, "", Control(Verb::Reset)),
    command("quit", -1, "", Control(Verb::Quit)),
];

/// The commands of Redis that this server lacks, each group with the reason.
const UNSUPPORTED: [(&str, &str); 10] = [
    (
        "hashes are not supported",
        "hdel hexists hexpire hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset hpersist \
         hpexpire hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals",
    ),
    (
        "lists are not supported",
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange \
         lrem lset ltrim rpop rpoplpush rpush rpushx sort",
    ),
    (
        "sets are not supported",
        "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop \
         srandmember srem sscan sunion sunionstore",
    ),
    (
        "sorted sets are not supported",
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore \
         zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank \
         zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore \
         zrevrank zscan zscore zunion zunionstore",
    ),
    (
        "streams are not supported",
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xtrim",
    ),
    (
        "pub/sub is not supported",
        "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe",
    ),
    (
        "Lua scripts are not supported; use SET with NX or IFEQ, DELIFEQ, or a transaction on one key",
        "eval eval_ro evalsha evalsha_ro fcall fcall_ro script",
    ),
    (
        "commands that need several keys at one instant are not supported",
        "bitop copy lcs msetex msetnx rename renamenx",
    ),
    (
        "cluster support disabled: cluster mode is not supported or needed, because every node answers for \
         every key",
        "asking cluster readonly readwrite",
    ),
    (
        "this command is not supported",
        "acl bgrewriteaof bgsave bitcount bitfield bitpos debug dump failover geoadd geodist geohash geopos \
         geosearch lastsave latency memory migrate module monitor move object pfadd pfcount pfmerge psync \
         randomkey replicaof restore role save shutdown slaveof slowlog swapdb sync touch waitaof",
    ),
];

/// Returns the command with this name, in any case.
pub(super) fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| is(name, command.name))
}

/// Returns the error for a command that is not in the table.
pub(super) fn unknown(name: &[u8], arguments: &[&[u8]]) -> Reply {
    // Clients that try a command and fall back to another look for these words.
    let start = format!("unknown command '{}'", quoted(name));
    for (reason, names) in UNSUPPORTED {
        if names.split(' ').any(|unsupported| is(name, unsupported)) {
            return Reply::failure(format!("{start}: {reason}"));
        }
    }
    let shown = arguments.iter().take(4);
    let shown: String = shown.map(|word| format!("'{}' ", quoted(word))).collect();
    Reply::failure(format!("{start}, with args beginning with: {shown}"))
}

impl Command {
    /// Returns true if the command can have this many arguments after its name.
    pub fn accepts(&self, arguments: usize) -> bool {
        let (words, arity) = (arguments + 1, usize::from(self.arity.unsigned_abs()));
        words == arity || (self.arity < 0 && words > arity)
    }

    /// Returns true if the handler may block or compute for long, even for a short request.
    pub fn is_slow(&self) -> bool {
        match self.handler {
            AllKeys(..) => true,
            Server(_) => ["info", "config", "command"].contains(&self.name),
            Key(..) | Keys(_) | Control(_) => false,
        }
    }

    /// Returns the keys among the arguments.
    pub fn keys<'a>(&self, arguments: &[&'a [u8]]) -> Vec<&'a [u8]> {
        match self.handler {
            Key(..) => vec![arguments[0]],
            Keys(each) => arguments.iter().copied().step_by(each.step()).collect(),
            AllKeys(..) | Server(_) | Control(_) => Vec::new(),
        }
    }

    /// Appends the operations of a command on keys to `operations`, and returns their number. `now` is the
    /// present date.
    pub fn plan(
        &self,
        arguments: &[&[u8]],
        now: i64,
        operations: &mut Vec<KeyOperation>,
    ) -> Result<usize, Reply> {
        let (name, before) = (self.name, operations.len());
        match self.handler {
            Key(_, parse) => {
                let (key, rest) = (arguments[0], &arguments[1..]);
                let operation = parse(&Call {
                    name,
                    key,
                    rest,
                    now,
                })?;
                operations.push((KeyBytes::from_slice(key), operation));
            }
            Keys(each) if !arguments.len().is_multiple_of(each.step()) => {
                return Err(Reply::wrong_arity(name));
            }
            Keys(each) => {
                for of_key in arguments.chunks(each.step()) {
                    operations.push(each.operation(of_key));
                }
            }
            AllKeys(..) | Server(_) | Control(_) => (),
        }
        Ok(operations.len() - before)
    }

    /// Takes the replies to the command's `count` operations, and returns the command's reply.
    pub fn combine(&self, replies: &mut dyn Iterator<Item = Reply>, count: usize) -> Reply {
        match self.handler {
            Keys(each) => each.combine(replies.take(count).collect()),
            _ => replies.next().expect("every operation has a reply"),
        }
    }

    /// Returns the command's entry in the reply to `COMMAND`.
    fn summary(&self) -> Reply {
        let (access, first, last, step) = match self.handler {
            Key(access, _) => (Some(access), 1, 1, 1),
            Keys(EachKey::Get | EachKey::Exists) => (Some(Read), 1, -1, 1),
            Keys(each) => (Some(Write), 1, -1, each.step() as i64),
            AllKeys(access, _) => (Some(access), 0, 0, 0),
            Server(_) | Control(_) => (None, 0, 0, 0),
        };
        let flag = access.map(|access| match access {
            Read => Reply::status("readonly"),
            Write => Reply::status("write"),
        });
        let mut fields = vec![
            Reply::string(self.name),
            Reply::Integer(self.arity.into()),
            Reply::Array(flag.into_iter().collect()),
        ];
        fields.extend([first, last, step].map(Reply::Integer));
        // The ACL categories, tips, key specifications and subcommands are left empty.
        fields.extend(vec![Reply::Array(Vec::new()); 4]);
        Reply::Array(fields)
    }

    /// Returns the command's entry in the reply to `COMMAND DOCS`, from which `redis-cli` makes its hints.
    fn documentation(&self) -> (&'static str, Reply) {
        let argument = |name| {
            let kind = ("type", Reply::string("string"));
            Reply::fields(vec![("name", Reply::string(name)), kind])
        };
        let arguments = self.syntax.split_terminator(',').map(argument);
        let summary = format!("Supported by {}.", client::SERVER_NAME);
        let fields = vec![
            ("summary", Reply::string(&summary)),
            ("since", Reply::string("1.0.0")),
            ("group", Reply::string("generic")),
            ("arguments", Reply::Array(arguments.collect())),
        ];
        (self.name, Reply::fields(fields))
    }
}

/// Runs `COMMAND`.
fn describe(_: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let subcommand = arguments.first().copied().unwrap_or(b"info");
    let names = arguments.get(1..).unwrap_or_default();
    let all = COMMANDS.iter();
    Ok(match subcommand.to_ascii_lowercase().as_slice() {
        b"count" => Reply::Integer(all.len() as i64),
        b"list" => Reply::Array(all.map(|command| Reply::string(command.name)).collect()),
        b"info" if names.is_empty() => Reply::Array(all.map(Command::summary).collect()),
        b"info" => {
            let summary = |name: &&[u8]| find(name).map_or(Reply::Nil, Command::summary);
            Reply::Array(names.iter().map(summary).collect())
        }
        b"docs" => {
            let is_wanted = |command: &&Command| {
                names.is_empty() || names.iter().any(|name| is(name, command.name))
            };
            Reply::fields(all.filter(is_wanted).map(Command::documentation).collect())
        }
        _ => {
            let supported = "COMMAND COUNT, LIST, INFO and DOCS";
            return Err(unknown_subcommand(subcommand, supported));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guide_names_every_command() {
        let guide = include_str!("../guide/redis.md");
        for command in COMMANDS {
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
