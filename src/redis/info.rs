//! The commands about the server.

use std::sync::atomic::Ordering::Relaxed;

use super::client::{Client, REDIS_VERSION, SERVER_NAME, Service, unknown_subcommand};
use super::reply::{OK, Outcome, Reply};
use super::syntax::{integer, is};
use super::{glob, keyspace};
use crate::protocol::updates::parse_number;

pub(super) fn info(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let is_named = |name: &str| arguments.iter().any(|argument| is(argument, name));
    let wants_all =
        arguments.is_empty() || ["default", "all", "everything"].into_iter().any(is_named);
    let mut texts = Vec::new();
    for (name, lines) in sections(&client.service) {
        if wants_all || is_named(name) {
            texts.push(format!("# {name}\n{lines}\n"));
        }
    }
    // Counting takes a scan of the whole cluster, and some clients send a plain `INFO` whenever they connect.
    if is_named("keyspace") {
        texts.push(match keyspace::count(&client.service.store)? {
            (0, _) => "# Keyspace\n".into(),
            (keys, expiring) => format!("# Keyspace\ndb0:keys={keys},expires={expiring}\n"),
        });
    }
    Ok(Reply::text(texts.join("\n").replace('\n', "\r\n")))
}

/// Returns the name and the lines of each section of `INFO` that this node can fill by itself.
fn sections(service: &Service) -> [(&'static str, String); 7] {
    let (version, port) = (env!("CARGO_PKG_VERSION"), service.port);
    let (process, uptime) = (std::process::id(), service.started.elapsed().as_secs());
    let (memory, max_memory) = service.store.memory();
    let max_memory = max_memory.unwrap_or(0);
    let stats = service.server.stats();
    let (open, opened) = (stats.open.unwrap_or(0), stats.opened.unwrap_or(0));
    let methods = service.server.methods();
    let counts = methods.values().flat_map(|times| &times.buckets);
    let commands: u64 = counts.map(|count| count.load(Relaxed)).sum();
    [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION}\nserver_name:{SERVER_NAME}\nthrifty_version:{version}\n\
                 redis_mode:standalone\nprocess_id:{process}\ntcp_port:{port}\nuptime_in_seconds:{uptime}"
            ),
        ),
        (
            "Clients",
            format!("connected_clients:{open}\nblocked_clients:0"),
        ),
        (
            "Memory",
            format!("used_memory:{memory}\nmaxmemory:{max_memory}\nmaxmemory_policy:noeviction"),
        ),
        ("Persistence", "loading:0".into()),
        (
            "Stats",
            format!("total_connections_received:{opened}\ntotal_commands_processed:{commands}"),
        ),
        ("Replication", "role:master".into()),
        ("Cluster", "cluster_enabled:0".into()),
    ]
}

pub(super) fn config(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    if !is(arguments[0], "get") {
        return Err(unknown_subcommand(arguments[0], "CONFIG GET"));
    }
    if arguments.len() == 1 {
        return Err(Reply::wrong_arity("config|get"));
    }
    let store = &client.service.store;
    let settings = [
        ("appendonly", "no".into()),
        ("databases", "1".into()),
        ("maxmemory", store.memory().1.unwrap_or(0).to_string()),
        ("maxmemory-policy", "noeviction".into()),
        ("port", client.service.port.to_string()),
        ("proto-max-bulk-len", store.max_value().to_string()),
        ("save", String::new()),
    ];
    let mut patterns = Vec::new();
    for pattern in &arguments[1..] {
        patterns.push(keyspace::checked(pattern)?.to_ascii_lowercase());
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

/// Runs `FUNCTION FLUSH`, with which test suites begin. There are never any functions to flush.
pub(super) fn function(_: &mut Client, arguments: &[&[u8]]) -> Outcome {
    if !is(arguments[0], "flush") {
        return Err(unknown_subcommand(arguments[0], "FUNCTION FLUSH"));
    }
    if !keyspace::is_flush_mode(&arguments[1..]) {
        let text = "ERR FUNCTION FLUSH only supports SYNC|ASYNC option";
        return Err(Reply::error(text));
    }
    Ok(OK)
}

/// Runs `TIME`, which reads the clock by which values expire.
pub(super) fn time(client: &mut Client, _: &[&[u8]]) -> Outcome {
    let millis = client.service.store.date();
    let parts = [millis / 1000, millis % 1000 * 1000];
    let parts = parts.map(|part| Reply::string(&part.to_string()));
    Ok(Reply::Array(parts.into()))
}

/// Runs `WAIT`. There is nothing to wait for, because every live replica has every acknowledged write.
pub(super) fn wait(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    integer(arguments[0])?;
    match parse_number(arguments[1]) {
        None => Err(Reply::error(
            "ERR timeout is not an integer or out of range",
        )),
        Some(..0) => Err(Reply::error("ERR timeout is negative")),
        Some(_) => {
            let besides_primary = client.service.store.live_replicas().saturating_sub(1);
            Ok(Reply::Integer(besides_primary as i64))
        }
    }
}
