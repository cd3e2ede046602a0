//! Sends bytes to a peer that may be unable to read them until it has finished sending its own.
//!
//! Many Redis clients send a whole pipeline before they read the first reply. If the replies fill the socket's
//! buffers and the server then stops reading, each side waits for the other. A stalled write therefore takes
//! turns with reading.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use crate::rpc::responder::DeferredReplies;
use crate::rpc::stream::Stream;
use crate::sys::{Instant, TcpStream, send_now, wait_readable};

/// How long a write or a read may block before the other direction gets its turn.
const TURN: Duration = Duration::from_millis(10);

/// Writes to a socket without blocking.
struct Immediate<'a>(&'a TcpStream);

impl Write for Immediate<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match send_now(self.0, bytes)? {
            0 => Err(ErrorKind::WouldBlock.into()),
            sent => Ok(sent),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends all of `bytes` within `timeout`. While the peer does not read, what it sends is appended to `received`,
/// until that has about `max_received` bytes. Afterwards the socket has the timeouts `read_timeout` and
/// `timeout`.
pub(crate) fn send_while_receiving(
    stream: &Stream,
    mut bytes: &[u8],
    (received, max_received): (&mut Vec<u8>, usize),
    (timeout, read_timeout): (Duration, Duration),
) -> io::Result<()> {
    let mut tcp = &*stream.tcp;
    if unless_stalled(send(stream, &mut bytes, &mut Immediate(tcp)))? == Some(Progress::Done) {
        return Ok(());
    }
    let deadline = Instant::now() + timeout;
    tcp.set_write_timeout(Some(TURN))?;
    tcp.set_read_timeout(Some(TURN))?;
    let mut buffer = vec![0; 64 * 1024];
    while Instant::now() < deadline {
        match unless_stalled(send(stream, &mut bytes, &mut tcp))? {
            Some(Progress::Done) => {
                tcp.set_write_timeout(Some(timeout))?;
                return tcp.set_read_timeout(Some(read_timeout));
            }
            Some(Progress::Partial) => continue,
            None => (),
        }
        while received.len() < max_received && Instant::now() < deadline {
            let read = match &stream.tls {
                Some(tls) => tls.read_without_writing(&mut buffer),
                None => tcp.read(&mut buffer),
            };
            match unless_stalled(read)? {
                Some(0) | None => break,
                Some(count) => received.extend_from_slice(&buffer[..count]),
            }
        }
    }
    let why = format!("it did not read its replies within {timeout:?}");
    Err(io::Error::new(ErrorKind::TimedOut, why))
}

/// Blocks until another thread has sent the deferred reply on `tcp`. Meanwhile, what the peer sends is appended to
/// `received`, until that has about `max_received` bytes.
pub(crate) fn wait_while_receiving(
    deferred: &DeferredReplies,
    mut tcp: &TcpStream,
    (received, max_received): (&mut Vec<u8>, usize),
) {
    let is_readable =
        |tcp| wait_readable([tcp].into_iter(), Duration::ZERO).is_ok_and(|all| all[0]);
    while !deferred.wait_for(TURN) {
        let mut buffer = vec![0; 64 * 1024];
        while received.len() < max_received && is_readable(tcp) {
            match tcp.read(&mut buffer) {
                Ok(count @ 1..) => received.extend_from_slice(&buffer[..count]),
                // The connection's next read meets the same end or error.
                Ok(0) | Err(_) => return deferred.wait(),
            }
        }
    }
}

#[derive(PartialEq, Eq)]
enum Progress {
    Partial,
    Done,
}

/// Writes once to `socket`, and advances `bytes` past what was taken.
fn send(stream: &Stream, bytes: &mut &[u8], socket: &mut dyn Write) -> io::Result<Progress> {
    let is_flushed = match &stream.tls {
        Some(tls) => tls.write_once(bytes, socket)?,
        None => {
            *bytes = &bytes[socket.write(bytes)?..];
            true
        }
    };
    if is_flushed && bytes.is_empty() {
        return Ok(Progress::Done);
    }
    Ok(Progress::Partial)
}

/// Turns the errors that only mean "not now" into None.
fn unless_stalled<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use ErrorKind::{Interrupted, TimedOut, WouldBlock};
    match result {
        Err(e) if matches!(e.kind(), WouldBlock | TimedOut | Interrupted) => Ok(None),
        result => result.map(Some),
    }
}
