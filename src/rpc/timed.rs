//! `Timed` adds a deadline to the reads and writes of a TCP stream.

use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use crate::rpc::watch::Watch;
use crate::sys::{Instant, TcpStream};

/// The most bytes that [`linger`] reads. This is more than the largest message.
const MAX_LINGER: u64 = 20 * 1024 * 1024;

/// The lowest speed, in bytes per second, that counts as progress. Without such a floor, a peer could keep a
/// message open for years by sending one byte at a time.
const MIN_SPEED: u32 = 8 * 1024;

/// What the timeout of a message measures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TimeLimit {
    /// The time for the whole message. The protocols between nodes rely on calls that end this soon.
    #[default]
    Total,
    /// The time by which the message has fallen behind [`MIN_SPEED`]. Any message can then cross a slow link.
    Stall,
}

impl TimeLimit {
    /// Returns the deadline of a message after `bytes` more of it have been transferred.
    pub(super) fn postpone(self, deadline: Instant, bytes: usize, timeout: Duration) -> Instant {
        if self == TimeLimit::Total {
            return deadline;
        }
        let earned = Duration::from_secs(bytes as u64) / MIN_SPEED;
        // Time cannot be saved up, or a fast start would pay for a long stall.
        (deadline + earned)
            .min(Instant::now() + timeout)
            .max(deadline)
    }
}

/// Reads and writes a TCP stream until a deadline. An operation that has already started can overrun
/// the deadline by up to the stream's own timeout.
pub(super) struct Timed<'a> {
    tcp: &'a TcpStream,
    started: Instant,
    timeout: Duration,
    deadline: Instant,
    /// Applies to writes only. The reader of messages postpones its own deadline.
    limit: TimeLimit,
    watch: Option<&'a Watch>,
}

impl<'a> Timed<'a> {
    /// Wraps the stream with a deadline that is `time` from now.
    pub fn new(tcp: &'a TcpStream, time: Duration) -> Timed<'a> {
        Timed::watched(tcp, time, None)
    }

    /// Works like [`Timed::new`]. With a watch, an operation outlasts the stream's own timeout until the
    /// watch says to give up.
    pub fn watched(tcp: &'a TcpStream, time: Duration, watch: Option<&'a Watch>) -> Timed<'a> {
        let started = Instant::now();
        Timed {
            tcp,
            started,
            timeout: time,
            deadline: started + time,
            limit: TimeLimit::Total,
            watch,
        }
    }

    /// Sets whether successful writes postpone the deadline.
    pub fn with_limit(self, limit: TimeLimit) -> Timed<'a> {
        Timed { limit, ..self }
    }

    /// Performs one write, and counts it as progress.
    fn send(&mut self, once: impl FnMut(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        let bytes = self.transfer(once)?;
        self.deadline = self.limit.postpone(self.deadline, bytes, self.timeout);
        Ok(bytes)
    }

    /// Waits for the first bytes, and returns true if the peer closes the connection without sending
    /// any.
    pub fn is_closed(&self) -> io::Result<bool> {
        let read = self.transfer(|tcp| tcp.peek(&mut [0]))?;
        Ok(read == 0)
    }

    /// Performs one read or write, and retries if a signal interrupts it.
    fn transfer(&self, mut once: impl FnMut(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        while Instant::now() <= self.deadline {
            match once(self.tcp).map_err(name_timeout) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => (),
                Err(e) if e.kind() == io::ErrorKind::TimedOut && self.keeps_waiting() => (),
                done => return done,
            }
        }
        Err(timed_out())
    }

    /// Returns true if an operation should be repeated after the stream's own timeout has expired.
    fn keeps_waiting(&self) -> bool {
        let Some(watch) = self.watch else {
            return false;
        };
        Instant::now() < self.deadline && !watch.should_leave(self.started.elapsed())
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.transfer(|mut tcp| tcp.read(buffer))
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(|mut tcp| tcp.write(bytes))
    }

    /// TLS writes several records at once, and makes only a single write in its last attempt to send an
    /// alert. That write must therefore include all records.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.send(|mut tcp| tcp.write_vectored(parts))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Converts `WouldBlock`, which is how Unix reports a socket timeout, into the `TimedOut` that the
/// Thrift crate expects.
pub(super) fn name_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => timed_out(),
        _ => error,
    }
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out")
}

/// Closes the sending side of the connection, and then discards incoming bytes for up to `time`. Bytes
/// that arrive at a fully closed connection cause a reset, and the peer would then lose the reply that
/// explains the failure.
pub(super) fn linger(tcp: &TcpStream, time: Duration) {
    // Errors are ignored, as the connection has failed already.
    let _ = tcp.shutdown(Shutdown::Write);
    let _ = tcp.set_read_timeout(Some(time));
    let _ = io::copy(&mut Timed::new(tcp, time).take(MAX_LINGER), &mut io::sink());
}
