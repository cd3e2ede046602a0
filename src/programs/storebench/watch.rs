//! `Watched`: a connection that measures how long a change takes to reach a watcher.
//!
//! Each connection has a key of its own, and a thread that watches that key. One operation writes a new value, and
//! ends when the write has been acknowledged and the watcher has received the value.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;

use super::connection::{Answer, Connection, Opened};
use super::keys::KeyBytes;
use super::workload::Workload;
use crate::base::error::Error;
use crate::client::RingClient;

/// An operation fails if the watcher has received nothing for this long.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What a watcher asks for. In both cases, only the connection's own key changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scope {
    /// Each connection watches its key
    Key,
    /// Each connection watches a prefix that only its key has
    Prefix,
}

/// Takes each value that a watcher receives. Returns false if the watcher should exit.
pub type Deliver<'a> = &'a dyn Fn(Vec<u8>) -> bool;

pub struct Watched {
    writer: Box<dyn Connection>,
    key: KeyBytes,
    values: Receiver<Vec<u8>>,
}

impl Watched {
    /// Chooses the next key, and runs `watch` for it on a new thread. That thread exits at the first change after
    /// the connection has been dropped.
    ///
    /// # Errors
    /// Fails if the thread cannot be started, or if `watch` fails before it has delivered a first value.
    pub fn start(
        writer: Box<dyn Connection>,
        workload: &Workload,
        watch: impl FnOnce(KeyBytes, Deliver<'_>) -> Result<(), Error> + Send + 'static,
    ) -> Opened {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        if workload.connections > workload.key_count() {
            return Err(Error::Usage(
                "--watch needs at least one key for each connection".into(),
            ));
        }
        let key = workload.key(STARTED.fetch_add(1, Relaxed) % workload.connections);
        let (sender, values) = mpsc::channel();
        let run = move || watch(key, &|value| sender.send(value).is_ok());
        let thread = thread::Builder::new().name("watcher".into());
        let watcher = thread.spawn(run).map_err(Error::Io)?;
        // The first value shows that the watch has begun, so that it cannot miss a write.
        if values.recv_timeout(TIMEOUT) == Err(mpsc::RecvTimeoutError::Disconnected) {
            watcher.join().expect("a watcher does not panic")?;
        }
        Ok(Box::new(Watched {
            writer,
            key,
            values,
        }))
    }

    /// Writes a value of at least `size` bytes that no other operation has, and waits for it to arrive.
    fn write_and_receive(&mut self, size: usize) -> Answer {
        static WRITTEN: AtomicUsize = AtomicUsize::new(0);
        let mut value = WRITTEN.fetch_add(1, Relaxed).to_string().into_bytes();
        value.resize(size.max(value.len()), b' ');
        self.writer.write(&[self.key], &value)?;
        while self.values.recv_timeout(TIMEOUT)? != value {}
        Ok(1)
    }
}

impl Connection for Watched {
    fn read(&mut self, _: &[KeyBytes], value_size: usize) -> Answer {
        self.write_and_receive(value_size)
    }

    fn write(&mut self, _: &[KeyBytes], value: &[u8]) -> Answer {
        self.write_and_receive(value.len())
    }
}

/// Delivers the current value of `key` in the store, which must have one, and then each new value.
pub fn watch_store(
    client: &RingClient,
    key: &[u8],
    scope: Scope,
    deliver: Deliver<'_>,
) -> Result<(), Error> {
    let values: Box<dyn Iterator<Item = _>> = match scope {
        Scope::Key => Box::new(
            client
                .watch(key)
                .map(|state| state.map(|state| state.value)),
        ),
        Scope::Prefix => Box::new(
            client
                .watch_prefix(key)
                .map(|change| change.map(|change| change.value)),
        ),
    };
    for value in values {
        if !deliver(value?.unwrap_or_default()) {
            break;
        }
    }
    Ok(())
}
