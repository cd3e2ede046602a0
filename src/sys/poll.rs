//! `Poller`: waits for many sockets in one thread.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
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
///
/// One thread waits for the events. While that thread does something else, it can set an *alarm*, which wakes a
/// second thread as soon as there is an event.
pub struct Poller {
    sockets: Queue,
    /// Watches `sockets` while the alarm is set.
    alarm: Queue,
    waker: mio::Waker,
}

/// One event queue of the kernel.
struct Queue {
    registry: Registry,
    /// Locked by the thread that waits.
    poll: Mutex<(Poll, Events)>,
}

impl Poller {
    pub fn new() -> io::Result<Poller> {
        let sockets = Queue::new(MAX_EVENTS)?;
        Ok(Poller {
            waker: mio::Waker::new(&sockets.registry, WAKER)?,
            alarm: Queue::new(1)?,
            sockets,
        })
    }

    /// Reports the events of `stream` under `token`, until the stream is dropped.
    pub fn add(&self, stream: &TcpStream, token: usize) -> io::Result<()> {
        let (source, both) = (stream.as_raw_fd(), Interest::READABLE | Interest::WRITABLE);
        self.sockets
            .registry
            .register(&mut SourceFd(&source), Token(token), both)
    }

    /// Blocks until there are events, [`wake`](Poller::wake) is called or `timeout` has passed.
    pub fn wait(&self, timeout: Duration) -> Vec<Event> {
        self.sockets.wait(timeout)
    }

    /// Ends the present or the next [`wait`](Poller::wait), and sets off the alarm like an event.
    pub fn wake(&self) {
        self.waker.wake().expect("the waker's descriptor is open");
    }

    /// Sets the alarm, which must be clear.
    pub fn set_alarm(&self) -> io::Result<()> {
        let source = self.sockets.registry.as_raw_fd();
        self.alarm
            .registry
            .register(&mut SourceFd(&source), WAKER, Interest::READABLE)
    }

    /// Clears the alarm, which must be set.
    pub fn clear_alarm(&self) {
        let source = self.sockets.registry.as_raw_fd();
        let cleared = self.alarm.registry.deregister(&mut SourceFd(&source));
        cleared.expect("the alarm is set");
    }

    /// Blocks until the alarm goes off or `timeout` has passed. The events are left for [`wait`](Poller::wait).
    pub fn wait_for_alarm(&self, timeout: Duration) {
        self.alarm.wait(timeout);
    }
}

impl Queue {
    fn new(max_events: usize) -> io::Result<Queue> {
        let poll = Poll::new()?;
        Ok(Queue {
            registry: poll.registry().try_clone()?,
            poll: Mutex::new((poll, Events::with_capacity(max_events))),
        })
    }

    fn wait(&self, timeout: Duration) -> Vec<Event> {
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
