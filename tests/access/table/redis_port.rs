//! Tests who may run each command of the Redis port.

use super::{
    ANY_USER, ANYONE, MONITORS, NODES, READERS, Table, WRITERS, assert_covers, callers, may, rows,
    site_with_users,
};
use crate::resp::Resp;
use crate::site::Tls;

/// A semicolon separates commands that are sent together. The last of them decides. `SHA` names a loaded script.
#[rustfmt::skip]
const REDIS: Table = &[
    (ANYONE, "quit, reset, auth nobody secret, hello 3 auth nobody secret, hello 4"),
    (ANY_USER, "ping, echo a, select 1, client id, info, config get *, slowlog len, latency latest, readonly, time"),
    (ANY_USER, "readwrite, wait 0 0, command count, multi, multi; exec, multi; discard, unwatch, script load return"),
    (ANY_USER, "unsubscribe, punsubscribe, sunsubscribe, eval return 0, script exists SHA"),
    (READERS, "get a:k, strlen a:k, getrange a:k 0 1, substr a:k 0 1, getbit a:k 0, type a:k, ttl a:k, pttl a:k"),
    (READERS, "expiretime a:k, pexpiretime a:k, mget a:k a:l, exists a:k, touch a:k, watch a:k, keys a:*"),
    (READERS, "scan 0 match a:*, evalsha SHA 1 a:k, evalsha_ro SHA 1 a:k, eval_ro return␣redis.call('get','a:k') 0"),
    (WRITERS, "set a:k 1, incr a:k, decr a:k, incrby a:k 1, decrby a:k 1, incrbyfloat a:k 1, setnx a:k 1, getex a:k"),
    (WRITERS, "getset a:k 1, setex a:k 9 1, psetex a:k 9 1, getdel a:k, delifeq a:k 1, append a:k 1, persist a:k"),
    (WRITERS, "setrange a:k 0 1, setbit a:k 0 0, expire a:k 9, pexpire a:k 9, expireat a:k 9, pexpireat a:k 9"),
    (WRITERS, "del a:k, unlink a:k, mset a:k 1 a:l 1, multi; set a:k 1, eval redis.call('set',KEYS[1],1) 1 a:k"),
    (WRITERS, "eval return␣redis.acl_check_cmd('del','a:k')␣or␣{err='NOPERM␣no'} 0"),
    (READERS, "hget a:h f, hmget a:h f, hexists a:h f, hstrlen a:h f, hlen a:h, hgetall a:h, hkeys a:h, hvals a:h"),
    (READERS, "hrandfield a:h, hscan a:h 0, sismember a:s 1, smismember a:s 1, scard a:s, smembers a:s"),
    (READERS, "srandmember a:s, sscan a:s 0, sort a:s, sort_ro a:s, zscore a:z m, zmscore a:z m, zcard a:z"),
    (READERS, "zcount a:z 0 1, zlexcount a:z - +, zrange a:z 0 1, zrevrange a:z 0 1, zrangebyscore a:z 0 1"),
    (READERS, "zrevrangebyscore a:z 1 0, zrangebylex a:z - +, zrevrangebylex a:z + -, zrank a:z m, zrevrank a:z m"),
    (READERS, "zrandmember a:z, zscan a:z 0, llen a:q, lindex a:q 0, lrange a:q 0 1, lpos a:q e"),
    (WRITERS, "hset a:h f 1, hmset a:h f 1, hsetnx a:h f 1, hincrby a:h f 1, hincrbyfloat a:h f 1, hdel a:h f"),
    (WRITERS, "sadd a:s 1, srem a:s 1, spop a:s, zadd a:z 1 m, zincrby a:z 1 m, zrem a:z m"),
    (WRITERS, "zremrangebyscore a:z 0 1, zremrangebyrank a:z 0 1, zremrangebylex a:z - +, zpopmin a:z, zpopmax a:z"),
    (WRITERS, "zmpop 1 a:z min, lpush a:q e, rpush a:q e, lpushx a:q e, rpushx a:q e, lset a:q 0 e, lpop a:q"),
    (WRITERS, "rpop a:q, lmpop 1 a:q left, linsert a:q after e e, lrem a:q 1 e, ltrim a:q 0 1, rpoplpush a:q a:q"),
    (WRITERS, "lmove a:q a:q left left, blpop a:q 1, brpop a:q 1, blmpop 1 1 a:q left, brpoplpush a:q a:q 1"),
    (WRITERS, "blmove a:q a:q left left 1, bzpopmin a:z 1, bzpopmax a:z 1, bzmpop 1 1 a:z min"),
    ("owner", "blpop a:q c:q 1, blmpop 1 2 a:q c:q left, blmove a:q c:q left left 1, bzpopmin a:z c:z 1"),
    (READERS, "xlen a:x, xrange a:x - +, xrevrange a:x + -, xread count 1 streams a:x 0, xpending a:x g"),
    (READERS, "xinfo stream a:x, xinfo groups a:x, xinfo consumers a:x g"),
    (WRITERS, "xadd a:x * f v, xtrim a:x maxlen 0, xdel a:x 1, xsetid a:x 9999999999999999, xack a:x g 1"),
    (WRITERS, "xreadgroup group g streams streams a:x >, xclaim a:x g c 0 1, xautoclaim a:x g c 0 0"),
    (WRITERS, "xgroup create a:x h 0, xgroup setid a:x g 0, xgroup destroy a:x g, xgroup createconsumer a:x g c"),
    (WRITERS, "xgroup delconsumer a:x g c"),
    ("owner backup", "xread streams a:x c:x 0 0"),
    (READERS, "bitcount a:k, bitpos a:k 1, bitfield_ro a:k, pfcount a:p, geopos a:z m, geohash a:z m, geodist a:z m m"),
    (READERS, "geosearch a:z frommember m byradius 1 m, georadius a:z 0 0 1 m, georadius_ro a:z 0 0 1 m"),
    (READERS, "georadiusbymember a:z m 1 m, georadiusbymember_ro a:z m 1 m, object encoding a:k, object idletime a:k"),
    (WRITERS, "bitfield a:k set u1 0 0, pfadd a:p e, pfmerge a:p, geoadd a:z 0 0 m"),
    (WRITERS, "hgetdel a:h fields 1 f"),
    (WRITERS, "rename a:k a:l, renamenx a:k a:l, copy a:k a:l, msetnx a:k 1 a:l 1, smove a:s a:t 1"),
    (WRITERS, "sinterstore a:t a:s, sunionstore a:t a:s, sdiffstore a:t a:s, sort a:s store a:u, bitop not a:l a:k"),
    (WRITERS, "zinterstore a:y 1 a:z, zunionstore a:y 1 a:z, zdiffstore a:y 1 a:z, zrangestore a:y a:z 0 1"),
    (WRITERS, "geosearchstore a:y a:z fromlonlat 0 0 byradius 1 m, multi; get a:k; set a:l 1"),
    (READERS, "sinter a:s a:t, sunion a:s a:t, sdiff a:s a:t, sintercard 2 a:s a:t, lcs a:k a:l, watch a:k a:l"),
    (READERS, "zinter 2 a:z a:y, zunion 2 a:z a:y, zdiff 2 a:z a:y, zintercard 2 a:z a:y, sort a:s by a:w* get a:v*"),
    (READERS, "eval redis.call('keys','a:*') 0"),
    ("owner backup", "sunion a:s c:s, sort a:s by c:*, sort_ro a:s get c:*, eval redis.call('keys','*') 0"),
    ("owner", "rename a:k c:k, copy a:k c:k, sort a:s store c:s, lmove a:q c:q left left"),
    ("owner", "georadius a:z 0 0 1 m store c:z"),
    ("owner", "eval redis.call('set','a:k',1)␣redis.call('set','c:k',1) 1 a:k, multi; set a:k 1; set c:k 1"),
    ("", "move a:k 1, copy a:k a:l db 1"),
    ("owner backup", "dbsize, randomkey, keys *, keys a*, keys ?:*, scan 0, scan 0 match a:* match *, mget a:k c:k"),
    ("owner backup", "eval redis.call('get','c:k') 1 a:k"),
    ("owner", "mset a:k 1 c:k 1, del a:k c:k"),
    ("neighbor backup", "select 1; get a:k, multi; select 1; get a:k"),
    ("neighbor backup", "eval redis.call('select',1)␣redis.call('get','a:k') 0"),
    ("owner admin", "flushdb"),
    ("publisher", "publish a:k 1, spublish a:k 1, multi; publish a:k 1, eval redis.call('publish','a:k',1) 0"),
    ("subscriber", "subscribe a:k, ssubscribe a:k, psubscribe a:*, pubsub channels a:*, pubsub numsub a:k"),
    (ANY_USER, "role, sentinel masters, subscribe +switch-master, psubscribe switch-master, slowlog get, memory help"),
    (READERS, "memory usage a:k, eval redis.call('memory','usage','a:k') 0"),
    (MONITORS, "pubsub numpat, client list, multi; client list"),
    ("admin", "client kill user nobody-else, client unblock 99999, slowlog reset, config set slowlog-max-len 9"),
    (NODES, "monitor, subscribe +switch-master c:k, psubscribe +*"),
    ("admin", "flushall, script flush, script kill, script show SHA, function flush"),
    (NODES, "psubscribe a*, subscribe a:k c:k, pubsub channels, pubsub shardchannels *"),
];

/// The requests that cannot succeed, each with the reply that an allowed caller gets.
const ERRORS: [(&str, &str); 2] = [
    ("hello 4", "-NOPROTO unsupported protocol version"),
    (
        "script kill",
        "-NOTBUSY No script blocks this server. Scripts end at their time limit.",
    ),
];

/// The keys of the table, each with the command that gives it a value.
const VALUES: [(&str, &str); 7] = [
    ("a:k", "set a:k 1"),
    ("a:h", "hset a:h f 1"),
    ("a:s", "sadd a:s 1"),
    ("a:z", "zadd a:z 1 m"),
    ("a:q", "rpush a:q e"),
    ("a:x", "del a:x"),
    ("a:x", "xgroup create a:x g 0 mkstream"),
];

/// Creates the values and the script that `request` names, and returns its commands.
fn prepare(as_node: &mut Resp<Tls>, request: &str) -> Vec<String> {
    for (_, command) in VALUES.iter().filter(|(key, _)| request.contains(key)) {
        assert!(!has_error(&as_node.call(command)), "{command}");
    }
    let mut request = request.to_owned();
    if request.contains("SHA") {
        let sha = as_node.call("script load return␣redis.call('get',KEYS[1])");
        request = request.replace("SHA", sha.strip_prefix('"').unwrap());
    }
    request.split("; ").map(str::to_owned).collect()
}

/// Returns true if a reply is an error, or an array that contains an error.
fn has_error(reply: &str) -> bool {
    reply.starts_with('-') || reply.contains("[-") || reply.contains(", -")
}

#[test]
fn every_request_works_for_the_callers_in_its_row_and_is_denied_to_all_others() {
    long_test!();
    let site = site_with_users();
    let node = site.start();
    let mut as_node = site.redis(&node, Some("node"));
    let names = as_node.call("command list");
    let names = names.split(['[', ']', '"', ',', ' ']);
    assert_covers(REDIS, names.filter(|name| !name.is_empty()));

    let mut check =
        |certificate: Option<&str>, login: &str, request: &str, denial: Option<&str>| {
            let commands = prepare(&mut as_node, &format!("{login}{request}"));
            let mut connection = site.redis(&node, certificate);
            let mut replies = connection.pipeline(&commands);
            if denial.is_none() && replies.last().unwrap() == "+QUEUED" {
                replies.push(connection.call("exec"));
            }
            let context = format!("{commands:?} with the certificate {certificate:?}: {replies:?}");
            let last = replies.last().unwrap();
            if let Some(denial) = denial {
                assert!(last.starts_with(denial), "{context}");
            } else if let Some((_, error)) = ERRORS.iter().find(|(failing, _)| *failing == request)
            {
                assert_eq!(last, error, "{context}");
            } else {
                assert!(!replies.iter().any(|reply| has_error(reply)), "{context}");
            }
        };
    for (request, who) in rows(REDIS) {
        for caller in callers() {
            let denial = (!may(caller, who)).then_some("-NOPERM");
            check(Some(caller), "", request, denial);
            if !["node", "stranger"].contains(&caller) {
                check(None, &format!("auth {caller} secret; "), request, denial);
            }
        }
        check(None, "", request, (who != ANYONE).then_some("-NOAUTH"));
    }
}
