//! `Timed`: a TCP stream until a deadline.

use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use crate::sys::{Instant, TcpStream};

/// The most bytes that [`linger`] reads: more than a largest message has. 20 MiB.
const MAX_LINGER: u64 = 20 * 1024 * 1024;

/// Reads and writes a TCP stream until a deadline. One that has begun may take the stream's own
/// timeout longer.
pub(super) struct Timed<'a> {
    tcp: &'a TcpStream,
    deadline: Instant,
}

impl Timed<'_> {
    /// The stream, for that time from now on.
    pub fn new(tcp: &TcpStream, time: Duration) -> Timed<'_> {
        let deadline = Instant::now() + time;
        Timed { tcp, deadline }
    }

    /// Waits for the first bytes. Has the peer closed the connection instead?
    pub fn is_closed(&self) -> io::Result<bool> {
        let read = self.transfer(|tcp| tcp.peek(&mut [0]))?;
        Ok(read == 0)
    }

    /// Reads or writes, again if a signal interrupts it.
    fn transfer(&self, mut once: impl FnMut(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        while Instant::now() <= self.deadline {
            match once(self.tcp) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => (),
                done => return done.map_err(name_timeout),
            }
        }
        Err(timed_out())
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.transfer(|mut tcp| tcp.read(buffer))
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.transfer(|mut tcp| tcp.write(bytes))
    }

    /// TLS writes several records at once. The last attempt to send an alert is a single write.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.transfer(|mut tcp| tcp.write_vectored(parts))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A socket timeout is `WouldBlock` on Unix; the Thrift crate looks for `TimedOut`.
pub(super) fn name_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => timed_out(),
        _ => error,
    }
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out")
}

/// Tells the peer that nothing more comes, then reads what it still sends, for `time` at most.
/// Bytes that arrive at a closed connection reset it, and the peer would lose the answer that says
/// why.
pub(super) fn linger(tcp: &TcpStream, time: Duration) {
    // Errors are ignored, as the connection has failed already.
    let _ = tcp.shutdown(Shutdown::Write);
    let _ = tcp.set_read_timeout(Some(time));
    let _ = io::copy(&mut Timed::new(tcp, time).take(MAX_LINGER), &mut io::sink());
}
