//! `Handler`: imitates a legacy node, including its quirks. Its sockets and pauses are simulated in the
//! simulator, and real elsewhere. It holds no lock while it blocks.
//!
//! * One thread serves one connection to its end before it accepts the next. While it calls
//!   another node, it serves nobody, and no call has a timeout.
//! * It has only the original's methods. It answers any other with an application exception and
//!   keeps the connection open. If one of its own methods fails, it closes the connection.
//! * `join` adds the newcomer, then pings it until it replies. A change goes from node to node
//!   in a chain.
//! * A store waits 10 ms after an `add`, then sends each key that is now the newcomer's by a
//!   oneway `put` on a connection of its own, and deletes it at once. A `get` of a missing key
//!   creates an empty value. At SIGINT it puts each value to its new owner.
//!
//! A connection that is kept open to it locks out all other callers, so tests fail if our nodes
//! ever keep one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thrift::protocol::{
    TBinaryInputProtocol, TBinaryOutputProtocol, TInputProtocol, TStoredInputProtocol, TType,
};
use thrift::server::TProcessor;
use thrifty_p2p::diststore::{
    self, StoreSyncClient, StoreSyncHandler, StoreSyncProcessor, TStoreSyncClient,
};
use thrifty_p2p::hash_ring::HashRing;
use thrifty_p2p::location::Location;
use thrifty_p2p::locator::{
    self, BaseSyncHandler, LocatorSyncHandler, TBaseSyncClient, TLocatorSyncClient,
};
use thrifty_p2p::testing::sys::simulated::net::{TcpListener, TcpStream};
use thrifty_p2p::testing::sys::simulated::thread;

use super::later_methods::{later_locator_methods, later_store_methods, unknown};
use super::legacy_messages::{connect, send_oneway, send_unknown_method};

/// The service types of a store of the original.
pub const STORE: &[&str] = &["locator.Base", "locator.Locator", "diststore.Store"];

/// The methods of the original. Only a store has the last two.
const METHODS: [&str; 12] = [
    "ping",
    "service_type",
    "service_types",
    "debug",
    "die",
    "join",
    "remove",
    "add",
    "get_all",
    "get_node",
    "get",
    "put",
];

/// The pause of the original after an `add`, and before it pings a joiner again.
const WAIT_PERIOD: Duration = Duration::from_millis(10);

/// How often the original pings a joiner.
const PINGS: u32 = 10;

/// A client on a connection of its own.
type Client<'a> = StoreSyncClient<
    TBinaryInputProtocol<BufReader<&'a TcpStream>>,
    TBinaryOutputProtocol<BufWriter<&'a TcpStream>>,
>;

#[derive(Clone)]
pub struct Handler {
    pub service_chain: &'static [&'static str],
    own: Location,
    ring: Arc<Mutex<BTreeSet<Location>>>,
    /// Of the members at the last lookup. Locked after `ring`.
    points: Arc<Mutex<HashRing<Location>>>,
    /// A member that is left out of its replies.
    pub hidden: Arc<Mutex<Option<Location>>>,
    /// The dictionary of a store.
    values: Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>,
    pub state: Arc<State>,
}

/// What happens to the process.
#[derive(Default)]
pub struct State {
    pub is_dead: AtomicBool,
    pub is_hung: AtomicBool,
    /// The method that was called last has failed.
    has_failed: AtomicBool,
    /// The connection that is being served.
    pub connection: Mutex<Option<Arc<TcpStream>>>,
}

/// The other node cannot be connected to: the original removes it.
#[derive(Debug)]
struct NotFound;

impl Handler {
    /// A node that has asked to join the network of `peer` or, without a peer, starts a new one.
    pub fn new(
        service_chain: &'static [&'static str],
        own: Location,
        peer: Option<&Location>,
    ) -> Handler {
        let handler = Handler {
            service_chain,
            ring: Arc::new(Mutex::new(BTreeSet::from([own.clone()]))),
            own,
            points: Arc::default(),
            hidden: Arc::default(),
            values: Arc::default(),
            state: Arc::default(),
        };
        if let Some(peer) = peer {
            let known = handler.call(peer, |peer| peer.get_all()).unwrap().unwrap();
            handler.ring.lock().unwrap().extend(to_locations(&known));
            send_oneway("join", peer, &handler.own, None).unwrap();
        }
        handler
    }

    /// The value of a key in its own dictionary.
    pub fn value_of(&self, key: &str) -> Option<Vec<u8>> {
        self.values.lock().unwrap().get(key.as_bytes()).cloned()
    }

    pub fn serve(&self, listener: &TcpListener) {
        loop {
            let accepted = listener.accept();
            if self.must_end() {
                return;
            }
            let stream = Arc::new(accepted.unwrap().0);
            *self.state.connection.lock().unwrap() = Some(stream.clone());
            // The next connection is served even if this one fails.
            let _ = self.serve_connection(&stream);
            self.state.connection.lock().unwrap().take();
            if self.must_end() {
                return;
            }
        }
    }

    fn serve_connection(&self, stream: &TcpStream) -> thrift::Result<()> {
        let processor = StoreSyncProcessor::new(self.clone());
        let mut input = TBinaryInputProtocol::new(BufReader::new(stream), false);
        loop {
            let head = input.read_message_begin()?;
            if self.must_end() {
                return Ok(());
            }
            let mut reply = Vec::new();
            let mut output = TBinaryOutputProtocol::new(&mut reply, true);
            if self.methods().contains(&head.name.as_str()) {
                let mut stored = TStoredInputProtocol::new(&mut input, head);
                processor.process(&mut stored, &mut output)?;
            } else {
                input.skip(TType::Struct)?;
                send_unknown_method(head, &mut output)?;
            }
            if self.must_end() || self.state.has_failed.swap(false, Relaxed) {
                return Ok(());
            }
            (&mut &*stream).write_all(&reply)?;
        }
    }

    /// Waits while the process is stopped. Returns whether it has exited in the meantime.
    fn must_end(&self) -> bool {
        let is = |state: &AtomicBool| state.load(Relaxed);
        while is(&self.state.is_hung) && !is(&self.state.is_dead) {
            thread::sleep(Duration::from_millis(1));
        }
        is(&self.state.is_dead)
    }

    fn methods(&self) -> &[&str] {
        let store_methods = if self.service_chain == STORE { 0 } else { 2 };
        &METHODS[..METHODS.len() - store_methods]
    }

    /// Calls another node on a connection of its own. There is no timeout.
    fn call<T>(
        &self,
        peer: &Location,
        body: impl FnOnce(&mut Client<'_>) -> thrift::Result<T>,
    ) -> Result<thrift::Result<T>, NotFound> {
        let stream = connect(peer).map_err(|_| NotFound)?;
        let input = TBinaryInputProtocol::new(BufReader::new(&stream), false);
        let mut client = StoreSyncClient::new(
            input,
            TBinaryOutputProtocol::new(BufWriter::new(&stream), true),
        );
        Ok(body(&mut client))
    }

    fn owner(&self, key: &[u8]) -> Location {
        let ring = self.ring.lock().unwrap();
        let mut points = self.points.lock().unwrap();
        if !points.nodes().eq(ring.iter()) {
            *points = ring.iter().cloned().collect();
        }
        points.owner(key).unwrap_or(&self.own).clone()
    }

    fn learn(&self, location: &Location, mut authorities: Vec<Location>) {
        authorities.push(self.own.clone());
        self.forward("add", location, &authorities);
        self.ring.lock().unwrap().insert(location.clone());
        if self.service_chain == STORE {
            thread::sleep(WAIT_PERIOD);
            self.give(location);
        }
    }

    /// Gives a newcomer the keys that are its own now. Stops if it cannot be connected to.
    fn give(&self, newcomer: &Location) {
        let values = self.values.lock().unwrap().clone();
        for (key, value) in values {
            if self.owner(&key) != *newcomer || self.must_end() {
                continue;
            }
            let put = self.call(newcomer, |peer| peer.put(key.clone(), value));
            if put.is_err() {
                return;
            }
            self.values.lock().unwrap().remove(&key);
        }
    }

    fn forget(&self, location: &Location, mut authorities: Vec<Location>) {
        self.ring.lock().unwrap().remove(location);
        authorities.push(self.own.clone());
        self.forward("remove", location, &authorities);
    }

    /// Forwards a change to the first member that does not know it. A member that cannot be
    /// connected to is removed from the ring of this node only.
    fn forward(&self, method: &str, location: &Location, authorities: &[Location]) {
        let ring = self.ring();
        for next in ring.iter().filter(|node| !authorities.contains(node)) {
            if self.must_end() || send_oneway(method, next, location, Some(authorities)).is_ok() {
                return;
            }
            self.ring.lock().unwrap().remove(next);
        }
    }

    pub fn ring(&self) -> BTreeSet<Location> {
        self.ring.lock().unwrap().clone()
    }

    /// Tells each new owner of a key that this node leaves, and puts the key to it.
    pub fn clean_up(&self) {
        self.ring.lock().unwrap().remove(&self.own);
        let own = std::slice::from_ref(&self.own);
        let tell = |peer: &Location| send_oneway("remove", peer, &self.own, Some(own)).is_ok();
        let mut informed = BTreeSet::new();
        let mut values = self.values.lock().unwrap().clone();
        values.retain(|_, value| !value.is_empty() && !self.ring().is_empty());
        for (key, value) in values {
            let owner = self.owner(&key);
            if !informed.contains(&owner) && !tell(&owner) {
                continue;
            }
            if self.call(&owner, |peer| peer.ping()).is_ok() {
                let _ = self.call(&owner, |peer| peer.put(key, value));
                informed.insert(owner);
            }
        }
        if informed.is_empty() {
            self.ring().iter().any(tell);
        }
    }

    /// The result of a method. After a failure the original closes the connection.
    fn result<T>(&self, result: thrift::Result<T>) -> thrift::Result<T> {
        self.state.has_failed.store(result.is_err(), Relaxed);
        result
    }
}

impl BaseSyncHandler for Handler {
    fn handle_ping(&self) -> thrift::Result<()> {
        Ok(())
    }

    fn handle_service_type(&self) -> thrift::Result<String> {
        Ok(self.service_chain[self.service_chain.len() - 1].to_owned())
    }

    fn handle_service_types(&self) -> thrift::Result<Vec<String>> {
        Ok(self.service_chain.iter().map(ToString::to_string).collect())
    }

    fn handle_debug(&self) -> thrift::Result<()> {
        Ok(())
    }

    fn handle_die(&self) -> thrift::Result<()> {
        self.clean_up();
        self.state.is_dead.store(true, Relaxed);
        Ok(())
    }
}

impl LocatorSyncHandler for Handler {
    fn handle_join(&self, location: locator::Location) -> thrift::Result<()> {
        let location = Location::try_from(&location).unwrap();
        self.learn(&location, vec![self.own.clone()]);
        let mut wait = WAIT_PERIOD;
        for _ in 0..PINGS {
            match self.call(&location, |peer| peer.ping()) {
                Ok(replied) => return self.result(replied),
                Err(NotFound) => thread::sleep(wait),
            }
            wait *= 2;
        }
        self.result(Err("the joiner cannot be reached".into()))
    }

    fn handle_remove(
        &self,
        location: locator::Location,
        authorities: Vec<locator::Location>,
    ) -> thrift::Result<()> {
        let location = Location::try_from(&location).unwrap();
        self.forget(&location, to_locations(&authorities));
        Ok(())
    }

    fn handle_add(
        &self,
        location: locator::Location,
        authorities: Vec<locator::Location>,
    ) -> thrift::Result<()> {
        let location = Location::try_from(&location).unwrap();
        self.learn(&location, to_locations(&authorities));
        Ok(())
    }

    fn handle_get_all(&self) -> thrift::Result<Vec<locator::Location>> {
        let hidden = self.hidden.lock().unwrap().clone();
        let ring = self.ring.lock().unwrap();
        let shown = ring.iter().filter(|node| Some(*node) != hidden.as_ref());
        Ok(shown.map(Into::into).collect())
    }

    fn handle_get_node(&self, key: Vec<u8>) -> thrift::Result<locator::Location> {
        Ok((&self.owner(&key)).into())
    }

    later_locator_methods!();
}

impl StoreSyncHandler for Handler {
    fn handle_get(&self, key: Vec<u8>) -> thrift::Result<Vec<u8>> {
        let owner = self.owner(&key);
        if owner == self.own {
            return Ok(self.values.lock().unwrap().entry(key).or_default().clone());
        }
        match self.call(&owner, |peer| peer.get(key)) {
            Ok(replied) => self.result(replied),
            Err(NotFound) => {
                self.ring.lock().unwrap().remove(&owner);
                Ok(Vec::new())
            }
        }
    }

    fn handle_put(&self, key: Vec<u8>, value: Vec<u8>) -> thrift::Result<()> {
        let owner = self.owner(&key);
        if owner == self.own {
            self.values.lock().unwrap().insert(key, value);
            return Ok(());
        }
        match self.call(&owner, |peer| peer.put(key, value)) {
            Ok(sent) => self.result(sent),
            Err(NotFound) => {
                self.ring.lock().unwrap().remove(&owner);
                Ok(())
            }
        }
    }

    later_store_methods!();
}

fn to_locations(authorities: &[locator::Location]) -> Vec<Location> {
    let locations = authorities.iter().map(Location::try_from);
    locations.map(Result::unwrap).collect()
}
