//! [`Endpoint`] holds a bound port, the location that is advertised for it, and the shutdown flag.
//!
//! A node claims a port by listening on it, so two nodes that start at the same instant never get the
//! same port.
//!
//! Other hosts must be able to reach the node at its advertised address. Unless an address is
//! configured, the node advertises the first of these that is not a loopback address:
//!
//! 1. The local address on the route to the peer.
//! 2. The address that the host name resolves to.
//!
//! If neither qualifies, the node advertises 127.0.0.1. The service listens on the advertised address,
//! and also on loopback for clients on the same host.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use log::{info, warn};

use super::redis_errors::RedisErrors;
#[doc(inline)]
pub use crate::auth::Cidr;
use crate::auth::{Certificate, Gate, Trust, TrustList, Users};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::shutdown::Shutdown;
use crate::membership::Tags;
use crate::rpc::dialer::Dialer;
#[doc(inline)]
pub use crate::rpc::discover::FIRST_PORT;
use crate::rpc::limits::{ServerLimits, http_limits};
use crate::rpc::server::{Server, ServerHandle};
use crate::rpc::tls::identity::Identity;
use crate::sys::{Mutex, host_name, is_own_address, own_addresses};

const USERS_WITHOUT_TLS: &str = "without TLS, --users restricts only Redis clients, whose passwords travel in clear \
    text; every process on the host has all rights at the Thrift port";

const NODES_NOT_NAMED: &str = "the file of users names no nodes, so every certificate that allows server \
    authentication has all rights unless its name is in the file; add the line \"NAME node\" for each node";

/// Options that say where a service listens and which peers it accepts.
#[derive(Debug, Clone)]
pub struct BindOptions {
    /// The ports to try, in this order.
    pub ports: RangeInclusive<u16>,
    /// The address to advertise to other nodes. With `None`, the address is detected automatically.
    pub advertise: Option<IpAddr>,
    /// The address to listen on. With `None`, the service listens on the advertised address and on
    /// loopback.
    pub bind: Option<IpAddr>,
    /// A peer that helps to detect the advertised address: the local address on the route to this peer
    /// is preferred.
    pub peer: Option<Location>,
    /// The cluster id. The node only joins a cluster with this id, and gives the id to a cluster that
    /// it starts. With `None`, the node joins any cluster, and a new cluster gets a random id.
    pub network: Option<String>,
    /// The TLS identity of the service. If it is set, peers must present a certificate from the same
    /// CA. With `None`, TLS is disabled.
    pub identity: Option<Identity>,
    /// The networks whose hosts may connect without TLS, besides this host, the peers and the members. If there are
    /// none, the node uses those in the environment variable `THRIFTY_TRUST`, or else adopts those of its cluster.
    pub trust: Vec<Cidr>,
    /// The server's limits on connections, message sizes and waiting times.
    pub limits: ServerLimits,
    /// The address of the node's HTTP server. With `None`, HTTP is disabled.
    pub http: Option<SocketAddr>,
    /// The names under which the HTTP port may be asked without TLS, besides IP addresses, `localhost`, and the names
    /// of this host and of the peers.
    pub http_hosts: Vec<String>,
    /// The labels that the operator gives the node. All members learn them, and they do not change
    /// while the node runs.
    pub tags: Tags,
}

impl BindOptions {
    /// Returns options that bind the first free port among `count` ports, starting at [`FIRST_PORT`].
    pub fn default_ports(count: u16) -> BindOptions {
        BindOptions::at(FIRST_PORT..=FIRST_PORT + count.saturating_sub(1))
    }

    /// Returns options that bind the first free port in `ports`. Port 0 lets the system choose a port.
    pub fn at(ports: RangeInclusive<u16>) -> BindOptions {
        BindOptions {
            ports,
            advertise: None,
            bind: None,
            peer: None,
            network: None,
            identity: None,
            trust: Vec::new(),
            limits: ServerLimits::default(),
            http: None,
            http_hosts: Vec::new(),
            tags: Tags::default(),
        }
    }
}

/// How many reads of Redis clients have found their key, and how many have not.
#[derive(Default)]
pub(crate) struct RedisLookups {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
}

/// A bound port of this host, with the location that is advertised for it.
pub struct Endpoint {
    location: Location,
    /// The IP address in `location`.
    advertised: IpAddr,
    /// The addresses that the server listens on.
    listened: Vec<IpAddr>,
    /// True if a loopback address is advertised although no option has asked for that.
    pub(super) is_local_by_default: bool,
    dialer: Dialer,
    shutdown: Shutdown,
    server_handle: ServerHandle,
    /// The Thrift server. `None` once it has been started.
    server: Mutex<Option<Server>>,
    /// The HTTP server. `None` if HTTP is disabled or the server has been started.
    http_server: Mutex<Option<Server>>,
    pub(crate) has_http: bool,
    pub(crate) http_hosts: Vec<String>,
    /// The server of the Redis port, if the node has one. It is here so that its counters reach the metrics.
    pub(crate) redis_server: OnceLock<ServerHandle>,
    pub(crate) redis_errors: RedisErrors,
    pub(crate) redis_lookups: Arc<RedisLookups>,
    pub(crate) gate: Arc<Gate>,
}

impl Endpoint {
    /// Binds a port. May block while host names are resolved.
    ///
    /// # Errors
    /// - [`Error::Bind`] if the only port is in use, or the address does not belong to this host.
    /// - [`Error::Usage`] if all ports of a range are in use, the identity has a client-only
    ///   certificate, the address to advertise is not the address of a single host, or
    ///   `THRIFTY_TRUST` is invalid.
    pub fn bind(options: &BindOptions) -> Result<Endpoint, Error> {
        let identity = &options.identity;
        if let Some(identity) = identity {
            identity.require(Box::new(Certificate::check_can_serve))?;
        }
        let address = match (options.advertise, options.bind) {
            (Some(address), _) => check_advertised(address)?,
            (None, Some(bind)) if !bind.is_unspecified() => bind,
            (None, _) => advertised_address(options.peer.as_ref()),
        };
        let listen = listen_addresses(options, address);
        let server = bind_first_free(options, address, &listen)?;
        let location = Location::from(SocketAddr::new(address, server.port()));
        let trusted = TrustList::configured(&options.trust, &location)?;
        if identity.is_none() && !listen.iter().all(IpAddr::is_loopback) {
            log_who_is_trusted(trusted.as_ref());
        } else if identity.is_some() && trusted.is_some() {
            warn!("--trust has no effect, because with TLS only the certificates count");
        }
        let gate = Gate {
            trust: Trust::new(trusted),
            ..Gate::default()
        };
        Ok(Endpoint {
            location,
            advertised: address,
            listened: listen,
            is_local_by_default: address.is_loopback()
                && options.advertise.is_none()
                && options.bind != Some(address),
            dialer: Dialer::of_node(identity.clone(), address),
            shutdown: Shutdown::new(),
            server_handle: server.handle(),
            server: Mutex::new(Some(server)),
            http_server: Mutex::new(bind_http(options)?),
            has_http: options.http.is_some(),
            http_hosts: options.http_hosts.clone(),
            redis_server: OnceLock::new(),
            redis_errors: RedisErrors::default(),
            redis_lookups: Arc::default(),
            gate: Arc::new(gate),
        })
    }

    /// Restricts the clients of all ports to the rights of `users`. Call it before the endpoint is served, with the
    /// options with which it was bound.
    ///
    /// # Errors
    /// [`Error::Usage`] if other hosts could get around the users, or if they would deny this node itself.
    pub(crate) fn restrict_to(&self, users: Users, options: &BindOptions) -> Result<(), Error> {
        let is_open = |address: &IpAddr| !address.to_canonical().is_loopback();
        let unprotected = |port: &str, remedy: &str| {
            Err(Error::Usage(format!(
                "--users cannot protect the {port} port, which other hosts can reach without TLS; use --tls-cert, \
                 --tls-key and --tls-ca, or {remedy} to accept local connections only"
            )))
        };
        let users = Arc::new(users);
        match &options.identity {
            Some(identity) => {
                let (users, location) = (users.clone(), self.location.clone());
                identity.require(Box::new(move |own| users.accept_member(&location, own)))?;
            }
            None if self.listened.iter().any(is_open) => {
                return unprotected("Thrift", "--bind 127.0.0.1");
            }
            None if options.http.is_some_and(|http| is_open(&http.ip())) => {
                return unprotected("HTTP", "--http 127.0.0.1:PORT");
            }
            None => (),
        }
        self.gate.users.get_or_init(|| users);
        for warning in self.access_warnings() {
            warn!("{warning}");
        }
        Ok(())
    }

    /// Returns a sentence for each problem with the users.
    pub(crate) fn access_warnings(&self) -> Vec<String> {
        let Some(users) = self.gate.users.get() else {
            return Vec::new();
        };
        let mut warnings = Vec::from_iter(users.failure());
        if !self.dialer.has_identity() {
            warnings.push(USERS_WITHOUT_TLS.into());
        } else if !users.names_nodes() {
            warnings.push(NODES_NOT_NAMED.into());
        }
        warnings
    }

    /// Logs how to let other hosts in, if this host has a network that the node has not found by itself.
    pub(crate) fn suggest_address(&self) {
        if self.is_local_by_default
            && let Some(address) = interface_address()
        {
            info!(
                "only this host can join this node; for other hosts, restart it with an address, as in \
                 --advertise {address}"
            );
        }
    }

    /// Returns the advertised location.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Returns true if a call from this host to `socket` reaches this service. Another process may listen
    /// on the same port at another address of the host, such as another loopback address.
    pub(crate) fn is_reached_at(&self, socket: SocketAddr) -> bool {
        let ip = socket.ip();
        let is_on_host = || ip.is_loopback() || address_towards(&socket.into()) == Some(ip);
        let covers =
            |listened: &IpAddr| *listened == ip || listened.is_unspecified() && is_on_host();
        socket.port() == self.location.port()
            && (ip == self.advertised || self.listened.iter().any(covers))
    }

    /// Returns true if `name` is the name of this host, and `socket` is a loopback address that stands
    /// for this service. Many systems resolve their own name to 127.0.1.1, where nothing listens.
    pub(crate) fn is_host_alias(&self, name: &str, socket: SocketAddr) -> bool {
        let is_name_of_host = |host: String| {
            let first_label = |name: &str| name.split('.').next().map(str::to_lowercase);
            first_label(name) == first_label(&host)
        };
        // A service that was given its own loopback address shares the host with other services.
        let shares_host = self.advertised.is_loopback() && self.advertised != Ipv4Addr::LOCALHOST;
        socket.ip().is_loopback()
            && socket.port() == self.location.port()
            && !shares_host
            && is_name_of_host(host_name())
    }

    /// Returns true if the advertised address is an IPv4 address.
    pub(crate) fn advertises_ipv4(&self) -> bool {
        self.advertised.is_ipv4()
    }

    /// Returns true if the service is bound to exactly the address that it advertises, which proves that
    /// no other process answers there.
    pub(crate) fn holds_address(&self) -> bool {
        self.listened.contains(&self.advertised)
    }

    /// Returns a dialer that calls peers with the service's TLS identity.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Returns the flag that requests the shutdown of the service.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Returns a handle to the server, which gives access to its counters.
    pub fn server(&self) -> &ServerHandle {
        &self.server_handle
    }

    /// Takes the HTTP server, if there is one, so that the caller can run it.
    pub(crate) fn take_http_server(&self) -> Option<Server> {
        self.http_server.lock().take()
    }

    /// Takes the Thrift server so that the caller can run it.
    ///
    /// # Errors
    /// [`Error::Bind`] if the server has already been taken.
    pub(crate) fn take_server(&self) -> Result<Server, Error> {
        let server = self.server.lock().take();
        server.ok_or_else(|| Error::Bind(self.location.clone(), io::ErrorKind::AddrInUse.into()))
    }
}

/// Tells the operator of a node that other hosts can reach, and that has no TLS, who may use it.
fn log_who_is_trusted(list: Option<&TrustList>) {
    match list {
        Some(list) => warn!(
            "TLS is not enabled: every host in {} can read, write and delete everything; use --tls-cert, --tls-key \
             and --tls-ca to enable TLS",
            list.names().join(", ")
        ),
        None => info!(
            "other hosts are refused unless they are peers, members or trusted by the cluster; let them in with --trust"
        ),
    }
}

/// Rejects multicast, broadcast and unspecified addresses, which peers cannot connect to.
fn check_advertised(address: IpAddr) -> Result<IpAddr, Error> {
    let is_broadcast = address == IpAddr::V4(Ipv4Addr::BROADCAST);
    if address.is_unspecified() || address.is_multicast() || is_broadcast {
        return Err(Error::Usage(format!(
            "cannot advertise {address}, because other nodes cannot connect to that \
             address: advertise a specific address of this host; did you mean --bind \
             {address}?"
        )));
    }
    Ok(address)
}

fn bind_http(options: &BindOptions) -> Result<Option<Server>, Error> {
    let Some(socket) = options.http else {
        return Ok(None);
    };
    let identity = options.identity.clone();
    let server = Server::bind(&[socket.ip()], socket.port(), http_limits(), identity);
    let server = server.map_err(|e| Error::Bind(socket.into(), e))?;
    let scheme = if options.identity.is_some() {
        "https"
    } else {
        "http"
    };
    let at = SocketAddr::new(socket.ip(), server.port());
    info!("{scheme}://{at}/ is the status page of this node");
    Ok(Some(server))
}

fn bind_first_free(
    options: &BindOptions,
    address: IpAddr,
    listen: &[IpAddr],
) -> Result<Server, Error> {
    let mut failure = io::Error::from(io::ErrorKind::AddrInUse);
    for port in options.ports.clone() {
        let identity = options.identity.clone();
        match Server::bind(listen, port, options.limits.clone(), identity) {
            Ok(server) => return Ok(server),
            Err(e) => failure = e,
        }
    }
    let (first, last) = (*options.ports.start(), *options.ports.end());
    if first < last && failure.kind() == io::ErrorKind::AddrInUse {
        return Err(Error::Usage(format!(
            "ports {first} to {last} of {address} are all in use: choose another port with \
             -p"
        )));
    }
    Err(Error::Bind(SocketAddr::new(address, first).into(), failure))
}

fn listen_addresses(options: &BindOptions, advertised: IpAddr) -> Vec<IpAddr> {
    match options.bind {
        Some(bind) => vec![bind],
        None if advertised.is_loopback() => vec![advertised],
        None => vec![advertised, Ipv4Addr::LOCALHOST.into()],
    }
}

/// Returns the address at which other hosts most likely reach this host.
fn advertised_address(peer: Option<&Location>) -> IpAddr {
    peer.and_then(address_towards)
        .or_else(host_name_address)
        .unwrap_or_else(|| Ipv4Addr::LOCALHOST.into())
}

/// Returns the local address on the route to `peer`, unless it is an IPv4 loopback address. The IPv6
/// loopback address is allowed, because a node that joins through `::1` must be reachable there too. No
/// packet is sent: connecting a UDP socket only looks up the route.
fn address_towards(peer: &Location) -> Option<IpAddr> {
    let peer = *peer.resolve().ok()?.first()?;
    let any = if peer.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(peer).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!is_ipv4_loopback(address) && !address.is_unspecified()).then_some(address)
}

fn is_ipv4_loopback(address: IpAddr) -> bool {
    address.is_ipv4() && address.is_loopback()
}

/// Returns a local IPv4 address that the host name resolves to. Loopback addresses are skipped, because
/// many systems resolve their own name to 127.0.1.1.
fn host_name_address() -> Option<IpAddr> {
    let sockets = (host_name(), 0).to_socket_addrs().ok()?;
    sockets
        .map(|socket| socket.ip())
        .find(|ip| ip.is_ipv4() && !ip.is_loopback() && is_own_address(*ip))
}

/// Returns the first IPv4 address of this host's interfaces that is not a loopback address.
fn interface_address() -> Option<IpAddr> {
    let mut addresses = own_addresses().into_iter();
    addresses.find(|address| address.is_ipv4() && !address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_port_is_not_bound_again() {
        let first = Endpoint::bind(&BindOptions::at(0..=0)).unwrap();
        let port = first.location().port();
        assert!(matches!(
            Endpoint::bind(&BindOptions::at(port..=port)),
            Err(Error::Bind(..))
        ));
        let next = Endpoint::bind(&BindOptions::at(port..=port.saturating_add(20))).unwrap();
        assert_ne!(next.location().port(), port);
    }

    #[test]
    fn an_address_of_another_host_is_rejected() {
        let mut options = BindOptions::at(0..=0);
        options.advertise = Some("192.0.2.1".parse().unwrap());
        assert!(matches!(Endpoint::bind(&options), Err(Error::Bind(..))));
    }

    #[test]
    fn a_service_is_reached_only_at_the_addresses_that_it_listens_on() {
        let mut options = BindOptions::at(0..=0);
        options.bind = Some(Ipv4Addr::LOCALHOST.into());
        let endpoint = Endpoint::bind(&options).unwrap();
        let port = endpoint.location().port();
        let at = |ip: [u8; 4]| SocketAddr::from((ip, port));
        assert!(endpoint.is_reached_at(at([127, 0, 0, 1])));
        assert!(!endpoint.is_reached_at(at([127, 0, 1, 1])));
        assert!(!endpoint.is_host_alias("another-host", at([127, 0, 1, 1])));
        assert!(endpoint.is_host_alias(&host_name(), at([127, 0, 1, 1])));
    }

    #[test]
    fn a_route_to_loopback_gives_no_advertised_address() {
        assert_eq!(address_towards(&"127.0.0.1:9900".parse().unwrap()), None);
    }
}
