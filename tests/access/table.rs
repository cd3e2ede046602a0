//! Makes every request of every port as each kind of caller. The requests come from the Thrift files, from `COMMAND
//! LIST` and from the HTTP router, so a new one fails the test until a table here has it.

use thrift::protocol::{TInputProtocol, TMessageIdentifier, TMessageType, TOutputProtocol};
use thrifty_p2p::diststore::{
    Cursor, KeyRange, StoreSyncClient, TStoreSyncClient, Update, UpdateKind, Write,
};
use thrifty_p2p::error::Error;
use thrifty_p2p::locator::{TBaseSyncClient, TLocatorSyncClient};
use thrifty_p2p::refusal::RefusalKind;
use thrifty_p2p::rpc::dialer::{Dialer, Input, Output};

use crate::common::NodeProcess;
use crate::methods::{METHODS, Method};
use crate::site::{Site, password};

/// All requests are for keys and channels that start with `a:`, in database 0. The `neighbor` just misses them.
const USERS: [&str; 10] = [
    "nobody",
    "neighbor write=b:* write=a write=a:kk* write@1=* publish=b:* subscribe=b:*",
    "reader read=a:*",
    "writer write=a:*",
    "owner write=*",
    "backup read@*=*",
    "subscriber subscribe=a:*",
    "publisher publish=a:*",
    "monitor monitor",
    "admin admin",
];

// Who may make a request besides a node. The `stranger` has a certificate that is not in the file.
const ANYONE: &str =
    "stranger nobody neighbor reader writer owner backup subscriber publisher monitor admin";
const ANY_USER: &str = ANYONE.split_at("stranger ".len()).1;
const READERS: &str = "reader writer owner backup";
const WRITERS: &str = "writer owner";
const MONITORS: &str = "monitor admin";
const NODES: &str = "";

/// Each row has who may make some requests, and those requests.
type Table = &'static [(&'static str, &'static str)];

#[rustfmt::skip]
const THRIFT: Table = &[
    (ANYONE, "ping, service_type, service_types"),
    (ANY_USER, "get_all, get_node, members, events, network_time, topology, stats, ping_req"),
    (READERS, "get, fetch, fetch_many, list_keys, scan, scan_sorted, wait_for_change, wait_for_prefix, held_copy"),
    (WRITERS, "put, write, unset, write_if, unset_if, increment, touch, write_keeping_ttl, write_many, update_many"),
    (WRITERS, "write_as_primary, update_as_primary, wait_for_lock"),
    ("owner backup", "list_keys of all keys, scan_sorted of all keys, fetch_many with another key"),
    ("owner", "write_many with another key"),
    ("backup", "scan of all keys, list_keys of the databases 1 and 10 to 15"),
    ("neighbor backup", "fetch in database 1, list_keys in database 1"),
    (MONITORS, "stats with counts"),
    ("admin", "debug, die, check_admin, declare_gone, forget_directories"),
    (NODES, "join, add, remove, exchange, tunnel, health_probe, health_examine, health_verdict, ping_req to others"),
    (NODES, "replicate, wait_until_finished, recall_writes, fetch_as_owner, wait_as_owner, wait_for_commits, confirm"),
    (NODES, "report, rebalance_status, pull, pull_writes, count_keys, scan_from, take_turn, end_turn, deliver"),
    (NODES, "finish_writes, clear_tombstones, vet, evict, idle_times, mark_committed"),
];

/// A semicolon separates commands that are sent together. The last of them decides.
#[rustfmt::skip]
const REDIS: Table = &[
    (ANYONE, "quit, reset, auth, hello 4"),
    (ANY_USER, "ping, echo a, select 1, client id, info, config get *, slowlog len, latency latest, readonly, time"),
    (ANY_USER, "readwrite, wait 0 0, command count, multi, exec, discard, unwatch, script load return"),
    (ANY_USER, "unsubscribe, punsubscribe, sunsubscribe, eval return 0, script exists a"),
    (READERS, "get a:k, strlen a:k, getrange a:k 0 1, substr a:k 0 1, getbit a:k 0, type a:k, ttl a:k, pttl a:k"),
    (READERS, "expiretime a:k, pexpiretime a:k, mget a:k a:l, exists a:k, touch a:k, watch a:k, keys a:*"),
    (READERS, "scan 0 match a:*, evalsha a 1 a:k, evalsha_ro a 1 a:k, eval_ro return␣redis.call('get','a:k') 0"),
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
    (WRITERS, "lmove a:q a:q left left"),
    (WRITERS, "hgetdel a:h fields 1 f"),
    ("owner backup", "dbsize, randomkey, keys *, keys a*, keys ?:*, scan 0, scan 0 match a:* match *, mget a:k c:k"),
    ("owner backup", "eval redis.call('get','c:k') 1 a:k"),
    ("owner", "mset a:k 1 c:k 1, del a:k c:k"),
    ("neighbor backup", "select 1; get a:k, multi; select 1; get a:k"),
    ("neighbor backup", "eval redis.call('select',1)␣redis.call('get','a:k') 0"),
    ("owner admin", "flushdb"),
    ("publisher", "publish a:k 1, spublish a:k 1, multi; publish a:k 1, eval redis.call('publish','a:k',1) 0"),
    ("subscriber", "subscribe a:k, ssubscribe a:k, psubscribe a:*, pubsub channels a:*, pubsub numsub a:k"),
    (MONITORS, "pubsub numpat"),
    ("admin", "flushall, script flush, script kill, script show a, function flush"),
    (NODES, "psubscribe a*, subscribe a:k c:k, pubsub channels, pubsub shardchannels *"),
];

const HTTP: Table = &[
    (ANYONE, "/livez, /servingz, /readyz"),
    (MONITORS, "/, /status.json, /metrics"),
    (READERS, "/key.json?a:k"),
    ("neighbor backup", "/key.json?%40db-k7q2x9vw4m/1/a:k"),
];

/// Returns each request of a table with those who may make it.
fn rows(table: Table) -> impl Iterator<Item = (&'static str, &'static str)> {
    table
        .iter()
        .flat_map(|(who, requests)| requests.split(", ").map(move |request| (request, *who)))
}

fn name_of(request: &str) -> &str {
    request.split([' ', ';', '?']).next().unwrap()
}

fn assert_covers<'a>(table: Table, names: impl Iterator<Item = &'a str>) {
    let mut count = 0;
    for name in names {
        assert!(
            rows(table).any(|(request, _)| name_of(request) == name),
            "{name} has no rule"
        );
        count += 1;
    }
    assert!(count > table.len(), "only {count} names were found");
}

/// Calls a method without arguments. The server checks the right first, so an allowed call fails harmlessly.
fn call_bare((input, output): &mut (Input, Output), method: &Method) -> thrift::Result<()> {
    // The reply to a ping shows that a oneway call has been handled.
    for name in [Some(&*method.name), method.is_oneway.then_some("ping")]
        .into_iter()
        .flatten()
    {
        output.write_message_begin(&TMessageIdentifier::new(name, TMessageType::Call, 1))?;
        output.write_field_stop()?;
        output.flush()?;
    }
    if input.read_message_begin()?.message_type == TMessageType::Exception {
        return Err(thrift::Error::read_application_error_from_in_protocol(input)?.into());
    }
    Ok(())
}

/// Makes a request whose right depends on its arguments, or which has a fast path. Returns None for any other.
#[rustfmt::skip]
fn call_with_arguments(node: &mut StoreSyncClient<Input, Output>, request: &str) -> Option<thrift::Result<()>> {
    let (key, prefix, value) = (b"a:k".to_vec(), b"a:".to_vec(), b"1".to_vec());
    let range = |prefix: Vec<u8>| KeyRange::new(prefix, Vec::new(), None);
    let write = |key: Vec<u8>| Write::new(key, value.clone(), None, false, None, None, None, None);
    let update = |key| vec![Update::new(UpdateKind::PLAIN, write(key), None)];
    let first = |reply: thrifty_p2p::diststore::PrimaryReply| match reply.results.unwrap()[0].refusal_kind {
        Some(thrifty_p2p::diststore::RefusalKind::DENIED) => Err(RefusalKind::Denied.because("").into()),
        _ => Ok(()),
    };
    Some(match request {
        "get" => node.get(key).map(drop),
        "put" => node.put(key, value).and_then(|()| node.ping()),
        "write" => node.write(key, value).map(drop),
        "fetch" => node.fetch(key).map(drop),
        "fetch in database 1" => node.fetch("@db-k7q2x9vw4m/1/a:k".into()).map(drop),
        "unset" => node.unset(key).map(drop),
        "write_if" => node.write_if(key, value, 0).map(drop),
        "unset_if" => node.unset_if(key, 0).map(drop),
        "increment" => node.increment(key, 1, 0).map(drop),
        "touch" => node.touch(key, 0).map(drop),
        "write_keeping_ttl" => node.write_keeping_ttl(key, value).map(drop),
        "write_many" => node.write_many(vec![write(key)]).map(drop),
        "write_many with another key" => node.write_many(vec![write(key), write("c:k".into())]).map(drop),
        "update_many" => node.update_many(update(key)).map(drop),
        "write_as_primary" => node.write_as_primary(vec![write(key)], 0).and_then(first),
        "update_as_primary" => node.update_as_primary(update(key), 0).and_then(first),
        "fetch_many" => node.fetch_many(vec![key]).map(drop),
        "fetch_many with another key" => node.fetch_many(vec![key, "c:k".into()]).map(drop),
        "fetch_as_owner" => node.fetch_as_owner(vec![key], 0).map(drop),
        "list_keys" => node.list_keys(prefix, vec![], 1).map(drop),
        "list_keys of all keys" => node.list_keys(vec![], prefix, 1).map(drop),
        "list_keys in database 1" => node.list_keys("@db-k7q2x9vw4m/1/".into(), vec![], 1).map(drop),
        "list_keys of the databases 1 and 10 to 15" => node.list_keys("@db-k7q2x9vw4m/1".into(), vec![], 1).map(drop),
        "scan" => node.scan(0, Cursor::new(0, None), range(prefix), true).map(drop),
        "scan of all keys" => node.scan(0, Cursor::new(0, None), range(vec![]), true).map(drop),
        "scan_sorted" => node.scan_sorted(0, range(prefix), 1, true).map(drop),
        "scan_sorted of all keys" => node.scan_sorted(0, range(vec![]), 1, true).map(drop),
        "wait_for_change" => node.wait_for_change(key, 0, 0).map(drop),
        "wait_for_prefix" => node.wait_for_prefix(prefix, vec![], 0).map(drop),
        "wait_for_lock" => node.wait_for_lock(key, 0, 0, true).map(drop),
        "held_copy" => node.held_copy(key).map(drop),
        "stats" => node.stats(false).map(drop),
        "stats with counts" => node.stats(true).map(drop),
        "ping_req" => node.get_node(key).and_then(|member| node.ping_req(member)).map(drop),
        "ping_req to others" => node.ping_req(thrifty_p2p::locator::Location::new("127.0.0.1".to_owned(), 1)).map(drop),
        _ => return None,
    })
}

/// Makes every Thrift request, except for a `die` that `may` allows.
fn check_thrift(site: &Site, node: &NodeProcess, caller: &str, may: impl Fn(&str) -> bool) {
    let dialer: Dialer = site.dialer(caller);
    let mut denials = site.metric(node, "access_denials_total");
    for (request, who) in rows(THRIFT).filter(|(request, who)| *request != "die" || !may(who)) {
        let method = METHODS
            .iter()
            .find(|method| method.name == name_of(request))
            .unwrap();
        let result = dialer.call(StoreSyncClient::new, &node.location, |node| {
            call_with_arguments(node, request).transpose()
        });
        let result = result.transpose().unwrap_or_else(|| {
            dialer.call(
                |input, output| (input, output),
                &node.location,
                |pair| call_bare(pair, method),
            )
        });
        let context = format!("{request} by {caller}: {result:?}");
        assert!(
            !result.as_ref().is_err_and(Error::is_unreachable),
            "{context}"
        );
        assert_eq!(
            result.is_err_and(|e| e.is_denied()),
            !may(who) && !method.is_oneway,
            "{context}"
        );
        denials += usize::from(!may(who));
        assert_eq!(
            site.metric(node, "access_denials_total"),
            denials,
            "{context}"
        );
    }
}

#[test]
fn every_request_is_allowed_for_exactly_the_callers_in_its_row() {
    long_test!();
    let secret = password("secret");
    let site = Site::new(&USERS.map(|line| format!("{line} {secret}\n")).concat());
    let mut node = site.start();

    assert_covers(THRIFT, METHODS.iter().map(|method| &*method.name));
    let commands = site.redis(&node, Some("node")).call("command list");
    assert_covers(
        REDIS,
        commands
            .split(['[', ']', '"', ',', ' '])
            .filter(|name| !name.is_empty()),
    );
    let literals = include_str!("../../src/service/http/server.rs").split('"');
    assert_covers(
        HTTP,
        literals.filter(|text| text.starts_with('/') && !text.contains(' ')),
    );

    let last_reply = |certificate: Option<&str>, request: &str| {
        let commands = Vec::from_iter(request.split("; "));
        site.redis(&node, certificate)
            .pipeline(&commands)
            .pop()
            .unwrap()
    };
    for caller in ANYONE.split(' ').chain(["node"]) {
        let may = |who: &str| caller == "node" || who.split(' ').any(|name| name == caller);
        check_thrift(&site, &node, caller, may);
        for (request, who) in rows(REDIS) {
            let mut replies = vec![last_reply(Some(caller), request)];
            if !["node", "stranger"].contains(&caller) {
                replies.push(last_reply(
                    None,
                    &format!("auth {caller} secret; {request}"),
                ));
            }
            for reply in replies {
                assert!(!reply.starts_with("-NOAUTH"), "{request} by {caller}");
                assert_eq!(
                    reply.starts_with("-NOPERM"),
                    !may(who),
                    "{request} by {caller}: {reply}"
                );
            }
        }
        for (path, who) in rows(HTTP) {
            let expected = if may(who) {
                "HTTP/1.1 200"
            } else {
                "HTTP/1.1 403"
            };
            assert_eq!(
                &site.get(&node, Some(caller), path)[..12],
                expected,
                "{path} by {caller}"
            );
        }
    }
    for (request, who) in rows(REDIS) {
        assert_eq!(
            last_reply(None, request).starts_with("-NOAUTH"),
            who != ANYONE,
            "{request}"
        );
    }
    for (path, _) in rows(HTTP) {
        assert_eq!(site.get(&node, None, path), "");
    }
    site.dialer("admin")
        .call(StoreSyncClient::new, &node.location, |node| node.die())
        .unwrap();
    assert!(node.wait().success());
}

#[test]
fn without_users_a_client_may_do_everything_but_act_as_a_node() {
    let site = Site::new("");
    let node = site.start_with(&["--bootstrap"]);
    check_thrift(&site, &node, "client", |who| who != NODES);
    check_thrift(&site, &node, "node", |_| true);
    assert!(
        !node.says("exception: access denied"),
        "a denial is logged twice"
    );
}
