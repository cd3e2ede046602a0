//! The commands about the server.

use std::sync::atomic::Ordering::Relaxed;

use super::definition::Handler::Server;
use super::definition::{ANY, Caller, Command, Context, Place, ServerCommand, command};
use super::diagnostics;
use super::rights::NO_RIGHT;
use crate::protocol::databases::DATABASES;
use crate::protocol::updates::parse_number;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::integer;
use crate::redis::wire::glob::{self, Matcher};
use crate::redis::wire::reply::{Outcome, Reply};
use crate::redis::workers::Effort;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("config", -2, "GET|SET,name,[argument ...]", Server(ServerCommand {
        subcommands: &[("get", 1, ANY)], requires: NO_RIGHT, effort: Effort::Unlimited, place: Place::Origin,
        also_for: &[], run: config,
    })).with_children(&[diagnostics::CONFIG_SET]),
    command("latency", -2, "LATEST", Server(ServerCommand {
        subcommands: &[("latest", 0, 0)], requires: NO_RIGHT, effort: Effort::Brief, place: Place::Origin,
        also_for: &[], run: latency,
    })),
    command("time", 1, "", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, place: Place::Origin,
        also_for: &[Caller::Script], run: time,
    })),
    command("wait", 3, "replicas,timeout", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, place: Place::Origin,
        also_for: &[Caller::Script], run: wait,
    })),
];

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
        (
            "proto-max-bulk-len",
            store.value_limits().max_value.to_string(),
        ),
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
        for pattern in &patterns {
            if Matcher::new(pattern).matches(name.as_bytes())? {
                found.push((name, Reply::string(&value)));
                break;
            }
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
pub(super) fn eviction_policy(service: &Service) -> &'static str {
    match service.store.evicted() {
        Some(_) => "allkeys-lru",
        None => "noeviction",
    }
}
