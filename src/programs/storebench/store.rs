//! `Store`: connections to the store under test.

use std::sync::Arc;

use super::connection::{Answer, Connection, Opened, check_size};
use super::keys::KeyBytes;
use super::options::{Options, Routing};
use super::raw_store::RawStore;
use super::watch::{Scope, Watched, watch_store};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::client::Transaction;
use crate::client::ring::RingClient;
use crate::diststore::{StoreSyncClient, TStoreSyncClient, Write, WriteId};
use crate::protocol::placement::Key;
use crate::protocol::types::Client;
use crate::rpc::dialer::{Dialer, Timeouts};

/// The store under test, and the way in which the benchmark calls it.
pub struct Store<'a> {
    options: &'a Options,
    dialer: Dialer,
    /// The node that receives all calls or, with direct routing, supplies the list of nodes.
    pub peer: Location,
    /// The client that all workers share.
    shared: Option<Arc<RingClient>>,
}

impl Store<'_> {
    /// Prepares to measure the store that `peer` belongs to.
    ///
    /// # Errors
    /// With `--routing shared`, fails if the shared client cannot call the peer.
    pub fn new(options: &Options, dialer: Dialer, peer: Location) -> Result<Store<'_>, Error> {
        let is_shared = options.routing == Routing::Shared;
        let shared = is_shared.then(|| RingClient::of(dialer.clone(), &peer));
        Ok(Store {
            options,
            shared: shared.transpose()?.map(Arc::new),
            dialer,
            peer,
        })
    }

    /// Opens a connection to the peer or, depending on `--routing`, returns a client that calls all nodes.
    ///
    /// # Errors
    /// The peer cannot be called.
    pub fn connect(&self) -> Opened {
        let (options, dialer, peer) = (self.options, &self.dialer, &self.peer);
        let generated = || dialer.connect(Timeouts::default(), StoreSyncClient::new, peer);
        Ok(match (options.routing, &self.shared) {
            (_, Some(shared)) => Box::new(shared.clone()),
            (Routing::Direct, _) => Box::new(Arc::new(RingClient::of(dialer.clone(), peer)?)),
            _ if options.legacy => Box::new(Legacy(generated()?)),
            _ if options.workload.batch > 1 || options.workload.atomic || dialer.has_identity() => {
                Box::new(generated()?)
            }
            _ => return RawStore::connect(peer),
        })
    }

    /// Opens a connection that writes like [`connect`](Store::connect), and waits until a watcher has the value.
    ///
    /// # Errors
    /// The peer cannot be called, or it refuses the watch.
    pub fn connect_watched(&self, scope: Scope) -> Opened {
        let client = RingClient::of(self.dialer.clone(), &self.peer)?;
        Watched::start(
            self.connect()?,
            &self.options.workload,
            move |key, deliver| {
                client.put(&key, b"")?;
                watch_store(&client, &key, scope, deliver)
            },
        )
    }

    /// Returns the names of the Thrift methods that are used for reading and for writing.
    pub fn methods(&self) -> [&'static str; 2] {
        match (self.options.legacy, self.options.workload.batch) {
            (true, _) => ["get", "put"],
            (false, 1) if self.options.workload.increment => ["fetch", "increment"],
            (false, 1) => ["fetch", "write"],
            (false, _) if self.options.workload.atomic => ["fetch_many", "write_atomically"],
            (false, _) => ["fetch_many", "write_many"],
        }
    }

    /// Returns the sizes in bytes of a read request and of its reply, in Thrift's binary protocol.
    pub fn read_sizes(&self) -> [usize; 2] {
        // Besides the method name, a message has a header, one field header and a stop byte.
        let message = self.methods()[0].len() + 12 + 3 + 1;
        // Strings and lists have a length prefix, and a list also has an element type. Each result is a
        // struct with a value and a version, each preceded by a field header, and a stop byte.
        let key = 4 + size_of::<KeyBytes>();
        let value = 4 + self.options.workload.value_size;
        let found = 3 + value + 3 + 8 + 1;
        let sizes = match (self.options.legacy, self.options.workload.batch) {
            (true, _) => [key, value],
            (false, 1) => [key, found],
            (false, count) => [5 + count * key, 5 + count * found],
        };
        sizes.map(|size| message + size)
    }
}

impl Connection for Client {
    fn read(&mut self, keys: &[KeyBytes], value_size: usize) -> Answer {
        let found = match keys {
            [key] => vec![self.fetch(key.to_vec())?],
            _ => self.fetch_many(keys.iter().map(|key| key.to_vec()).collect())?,
        };
        let sizes = found.into_iter().map(|found| found.value.map(|v| v.len()));
        sizes.map(|size| check_size(size, value_size)).sum()
    }

    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        if let [key] = keys {
            TStoreSyncClient::write(self, key.to_vec(), value.to_vec())?;
            return Ok(1);
        }
        Ok(self.write_many(writes(keys, value))?.len())
    }

    fn transact(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        self.write_atomically(Vec::new(), writes(keys, value), WriteId::new(0, 0, None))?;
        Ok(keys.len())
    }

    fn increment(&mut self, key: &KeyBytes) -> Answer {
        TStoreSyncClient::increment(self, key.to_vec(), 1, 0)?;
        Ok(1)
    }
}

fn writes(keys: &[KeyBytes], value: &[u8]) -> Vec<Write> {
    let write = |key: &KeyBytes| {
        Write::new(
            key.to_vec(),
            value.to_vec(),
            None,
            false,
            None,
            None,
            None,
            None,
        )
    };
    keys.iter().map(write).collect()
}

/// A connection that uses the legacy methods, which do not acknowledge writes.
struct Legacy(Client);

impl Connection for Legacy {
    fn read(&mut self, keys: &[KeyBytes], value_size: usize) -> Answer {
        for key in keys {
            check_size(Some(self.0.get(key.to_vec())?.len()), value_size)?;
        }
        Ok(keys.len())
    }

    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        for key in keys {
            self.0.put(key.to_vec(), value.to_vec())?;
        }
        Ok(keys.len())
    }

    /// Sends a `get`, because the node only answers it after processing all earlier `put` calls.
    fn flush(&mut self, key: &KeyBytes) -> Answer {
        Ok(self.0.get(key.to_vec())?.len())
    }
}

impl Connection for Arc<RingClient> {
    fn read(&mut self, keys: &[KeyBytes], value_size: usize) -> Answer {
        let found = match keys {
            [key] => vec![self.get(key)?],
            _ => self.get_many(keys)?,
        };
        let sizes = found.into_iter().map(|value| value.map(|v| v.len()));
        sizes.map(|size| check_size(size, value_size)).sum()
    }

    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        if let [key] = keys {
            self.put(key, value)?;
            return Ok(1);
        }
        let pairs = keys.iter().map(|key| (Key::new(key), Some(value.into())));
        Ok(self.write_many(&pairs.collect::<Vec<_>>())?.len())
    }

    fn transact(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        let mut transaction = Transaction::new();
        for key in keys {
            transaction.put(key, value);
        }
        self.write_atomically(&transaction)?;
        Ok(keys.len())
    }

    fn increment(&mut self, key: &KeyBytes) -> Answer {
        RingClient::increment(self, key, 1, None)?;
        Ok(1)
    }
}
