//! Reads and writes the messages of a connection, and limits their size and duration.

pub(super) mod other_protocol;
mod read_buffer;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use thrift::TConfiguration;
use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol, TInputProtocol};

use self::read_buffer::ReadBuffer;
pub(super) use self::read_buffer::USUAL_SIZE;
pub(crate) use self::read_buffer::grown_size;
use crate::base::refusal::ACCESS_DENIED;
use crate::rpc::strangers;
use crate::rpc::stream::Stream;
use crate::sys::Instant;

/// After each message, the buffers are shrunk to at most this many bytes.
const MAX_KEPT_BUFFER: usize = 64 * 1024;

/// The longest accepted string in bytes. It leaves room for the largest value and its metadata.
pub(crate) const MAX_STRING: usize = 17 * 1024 * 1024;

/// The largest accepted message in bytes. It leaves room for one string of the maximum length, or for
/// many strings of the same total length.
pub(crate) const MAX_MESSAGE: usize = MAX_STRING + 1024 * 1024;

/// The most elements accepted in a list.
pub(crate) const MAX_LIST: usize = 65_536;

/// The maximum number of read operations for one message. A number takes one read, and a string or a
/// field header takes two. The limit bounds memory use, because an element may take one byte on the
/// wire and fifty in memory. A gossip message takes 20 reads for each of up to 10,000 records, and the
/// longest list of key-value pairs takes 790,000 reads.
const MAX_READS: usize = 1_000_000;

/// The message type of an application exception. The type is the fourth byte of a message.
const EXCEPTION: u8 = 3;

/// The Thrift protocol that reads from a connection.
pub type Input = TBinaryInputProtocol<MessageReader>;

/// The Thrift protocol that writes to a connection.
pub type Output = TBinaryOutputProtocol<MessageWriter>;

/// Returns the Thrift configuration that limits the length of strings and lists. A server passes `None`
/// for `max_list` and limits lists in `Arguments` instead, so that it can skip a call whose list is too
/// long.
pub fn limits(max_list: Option<usize>) -> TConfiguration {
    TConfiguration::builder()
        .max_string_size(Some(MAX_STRING))
        .max_container_size(max_list)
        .build()
        .expect("the limits are consistent")
}

/// Creates a client's input and output for a stream. See [`protocols`].
pub(super) fn client_protocols(stream: Stream, message_timeout: Duration) -> (Input, Output) {
    protocols(stream, message_timeout, MAX_MESSAGE, Some(MAX_LIST))
}

/// Creates the input and output for a stream. An incoming message may have up to `max_message` bytes,
/// and its lists up to `max_list` elements. A message may take `message_timeout` in either
/// direction, as measured by the stream's time limit. The stream's own timeouts limit each single read
/// and write.
pub(super) fn protocols(
    stream: Stream,
    message_timeout: Duration,
    max_message: usize,
    max_list: Option<usize>,
) -> (Input, Output) {
    let sent = Arc::new(AtomicBool::new(false));
    let is_abandoned = Arc::new(AtomicBool::new(false));
    let reader = MessageReader {
        is_abandoned: is_abandoned.clone(),
        reader: ReadBuffer::new(stream.clone()),
        sent: sent.clone(),
        message_timeout,
        max_message,
        is_server: false,
        deadline: None,
        bytes_read: 0,
        bytes_credited: 0,
        reads: 0,
        failure: None,
    };
    let writer = MessageWriter {
        stream,
        sent,
        is_abandoned,
        message_timeout,
        message: Vec::new(),
        suppressed: false,
        exception: None,
        is_refusal: false,
    };
    (
        TBinaryInputProtocol::with_config(reader, false, limits(max_list)),
        TBinaryOutputProtocol::new(writer, true),
    )
}

/// Reads from a connection through a buffer, and enforces the limits on each message.
pub struct MessageReader {
    reader: ReadBuffer<Stream>,
    /// True if a message was sent since the last read, so that the next byte starts a new message.
    sent: Arc<AtomicBool>,
    /// Tells the writer to discard its next message.
    is_abandoned: Arc<AtomicBool>,
    message_timeout: Duration,
    max_message: usize,
    /// True on the server side, where the socket's timeout may be shorter than the message timeout and
    /// reads must be retried.
    is_server: bool,
    /// When the current message must be complete. None between messages.
    deadline: Option<Instant>,
    /// Bytes read of the current message.
    bytes_read: usize,
    /// The bytes of the current message for which the deadline has already been postponed.
    bytes_credited: usize,
    /// Reads of the current message.
    reads: usize,
    /// Why the current message could not be read to its end. Kept because generated code may
    /// turn the error into an exception.
    failure: Option<io::ErrorKind>,
}

impl MessageReader {
    fn reset(&mut self) {
        (self.deadline, self.bytes_read, self.reads) = (None, 0, 0);
        self.bytes_credited = 0;
    }

    /// Waits for the first bytes of a message, for `idle_timeout` at most. False if the peer has
    /// closed the connection.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`]: nothing arrived in time. [`io::ErrorKind::InvalidData`]: the
    /// bytes do not start a Thrift message.
    pub(super) fn next_message(&mut self, idle_timeout: Duration) -> io::Result<bool> {
        self.reset();
        self.reader.shrink_to(MAX_KEPT_BUFFER);
        self.is_server = true;
        self.sent.store(false, Relaxed);
        let deadline = Instant::now() + idle_timeout;
        loop {
            match self.reader.fill() {
                Ok([]) => return Ok(false),
                Ok(bytes) => return other_protocol::check(bytes).map(|()| true),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => (),
                // The socket's own timeout may expire several times meanwhile.
                Err(e) if e.kind() == io::ErrorKind::TimedOut && Instant::now() < deadline => (),
                Err(e) => return Err(e),
            }
        }
    }

    /// The buffered bytes that can belong to one message.
    pub(crate) fn buffered(&self) -> &[u8] {
        let bytes = self.reader.buffer();
        &bytes[..bytes.len().min(self.max_message)]
    }

    /// Buffers more of the current message. Returns false if that fails, and leaves it to the next read to say why.
    pub(super) fn buffer_more(&mut self) -> bool {
        self.reader.buffer().len() < self.max_message
            && self.check_deadline().is_ok()
            && self.reader.read_more().is_ok_and(|count| count > 0)
    }

    /// Returns a buffer that has grown to its usual size. If it is too full for that, returns the size that it keeps.
    pub(super) fn shrink(&mut self) -> Option<usize> {
        (!self.reader.shrink_to(USUAL_SIZE)).then(|| self.reader.size())
    }

    /// Gives the message more time, because the server has kept it waiting for this long.
    pub(super) fn postpone(&mut self, waited: Duration) {
        self.deadline = self.deadline.map(|deadline| deadline + waited);
    }

    /// Discards the exception with which generated code will answer this call, so that the server can send a refusal.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Relaxed);
    }

    /// Skips buffered bytes.
    pub(crate) fn consume(&mut self, bytes: usize) {
        self.reader.consume(bytes);
    }

    /// Why the last message could not be read to its end, if it could not. Too large is
    /// `FileTooLarge`; a closed connection is `UnexpectedEof`.
    pub(crate) fn failure(&self) -> Option<io::ErrorKind> {
        self.failure
    }

    fn read_with_limits(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.reader.buffer().is_empty() {
                self.check_deadline()?;
                // Clients do not use `next_message`, so check the first bytes of a reply here.
                if self.bytes_read == 0 {
                    other_protocol::check(self.reader.fill()?)?;
                    while strangers::check(self.reader.buffer())? && self.reader.read_more()? > 0 {
                        self.check_deadline()?;
                    }
                }
            }
            match self.reader.read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::TimedOut && self.is_server => (),
                read => return read,
            }
        }
    }

    /// Counts one read.
    #[inline]
    fn count(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes_read += bytes;
        self.reads += 1;
        match self.bytes_read <= self.max_message && self.reads <= MAX_READS {
            true => Ok(()),
            false => Err(self.fail_as_too_large()),
        }
    }

    #[cold]
    fn fail_as_too_large(&mut self) -> io::Error {
        self.failure = Some(io::ErrorKind::FileTooLarge);
        let max = self.max_message;
        let message = format!(
            "the message is too large: the limit is {max} bytes and {MAX_READS} read operations"
        );
        io::Error::new(io::ErrorKind::FileTooLarge, message)
    }

    /// Fills `buffer` when the read buffer does not hold enough bytes.
    #[cold]
    fn read_in_parts(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        // `Take` has the standard loop over `read`.
        self.take(u64::MAX).read_exact(buffer)
    }

    /// Checks the message's deadline before each read from the socket. The first read of a message sets
    /// the deadline.
    fn check_deadline(&mut self) -> io::Result<()> {
        let now = Instant::now();
        if self.sent.swap(false, Relaxed) {
            self.reset();
        }
        let (stream, timeout) = (&self.reader.source, self.message_timeout);
        let received = self.bytes_read + self.reader.buffer().len();
        let progress = received - self.bytes_credited;
        let deadline = match self.deadline {
            Some(deadline) => stream.limit.postpone(deadline, progress, timeout),
            None => now + timeout + stream.reply_allowance(),
        };
        (self.deadline, self.bytes_credited) = (Some(deadline), received);
        if now < deadline {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "timed out while waiting for the rest of a message",
        ))
    }
}

impl Read for MessageReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.read_with_limits(buffer);
        match &read {
            Ok(0) if !buffer.is_empty() => self.failure = Some(io::ErrorKind::UnexpectedEof),
            Err(e) => {
                self.failure = Some(e.kind());
                self.reader.source.record_failure(e);
            }
            Ok(_) => (),
        }
        read.and_then(|read| self.count(read).map(|()| read))
    }

    /// Most reads fetch a number that is already buffered. Inlining lets them copy it without a
    /// function call.
    #[inline(always)]
    fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let Some(bytes) = self.reader.buffer().get(..buffer.len()) else {
            return self.read_in_parts(buffer);
        };
        buffer.copy_from_slice(bytes);
        self.reader.consume(buffer.len());
        self.count(buffer.len())
    }
}

/// Writes to a connection. It collects a message in memory and sends it on `flush`.
pub struct MessageWriter {
    stream: Stream,
    sent: Arc<AtomicBool>,
    is_abandoned: Arc<AtomicBool>,
    message_timeout: Duration,
    message: Vec<u8>,
    /// Discard messages instead of sending them.
    suppressed: bool,
    /// The text of the last message, if it was an application exception.
    exception: Option<String>,
    /// True if the last message was a reply with an exception that the interface declares.
    is_refusal: bool,
}

impl MessageWriter {
    /// Sets whether the following messages are discarded, which is needed for the reply to a oneway
    /// call.
    pub(crate) fn suppress_reply(&mut self, suppressed: bool) {
        self.suppressed = suppressed;
        self.exception = None;
        self.is_refusal = false;
    }

    /// Returns a function that sends an encoded call on the same connection.
    pub(super) fn call_sender(&self) -> impl Fn(&[u8]) -> io::Result<()> + use<> {
        let (stream, sent, timeout) =
            (self.stream.clone(), self.sent.clone(), self.message_timeout);
        move |call| {
            sent.store(true, Relaxed);
            stream.write_all(call, timeout)
        }
    }

    /// Frees most of the buffer, which an idle connection would otherwise keep.
    pub(super) fn shrink(&mut self) {
        self.message.shrink_to(USUAL_SIZE);
    }

    /// The message that is being collected.
    pub(crate) fn message(&mut self) -> &mut Vec<u8> {
        &mut self.message
    }

    /// The method and text of the last message, sent or suppressed, if it was an
    /// application exception.
    pub(crate) fn exception(&self) -> Option<&str> {
        self.exception.as_deref()
    }

    /// Returns true if the last message was a reply with an exception that the interface declares.
    pub(crate) fn is_refusal(&self) -> bool {
        self.is_refusal
    }
}

impl Write for MessageWriter {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.message.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.is_abandoned.swap(false, Relaxed) {
            self.message.clear();
        }
        // Generated code flushes an exception twice.
        if self.message.is_empty() {
            return Ok(());
        }
        self.exception = parse_exception(&self.message);
        self.is_refusal = throws(&self.message) == Some(true);
        let written = if self.suppressed {
            Ok(())
        } else {
            self.stream.write_all(&self.message, self.message_timeout)
        };
        self.message.clear();
        self.message.shrink_to(MAX_KEPT_BUFFER);
        // After an exception the incoming message is not finished, because the rest of the call must
        // still be skipped.
        self.sent.store(self.exception.is_none(), Relaxed);
        written
    }
}

/// Returns `Some(true)` if the message is a reply with a declared exception. In such a reply the first
/// field is not the result, whose field id is 0.
fn throws(message: &[u8]) -> Option<bool> {
    let (_, rest) = crate::rpc::method_times::split_string(message.get(4..)?)?;
    Some(message[3] == 2 && rest.get(4) != Some(&0) && rest.get(5..7)? != [0, 0])
}

/// The method and text of a message that is an application exception.
fn parse_exception(message: &[u8]) -> Option<String> {
    if message.get(3) != Some(&EXCEPTION) {
        return None;
    }
    let mut input = TBinaryInputProtocol::new(message, true);
    let method = input.read_message_begin().ok()?.name;
    let error = thrift::Error::read_application_error_from_in_protocol(&mut input).ok()?;
    let (method, text) = (method.escape_default(), error.message.escape_default());
    Some(format!("{method} failed with an exception: {text}"))
}

/// Returns true if the result of [`parse_exception`] describes a denial.
pub(super) fn is_denial(exception: &str) -> bool {
    exception
        .split_once(": ")
        .is_some_and(|(_, text)| text.starts_with(ACCESS_DENIED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_is_reported_with_its_method_and_text() {
        let mut message = vec![0x80, 1, 0, 3, 0, 0, 0, 3];
        message.extend(b"get");
        message.extend([0, 0, 0, 1, 11, 0, 1, 0, 0, 0, 2]);
        message.extend(b"no\0");
        let expected = Some("get failed with an exception: no".to_owned());
        assert_eq!(parse_exception(&message), expected);
        for length in 0..message.len() {
            assert_eq!(parse_exception(&message[..length]), None, "cut at {length}");
        }
        message[3] = 2;
        assert_eq!(parse_exception(&message), None, "a reply is none");
        assert_eq!(throws(&message), Some(true));
        message[17] = 0;
        assert_eq!(throws(&message), Some(false), "that is the result");
    }
}
