//! `LegacyNode`: a stand-in for a legacy node, which runs on a test thread. Its behaviour is in `legacy_handler`.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Instant;

use thrifty_p2p::location::Location;
use thrifty_p2p::testing::sys::simulated::net::Socket;

use super::legacy_handler::Handler;
pub use super::legacy_handler::STORE;
use super::network::{free_port, print_time, ring_of};
use super::{NodeProcess, SOON, eventually};

/// The service types of a locator of the original.
pub const LOCATOR: &[&str] = &["locator.Base", "locator.Locator"];

/// A legacy node: it behaves as a node of the original does. It is killed when dropped.
pub struct LegacyNode {
    pub location: Location,
    handler: Handler,
}

impl LegacyNode {
    /// Starts a locator that joins the network of `peer` or, without a peer, starts a new one.
    pub fn start(peer: Option<&Location>) -> LegacyNode {
        LegacyNode::start_as(LOCATOR, peer)
    }

    /// Starts a store that joins the network of `peer` or, without a peer, starts a new one.
    pub fn start_store(peer: Option<&Location>) -> LegacyNode {
        LegacyNode::start_as(STORE, peer)
    }

    fn start_as(service_chain: &'static [&'static str], peer: Option<&Location>) -> LegacyNode {
        let listener = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
        let location = Location::from(listener.local_addr().unwrap());
        LegacyNode::serve(service_chain, location, listener, peer)
    }

    /// Starts a node that listens on all addresses, as the original does, and calls itself `name`. The calling thread
    /// must be in a network namespace of the test.
    pub fn start_named(
        service_chain: &'static [&'static str],
        name: &str,
        peer: Option<&Location>,
    ) -> LegacyNode {
        let location: Location = name.parse().unwrap();
        let listener = TcpListener::bind(("0.0.0.0", location.port())).unwrap();
        LegacyNode::serve(service_chain, location, listener, peer)
    }

    fn serve(
        service_chain: &'static [&'static str],
        location: Location,
        listener: TcpListener,
        peer: Option<&Location>,
    ) -> LegacyNode {
        let handler = Handler::new(service_chain, location.clone(), peer);
        let server = handler.clone();
        thread::spawn(move || server.serve(&Socket::Real(listener)));
        LegacyNode { location, handler }
    }

    /// Stops as the original does at SIGINT: it answers nobody any more, but its port is open
    /// until it has put its keys to others.
    pub fn leave(self) {
        self.handler.state.is_hung.store(true, Relaxed);
        self.handler.clean_up();
    }

    /// Leaves one member out of its replies from now on, if one is given.
    pub fn hide(&self, member: Option<Location>) {
        *self.handler.hidden.lock().unwrap() = member;
    }

    /// The value of a key in its own dictionary.
    pub fn value_of(&self, key: &str) -> Option<Vec<u8>> {
        self.handler.value_of(key)
    }

    /// The nodes on its ring.
    pub fn ring(&self) -> BTreeSet<Location> {
        self.handler.ring()
    }
}

impl Drop for LegacyNode {
    fn drop(&mut self) {
        self.handler.state.is_dead.store(true, Relaxed);
        // Its thread may wait for a connection, or for the rest of a call.
        if let Some(stream) = &*self.handler.state.connection.lock().unwrap() {
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
        let _ = TcpStream::connect(self.location.name());
        eventually("the port of the legacy node is closed", SOON, || {
            TcpStream::connect(self.location.name()).is_err()
        });
    }
}

/// Waits until the ring of every one of these nodes consists of exactly all of them.
pub fn wait_for_rings(nodes: &[&NodeProcess], legacy: &[&LegacyNode]) {
    let nodes = nodes.iter().map(|node| &node.location);
    let legacy = legacy.iter().map(|node| &node.location);
    let all: BTreeSet<Location> = nodes.chain(legacy).cloned().collect();
    let began = Instant::now();
    for location in &all {
        let left = SOON.saturating_sub(began.elapsed());
        let has_all = || ring_of(location).is_ok_and(|ring| ring == all);
        eventually(&format!("the ring of {location} is {all:?}"), left, has_all);
    }
    let what = format!("{} have each other on their rings", all.len());
    print_time(&what, began.elapsed(), SOON);
}
