//! [`serve()`] runs a service until it is asked to stop.
//!
//! The log lines `Starting the server at …` and `done.` come from the original program, and must keep their
//! wording.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use log::{error, info, warn};
use thrift::server::TProcessor;

use super::{BaseHandler, LocatorHandler, service_chain};
use crate::auth::Right;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::membership::Event;
use crate::node::Node;
use crate::node::endpoint::Endpoint;
use crate::rpc::dispatch::{Methods, Rules};
use crate::rpc::server::ServerHandle;
use crate::service::http::HttpService;
use crate::sys::{Mutex, shares, thread};

/// How long a node that has left waits for its own ring to show that. It normally does so at once.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The methods with which members keep track of each other.
const MEMBER_METHODS: &[&str] = &[
    "exchange",
    "ping_req",
    "tunnel",
    "health_probe",
    "health_examine",
    "health_verdict",
    "join",
    "add",
    "remove",
];

/// The rights that the methods of `locator.Locator` need. The local methods need [`Right::Admin`] too.
const LOCATOR_RIGHTS: &[(Right<'static>, &str)] = &[
    // Clients look for a node with these, and would report a denial as "no peer found".
    (Right::Anyone, "ping service_type service_types"),
    (
        Right::User,
        "get_all get_node members ping_req events network_time trust_list",
    ),
    (Right::Admin, "declare_gone check_admin"),
    // The calls in a tunnel arrive with the certificate of the node that relays them.
    (
        Right::Node,
        "join remove add exchange tunnel health_probe health_examine health_verdict",
    ),
];

/// Runs a service whose interface extends `locator.Locator`. The node joins the cluster of the first of
/// `peers` that replies, serves calls until its [`Shutdown`](crate::base::shutdown::Shutdown) is requested,
/// and then leaves the cluster. This function blocks for the whole time.
///
/// If `peers` is empty, the node looks for a peer with the same service type on this host, and starts a
/// new cluster if it finds none. If the only peer is the node itself, it also starts a new cluster. The
/// node serves calls while it joins, so two nodes that start at the same moment find each other. If
/// `peers` includes the node itself and other nodes, it waits for one of those without a time limit.
///
/// # Errors
/// Fails if none of the peers can be reached in time, if a peer belongs to a different cluster, or if a
/// thread cannot be started. Returns [`Error::Bind`] if the endpoint is already being served, and the error
/// of [`hand_over`](LocatorHandler::hand_over) if that fails.
pub fn serve<H, P>(
    handler: H,
    processor: impl FnOnce(H) -> P,
    peers: &[Location],
) -> Result<(), Error>
where
    H: LocatorHandler + Clone + 'static,
    P: TProcessor + Send + Sync + 'static,
{
    let node = handler.node();
    node.prepare_to_join(peers);
    // Held during `ring_changed` and `hand_over`. Otherwise the handoff could miss data that is on its way.
    let hooks = Arc::new(Mutex::new(()));
    let (watcher, watcher_hooks) = (handler.clone(), hooks.clone());
    let http = start_http(&handler)?;
    let served = while_serving(&handler, processor, Some(node), || {
        let may_join = |peer: &Location| handler.may_join(peer);
        let on_change = move |changes: &[Event]| {
            let _turn = watcher_hooks.lock();
            report_changes(&watcher, changes);
        };
        let joined = node.join_network(&handler.service_type(), peers, may_join, on_change);
        let done = match joined {
            Ok(bootstrapped) => {
                handler.joined(bootstrapped);
                info!("Starting the server at {}...", node.location());
                node.endpoint().shutdown().wait();
                node.failure().and_then(|()| leave(&handler, &hooks))
            }
            Err(_) if node.endpoint().shutdown().is_requested() => {
                info!("this node was stopped before it had joined a cluster");
                if node.has_started() {
                    node.leave();
                }
                node.failure()
            }
            Err(e) => Err(e),
        };
        node.stop();
        done
    });
    http.iter().for_each(ServerHandle::stop);
    handler.stopped();
    served??;
    info!("done.");
    Ok(())
}

/// Calls `ring_changed`. A panic must not end the event thread, which also writes the membership log.
fn report_changes<H: LocatorHandler>(handler: &H, changes: &[Event]) {
    if catch_unwind(AssertUnwindSafe(|| handler.ring_changed(changes))).is_err() {
        error!(
            "the service has panicked in ring_changed, so it may have missed a change of the ring"
        );
    }
}

/// Leaves the cluster, and then lets the handler hand over its data.
fn leave<H: LocatorHandler>(handler: &H, hooks: &Mutex<()>) -> Result<(), Error> {
    handler.cleanup();
    handler.node().wait_until_published(PUBLISH_TIMEOUT);
    let _turn = hooks.lock();
    let handed_over = handler.hand_over();
    handed_over.inspect_err(|_| error!("the service could not hand over its data"))
}

/// Starts the handler's HTTP server on a new thread, if an HTTP address is configured.
fn start_http<H: LocatorHandler>(handler: &H) -> Result<Option<ServerHandle>, Error> {
    let Some(server) = handler.endpoint().take_http_server() else {
        return Ok(None);
    };
    let (service, handle) = (HttpService::new(handler.source()), server.handle());
    let thread = thread::Builder::new().name("http".into());
    let started = thread.spawn(move || server.run_protocol(service, &shares().http));
    started.map(|_| Some(handle)).map_err(Error::Io)
}

/// Runs the handler's server on a separate thread until `body` returns.
fn while_serving<H, P, T>(
    handler: &H,
    processor: impl FnOnce(H) -> P,
    node: Option<&Node>,
    body: impl FnOnce() -> T,
) -> Result<T, Error>
where
    H: BaseHandler + Clone,
    P: TProcessor + Send + Sync + 'static,
{
    let server = handler.endpoint().take_server()?;
    server.set_member_methods([service_chain(MEMBER_METHODS), handler.member_methods()].concat());
    let handle = server.handle();
    let (processor, methods) = (processor(handler.clone()), methods(handler));
    // A service without a node may have methods of its own that are named like a locator's, such as `add`.
    let inherited = if node.is_some() { LOCATOR_RIGHTS } else { &[] };
    let rules = rules(handler, inherited, &methods);
    follow_users_file(handler.endpoint(), node.cloned())?;
    let shutdown = handler.endpoint().shutdown().clone();
    let run = move || {
        server.run(processor, methods, rules);
        // The server also stops if it cannot start a thread. The service must then shut down.
        shutdown.request();
    };
    let thread = thread::Builder::new().name("server".into()).spawn(run);
    let thread = thread.map_err(Error::Io)?;
    follow_tls_files(handler.endpoint());
    let result = body();
    handle.stop();
    if thread.join().is_err() {
        warn!("the server has panicked");
    }
    Ok(result)
}

/// Starts the thread that picks up renewed TLS files until the shutdown, if the endpoint uses TLS.
fn follow_tls_files(endpoint: &Endpoint) {
    let Some(identity) = endpoint.dialer().identity().cloned() else {
        return;
    };
    let shutdown = endpoint.shutdown().clone();
    let thread = thread::Builder::new().name("certificates".into());
    if let Err(e) = thread.spawn(move || identity.follow_files(&shutdown)) {
        warn!(
            "cannot start a thread, so the TLS files are only checked when a connection opens: {e}"
        );
    }
}

/// Starts the thread that applies the changes to the file of users until the shutdown, if there is such a file.
fn follow_users_file(endpoint: &Endpoint, node: Option<Node>) -> Result<(), Error> {
    let Some(users) = endpoint.gate.users.get().cloned() else {
        return Ok(());
    };
    let shutdown = endpoint.shutdown().clone();
    let is_running =
        move |member: &Location| node.as_ref().is_none_or(|node| node.is_running(member));
    let thread = thread::Builder::new().name("users".into());
    thread
        .spawn(move || users.follow_file(&shutdown, is_running))
        .map(drop)
        .map_err(Error::Io)
}

/// Collects the rights for the methods of the handler's interface and of the interface that it extends.
fn rules<H: BaseHandler>(
    handler: &H,
    inherited: &[(Right<'static>, &str)],
    methods: &Methods,
) -> Rules {
    let mut rights = BTreeMap::new();
    for (right, names) in inherited.iter().chain(handler.method_rights()) {
        rights.extend(names.split(' ').map(|name| (name.to_owned(), *right)));
    }
    for name in &methods.local {
        if rights.get(name) != Some(&Right::Node) {
            rights.insert(name.clone(), Right::Admin);
        }
    }
    let gate = handler.endpoint().gate.clone();
    Rules { gate, rights }
}

/// Collects the oneway and local methods of the library's interfaces and of the handler's interface.
fn methods<H: BaseHandler>(handler: &H) -> Methods {
    let mut oneway = service_chain(&["debug", "die", "join", "remove", "add"]);
    oneway.extend(handler.oneway_methods());
    let mut local = service_chain(&["debug", "die"]);
    local.extend(handler.local_methods());
    Methods {
        oneway,
        local,
        fast_path: handler.fast_path(),
    }
}
