//! The command-line options that several commands share.

use std::env;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use ::log::{info, warn};
use clap::Args;

use super::arguments::is_set;
use super::common::CommonOptions;
use super::host::fit_to_threads;
use super::limits::LimitOptions;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::retry::{Reminder, until_resolved};
use crate::client::StoreClient;
use crate::client::ring::RingClient;
use crate::membership::Tags;
use crate::node::Node;
use crate::node::endpoint::{BindOptions, Cidr, FIRST_PORT};
use crate::protocol::SERVICE;
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::discover::{all_peers, check_peer, find_peer_of_kind, first_answer};
use crate::rpc::tls::identity::Identity;
use crate::sys::thread;

/// The service type of every location node.
const LOCATOR: &str = "locator.Locator";

/// Short enough that a command reports an unreachable peer within a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(800);

/// How long a node and a client, respectively, wait for the host name of a peer to resolve.
const NODE_NAME_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENT_NAME_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two lookups of a name with `--wait-for-peers`.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// The environment variable that names the peers.
const PEERS: &str = "THRIFTY_PEER";

/// The names under which the systemd unit passes the TLS files with `LoadCredential=`.
const TLS_CREDENTIALS: [&str; 3] = ["node.pem", "node.key", "ca.pem"];

/// The TLS options. Either all three are given or none.
#[derive(Debug, Args)]
pub struct TlsOptions {
    /// Enable TLS with this certificate (PEM)
    ///
    /// Requires --tls-key and --tls-ca. Every peer must present a certificate signed by the same CA.
    /// Without TLS, traffic is not encrypted, and a node accepts callers by their addresses.
    ///
    /// To renew a certificate, replace the files. They are read again without a restart or a signal.
    #[arg(long, value_name = "FILE", env = "THRIFTY_TLS_CERT")]
    tls_cert: Option<PathBuf>,

    /// Private key (PEM) for the certificate in --tls-cert
    #[arg(long, value_name = "FILE", env = "THRIFTY_TLS_KEY")]
    tls_key: Option<PathBuf>,

    /// Certificate (PEM) of the cluster's CA
    ///
    /// While you migrate to a new CA, use a file that contains both the old and the new CA certificate.
    #[arg(long, value_name = "FILE", env = "THRIFTY_TLS_CA")]
    tls_ca: Option<PathBuf>,
}

/// The options of commands that run a node.
#[derive(Debug, Args)]
pub struct NodeOptions {
    /// HOST[:PORT] to join [default: a node on this host]
    ///
    /// The port defaults to 9900. You can list several peers, as in A,B:9901, and the node joins through
    /// the first peer that answers. Every address of a host name counts as a peer. All nodes can use the same
    /// list, and start at any time: a node that finds itself in the list waits until another peer is up. If
    /// several new nodes are waiting for each other, the node whose address sorts first starts the cluster.
    #[arg(short = 'h', long = "host", value_name = "PEER", value_delimiter = ',', env = PEERS, value_parser = peer)]
    peers: Vec<Location>,

    /// Wait for the peers without a time limit
    ///
    /// Without this option, a node that is not in its own list of peers exits with status 3 if no peer is up
    /// within 3 to 10 seconds.
    #[arg(long, requires = "peers", conflicts_with = "bootstrap")]
    wait_for_peers: bool,

    /// Start a new cluster without looking for a peer
    ///
    /// Give this option to only one node of a cluster. A store node whose data directory already belongs to a
    /// cluster returns to that cluster instead. So does a store node with --network, if the cluster of that name
    /// calls it within 2.5 seconds.
    #[arg(long)]
    bootstrap: bool,

    /// Cluster name
    ///
    /// The node only joins a cluster with this name, and gives the name to a cluster that it starts.
    /// Without this option, the node joins a cluster of any name, and a new cluster gets a random name.
    #[arg(long, value_name = "NAME", value_parser = network_name)]
    network: Option<String>,

    /// Port to listen on [default: first free from 9900]
    ///
    /// Use 0 to let the operating system choose a port.
    #[arg(short, long, value_name = "PORT")]
    port: Option<u16>,

    /// IP address at which other hosts reach this node
    ///
    /// By default, the node advertises the local address that it uses to reach its peer. If that address is
    /// missing or is a loopback address, the node advertises the address that its host name resolves to. The
    /// last resort is 127.0.0.1.
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<IpAddr>,

    /// Address to listen on [default: the advertised address and loopback]
    ///
    /// Use 0.0.0.0 for all interfaces.
    #[arg(long, value_name = "ADDRESS")]
    bind: Option<IpAddr>,

    /// Accept this network too (can be repeated)
    ///
    /// Without TLS, a node accepts its own host, its peers, the members of its cluster and these networks, such as
    /// 192.0.2.0/24, fd00::/64 or a single address. All of them have full access. Without this option, the node uses
    /// the list in THRIFTY_TRUST, or else adopts that of its cluster. With TLS, only the certificates count.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    trust: Vec<Cidr>,

    /// Serve a status page, metrics and health checks
    ///
    /// If you give only a port, the address is 127.0.0.1. The paths are / (a page for browsers), /metrics
    /// (for Prometheus), /servingz (for load balancers), /livez, /readyz and /status.json. All paths are
    /// read-only. Anyone may call the three health checks. The other paths are for the hosts that the
    /// node trusts or, with TLS, for callers with a certificate.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    http: Option<SocketAddr>,

    /// Answer to this HTTP name too (can be repeated)
    ///
    /// Without TLS, the HTTP port answers only requests for an IP address, for localhost, or for the name of this host
    /// or of a peer. Otherwise a web page could read the port through a name that it resolves to this host.
    #[arg(long = "http-host", value_name = "NAME", value_delimiter = ',', requires = "http", value_parser = host_name)]
    http_hosts: Vec<String>,

    /// Add a tag that all members see (can be repeated)
    ///
    /// The tags of a node are limited to 4 KiB in total. The tag `zone=NAME` is special: a store places the
    /// replicas of each key in different zones, as long as there are enough zones.
    #[arg(long = "tag", value_name = "NAME=VALUE")]
    tags: Vec<String>,

    /// Print a summary of the options
    #[arg(long, action = clap::ArgAction::HelpLong)]
    help: Option<bool>,

    /// The limits on connections and messages.
    #[command(flatten, next_help_heading = "Limits")]
    pub limits: LimitOptions,

    #[command(flatten, next_help_heading = "Output")]
    common: CommonOptions,

    #[command(flatten, next_help_heading = "TLS")]
    tls: TlsOptions,
}

/// The options of commands that call a node.
#[derive(Debug, Args)]
pub struct ClientOptions {
    /// HOST[:PORT] of a node [default: on this host]
    ///
    /// The port defaults to 9900. You can list several nodes, as in A,B:9901, and the command uses the first
    /// node that answers. If that node fails later, the command continues with another member of the cluster.
    /// Every address of a host name counts as a node.
    #[arg(short = 'h', long = "host", value_name = "PEER", value_delimiter = ',', env = PEERS, value_parser = peer)]
    peers: Vec<Location>,

    /// Give up with status 4 after this long [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout: Option<u64>,

    /// Print a summary of the options
    #[arg(long, action = clap::ArgAction::HelpLong)]
    help: Option<bool>,

    #[command(flatten, next_help_heading = "Output")]
    common: CommonOptions,

    #[command(flatten, next_help_heading = "TLS")]
    tls: TlsOptions,
}

impl TlsOptions {
    /// Loads the TLS identity that the options or the environment specify. Returns `None` if TLS is not used.
    ///
    /// # Errors
    /// [`Error::Usage`] if only some of the three options are given, or if a file is invalid.
    pub fn identity(&self) -> Result<Option<Identity>, Error> {
        match (&self.tls_cert, &self.tls_key, &self.tls_ca) {
            (None, None, None) => Ok(None),
            (Some(certificate), Some(key), Some(authority)) => {
                Identity::load(certificate, key, authority).map(Some)
            }
            _ => Err(Error::Usage(
                "TLS needs all three of --tls-cert, --tls-key and --tls-ca, but only some are set; you \
                 can also set them with THRIFTY_TLS_CERT, THRIFTY_TLS_KEY and THRIFTY_TLS_CA"
                    .into(),
            )),
        }
    }

    /// Like [`identity`](TlsOptions::identity), but also fails if systemd has passed TLS files to the node and
    /// no option names them. Before version 251, systemd ignores a setting that names them with `%d`, and the
    /// node would serve in plain text although its unit asks for TLS.
    fn node_identity(&self) -> Result<Option<Identity>, Error> {
        let identity = self.identity()?;
        if identity.is_none()
            && let Some(directory) = env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
            && directory.is_absolute()
            && TLS_CREDENTIALS
                .iter()
                .all(|name| directory.join(name).exists())
        {
            return Err(Error::Usage(format!(
                "systemd has passed TLS files in {}, but TLS is not enabled: set THRIFTY_TLS_CERT, \
                 THRIFTY_TLS_KEY and THRIFTY_TLS_CA to their full paths (before version 251, systemd \
                 ignores a setting that contains %d)",
                directory.display()
            )));
        }
        Ok(identity)
    }
}

impl NodeOptions {
    /// Returns the options for binding the node. Without `--port`, the node tries `ports` ports from 9900
    /// upward. Also raises the process's soft limits on file descriptors and threads, and adapts the node's
    /// limits to what the host allows.
    ///
    /// # Errors
    /// As for [`TlsOptions::identity`]; or [`Error::Usage`] if options contradict each other.
    pub fn bind_options(&self, ports: u16) -> Result<BindOptions, Error> {
        let mut options = self.bind_options_for_any_threads(ports)?;
        let has_redis = false;
        fit_to_threads(&mut options, has_redis);
        Ok(options)
    }

    /// Works like [`bind_options`](NodeOptions::bind_options), but leaves [`fit_to_threads`] to the caller.
    pub(crate) fn bind_options_for_any_threads(&self, ports: u16) -> Result<BindOptions, Error> {
        let has_peers = !self.peers.is_empty() && !is_set(PEERS);
        if self.bootstrap && has_peers {
            let message = "--bootstrap starts a new cluster, so it cannot be combined with --host";
            return Err(Error::Usage(message.into()));
        }
        if !self.bootstrap {
            refuse_bare_ports(&self.peers)?;
        }
        let options = match self.port {
            Some(port) => BindOptions::at(port..=port),
            None => BindOptions::default_ports(ports),
        };
        Ok(BindOptions {
            advertise: self.advertise,
            bind: self.bind,
            peer: self.peers.first().filter(|_| !self.bootstrap).cloned(),
            network: self.network.clone(),
            trust: self.trust.clone(),
            http: self.http,
            http_hosts: self.http_hosts.clone(),
            tags: Tags::parse(&self.tags).map_err(|e| Error::Usage(e.to_string()))?,
            limits: self.limits.server_limits(),
            identity: self.tls.node_identity()?,
            ..options
        })
    }

    /// Returns true if the command line itself names peers, and not just the environment.
    pub(crate) fn names_peers(&self) -> bool {
        let is_host_option = |word: &[u8]| word.starts_with(b"-h") || word.starts_with(b"--host");
        let overrides_variable =
            std::env::args_os().any(|word| is_host_option(word.as_encoded_bytes()));
        !self.peers.is_empty() && (overrides_variable || !is_set(PEERS))
    }

    /// Picks the first peer whose name resolves, so that the node advertises the local address that leads to
    /// this peer. Waits for a name to resolve, because a container's name only exists once it has started.
    /// Does nothing with `--bootstrap`, or if `--advertise` or `--bind` already determines the address.
    ///
    /// # Errors
    /// [`Error::Unresolved`] if no name resolves within ten seconds.
    pub(crate) fn choose_route(&self, options: &mut BindOptions) -> Result<(), Error> {
        if self.needs_route() {
            let mut reminder = Reminder::after(Duration::ZERO);
            options.peer = until_resolved(NODE_NAME_TIMEOUT, || {
                self.resolved_peer().inspect_err(|e| {
                    if reminder.is_due() {
                        info!("waiting for a peer: {e}");
                    }
                })
            })?;
        }
        Ok(())
    }

    /// Like [`choose_route`](NodeOptions::choose_route), but has no time limit with `--wait-for-peers`.
    pub(crate) fn wait_for_route(&self, options: &mut BindOptions) -> Result<(), Error> {
        if self.wait_for_peers && self.needs_route() {
            let mut reminder = Reminder::after(Duration::ZERO);
            while let Err(e) = self.resolved_peer() {
                if reminder.is_due() {
                    Node::log_unlimited_wait(&e);
                }
                thread::sleep(LOOKUP_PAUSE);
            }
        }
        self.choose_route(options)
    }

    fn needs_route(&self) -> bool {
        let address = self.advertise.or(self.bind);
        !self.bootstrap && address.is_none_or(|ip| ip.is_unspecified())
    }

    /// Returns the first peer whose name resolves, or `None` if there are no peers.
    fn resolved_peer(&self) -> Result<Option<Location>, Error> {
        let mut failure = None;
        for peer in &self.peers {
            match peer.resolve() {
                Ok(_) => return Ok(Some(peer.clone())),
                Err(e) => failure = failure.or(Some(Error::Unresolved(peer.clone(), e))),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns true if a cluster that `--bootstrap` starts may have the id of one that still calls this address.
    pub(crate) fn may_reuse_cluster_id(&self) -> bool {
        self.bootstrap && self.network.is_some() && self.port != Some(0)
    }

    /// Returns true if the options ask for a separate cluster, even if another one remembers this address.
    pub(crate) fn asks_for_own_cluster(&self) -> bool {
        self.bootstrap || self.network.is_some() || self.port == Some(0)
    }

    /// Returns the peers to join, in the form that [`serve`](crate::service::handler::serve) takes. With `--bootstrap`,
    /// the only peer is the node itself.
    ///
    /// Without `--bootstrap`, the members of an existing cluster may remember this node's address from before a
    /// restart. If that is possible, this method makes the node wait for their calls before it starts a new
    /// cluster. It also passes `--wait-for-peers` on to the node.
    pub fn peers(&self, node: &Node) -> Vec<Location> {
        if self.bootstrap {
            if !self.peers.is_empty() {
                warn!(
                    "--bootstrap ignores the peers in {PEERS}; each new node that has this option starts a \
                     separate cluster"
                );
            }
            return vec![node.location().clone()];
        }
        // A loopback node without peers need not wait, because it finds local members by scanning ports.
        let is_local = node
            .location()
            .address()
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback());
        if self.port != Some(0) && !(is_local && self.peers.is_empty()) {
            node.expect_callers();
        }
        if self.wait_for_peers {
            node.wait_without_limit();
        }
        self.peers.clone()
    }
}

/// Parses the address of a peer. The port is optional.
fn peer(text: &str) -> Result<Location, Error> {
    let text = text.trim();
    if text.is_empty() {
        return Err(Error::Usage(
            "the list of peers has an empty entry; if the list contains spaces, put it in quotes, as in \
             -h 'A, B'"
                .into(),
        ));
    }
    if text.contains("://") {
        return Err(Error::Usage(
            "expected HOST:PORT of a node, not a URL".into(),
        ));
    }
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let bare = bare.unwrap_or(text);
    if !bare.contains(':') || bare.parse::<IpAddr>().is_ok() {
        return Ok(Location::new(bare, FIRST_PORT)?);
    }
    Ok(text.parse()?)
}

/// Refuses peers such as `-h 9901`, which the resolver would read as the IP address 0.0.38.173. A list that also
/// has a real host is accepted, because the command can work through that host.
fn refuse_bare_ports(peers: &[Location]) -> Result<(), Error> {
    let is_port = |peer: &Location| peer.address().parse::<NonZeroU16>().is_ok();
    match peers.first() {
        Some(first) if peers.iter().all(is_port) => Err(Error::Usage(format!(
            "the peer {port} is a port without a host; for a node on this host, write localhost:{port}",
            port = first.address()
        ))),
        _ => Ok(()),
    }
}

/// Parses the value of `--http` or `--redis`, which is either `ADDRESS:PORT` or just a port.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let alone = text
        .parse()
        .map(|port: u16| (Ipv4Addr::LOCALHOST, port).into());
    let at = text.replace("localhost:", "127.0.0.1:");
    let parsed = alone.or_else(|_| at.parse());
    parsed.map_err(|_| "expected a port, or ADDRESS:PORT with an IP address".into())
}

/// Validates the value of `--http-host`.
fn host_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains([':', '/', '*', ' ']) {
        return Err("expected a host name such as store.example.com, without a scheme or a port");
    }
    Ok(text.to_owned())
}

/// Validates a cluster name.
pub(crate) fn network_name(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=64).contains(&text.len()) && text.bytes().all(is_plain) {
        return Ok(text.to_owned());
    }
    Err(
        "a cluster name must consist of 1 to 64 letters, digits, dots, hyphens or underscores"
            .into(),
    )
}

impl ClientOptions {
    /// Returns a dialer and the address of a store node. The node is the first of the given peers that replies,
    /// or a node found on this host if no peers were given. The dialer uses TLS if it is configured.
    ///
    /// # Errors
    /// [`Error::NoPeer`], [`Error::WrongNetwork`], or the error from calling the first peer. Also the errors
    /// of [`TlsOptions::identity`].
    pub fn store_peer(&self) -> Result<(Dialer, Location), Error> {
        let (dialer, mut nodes) = self.store_nodes()?;
        Ok((dialer, nodes.swap_remove(0)))
    }

    /// Returns true if `--host` lists more than one node.
    pub(crate) fn names_several_peers(&self) -> bool {
        self.peers.len() > 1
    }

    /// Returns a dialer and all nodes on the store's ring. The first node is the peer that answered.
    ///
    /// # Errors
    /// As for [`store_peer`](ClientOptions::store_peer).
    pub fn store_nodes(&self) -> Result<(Dialer, Vec<Location>), Error> {
        self.nodes(SERVICE)
    }

    /// Like [`store_nodes`](ClientOptions::store_nodes), but accepts any kind of cluster, including plain
    /// location nodes and nodes with a custom service.
    ///
    /// # Errors
    /// As for [`store_peer`](ClientOptions::store_peer).
    pub fn location_nodes(&self) -> Result<(Dialer, Vec<Location>), Error> {
        self.nodes(LOCATOR)
    }

    /// Returns a dialer, which uses TLS if it is configured. Also starts the `--timeout` timer.
    ///
    /// # Errors
    /// As for [`TlsOptions::identity`].
    pub fn dialer(&self) -> Result<Dialer, Error> {
        if let Some(seconds) = self.timeout {
            super::exit::exit_after(Duration::from_secs(seconds))?;
        }
        Ok(Dialer::new(self.tls.identity()?))
    }

    /// Finds a peer that offers `service_type`. Returns a dialer, and that peer followed by the other nodes on
    /// its ring.
    fn nodes(&self, service_type: &str) -> Result<(Dialer, Vec<Location>), Error> {
        refuse_bare_ports(&self.peers)?;
        let dialer = self.dialer()?;
        let found = match &self.peers[..] {
            [] => &[find_peer_of_kind(&dialer, service_type)?],
            given => given,
        };
        let nodes = until_resolved(CLIENT_NAME_TIMEOUT, || {
            let peers = all_peers(found);
            let reply = Duration::from_secs(if peers.len() == 1 { 10 } else { 1 });
            let timeouts = Timeouts {
                connect: CONNECT_TIMEOUT,
                reply,
            };
            let (dialer, service_type) = (dialer.for_slow_links(), service_type.to_owned());
            first_answer(&peers, move |peer| {
                let mut nodes = check_peer(&dialer, peer, &service_type, timeouts)?;
                nodes.retain(|node| node != peer);
                nodes.insert(0, peer.clone());
                Ok(nodes)
            })
        })?;
        Ok((dialer, nodes))
    }

    /// Like [`store_nodes`](ClientOptions::store_nodes), but adds the other given peers. The peer that answered
    /// may not be serving, and its ring may then lack the nodes that are.
    fn store_nodes_and_peers(&self) -> Result<(Dialer, Vec<Location>), Error> {
        let (dialer, mut nodes) = self.store_nodes()?;
        for peer in all_peers(&self.peers) {
            if !nodes.contains(&peer) {
                nodes.push(peer);
            }
        }
        Ok((dialer, nodes))
    }

    /// Returns a client that calls one store node, and switches to another node if the first one fails.
    ///
    /// # Errors
    /// As for [`store_peer`](ClientOptions::store_peer).
    pub fn store(&self) -> Result<StoreClient, Error> {
        let (dialer, nodes) = self.store_nodes_and_peers()?;
        Ok(StoreClient::of(dialer, nodes))
    }

    /// Returns a client that sends each request directly to the primary of its key.
    ///
    /// # Errors
    /// As for [`store`](ClientOptions::store). Also fails if the peer is a legacy node.
    pub fn ring(&self) -> Result<RingClient, Error> {
        let (dialer, nodes) = self.store_nodes_and_peers()?;
        RingClient::of_any(dialer, &nodes[0], &nodes[1..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(list: &str) -> Result<(), Error> {
        let peers = Vec::from_iter(list.split(',').map(|text| peer(text).unwrap()));
        refuse_bare_ports(&peers)
    }

    #[test]
    fn a_port_without_a_host_is_refused_unless_another_peer_may_work() {
        for list in ["9901", "9901,9902"] {
            let error = checked(list).unwrap_err().to_string();
            assert!(error.ends_with("write localhost:9901"), "{error}");
        }
        // The resolver reads 0 as this host, and a container's name may consist of twelve digits.
        for list in ["localhost,9901", "0", "0:9901", "123456789012", "127.1"] {
            assert!(checked(list).is_ok(), "{list}");
        }
    }
}
