//! The commands about the server.

use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::connection::{REDIS_VERSION, SERVER_NAME};
use super::definition::Handler::Server;
use super::definition::{ANY, Caller, Command, Context, ServerCommand, command};
use super::rights::NO_RIGHT;
use super::role::Role;
use super::{diagnostics, keyspace, sentinel};
use crate::auth::{Action, Databases, Names, Principal, Right};
use crate::protocol::databases::DATABASES;
use crate::protocol::updates::parse_number;
use crate::redis::pubsub::names::Kind;
use crate::redis::sentinel::Port;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::glob;
use crate::redis::wire::reply::{Outcome, Reply};
use crate::redis::workers::Effort;
use crate::rpc::method_times::Times;
use crate::store::access::Count;
use crate::sys::Instant;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("info", -1, "[section ...]", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Unlimited, also_for: &[Caller::Script], run: info,
    })),
    command("config", -2, "GET|SET,name,[argument ...]", Server(ServerCommand {
        subcommands: &[("get", 1, ANY)], requires: NO_RIGHT, effort: Effort::Unlimited, also_for: &[], run: config,
    })).with_children(&[diagnostics::CONFIG_SET]),
    command("latency", -2, "LATEST", Server(ServerCommand {
        subcommands: &[("latest", 0, 0)], requires: NO_RIGHT, effort: Effort::Brief, also_for: &[], run: latency,
    })),
    command("time", 1, "", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, also_for: &[Caller::Script], run: time,
    })),
    command("wait", 3, "replicas,timeout", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, also_for: &[Caller::Script], run: wait,
    })),
];

/// Plain `INFO` asks the members again for this long. Some clients send it whenever they connect, so it must not wait
/// for a rebalance.
const COUNT_TIMEOUT: Duration = Duration::from_millis(50);

/// Returns the lines of a section of `INFO`.
type Section = fn(&Service) -> String;

const SECTIONS: [(&str, Section); 9] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", |_| lines(&[("loading", &0)])),
    ("Stats", stats),
    ("Replication", |service| Role::of(service).info()),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Cluster", |_| lines(&[("cluster_enabled", &0)])),
];

const SENTINEL_SECTIONS: [(&str, Section); 3] = [
    ("Server", server),
    ("Clients", clients),
    ("Sentinel", sentinel::info),
];

fn info(context: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    let (service, principal) = (context.service, context.principal);
    let is_named = |name: &str| arguments.iter().any(|argument| is(argument, name));
    let is_default = arguments.is_empty() || is_named("default");
    let is_wanted = |name: &str| {
        [name, "all", "everything"].into_iter().any(is_named)
            || (is_default && name != "Commandstats")
    };
    let mut texts = Vec::new();
    let sections = match service.kind {
        Port::Data => &SECTIONS[..],
        Port::Sentinel => &SENTINEL_SECTIONS[..],
    };
    for (name, section) in sections {
        if is_wanted(name) {
            texts.push(format!("# {name}\r\n{}", section(service)));
        }
    }
    if service.kind == Port::Data && is_wanted("keyspace") {
        let counts = if is_named("keyspace") {
            Some(keyspace::count(&service.store)?)
        } else {
            recent_counts(service)
        };
        texts.extend(counts.map(|counts| describe_keys(service, principal, counts)));
    }
    Ok(Reply::text(texts.join("\r\n")))
}

fn lines(fields: &[(&str, &dyn Display)]) -> String {
    fields
        .iter()
        .map(|(name, value)| format!("{name}:{value}\r\n"))
        .collect()
}

fn server(service: &Service) -> String {
    lines(&[
        ("redis_version", &REDIS_VERSION),
        ("server_name", &SERVER_NAME),
        ("thrifty_version", &env!("CARGO_PKG_VERSION")),
        ("redis_mode", &service.mode()),
        ("run_id", &service.run_id),
        ("process_id", &std::process::id()),
        ("tcp_port", &service.port),
        ("uptime_in_seconds", &service.started.elapsed().as_secs()),
    ])
}

fn clients(service: &Service) -> String {
    lines(&[
        (
            "connected_clients",
            &service.server.stats().open.unwrap_or(0),
        ),
        ("maxclients", &service.server.limits().max_connections),
        ("blocked_clients", &0),
    ])
}

fn memory(service: &Service) -> String {
    let (used, limit) = service.store.memory();
    lines(&[
        ("used_memory", &used),
        ("number_of_cached_scripts", &service.scripts.len()),
        ("maxmemory", &limit.unwrap_or(0)),
        ("maxmemory_policy", &eviction_policy(service)),
    ])
}

fn stats(service: &Service) -> String {
    let (statistics, methods) = (&service.statistics, service.server.methods());
    let subscribed = |kind: Kind| service.hub.list(&kind.name(b"*"), 0).0;
    lines(&[
        (
            "total_connections_received",
            &service.server.stats().opened.unwrap_or(0),
        ),
        (
            "total_commands_processed",
            &methods.values().map(|times| calls(times)).sum::<u64>(),
        ),
        (
            "total_error_replies",
            &methods
                .values()
                .map(|times| times.failed.load(Relaxed))
                .sum::<u64>(),
        ),
        (
            "total_net_input_bytes",
            &statistics.bytes_received.load(Relaxed),
        ),
        (
            "total_net_output_bytes",
            &statistics.bytes_sent.load(Relaxed),
        ),
        ("expired_keys", &service.store.expired_values()),
        (
            "evicted_keys",
            &service.store.evictor.evicted().unwrap_or(0),
        ),
        ("keyspace_hits", &statistics.lookups.hits.load(Relaxed)),
        ("keyspace_misses", &statistics.lookups.misses.load(Relaxed)),
        ("pubsub_channels", &subscribed(Kind::Channel)),
        ("pubsub_patterns", &subscribed(Kind::Pattern)),
        ("pubsubshard_channels", &subscribed(Kind::Shard)),
    ])
}

fn command_stats(service: &Service) -> String {
    let (mut text, rejected) = (String::new(), service.statistics.rejected.lock().clone());
    for (name, times) in service.server.methods() {
        let rejected = rejected.get(name.as_str()).copied().unwrap_or(0);
        let calls = calls(&times).saturating_sub(rejected);
        let failed = times.failed.load(Relaxed).saturating_sub(rejected);
        let micros = times.nanos.load(Relaxed) / 1000;
        let average = micros as f64 / calls.max(1) as f64;
        text += &format!("cmdstat_{name}:calls={calls},usec={micros},usec_per_call={average:.2},");
        text += &format!("rejected_calls={rejected},failed_calls={failed}\r\n");
    }
    text
}

fn error_stats(service: &Service) -> String {
    let mut text = String::new();
    for (code, count) in service.errors().codes() {
        text += &format!("errorstat_{code}:count={count}\r\n");
    }
    for (reason, command, count) in service.errors().refusals() {
        text += &format!("refused_{reason}_{command}:count={count}\r\n");
    }
    text
}

fn calls(times: &Times) -> u64 {
    times.buckets.iter().map(|count| count.load(Relaxed)).sum()
}

/// Counts the keys if the members can do so at once, and otherwise returns the last counts.
fn recent_counts(service: &Service) -> Option<[Count; DATABASES]> {
    let counts = service
        .store
        .count_keys(Instant::now() + COUNT_TIMEOUT)
        .ok();
    let mut last = service.statistics.keys.lock();
    *last = counts.or(*last);
    *last
}

fn describe_keys(service: &Service, principal: &Principal, counts: [Count; DATABASES]) -> String {
    let mut text = String::from("# Keyspace\r\n");
    for (number, count) in counts
        .iter()
        .enumerate()
        .filter(|(_, count)| count.keys > 0)
    {
        let to_read = Right::To(Action::Read(Databases::One(number as u8)), Names::ALL);
        if !principal.has(Right::Monitor) && !principal.has(to_read) {
            continue;
        }
        let ttl = count
            .average_expiry()
            .map_or(0, |date| (date - service.store.date()).max(0));
        text += &format!(
            "db{number}:keys={},expires={},avg_ttl={ttl}\r\n",
            count.keys, count.expiring
        );
    }
    text
}

/// Runs `LATENCY` as Redis does while it is turned off, which `CONFIG GET` also reports.
fn latency(_: &Context<'_>, _: &[&[u8]]) -> Outcome {
    Ok(Reply::Array(Vec::new()))
}

/// Runs `CONFIG GET`.
fn config(Context { service, .. }: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    let store = &service.store;
    let settings = [
        ("appendonly", "no".into()),
        ("databases", DATABASES.to_string()),
        ("latency-monitor-threshold", "0".into()),
        (
            "maxclients",
            service.server.limits().max_connections.to_string(),
        ),
        ("maxmemory", store.memory().1.unwrap_or(0).to_string()),
        ("maxmemory-policy", eviction_policy(service).into()),
        ("port", service.port.to_string()),
        ("proto-max-bulk-len", store.max_value().to_string()),
        ("save", String::new()),
        (
            diagnostics::THRESHOLD,
            service.slow_log.threshold_micros.load(Relaxed).to_string(),
        ),
        (
            diagnostics::CAPACITY,
            service.slow_log.capacity().to_string(),
        ),
    ];
    let mut patterns = Vec::new();
    for pattern in &arguments[1..] {
        patterns.push(glob::checked(pattern)?.to_ascii_lowercase());
    }
    let mut found = Vec::new();
    for (name, value) in settings {
        if patterns
            .iter()
            .any(|pattern| glob::matches(pattern, name.as_bytes()))
        {
            found.push((name, Reply::string(&value)));
        }
    }
    Ok(Reply::fields(found))
}

/// Runs `TIME`, which reads the clock by which values expire.
fn time(context: &Context<'_>, _: &[&[u8]]) -> Outcome {
    let parts = [context.micros / 1_000_000, context.micros % 1_000_000];
    let parts = parts.map(|part| Reply::string(&part.to_string()));
    Ok(Reply::Array(parts.into()))
}

/// Runs `WAIT`. There is nothing to wait for, because every live replica has every acknowledged write.
fn wait(Context { service, .. }: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    integer(arguments[0])?;
    match parse_number(arguments[1]) {
        None => Err(Reply::error(
            "ERR timeout is not an integer or out of range",
        )),
        Some(..0) => Err(Reply::error("ERR timeout is negative")),
        Some(_) => {
            let besides_primary = service.store.live_replicas().saturating_sub(1);
            Ok(Reply::Integer(besides_primary as i64))
        }
    }
}

/// Returns the policy of Redis that comes closest to what this node does.
fn eviction_policy(service: &Service) -> &'static str {
    match service.store.evictor.evicted() {
        Some(_) => "allkeys-lru",
        None => "noeviction",
    }
}
