//! `Site`: a CA and a file of users, and the ways to call its nodes as any user.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;
use thrifty_p2p::testing::tls_provider;

use crate::common::authority::Role;
use crate::common::certificates::{Certificates, DAY, with};
use crate::common::http::{http_of, metric};
use crate::common::stores::redis_port;
use crate::common::{NodeProcess, SOON, ended, eventually, run, run_with_input};
use crate::resp::Resp;

pub type Tls = StreamOwned<ClientConnection, TcpStream>;

pub struct Site {
    pub certificates: Certificates,
    pub users: String,
}

/// Returns the word that gives a user this password.
pub fn password(text: &str) -> String {
    let output = run_with_input(
        "storeserver",
        &["--hash-password"],
        format!("{text}\n").as_bytes(),
    );
    format!(
        "password={}",
        str::from_utf8(&output.stdout).unwrap().trim()
    )
}

impl Site {
    pub fn new(lines: &str) -> Site {
        let certificates = Certificates::new();
        let users = certificates.path("users");
        fs::write(&users, lines).unwrap();
        Site {
            certificates,
            users,
        }
    }

    /// Starts a node with TLS and all ports, but without users unless `options` names them.
    pub fn start_with(&self, options: &[&str]) -> NodeProcess {
        let ports = [
            "--advertise=127.0.0.1",
            "--redis=0",
            "--redis-sentinel=store",
            "--http=0",
        ];
        NodeProcess::start(
            "storeserver",
            &with(
                &[&ports, options].concat(),
                &self.certificates.options("node"),
            ),
        )
    }

    pub fn start(&self) -> NodeProcess {
        let [node] = self.start_cluster();
        node
    }

    /// Starts nodes with the users, and waits until they are settled.
    pub fn start_cluster<const N: usize>(&self) -> [NodeProcess; N] {
        let mut role = "--bootstrap".to_owned();
        let nodes = [(); N].map(|()| {
            let node = self.start_with(&[
                &role,
                "--users",
                &self.users,
                "--redis-client-certs=optional",
            ]);
            role = format!("--host={}", node.at());
            node
        });
        self.settle(&nodes);
        nodes
    }

    pub fn settle(&self, nodes: &[NodeProcess]) {
        eventually("the store is settled", SOON, || {
            let mut statuses = nodes.iter().map(|node| self.status(node));
            statuses.all(|status| status.nodes.len() == nodes.len() && status.is_settled())
        });
    }

    pub fn status(&self, node: &NodeProcess) -> StoreStatus {
        StoreStatus::ask_once(&self.dialer("node"), &node.location, None).unwrap()
    }

    /// Replaces the file of users, and waits until the node has applied it.
    pub fn change(&self, node: &NodeProcess, lines: &str) {
        let position = node.log_position();
        fs::write(&self.users, lines).unwrap();
        eventually("the file is reloaded", SOON, || {
            node.lines()[position..]
                .iter()
                .any(|line| line.contains("reloaded"))
        });
    }

    /// Issues a client's certificate with this name, unless there is one.
    fn issued<'a>(&self, name: &'a str) -> &'a str {
        if !Path::new(&self.certificates.path(&format!("{name}.pem"))).exists() {
            let until = SystemTime::now() + 30 * DAY;
            self.certificates
                .authority
                .issue(name, Role::Client, until)
                .unwrap();
        }
        name
    }

    pub fn dialer(&self, name: &str) -> Dialer {
        Dialer::new(Some(self.certificates.identity(self.issued(name))))
    }

    /// Runs a command line, and returns its exit status and its stderr.
    pub fn run(&self, node: &NodeProcess, name: &str, line: &str) -> (Option<i32>, String) {
        let words = Vec::from_iter(line.split(' '));
        let tls = self.certificates.options(self.issued(name));
        let options = with(&["-h", node.at(), "--timeout=60"], &tls);
        ended(&run(words[0], &[&options, &words[1..]].concat()))
    }

    pub fn connect(&self, address: &str, name: Option<&str>) -> Tls {
        let certificate = |name| {
            CertificateDer::from_pem_file(self.certificates.path(&format!("{name}.pem"))).unwrap()
        };
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca")).unwrap();
        let config = ClientConfig::builder_with_provider(tls_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match name.map(|name| self.issued(name)) {
            Some(name) => {
                let key =
                    PrivateKeyDer::from_pem_file(self.certificates.path(&format!("{name}.key")));
                config
                    .with_client_auth_cert(vec![certificate(name)], key.unwrap())
                    .unwrap()
            }
            None => config.with_no_client_auth(),
        };
        let tcp = TcpStream::connect(address).unwrap();
        tcp.set_read_timeout(Some(SOON)).unwrap();
        tcp.set_nodelay(true).unwrap();
        let tls = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
        StreamOwned::new(tls.unwrap(), tcp)
    }

    /// Connects to the Redis port, with the certificate `name` or without any.
    pub fn redis(&self, node: &NodeProcess, name: Option<&str>) -> Resp<Tls> {
        Resp::new(self.connect(&format!("127.0.0.1:{}", redis_port(node)), name))
    }

    /// Returns the whole HTTP response, which is empty if the handshake fails.
    pub fn get(&self, node: &NodeProcess, name: Option<&str>, path: &str) -> String {
        let (mut stream, mut response) = (self.connect(&http_of(node), name), Vec::new());
        let sent = stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes());
        let end = sent.and_then(|()| stream.read_to_end(&mut response));
        assert!(end.is_ok() || response.is_empty(), "{end:?}");
        String::from_utf8(response).unwrap()
    }

    pub fn metric(&self, node: &NodeProcess, name: &str) -> usize {
        metric(
            &self.get(node, Some("node"), "/metrics"),
            &format!("thrifty_{name}"),
        ) as usize
    }
}
