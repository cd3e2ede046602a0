//! `storebench`: the load generator. It measures a store and, optionally, a bare echo server, Redis, memcached and
//! etcd. All servers are measured in turn with the same threads, keys and bookkeeping.

mod comparison;
mod connection;
mod contender;
mod echo;
mod etcd;
mod keys;
mod line_protocol;
mod options;
mod output;
mod raw_store;
mod report;
mod store;
mod watch;
mod worker;
mod workload;

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::programs::cli;

use contender::Contender;
use echo::EchoServer;
use etcd::Etcd;
use line_protocol::{LineConnection, Protocol};
use options::Options;
use output::Output;
use report::Report;
use store::Store;
use watch::{Scope, Watched};
use worker::IS_STOPPED;

/// Runs the command.
pub fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some(echo::SERVE) {
        return echo::serve().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    cli::run(true, bench)
}

fn bench(mut options: Options) -> Result<ExitCode, Error> {
    let (dialer, peer) = options.client.store_peer()?;
    cli::finish_early_on_signals(|| IS_STOPPED.store(true, Relaxed));
    if options.workload.forwarded_only {
        let forwarded = keys::forwarded(&dialer, &peer, options.workload.keys)?;
        options.workload.forwarded = Some(forwarded);
    }
    // Otherwise a user without the right to the keys would measure nothing but denials.
    if dialer.has_identity()
        && let Err(e) = keys::remove(&dialer, &peer, &[options.workload.key(0)])
        && e.is_denied()
    {
        return Err(e);
    }
    let store = Store::new(&options, dialer.clone(), peer.clone())?;
    let echo = options.baseline.then(EchoServer::start).transpose();
    let echo = echo.map_err(Error::Io)?;
    let contenders = contenders(&options, &store, echo.as_ref());
    let output = Output::start(&options, &store)?;
    let measured = measure(&contenders, &options, &output);
    // Delete the keys even if the measurement failed, for example because another server did not answer.
    let removed = match options.load_only || options.legacy {
        true => Ok(()),
        false => keys::remove(&dialer, &peer, &options.workload.all_keys()),
    };
    let reports = measured?;
    let has_failed = reports.iter().any(|report| report.failed > 0);
    output.finish(&contenders, &reports)?;
    removed?;
    Ok(ExitCode::from(if has_failed { cli::FAILED } else { 0 }))
}

/// Returns the servers to measure.
fn contenders<'a>(
    options: &'a Options,
    store: &'a Store<'_>,
    echo: Option<&'a EchoServer>,
) -> Vec<Contender<'a>> {
    if let Some(scope) = options.watch {
        return watched_contenders(options, store, scope);
    }
    let mut contenders = vec![Contender::new("store", true, || store.connect())];
    contenders.extend(options.idle_connections.map(|idle_connections| Contender {
        idle_connections,
        ..Contender::new("store+idle", false, || store.connect())
    }));
    let mut compare_with = |name, servers: &'a [Location], protocol| {
        if !servers.is_empty() {
            let opened = AtomicUsize::new(0);
            contenders.push(Contender::new(name, true, move || {
                let nth = opened.fetch_add(1, Relaxed) % servers.len();
                LineConnection::connect(&servers[nth], protocol)
            }));
        }
    };
    let wait = options.redis_wait();
    compare_with("redis", &options.redis, Protocol::Redis { wait });
    compare_with(
        "memcached",
        options.memcached.as_slice(),
        Protocol::Memcached,
    );
    let etcd = options.etcd.iter();
    contenders.extend(etcd.map(|server| Contender::new("etcd", true, || Etcd::connect(server))));
    let sizes = store.read_sizes();
    let echo = echo.map(|server| Contender::new("echo", false, move || server.connect(sizes)));
    contenders.extend(echo);
    contenders
}

/// Returns the servers whose watches are measured.
fn watched_contenders<'a>(
    options: &'a Options,
    store: &'a Store<'_>,
    scope: Scope,
) -> Vec<Contender<'a>> {
    let mut contenders = vec![Contender::new("store", false, move || {
        store.connect_watched(scope)
    })];
    if let Some(server) = &options.etcd {
        contenders.push(Contender::new("etcd", false, move || {
            let watched = server.clone();
            Watched::start(
                Etcd::connect(server)?,
                &options.workload,
                move |key, deliver| etcd::watch(&watched, &key, scope, deliver),
            )
        }));
    }
    contenders
}

/// Writes all keys to the servers that keep keys, then measures all of them in turn.
fn measure(
    contenders: &[Contender<'_>],
    options: &Options,
    output: &Output,
) -> Result<Vec<Report>, Error> {
    let (workload, length) = (&options.workload, options.length());
    let rounds = if options.load_only { 0 } else { options.rounds };
    let loaded = contenders.iter().filter(|contender| contender.keeps_keys);
    let loads = loaded.map(|contender| contender.load(workload));
    let turns = (0..rounds).flat_map(|_| contenders);
    let turns = turns.take_while(|_| !IS_STOPPED.load(Relaxed));
    let runs = turns.map(|contender| contender.measure(workload, length));
    let print = |report: Report| output.line(&report.row()).map(|()| report);
    loads
        .chain(runs)
        .map(|report| report.and_then(print))
        .collect()
}
