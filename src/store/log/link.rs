//! `Link`: the connection between the leader and another member.
//!
//! The member dials the leader's Thrift port and calls `open_link`, once for each epoch. From then on the connection
//! carries messages in both directions, each behind its length. Thrift's calls
//! and replies would allow only one frame in flight, and would give the leader no way to speak first.

use std::io::{self, BufRead, BufReader, Read};
use std::mem;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use super::message::Message;
use crate::base::encoding::{append, decode};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::protocol::types::PEER_TIMEOUTS;
use crate::rpc::binary::{CALL, REPLY, STOP, put_header};
use crate::rpc::dialer::Dialer;
use crate::rpc::stream::Stream;
use crate::rpc::tls::stream::Incoming;
use crate::sys::{Condvar, Mutex, send_now};

/// A link is closed if it carries nothing for this long. Heartbeats keep a working link busy.
const SILENCE: Duration = Duration::from_secs(3);

/// The bytes that are read at a time, and the largest buffer that is kept between messages.
const BUFFER: usize = 256 << 10;

/// The most messages that are passed on together.
const MAX_BATCH: usize = 64;

const LENGTH: usize = size_of::<u64>();

/// Returns a call or a reply of `open_link`, which has neither arguments nor a result.
fn opening(kind: [u8; 4]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_header(kind, b"open_link", [0; 4], &mut bytes);
    bytes.push(STOP);
    bytes
}

/// Who is writing to the socket.
enum Writer {
    /// Nobody. The buffer is empty, and is kept for its memory.
    Idle(Vec<u8>),
    Busy,
    /// The socket had no room for these bytes, so the link's own thread must wait for it.
    Stuck(Vec<u8>),
    Closed,
}

struct Outbox {
    /// At most the frames in flight, the open requests, and the heartbeats until a stuck write times out.
    messages: Vec<Message>,
    writer: Writer,
}

pub(super) struct Link {
    stream: Stream,
    /// The lock is never held during a system call.
    outbox: Mutex<Outbox>,
    needs_thread: Condvar,
}

impl Link {
    pub fn new(stream: Stream) -> io::Result<Arc<Link>> {
        stream.tcp.set_read_timeout(Some(SILENCE))?;
        Ok(Arc::new(Link {
            stream,
            outbox: Mutex::new(Outbox {
                messages: Vec::new(),
                writer: Writer::Idle(Vec::new()),
            }),
            needs_thread: Condvar::new(),
        }))
    }

    /// Opens a link to the leader, through a tunnel if the direct way is cut. Blocks for a few seconds at most.
    pub fn dial(dialer: &Dialer, leader: &Location) -> Result<Arc<Link>, Error> {
        let mut stream = dialer.open_by_detour(PEER_TIMEOUTS, leader, |_| ())?;
        let mut bytes = opening(CALL);
        let failed = |e: io::Error| Error::of_call(leader, e.into());
        stream.write_all(&bytes, SILENCE).map_err(failed)?;
        stream.read_exact(&mut bytes).map_err(failed)?;
        if bytes != opening(REPLY) {
            return Err(Error::Usage(format!(
                "{leader} has refused a link of the log"
            )));
        }
        Link::new(stream).map_err(Error::Io)
    }

    /// Adds a message for the next [`flush`](Link::flush).
    pub fn push(&self, message: Message) {
        let mut outbox = self.outbox.lock();
        if !matches!(outbox.writer, Writer::Closed) {
            outbox.messages.push(message);
        }
    }

    /// Sends the messages, or leaves them to the thread that is already writing. Never blocks.
    pub fn flush(&self) {
        let mut outbox = self.outbox.lock();
        while !outbox.messages.is_empty()
            && let Writer::Idle(buffer) = &mut outbox.writer
        {
            let (mut bytes, messages) = (mem::take(buffer), mem::take(&mut outbox.messages));
            outbox.writer = Writer::Busy;
            drop(outbox);
            for message in messages {
                let start = bytes.len();
                bytes.extend([0; LENGTH]);
                append(&message, &mut bytes);
                let length = (bytes.len() - start - LENGTH) as u64;
                bytes[start..][..LENGTH].copy_from_slice(&length.to_le_bytes());
            }
            let sealed = self
                .stream
                .tls
                .as_ref()
                .map_or(Ok(()), |tls| tls.encrypt(&mut bytes));
            let Ok(sent) = sealed.and_then(|()| send_now(&self.stream.tcp, &bytes)) else {
                return self.close();
            };
            bytes.drain(..sent);
            outbox = self.outbox.lock();
            if matches!(outbox.writer, Writer::Closed) {
                return;
            } else if bytes.is_empty() {
                bytes.shrink_to(BUFFER);
                outbox.writer = Writer::Idle(bytes);
            } else {
                outbox.writer = Writer::Stuck(bytes);
                self.needs_thread.notify_one();
            }
        }
    }

    /// Sends the bytes for which a flush has found no room, until the link is closed. Blocks.
    pub fn write_leftovers(&self) {
        loop {
            let mut outbox = self.outbox.lock();
            self.needs_thread.wait_while(&mut outbox, |outbox| {
                matches!(outbox.writer, Writer::Idle(_) | Writer::Busy)
            });
            let Writer::Stuck(bytes) = &mut outbox.writer else {
                return;
            };
            let bytes = mem::take(bytes);
            outbox.writer = Writer::Busy;
            drop(outbox);
            // The bytes are encrypted already.
            if Stream::new(self.stream.tcp.clone(), None)
                .write_all(&bytes, SILENCE)
                .is_err()
            {
                return self.close();
            }
            let mut outbox = self.outbox.lock();
            if matches!(outbox.writer, Writer::Busy) {
                outbox.writer = Writer::Idle(Vec::new());
            }
            drop(outbox);
            self.flush();
        }
    }

    /// Returns the receiving side. There must be only one.
    pub fn reader(&self) -> Reader {
        let plain = Stream::new(self.stream.tcp.clone(), None);
        let input: Box<dyn Read> = match &self.stream.tls {
            Some(tls) => Box::new(Incoming::new(tls.clone(), plain)),
            None => Box::new(plain),
        };
        Reader(BufReader::with_capacity(BUFFER, input))
    }

    /// Ends the link, and the waits of its threads.
    pub fn close(&self) {
        *self.outbox.lock() = Outbox {
            messages: Vec::new(),
            writer: Writer::Closed,
        };
        self.needs_thread.notify_one();
        // The peer may have closed the connection already.
        let _ = self.stream.tcp.shutdown(Shutdown::Both);
    }
}

pub(super) struct Reader(BufReader<Box<dyn Read>>);

impl Reader {
    /// Blocks until a message arrives.
    pub fn next(&mut self) -> io::Result<Message> {
        let (input, mut length) = (&mut self.0, [0; LENGTH]);
        input.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        let message = if let Some(bytes) = input.buffer().get(..length as usize) {
            let message = decode(bytes);
            input.consume(length as usize);
            message
        } else {
            // The buffer grows with the bytes that arrive, and not with the length that is announced.
            let mut bytes = Vec::new();
            input.by_ref().take(length).read_to_end(&mut bytes)?;
            decode(&bytes)
        };
        message.map_err(io::Error::other)
    }

    /// Works like [`next`](Reader::next), and adds the messages that have arrived with the first.
    pub fn next_batch(&mut self) -> io::Result<Vec<Message>> {
        let mut messages = vec![self.next()?];
        while !self.0.buffer().is_empty() && messages.len() < MAX_BATCH {
            messages.push(self.next()?);
        }
        Ok(messages)
    }
}
