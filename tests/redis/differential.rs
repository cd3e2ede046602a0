//! Sends the same random commands to a cluster and to a real server, and compares every reply.
//!
//! The server is `redis-server`, or the command in `THRIFTY_REDIS_SERVER`, such as a `valkey-server`.

use std::net::TcpStream;

use thrifty_p2p::membership::Rng;

use crate::common::isolation::isolated_test;
use crate::common::skip;
use crate::common::stores::Stores;
use crate::crowds::crowd;
use crate::reference::{Reference, program};
use crate::resp::{Resp, eval};
use crate::{REDIS, connect, connect_to, long, start};

/// The commands on the key `K`. A word in capitals stands for a random word from [`WORDS`].
const ON_ONE_KEY: &str = "get K,get K,set K V,set K V,set K V O,set K V O O,set K V X T,set K V O X T,setnx K V,\
    getset K V,getdel K,getex K,getex K X U,getex K O,getex K persist,append K V,strlen K,getrange K N N,\
    setrange K P V,getbit K P,setbit K P P,incr K,incr K,decr K,incrby K N,decrby K N,incrbyfloat K F,del K,\
    unlink K K,exists K K,type K,expireat K T,pexpireat K T,expireat K T C,pexpireat K T C C,expiretime K,\
    pexpiretime K,persist K,mget K K,mset K V K V,ping,echo V,touch K,publish K V";

/// The commands that are not sent in a transaction: their replies depend on the time or differ between versions.
const ALONE: &str = "mget a b c,mset a V b V,mset a V b,del a b a,exists a b c,get,set K,nonsense V,exec,discard,\
    expire K -1 C,setex K 0 V,psetex K x V,select D,select D,select D,dbsize,dbsize,keys [a]*,flushdb,\
    eval return N V,multi ; client id x ; exec";

/// The commands that Redis 7 lacks, or answers differently from Valkey 9.
const VALKEY_9: &str = "set K V ifeq V,set K V ifeq V O,delifeq K V,getex K X T";

/// The commands of each type of collection. A random pick is compared only where chance has no choice. A range of names
/// gets a sorted set of its own, because it is defined only if all scores are equal. So does `ZSCAN`, whose order in
/// Valkey is random after a `SORT`.
const COLLECTIONS: [&str; 4] = [
    "hset K M V,hset K M V M V M V,hset K M V M,hmset K M V M V,hsetnx K M V,hget K M,hmget K M M M,hdel K M,\
     hdel K M M M,hgetdel K fields P M,hexists K M,\
     hstrlen K M,hlen K,hgetall K,hkeys K,hvals K,hincrby K M N,\
     hset K f P ; hincrbyfloat K f F,hrandfield K A,hrandfield K A W,hscan K P,hscan K 0 match G W,hscan K 0 count N",
    "sadd K M,sadd K M M M,srem K M,srem K M M,sismember K M,smismember K M M,scard K,smembers K,srandmember K A,\
     srandmember K A W,spop K 0,spop K -1,spop K 1 1,sscan K P,sscan K 0 match G,sscan K 0 W,sort K alpha,\
     del K ; sadd K M ; srandmember K -3 ; srandmember K ; spop K P ; spop K,del K ; sadd K 7 -2 3 ; smembers K ; \
     sscan K 0 ; del K",
    "zadd K S M,zadd K S M S M,zadd K 1 M 2 M 3 M,zadd K Z S M,zadd K Z Z S M,zadd K Z S M S M,zadd K S M S,\
     zincrby K S M,zscore K M,zmscore K M M,zcard K,zcount K B B,zrank K M,zrevrank K M,zrank K M W,zrevrank K M W,\
     zrem K M M,zremrangebyscore K B B,zremrangebyrank K N N,zrange K 0 -1 withscores,zrange K N N,zrange K N N W,\
     zrange K N N limit N N,zrange K B B byscore W,zrange K B B byscore rev limit N N,zrevrange K N N W,\
     zrangebyscore K B B,zrangebyscore K B B limit N N W,zrevrangebyscore K B B W,zpopmin K,zpopmax K,zpopmin K P,\
     zpopmax K P,zmpop 1 K E,zmpop 1 K E count P,zmpop P K min,zrandmember K 0 W,\
     del K ; zadd K S M S M ; zscan K 0 match G ; zscan K 0 W,\
     del K ; zadd K S M ; zrandmember K -2 W ; zrandmember K,\
     del K ; zadd K 0 M 0 M 0 M 0 M ; zlexcount K L L ; zrangebylex K L L ; zrevrangebylex K L L limit N N ; \
     zrange K L L bylex W ; zremrangebylex K L L",
    "lpush K M,rpush K M M M,lpush K P P,lpushx K M,rpushx K M M,lpop K,rpop K,lpop K P,rpop K P,lpop K 1 1,llen K,\
     lindex K N,lrange K 0 -1,lrange K N N,lset K P M,lset K -9 M,linsert K E M M,\
     lrem K N M,ltrim K N N,lpos K M,lpos K M rank N,\
     lpos K M count N,lpos K M rank N count P maxlen P,lmpop 1 K E,lmpop 1 K E count P,rpoplpush K K,lmove K K E E,\
     sort K,sort_ro K alpha desc limit P P,del K ; rpush K M M M ; sort K by nosort get # desc",
];

/// The commands on bitmaps, HyperLogLogs and geo sets. Each kind has its keys to itself, because the cached count of a
/// HyperLogLog differs, and Redis turns a negative score into a place that depends on the processor.
const ENCODED: [&str; 3] = [
    "del K,set K V,append K V,get K,lpush K V ; bitcount K ; bitpos K 1 ; bitfield K set u8 0 1 ; del K,\
     setbit K AT P,getbit K AT,bitcount K,bitcount K I,bitcount K I I,bitcount K I I IN,bitcount K N N IN,bitpos K P,\
     bitpos K BIT I,bitpos K BIT I I,bitpos K BIT I I IN,bitpos K BIT I I IN,bitpos K BIT N N IN,bitfield K,\
     bitfield K get AS AT,bitfield_ro K get AS AT get AS AT,bitfield_ro K set u8 0 1,bitfield K set AS AT N,\
     bitfield K overflow ON incrby AS AT N get AS AT,bitfield K incrby AS AT I overflow ON set AS AT I,\
     del K ; bitfield K set i16 0 -1 ; bitpos K 0 I,bitfield K get u8",
    "del K,pfadd K,pfadd K V,pfadd K V M S,pfadd K M N T,pfcount K,pfcount K K,pfmerge K,strlen K,\
     set K V ; pfadd K M ; pfcount K ; del K,del K ; sadd K M ; pfadd K M ; pfcount K ; del K",
    "del K,geoadd K LON LAT M,geoadd K LON LAT M LON LAT M,geoadd K 13.4 52.5 a 13.41 52.52 b 13.2 52.4 c,\
     geoadd K Z LON LAT M,geoadd K Z Z LON LAT M,geopos K M M,geopos K,geohash K M M,geodist K M M,\
     geodist K M M UNIT,zrange K 0 -1 withscores,georadius K LON LAT R UNIT WITH,\
     georadius_ro K LON LAT R UNIT WITH WITH,georadiusbymember K M 30 km WITH,georadiusbymember_ro K M 9 mi WITH,\
     geosearch K frommember M byradius R UNIT count P any,geosearch K fromlonlat LON LAT bybox R R UNIT WITH WITH,\
     geosearch K bybox R R UNIT frommember M WITH,set K V ; geopos K M ; georadius K 0 0 R m ; del K",
];

/// The blocking commands, whose timeout `TO` is short or invalid.
const BLOCKING: &str = "rpush J M M,zadd J S M S M,del J,set c V,lrange J 0 -1,zrange J 0 -1 withscores,pexpireat J U,\
    pexpiretime J,blpop J TO,brpop J J TO,blmpop TO 2 J J E,blmpop TO 1 J right count P,blmpop TO P J left,\
    brpoplpush J J TO,blmove J J E E TO,blmove J J left right TO,bzpopmin J TO,bzpopmax J J TO,bzmpop TO 2 J J E,\
    bzmpop TO 1 J max count P";

/// The commands on streams, with the groups `GR` and the consumers `CO`.
const STREAMS: &str = "xadd K ID f V,xadd K NEW f V g V,xadd K NEW f V,xadd K 9-* f V,xadd K 9-* f V,xadd K 9-* f,\
    xadd K nomkstream NEW f V,xadd K maxlen P 9-* f V,xadd K minid = ID NEW f V,xadd K TRIM TRIM 9-* f V,xlen K,\
    xrange K - +,xrange K END END,xrevrange K END END count N,xtrim K TRIM,xtrim K TRIM TRIM,xdel K ID ID,\
    xsetid K ID,xsetid K 9-9 entriesadded P maxdeletedid ID,del c,set c V,type K,object encoding a,copy K b replace,\
    xread streams K FROM,xread count P block 1 streams K J FROM FROM,xread block N0 streams K,xread noack streams K 0,\
    xgroup create K GR FROM mkstream,xgroup create K GR 0 mkstream,xgroup create K GR ID entriesread READ,\
    xgroup setid K GR FROM,xgroup setid K GR END entriesread READ,xgroup destroy K GR,xgroup create K GR 0 x,\
    xgroup createconsumer K GR CO,xgroup delconsumer K GR CO,xreadgroup group GR CO streams K >,\
    xreadgroup group GR CO count 1 streams K >,xreadgroup group GR CO count P block 1 streams K J > FROM,\
    xreadgroup group GR CO noack count 2 streams K >,xreadgroup group GR CO count P streams K FROM,\
    xreadgroup count 1 noack noack streams K >,xack K GR ID ID,xpending K GR,xpending K GR END END N,\
    xpending K GR - + 9 CO,xpending K GR idle IDLE - + 9,xpending K GR - +,xclaim K GR CO IDLE ID ID,\
    xclaim K GR CO 0 ID ID CLAIM CLAIM,xautoclaim K GR CO IDLE END,xautoclaim K GR CO 0 0 count P justid,\
    xinfo stream K,xinfo stream K full,xinfo stream K full count P,xinfo stream K x,xinfo groups K,\
    xinfo groups K,xinfo consumers K GR";

/// The commands on several keys, of which `J` is any, in groups that have their keys to themselves. A set is stored
/// before it is compared, because its order is undefined. So is the order of equal weights in `SORT`.
const ACROSS: [&str; 7] = [
    BLOCKING,
    "set J V,set J V pxat 4000000000000,del J J,lpush J M,rename J J,renamenx J J,copy J J,copy J J replace,\
     copy J J db D,copy J J db D replace,copy J J x,move J D,select D,msetnx J V J V,msetnx J V J,mset J V J V,\
     mget a b c,exists a b c,pexpiretime J,type J,dbsize,keys a*,bitop OP J J,bitop OP J J J J,lcs J J,\
     set a ohmytext ; set b mynewtext ; lcs a b L1 L1 ; lcs b a idx minmatchlen P L1",
    "rpush J M M,rpush J P P P,del J,set c V,lmove J J E E,lmove J J left right,rpoplpush J J,lmpop 2 J J E,\
     lmpop 3 J J J left count P,lmpop P J J right,lrange J 0 -1,pexpireat J U,pexpiretime J,sort J store J,\
     sort J alpha desc limit P P store J,mset w_a 3 w_ab 2 w_b 1.5 w_1 -1 w_3 0.5 ; hset h_a f 1,\
     sort J by w_* get # get w_* get h_*->f get x,sort J by nosort get w_* store J,sort_ro J by h_*->f desc get #,\
     sort_ro J store J,sort J get w_*-> alpha,sort J by,sort J by c* limit 0 1 get h_*",
    "sadd J M M,sadd J P P P,del J,set c V,smove J J M,smove J J P,sunionstore J J J,sinterstore J J J,\
     sdiffstore J J J,sinterstore J J,sort J alpha,sort J by nosort store d ; lrange d 0 -1,sintercard 2 J J,\
     sintercard P J J limit P,sintercard 2 J J x,pexpireat J U,pexpiretime J,\
     del a b ; sadd a 3 1 2 ; sadd b 2 3 9 ; sunion a b missing ; sinter a b ; sdiff a b ; sinter b missing",
    "zadd J S M S M,zadd J 1 M 2 M 3 M,del J,del c ; sadd c M M,set c V,zunion 2 J J W,zinter 2 J J W,zdiff 2 J J W,\
     zunion 3 J J J weights S S S withscores,zinter 2 J J weights S S aggregate AG withscores,zunion P J J,\
     zunionstore J 2 J J aggregate AG,zinterstore J 2 J J weights S S,zdiffstore J 2 J J,zdiffstore J P J W,\
     zintercard 2 J J,zintercard P J J limit P,zrangestore J J N N,zrangestore J J B B byscore limit N N,\
     zrangestore J J 0 -1 W,zmpop 2 J J E,zmpop 3 J J J min count P,zrange J 0 -1 withscores",
    "pfadd J V M,pfadd J M N T,del J,pfcount J J,pfcount J J J,pfmerge J J,pfmerge J J J,pfcount J,\
     del c ; sadd c M,set c text,pexpireat J U,pexpiretime J",
    "geoadd J 13.4 52.5 a 13.41 52.52 b 13.2 52.4 c,geoadd J 13.39 52.51 M,del J,set c V,zrange J 0 -1 withscores,\
     geosearchstore J J fromlonlat 13.4 52.5 byradius R UNIT,geosearchstore J J frommember M bybox R R km count P asc,\
     geosearchstore J J fromlonlat LON LAT byradius 30 km WITH,georadius J 13.4 52.5 R km store J,\
     georadiusbymember J M 30 km store J WITH,georadius_ro J 13.4 52.5 R km store J,\
     del d ; georadius J 13.4 52.5 30 km storedist d ; zrange d 0 -1 ; zcount d 2 3,\
     del d ; geosearchstore d J fromlonlat 13.4 52.5 byradius 30 mi storedist ; zcount d 1 2",
];

const WORDS: &[(&str, &str)] = &[
    ("J", "a|a|b|b|c"),
    ("TO", "0.001|0.001|0.001|1e-3|-1|x|1e18"),
    ("N0", "1|-1|x"),
    ("ID", "1|1-1|2-0|3|9-0|9-1|9-1|9-2|9-3|9-4|0|0-0|-|x|1-x"),
    ("NEW", "0-*|1-*|1-1|2|3-*|3-5|9-*|x-*|1-1-*"),
    ("END", "-|-|+|+|1|9|9-1|(1|(9-1|(9|(0-0|(-|x"),
    ("FROM", "0|0|0|1|9-1|$|>|x"),
    (
        "TRIM",
        "maxlen 3|maxlen = 1|maxlen -1|maxlen ~ 0|minid 3|minid 9-2|minid x|limit 0|limit 5|nomkstream",
    ),
    ("GR", "g|g|g|g|longer"),
    ("CO", "ann|b|b|"),
    ("READ", "-1|0|1|-2"),
    ("IDLE", "0|0|0|-1|3600000|x"),
    (
        "CLAIM",
        "force|force|justid|justid|retrycount 7|retrycount x|idle 5|time x|lastid 9-1|x",
    ),
    ("OP", "and|OR|xor|not|x"),
    ("AG", "sum|MIN|max|x"),
    ("L1", "len|idx|withmatchlen|x"),
    ("I", "0|1|2|5|11|17|70|-1|-2|-9|-200|-300"),
    ("IN", "bit|bit|BYTE|x"),
    ("BIT", "0|1"),
    ("AS", "u1|i1|u4|i5|u8|i16|u63|i64|u64|i0|x"),
    ("AT", "0|1|7|13|64|#1|#3|-1|4294967296"),
    ("ON", "wrap|sat|sat|FAIL|x"),
    ("LON", "13.4|13.39|13.7|-0.1|0|179.99|-180|181|x"),
    ("LAT", "52.5|52.51|52.3|-33.9|0|70|86"),
    ("R", "0|2|30|30|150|-1|x"),
    ("UNIT", "km|km|MI|m|ft|x"),
    ("WITH", "withdist|withhash|withcoord|any|x"),
    ("M", "|a|ab|b|c|d|é"),
    (
        "S",
        "0|1|1|-2|0.1|1.5e-7|1e19|1767225600.123|inf|-inf|1e400|nan|x",
    ),
    ("B", "-inf|-inf|+inf|+inf|0|(0|1|(1|(inf|2.5||x"),
    ("L", "-|+|[a|(a|[c|(c|[|x"),
    ("Z", "nx|xx|gt|lt|ch|incr"),
    (
        "W",
        "withscores|withscores|withscore|withvalues|novalues|noscores|rev",
    ),
    ("E", "left|right|min|max|before|AFTER"),
    ("A", "0|100|x|9223372036854775807|-9223372036854775808"),
    ("G", "*|a*|[bc]"),
    ("D", "0|0|1|15|16|x"),
    (
        "V",
        "|0|7|-3|1.5|007|text|9223372036854775807|-9223372036854775808",
    ),
    (
        "N",
        "0|1|-1|2|-4|100|x|9223372036854775807|-9223372036854775807",
    ),
    ("P", "0|1|1|3|9|-1|x"),
    ("F", "1|-0.25|2.5e1|x|inf"),
    ("O", "nx|xx|get|keepttl|NX|nonsense"),
    ("X", "exat|pxat"),
    ("T", "4000000000000|4000000000700|5000000000001|0|-1|x"),
    ("U", "4000000000000|5000000000001"),
    ("C", "nx|xx|gt|lt|GT|nonsense"),
];

fn pick<'a>(random: &mut Rng, choices: &'a str, separator: char) -> &'a str {
    let choices: Vec<&str> = choices.split(separator).collect();
    choices[random.below(choices.len())]
}

fn command(random: &mut Rng, templates: &str, key: &str) -> String {
    let words = pick(random, templates, ',').split(' ').map(|word| {
        match WORDS.iter().find(|(letter, _)| *letter == word) {
            Some((_, choices)) => pick(random, choices, '|'),
            None if word == "K" => key,
            None => word,
        }
    });
    let command = words.collect::<Vec<_>>().join(" ");
    // Redis rounds large numbers in a way that depends on the processor, so this command gets a known number.
    match command.starts_with("incrbyfloat") {
        true => format!(
            "set {key} {} keepttl ; {command}",
            pick(random, "3|0.5|x", '|')
        ),
        false => command,
    }
}

/// Returns a call of a script that runs a few random commands.
fn script(random: &mut Rng, on_one_key: &str, key: &str) -> String {
    let commands = [(); 2]
        .map(|()| command(random, on_one_key, key))
        .join(" ; ");
    let calls = commands
        .split(" ; ")
        .map(|command| format!("redis.pcall('{}')", command.replace(' ', "','")));
    eval(
        &format!("return {{{}}}", Vec::from_iter(calls).join(",")),
        &format!("1 {key}"),
    )
}

/// Returns a pipeline of commands and transactions. A semicolon separates two commands that belong together.
fn pipeline(random: &mut Rng, on_one_key: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for _ in 0..[1, 1, 3, 20][random.below(4)] {
        let key = pick(random, "a|b|c", '|');
        match random.below(13) {
            0 => commands.push(command(random, ALONE, key)),
            1 => {
                commands.push(command(
                    random,
                    "ping,watch K,watch K ; set K V,watch K ; get K",
                    key,
                ));
                commands.push("multi".into());
                for _ in 0..random.below(5) {
                    commands.push(command(random, on_one_key, key));
                }
                commands.push(command(random, "exec,exec,exec,discard,get ; exec", key));
            }
            3 | 4 => commands.push(script(random, on_one_key, key)),
            5 => {
                commands.push("multi".into());
                for key in [key, "a", "b"] {
                    commands.push(command(random, on_one_key, key));
                    commands.push(command(
                        random,
                        "select D,mset a V c V,del b c,mget c b a",
                        key,
                    ));
                }
                commands.extend([script(random, on_one_key, key), "exec".into()]);
            }
            2 => commands.extend(vec![command(random, "incrby K N,set K V", key); 3]),
            _ => commands.push(command(random, on_one_key, key)),
        }
    }
    let lines = commands.iter().flat_map(|command| command.split(" ; "));
    lines.map(String::from).collect()
}

#[test]
fn a_cluster_gives_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_single_keys(|options| Stores::start(3, options));
}

#[test]
fn large_values_give_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_single_keys(|options| {
        Stores::start_with_tiny_chunks(3, &[options, &["--replicas=2"]].concat())
    });
}

#[test]
fn the_log_gives_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_single_keys(|options| Stores::start_on_log(3, options));
    compare_several_keys(Stores::start_on_log);
    compare_streams(Stores::start_on_log);
}

#[test]
fn large_values_on_the_log_give_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_single_keys(|options| Stores::start_on_log_with_tiny_chunks(3, options));
    compare_several_keys(Stores::start_on_log_with_tiny_chunks);
    compare_streams(Stores::start_on_log_with_tiny_chunks);
}

fn compare_single_keys(start: impl FnOnce(&[&str]) -> Stores) {
    let Some(server) = Reference::start("") else {
        return;
    };
    let (program, port) = (program(), server.port);
    // Valkey 8 knows IFEQ, but not DELIFEQ.
    let is_valkey_9 = connect_to(port).unwrap().call("delifeq a b") == ":0";
    let on_one_key = if is_valkey_9 {
        format!("{ON_ONE_KEY},{VALKEY_9}")
    } else {
        skip(format!(
            "scripts.txt, collections, IFEQ and DELIFEQ are not compared with {program}, which is not Valkey 9"
        ));
        ON_ONE_KEY.to_owned()
    };
    // Most commands of a mixture have one type, so that its collections can grow. The others collide with it.
    let mixtures = COLLECTIONS.map(|main| {
        let main = format!("{main},del K,").repeat(40);
        format!("{main}{on_one_key},{}", COLLECTIONS.join(","))
    });
    let stores = start(&REDIS);
    let _crowds = [crowd(&stores.nodes[0]), crowd(&stores.nodes[1])];
    for (seed, node) in stores.nodes.iter().enumerate() {
        let (mut ours, mut theirs) = (connect(node), connect_to(port).unwrap());
        let hello = format!("hello {}", 2 + seed % 2);
        ours.call(&hello);
        theirs.call(&hello);
        if is_valkey_9 {
            for script in include_str!("scripts.txt").lines() {
                let commands = ["set a 1", &eval(script, "1 a 2"), "getdel a"];
                assert_eq!(
                    ours.pipeline(&commands),
                    theirs.pipeline(&commands),
                    "{script}"
                );
            }
        }
        let mut random = Rng::new(seed as u64);
        let mut templates = vec![&on_one_key; long::amount(60, 1_000)];
        if is_valkey_9 {
            templates.extend((0..long::amount(120, 1_200)).map(|turn| &mixtures[turn / 30 % 4]));
        }
        for templates in templates {
            compare(&mut ours, &mut theirs, &pipeline(&mut random, templates));
        }
        if is_valkey_9 {
            for turn in 0..long::amount(90, 600) {
                let (templates, key) = (ENCODED[turn % 3], ["x", "y", "z"][turn % 3]);
                let mut commands =
                    Vec::from_iter((0..10).map(|_| command(&mut random, templates, key)));
                commands.push(script(&mut random, templates, key));
                let commands = Vec::from_iter(commands.join(" ; ").split(" ; ").map(String::from));
                compare(&mut ours, &mut theirs, &commands);
            }
        }
    }
}

#[test]
fn commands_on_several_keys_give_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_several_keys(Stores::start);
}

#[test]
fn commands_on_several_large_values_give_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_several_keys(Stores::start_with_tiny_chunks);
}

fn compare_several_keys(start: fn(usize, &[&str]) -> Stores) {
    let Some(server) = Reference::start("") else {
        return;
    };
    let mut theirs = connect_to(server.port).unwrap();
    if theirs.call("delifeq a b") != ":0" {
        return skip(format!(
            "commands on several keys are not compared with {}, which is not Valkey 9",
            program()
        ));
    }
    let stores = start(4, &REDIS);
    let mut random = Rng::new(1);
    for turn in 0..long::amount(12, 120) {
        let (mut ours, templates) = (
            connect(&stores.nodes[turn % 4]),
            ACROSS[turn % ACROSS.len()],
        );
        for redis in [&mut ours, &mut theirs] {
            redis.pipeline(&[
                "flushall",
                "select 0",
                &format!("hello {}", 2 + turn / ACROSS.len() % 2),
            ]);
        }
        for _ in 0..40 {
            let some = |random: &mut Rng| {
                Vec::from_iter((0..=random.below(4)).map(|_| command(random, templates, "")))
            };
            let commands = match random.below(6) {
                0 => vec![script(&mut random, templates, "a")],
                1 => [vec!["multi".into()], some(&mut random), vec!["exec".into()]].concat(),
                2 => {
                    let (watch, change) = (
                        command(&mut random, "watch J J ; type a", ""),
                        command(&mut random, "ping,set J V", ""),
                    );
                    [
                        vec![watch, change, "multi".into()],
                        some(&mut random),
                        vec!["exec".into()],
                    ]
                    .concat()
                }
                _ => some(&mut random),
            };
            let commands = Vec::from_iter(commands.join(" ; ").split(" ; ").map(String::from));
            compare(&mut ours, &mut theirs, &commands);
        }
    }
}

#[test]
fn streams_give_the_same_replies_as_a_real_server() {
    isolated_test!();
    compare_streams(Stores::start);
    compare_streams(Stores::start_with_tiny_chunks);
}

fn compare_streams(start: fn(usize, &[&str]) -> Stores) {
    let Some(server) = Reference::start("") else {
        return;
    };
    let mut theirs = connect_to(server.port).unwrap();
    if theirs.call("delifeq a b") != ":0" {
        return skip(format!(
            "streams are not compared with {}, which is not Valkey 9",
            program()
        ));
    }
    let (stores, mut random) = (start(4, &REDIS), Rng::new(1));
    for turn in 0..long::amount(8, 24) {
        let mut ours = connect(&stores.nodes[turn % 4]);
        for redis in [&mut ours, &mut theirs] {
            redis.pipeline(&["flushall", &format!("hello {}", 2 + turn / 4 % 2)]);
        }
        for _ in 0..150 {
            let key = pick(&mut random, "a|a|a|a|a|a|b|c", '|');
            let mut next = || command(&mut random, STREAMS, key);
            let commands = match next().len() % 8 {
                0 => format!("multi ; {} ; {} ; exec", next(), next()),
                1 => script(&mut random, STREAMS, key),
                _ => next(),
            };
            let commands = Vec::from_iter(commands.split(" ; "));
            let [got, expected] = [&mut ours, &mut theirs]
                .map(|redis| without_times(&redis.pipeline(&commands).join(" ")));
            assert_eq!(
                got,
                expected,
                "{commands:?} with {}",
                theirs.call(&format!("xinfo stream {key} full"))
            );
        }
    }
}

/// Hides the numbers in the replies about streams that depend on the clock, or on how Redis stores entries.
fn without_times(replies: &str) -> String {
    let mut parts = Vec::from_iter(replies.split(", "));
    for at in 1..parts.len() {
        let name = parts[at - 1].trim_start_matches('"');
        let is_named = name.starts_with("radix") || ["idle", "inactive"].contains(&name);
        let digits = parts[at]
            .trim_end_matches(']')
            .strip_prefix(':')
            .unwrap_or("");
        // In the reply to `XPENDING`, the idle time stands between the consumer and the last number.
        let is_idle_time = ["ann", "b", ""].contains(&name)
            && parts.get(at + 1).is_some_and(|next| next.starts_with(':'));
        if digits.len() == 13 || ((is_named || is_idle_time) && digits != "-1") {
            parts[at] = "?";
        }
    }
    parts.join(", ")
}

#[track_caller]
fn compare(ours: &mut Resp<TcpStream>, theirs: &mut Resp<TcpStream>, commands: &[String]) {
    let replies = ours.pipeline(commands).into_iter();
    for (index, (got, expected)) in replies.zip(theirs.pipeline(commands)).enumerate() {
        assert_eq!(got, expected, "after {:?}", &commands[..=index]);
    }
}

#[test]
fn a_search_among_many_places_finds_what_a_real_server_finds() {
    let Some(server) = Reference::start("") else {
        return;
    };
    let (node, mut random) = (start(&[]), Rng::new(1));
    let (mut ours, mut theirs) = (connect(&node), connect_to(server.port).unwrap());
    for degrees in [0.01, 1.0, 40.0] {
        let mut place = || {
            let [east, north] =
                [(); 2].map(|()| (random.below(2_000_000) as f64 / 1e6 - 1.0) * degrees);
            format!("{} {}", 13.4 + east, 12.5 + north)
        };
        let mut commands =
            Vec::from_iter((0..300).map(|name| format!("geoadd k {} {name}", place())));
        for size in (1..40).map(|step| f64::from(step) * degrees) {
            commands.push(format!("georadius k {} {size} km withdist", place()));
            for options in ["", " desc", " count 3", " count 3 any asc"] {
                commands.push(format!(
                    "geosearch k fromlonlat {} bybox {size} {} km{options}",
                    place(),
                    2.0 * size
                ));
            }
        }
        compare(&mut ours, &mut theirs, &commands);
    }
}
