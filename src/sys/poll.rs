//! `Poller`: waits for many sockets in one thread.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use parking_lot::Mutex;

/// The most events that one wait returns.
const MAX_EVENTS: usize = 1024;

const WAKER: Token = Token(usize::MAX);

/// A change of a socket. It is reported once, so use the socket until it would block. An event may be spurious.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    pub token: usize,
    /// The stream has ended or failed. A read says so after it has returned the bytes that came before.
    pub has_ended: bool,
}

/// Reports when sockets become readable or writable.
pub struct Poller {
    registry: Registry,
    waker: Waker,
    /// Locked by the thread that waits.
    poll: Mutex<(Poll, Events)>,
}

impl Poller {
    pub fn new() -> io::Result<Poller> {
        let poll = Poll::new()?;
        Ok(Poller {
            registry: poll.registry().try_clone()?,
            waker: Waker::new(poll.registry(), WAKER)?,
            poll: Mutex::new((poll, Events::with_capacity(MAX_EVENTS))),
        })
    }

    /// Reports the present state of `stream` under `token`, and then its changes until it is removed or dropped.
    pub fn add(&self, stream: &TcpStream, token: usize) -> io::Result<()> {
        let (source, both) = (stream.as_raw_fd(), Interest::READABLE | Interest::WRITABLE);
        self.registry
            .register(&mut SourceFd(&source), Token(token), both)
    }

    pub fn remove(&self, stream: &TcpStream) -> io::Result<()> {
        self.registry.deregister(&mut SourceFd(&stream.as_raw_fd()))
    }

    /// Ends the present or the next [`wait`](Poller::wait).
    pub fn wake(&self) {
        self.waker.wake().expect("the waker's descriptor is open");
    }

    /// Blocks until there are events or `timeout` has passed.
    pub fn wait(&self, timeout: Duration) -> Vec<Event> {
        let (poll, events) = &mut *self.poll.lock();
        // Only a signal makes the wait on a valid queue fail.
        if poll.poll(events, Some(timeout)).is_err() {
            return Vec::new();
        }
        let of_sockets = events.iter().filter(|event| event.token() != WAKER);
        let convert = |event: &mio::event::Event| Event {
            token: event.token().0,
            has_ended: event.is_read_closed() || event.is_error(),
        };
        of_sockets.map(convert).collect()
    }
}
