//! `INFO`. A field is left out if the store has no true value for it.

use std::env::consts::{ARCH, OS};
use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::connection::{REDIS_VERSION, SERVER_NAME};
use super::definition::Handler::Server;
use super::definition::{Caller, Command, Context, Place, ServerCommand, command};
use super::rights::NO_RIGHT;
use super::role::Role;
use super::sentinel;
use super::server::eviction_policy;
use crate::auth::{Action, Databases, Names, Principal, Right};
use crate::protocol::databases::DATABASES;
use crate::protocol::types::call_deadline;
use crate::redis::pubsub::names::Kind;
use crate::redis::sentinel::Port;
use crate::redis::state::service::Service;
use crate::redis::state::statistics::calls;
use crate::redis::wire::arguments::is;
use crate::redis::wire::reply::{Outcome, Reply};
use crate::redis::workers::Effort;
use crate::store::access::Count;
use crate::sys::{Instant, machine_memory, resident_memory, system_and_user_time};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("info", -1, "[section ...]", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Unlimited, place: Place::Origin,
        also_for: &[Caller::Script], run: info,
    })),
];

/// Plain `INFO` asks the members again for this long. Some clients send it whenever they connect, so it must not wait
/// for a rebalance.
const COUNT_TIMEOUT: Duration = Duration::from_millis(50);

/// Returns the lines of a section of `INFO`.
type Section = fn(&Service) -> String;

const SECTIONS: [(&str, Section); 11] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", |service| Role::of(service).info()),
    ("CPU", processor),
    ("Modules", |_| String::new()),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Cluster", |_| lines(&[("cluster_enabled", &0)])),
];

const SENTINEL_SECTIONS: [(&str, Section); 2] =
    [("Server", identity), ("Sentinel", sentinel::info)];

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
            Some(service.store.count_keys(call_deadline())?)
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

/// Returns the fields by which clients recognize a server.
fn identity(service: &Service) -> String {
    lines(&[
        ("redis_version", &REDIS_VERSION),
        ("server_name", &SERVER_NAME),
        ("redis_mode", &service.mode()),
        ("run_id", &service.run_id),
        ("tcp_port", &service.port),
    ])
}

fn server(service: &Service) -> String {
    let uptime = service.started.elapsed().as_secs();
    let process = lines(&[
        ("thrifty_version", &env!("CARGO_PKG_VERSION")),
        ("os", &format_args!("{OS} {ARCH}")),
        ("arch_bits", &usize::BITS),
        ("process_id", &std::process::id()),
        (
            "server_time_usec",
            &service.store.local_node().date_in_micros(),
        ),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / 86_400)),
        ("config_file", &""),
    ]);
    identity(service) + &process
}

fn clients(service: &Service) -> String {
    lines(&[
        (
            "connected_clients",
            &service.server.stats().open.unwrap_or(0),
        ),
        ("maxclients", &service.server.limits().max_connections),
        (
            "blocked_clients",
            &(service.waiters.count() + service.blocked.count()),
        ),
        ("tracking_clients", &0),
        ("clients_in_timeout_table", &0),
    ])
}

fn memory(service: &Service) -> String {
    let ((used, limit), resident) = (service.store.memory(), resident_memory());
    let peak = service
        .statistics
        .peak_memory
        .fetch_max(used, Relaxed)
        .max(used);
    let sizes = [
        ("used_memory", used),
        ("used_memory_rss", resident),
        ("used_memory_peak", peak),
        ("total_system_memory", machine_memory()),
        ("maxmemory", limit.unwrap_or(0)),
    ];
    let sizes =
        sizes.map(|(name, bytes)| format!("{name}:{bytes}\r\n{name}_human:{}\r\n", human(bytes)));
    let ratio = if used == 0 {
        0.0
    } else {
        resident as f64 / used as f64
    };
    let others = lines(&[
        ("maxmemory_policy", &eviction_policy(service)),
        ("used_memory_dataset", &used),
        ("mem_fragmentation_ratio", &format_args!("{ratio:.2}")),
        ("mem_fragmentation_bytes", &resident.saturating_sub(used)),
        ("mem_allocator", &"libc"),
        ("number_of_cached_scripts", &service.scripts.len()),
    ]);
    sizes.concat() + &others
}

/// Returns a size such as `1.50M`.
fn human(bytes: usize) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes}B"),
        power => {
            let unit = char::from(b"BKMGTPE"[power as usize]);
            format!("{:.2}{unit}", bytes as f64 / 1024_f64.powi(power as i32))
        }
    }
}

/// A data directory is neither an RDB file nor an AOF, so these are the values of a Redis that writes none.
fn persistence(_: &Service) -> String {
    lines(&[
        ("loading", &0),
        ("async_loading", &0),
        ("rdb_bgsave_in_progress", &0),
        ("rdb_last_bgsave_status", &"ok"),
        ("rdb_saves", &0),
        ("aof_enabled", &0),
        ("aof_rewrite_in_progress", &0),
    ])
}

fn processor(_: &Service) -> String {
    let [system, user] = system_and_user_time().map(|time| format!("{:.6}", time.as_secs_f64()));
    lines(&[
        ("used_cpu_sys", &system),
        ("used_cpu_user", &user),
        ("used_cpu_sys_children", &"0.000000"),
        ("used_cpu_user_children", &"0.000000"),
    ])
}

fn stats(service: &Service) -> String {
    let (statistics, server) = (&service.statistics, service.server.stats());
    let [commands, received, sent] = statistics.totals(&service.server);
    let [command_rate, input_rate, output_rate] = statistics.rates.lock().per_second;
    let methods = service.server.methods();
    let errors: u64 = methods
        .values()
        .map(|times| times.failed.load(Relaxed))
        .sum();
    let evicted = server.evicted.unwrap_or(0) + server.evicted_by_address.unwrap_or(0);
    let subscribed = |kind: Kind| service.hub.list(&kind.name(b"*"), 0).0;
    lines(&[
        ("total_connections_received", &server.opened.unwrap_or(0)),
        ("total_commands_processed", &commands),
        ("total_error_replies", &errors),
        ("total_net_input_bytes", &received),
        ("total_net_output_bytes", &sent),
        (
            "instantaneous_ops_per_sec",
            &format_args!("{command_rate:.0}"),
        ),
        (
            "instantaneous_input_kbps",
            &format_args!("{:.2}", input_rate / 1024.0),
        ),
        (
            "instantaneous_output_kbps",
            &format_args!("{:.2}", output_rate / 1024.0),
        ),
        // At its limit, the port closes an idle connection instead of the new one.
        ("rejected_connections", &0),
        ("evicted_clients", &evicted),
        ("expired_keys", &service.store.expired_values()),
        ("evicted_keys", &service.store.evicted().unwrap_or(0)),
        ("keyspace_hits", &statistics.lookups.hits.load(Relaxed)),
        ("keyspace_misses", &statistics.lookups.misses.load(Relaxed)),
        ("total_forks", &0),
        ("latest_fork_usec", &0),
        (
            "acl_access_denied_auth",
            &service.gate().audit.failed_logins.load(Relaxed),
        ),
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
