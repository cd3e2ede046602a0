//! The table of commands, the errors for the commands that are not in it, and `COMMAND`, which describes it.

use self::Access::{Read, Write};
use self::Handler::{
    AllKeys, Connection, Control, Key, Keys, Publish, Script, Server, Subscribe, Unsubscribe,
};
use super::operation::TimeForm::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::operation::{Operation, SetIf, SetReply};
use super::scripts::{self, Eval};
use super::syntax::{Call, EachKey, Parsed, integer, is, stored_key};
use super::{keyspace, pubsub, server};
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::pubsub::hub::Kind;
use crate::redis::state::client::{self, Client};
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{OK, Outcome, Reply, quoted};

/// One command.
pub(crate) struct Command {
    pub name: &'static str,
    /// The arguments, separated by commas. Optional ones are in brackets, and `...` stands for repetitions.
    syntax: &'static str,
    /// The number of words in a request, including the name. A negative number is a minimum.
    arity: i8,
    pub handler: Handler,
}

/// How a command is run. The functions get the arguments after the command's name.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Key(Access, fn(&Call<'_>) -> Parsed),
    Keys(EachKey),
    Script(Eval),
    AllKeys(Access, fn(&Client, &[&[u8]]) -> Outcome),
    Publish(Kind),
    Subscribe(Kind),
    Unsubscribe(Kind),
    Server(fn(&Service, &[&[u8]]) -> Outcome),
    Connection(fn(&mut Client, &[&[u8]]) -> Outcome),
    Control(Verb),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// The commands that change the state of a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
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
const EVAL: &str = "script,numkeys,[key],[argument ...]";
const EVALSHA: &str = "sha1,numkeys,[key],[argument ...]";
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
    command("touch", -2, "key,[key ...]", Keys(EachKey::Exists)),
    command("evalsha", -3, EVALSHA, Script(Eval { by_sha: true, is_read_only: false })),
    command("eval", -3, EVAL, Script(Eval { by_sha: false, is_read_only: false })),
    command("evalsha_ro", -3, EVALSHA, Script(Eval { by_sha: true, is_read_only: true })),
    command("eval_ro", -3, EVAL, Script(Eval { by_sha: false, is_read_only: true })),
    command("script", -2, "LOAD|EXISTS|SHOW|FLUSH|KILL,[argument ...]", Server(scripts::script)),
    command("publish", 3, "channel,message", Publish(Kind::Channel)),
    command("spublish", 3, "channel,message", Publish(Kind::Shard)),
    command("subscribe", -2, "channel,[channel ...]", Subscribe(Kind::Channel)),
    command("psubscribe", -2, "pattern,[pattern ...]", Subscribe(Kind::Pattern)),
    command("ssubscribe", -2, "channel,[channel ...]", Subscribe(Kind::Shard)),
    command("unsubscribe", -1, "[channel ...]", Unsubscribe(Kind::Channel)),
    command("punsubscribe", -1, "[pattern ...]", Unsubscribe(Kind::Pattern)),
    command("sunsubscribe", -1, "[channel ...]", Unsubscribe(Kind::Shard)),
    command("pubsub", -2, "CHANNELS|NUMSUB|NUMPAT|SHARDCHANNELS|SHARDNUMSUB,[argument ...]", Server(pubsub::inspect)),
    command("randomkey", 1, "", AllKeys(Read, keyspace::random_key)),
    command("scan", -2, "cursor,[MATCH pattern],[COUNT count],[TYPE type]", AllKeys(Read, keyspace::scan)),
    command("keys", 2, "pattern", AllKeys(Read, keyspace::keys)),
    command("dbsize", 1, "", AllKeys(Read, keyspace::size)),
    command("flushdb", -1, "[ASYNC|SYNC]", AllKeys(Write, keyspace::flush_database)),
    command("flushall", -1, "[ASYNC|SYNC]", AllKeys(Write, keyspace::flush_all)),
    command("ping", -1, "[message]", Server(client::ping)),
    command("echo", 2, "message", Server(|_, arguments| Ok(Reply::Bytes(arguments[0].to_vec())))),
    command("hello", -1, "[version],[AUTH user password],[SETNAME name]", Connection(client::hello)),
    command("auth", -2, "[user],password", Connection(client::auth)),
    command("select", 2, "database", Connection(client::select)),
    command("client", -2, "ID|INFO|GETNAME|SETNAME|SETINFO,[argument ...]", Connection(client::client)),
    command("info", -1, "[section ...]", Connection(server::info)),
    command("config", -2, "GET,pattern,[pattern ...]", Server(server::config)),
    command("function", -2, "FLUSH", Server(server::function)),
    command("slowlog", -2, "GET|LEN,[count]", Server(server::empty_log)),
    command("latency", -2, "LATEST", Server(server::empty_log)),
    command("readonly", 1, "", Server(|_, _| Ok(OK))),
    command("readwrite", 1, "", Server(|_, _| Ok(OK))),
    command("time", 1, "", Server(server::time)),
    command("wait", 3, "replicas,timeout", Server(server::wait)),
    command("command", -1, "[COUNT|LIST|INFO|DOCS],[name ...]", Server(describe)),
    command("watch", -2, "key", Control(Verb::Watch)),
    command("unwatch", 1, "", Control(Verb::Unwatch)),
    command("multi", 1, "", Control(Verb::Multi)),
    command("exec", 1, "", Control(Verb::Exec)),
    command("discard", 1, "", Control(Verb::Discard)),
    command("reset", 1, "", Control(Verb::Reset)),
    command("quit", -1, "", Control(Verb::Quit)),
];

const ANY: usize = usize::MAX;

/// A subcommand, with the least and the most arguments after it.
type Subcommand = (&'static str, usize, usize);

#[rustfmt::skip]
const SUBCOMMANDS: [(&str, &[Subcommand]); 8] = [
    ("client", &[("id", 0, 0), ("info", 0, 0), ("getname", 0, 0), ("setname", 1, 1), ("setinfo", 2, 2)]),
    ("command", &[("count", 0, ANY), ("list", 0, ANY), ("info", 0, 1024), ("docs", 0, 1024)]),
    ("config", &[("get", 1, ANY)]),
    ("function", &[("flush", 0, ANY)]),
    ("latency", &[("latest", 0, 0)]),
    ("pubsub", &[
        ("channels", 0, 1), ("numsub", 0, ANY), ("numpat", 0, 0), ("shardchannels", 0, 1), ("shardnumsub", 0, ANY),
    ]),
    ("script", &[("load", 1, 1), ("exists", 1, ANY), ("show", 1, 1), ("flush", 0, ANY), ("kill", 0, 0)]),
    ("slowlog", &[("get", 0, 1), ("len", 0, 0)]),
];

/// The commands of Redis that this server lacks, each group with the reason.
const UNSUPPORTED: [(&str, &str); 9] = [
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
    ("functions are not supported; use EVAL", "fcall fcall_ro"),
    (
        "commands that need several keys at one instant are not supported",
        "bitop copy lcs move msetex msetnx rename renamenx swapdb",
    ),
    (
        "cluster support disabled: cluster mode is not supported or needed, because every node answers for \
         every key",
        "asking cluster",
    ),
    (
        "this command is not supported",
        "acl bgrewriteaof bgsave bitcount bitfield bitpos debug dump failover geoadd geodist geohash geopos \
         geosearch lastsave memory migrate module monitor object pfadd pfcount pfmerge psync \
         replicaof restore role save shutdown slaveof sync waitaof",
    ),
];

/// Returns the command with this name, in any case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| is(name, command.name))
}

/// Returns the error for a command of Redis that this server lacks, if `name` is one.
pub(crate) fn unsupported(name: &[u8]) -> Option<Reply> {
    let (reason, _) = UNSUPPORTED
        .iter()
        .find(|(_, names)| names.split(' ').any(|other| is(name, other)))?;
    // Clients that try a command and fall back to another look for the first words.
    Some(Reply::failure(format!(
        "unknown command '{}': {reason}",
        quoted(name)
    )))
}

/// Returns the error for a command that is not in the table.
pub(crate) fn unknown(name: &[u8], arguments: &[&[u8]]) -> Reply {
    if let Some(error) = unsupported(name) {
        return error;
    }
    let shown = arguments.iter().take(4);
    let shown: String = shown.map(|word| format!("'{}' ", quoted(word))).collect();
    Reply::failure(format!(
        "unknown command '{}', with args beginning with: {shown}",
        quoted(name)
    ))
}

impl Command {
    /// Returns true if the command can have this many arguments after its name.
    pub fn accepts(&self, arguments: usize) -> bool {
        let (words, arity) = (arguments + 1, usize::from(self.arity.unsigned_abs()));
        words == arity || (self.arity < 0 && words > arity)
    }

    /// Checks the number of arguments, and the subcommand if the command has any. The handlers rely on this.
    pub fn check(&self, arguments: &[&[u8]]) -> Result<(), Reply> {
        if !self.accepts(arguments.len()) {
            return Err(Reply::wrong_arity(self.name));
        }
        let (Server(_) | Connection(_), [given, rest @ ..]) = (self.handler, arguments) else {
            return Ok(());
        };
        let Some((_, subcommands)) = SUBCOMMANDS.iter().find(|(name, _)| *name == self.name) else {
            return Ok(());
        };
        match subcommands.iter().find(|(name, ..)| is(given, name)) {
            Some((_, least, most)) if (*least..=*most).contains(&rest.len()) => Ok(()),
            Some((name, ..)) => Err(Reply::wrong_arity(&format!("{}|{name}", self.name))),
            None => {
                let names = Vec::from_iter(subcommands.iter().map(|(name, ..)| *name)).join(", ");
                let (given, supported) = (
                    quoted(given),
                    format!("{} {names}", self.name).to_uppercase(),
                );
                Err(Reply::failure(format!(
                    "unknown subcommand '{given}'. This server supports only {supported}."
                )))
            }
        }
    }

    /// Returns true if the handler may block or compute for long, even for a short request.
    pub fn is_slow(&self) -> bool {
        match self.handler {
            AllKeys(..) => true,
            Server(_) | Connection(_) => {
                ["info", "config", "command", "script", "pubsub"].contains(&self.name)
            }
            _ => false,
        }
    }

    /// Returns what the command does with keys, if its name tells.
    pub fn access(&self) -> Option<Access> {
        match self.handler {
            Key(access, _) | AllKeys(access, _) => Some(access),
            Keys(EachKey::Get | EachKey::Exists) => Some(Read),
            Keys(_) => Some(Write),
            _ => None,
        }
    }

    /// Returns the keys among the arguments. For a script, that is its first declared key.
    pub fn keys<'a>(&self, arguments: &[&'a [u8]]) -> Vec<&'a [u8]> {
        match self.handler {
            Key(..) => vec![arguments[0]],
            Keys(each) => arguments.iter().copied().step_by(each.step()).collect(),
            Script(_) => Vec::from_iter(
                scripts::declared_keys(arguments)
                    .unwrap_or_default()
                    .first()
                    .copied(),
            ),
            _ => Vec::new(),
        }
    }

    /// Passes the operations of a command on keys to `add` with their stored keys, and returns their number. Passes
    /// none if it fails. `now` is the present date.
    pub fn plan(
        &self,
        arguments: &[&[u8]],
        database: Database,
        now: i64,
        mut add: impl FnMut(KeyBytes, Operation),
    ) -> Result<usize, Reply> {
        let name = self.name;
        match self.handler {
            Key(_, parse) => {
                let (key, rest) = (stored_key(database, arguments[0])?, &arguments[1..]);
                let operation = parse(&Call {
                    name,
                    key: &key,
                    rest,
                    now,
                })?;
                add(key, operation);
                Ok(1)
            }
            Keys(each) if !arguments.len().is_multiple_of(each.step()) => {
                Err(Reply::wrong_arity(name))
            }
            Keys(each) => {
                let keys = arguments
                    .iter()
                    .step_by(each.step())
                    .map(|key| stored_key(database, key));
                let keys: Vec<KeyBytes> = keys.collect::<Result<_, _>>()?;
                for (key, of_key) in keys.into_iter().zip(arguments.chunks(each.step())) {
                    let operation = each.operation(&key, &of_key[1..]);
                    add(key, operation);
                }
                Ok(arguments.len() / each.step())
            }
            _ => Ok(0),
        }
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
        let (first, last, step) = match self.handler {
            Key(..) => (1, 1, 1),
            Keys(each) => (1, -1, each.step() as i64),
            _ => (0, 0, 0),
        };
        let flag = self.access().map(|access| match access {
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
fn describe(_: &Service, arguments: &[&[u8]]) -> Outcome {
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
        _ => {
            let is_wanted = |command: &&Command| {
                names.is_empty() || names.iter().any(|name| is(name, command.name))
            };
            Reply::fields(all.filter(is_wanted).map(Command::documentation).collect())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guide_names_every_command() {
        let guide = include_str!("../../guide/redis.md");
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
