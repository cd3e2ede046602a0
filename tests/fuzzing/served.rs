//! Targets that run every method: whole stores, which get each input at their own port.
//!
//! Inputs add members to these stores, take them out of service and stop them, and the stores call
//! whatever address an input has named. A call may then wait for seconds, so the fuzzer goes on without
//! its reply. The calls that still wait must not panic, and must not keep their store from stopping.

use std::io::{self, Read, Write};
use std::mem;
use std::net::{self, TcpStream};
use std::thread::JoinHandle;
use std::time::Duration;

use thrifty_p2p::error::Error;
use thrifty_p2p::handler::BaseHandler;
use thrifty_p2p::locator::LocatorSyncHandler;
use thrifty_p2p::shutdown::Shutdown;
use thrifty_p2p::store::handler::StoreHandler;

use super::decoder::{Coverage, Decoder, method, name_of};
use super::nodes::{new_store, start_serving};
use super::seeds::OWN_GENERATION;
use crate::common::eventually;

/// How long the fuzzer waits for the replies to an input.
const PATIENCE: Duration = Duration::from_millis(10);

/// A store is replaced after this many inputs. By then it has usually lost its quorum to invented
/// members, and refuses most calls early.
const INPUTS_PER_STORE: usize = 20;

/// A store that takes longer to stop hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);

pub fn whole_store() -> Box<dyn Decoder> {
    Box::new(ServedStores::start())
}

/// One store after the other.
struct ServedStores {
    current: ServedStore,
    /// The earlier stores, which may still be handing over their keys.
    stopping: Vec<ServedStore>,
}

impl ServedStores {
    fn start() -> ServedStores {
        ServedStores {
            current: ServedStore::start(),
            stopping: Vec::new(),
        }
    }
}

impl Decoder for ServedStores {
    fn decode(&mut self, input: &[u8]) -> Coverage {
        let is_stopping = self.current.shutdown().is_requested();
        if is_stopping || self.current.inputs == INPUTS_PER_STORE {
            let earlier = mem::replace(&mut self.current, ServedStore::start());
            earlier.shutdown().request();
            self.stopping.retain(|store| !store.serving.is_finished());
            self.stopping.push(earlier);
        }
        let mut replies = Vec::new();
        // A timeout and a closed connection are both allowed.
        let _ = self.current.send(input, &mut replies);
        Coverage {
            method: method(&name_of(input)),
            end: replies.get(3).map_or(0, |kind| i32::from(*kind)),
            depth: (replies.len() / 16).min(16),
        }
    }
}

impl Drop for ServedStores {
    fn drop(&mut self) {
        self.current.shutdown().request();
        eventually("the fuzzed stores stop", STOP_TIMEOUT, || {
            let mut stores = self.stopping.iter().chain([&self.current]);
            stores.all(|store| store.serving.is_finished())
        });
    }
}

/// A store that has started a cluster of its own.
struct ServedStore {
    handler: StoreHandler,
    /// It may end with an error, because invented members do not take over any keys.
    serving: JoinHandle<Result<(), Error>>,
    generation: i64,
    inputs: usize,
}

impl ServedStore {
    fn start() -> ServedStore {
        let handler = new_store();
        let serving = start_serving(&handler);
        let members = handler.handle_members().unwrap().members.unwrap();
        ServedStore {
            handler,
            serving,
            generation: members[0].generation.unwrap(),
            inputs: 0,
        }
    }

    fn shutdown(&self) -> &Shutdown {
        self.handler.endpoint().shutdown()
    }

    /// Sends an input on a new connection, and appends the replies that arrive in time to `replies`.
    fn send(&mut self, input: &[u8], replies: &mut Vec<u8>) -> io::Result<()> {
        self.inputs += 1;
        let mut input = input.to_vec();
        let placeholder = OWN_GENERATION.to_be_bytes();
        if let Some(at) = input.windows(8).position(|bytes| bytes == placeholder) {
            input[at..at + 8].copy_from_slice(&self.generation.to_be_bytes());
        }
        let mut stream = TcpStream::connect(self.handler.endpoint().location().name())?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(&input)?;
        stream.shutdown(net::Shutdown::Write)?;
        stream.read_to_end(replies).map(drop)
    }
}
