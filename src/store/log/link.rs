//! `Link`: the connection between the leader and another member.
//!
//! The member dials the leader's Thrift port and calls `i64 open_link(1: i64 process)`, in which both sides name their
//! processes. From then on the connection carries messages in both directions, each behind its length. Thrift's calls
//! and replies would allow only one frame in flight, and would give the leader no way to speak first.

use std::io::{self, BufRead, BufReader, Read};
use std::mem;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use super::message::{Message, Process};
use crate::base::encoding::{append, decode};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::rpc::binary::{CALL, I64, REPLY, Reader, STOP, put_header, put_i64_field};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::stream::Stream;
use crate::sys::{Condvar, Mutex, send_now};

pub(crate) const OPEN_LINK: &str = "open_link";

/// A link is closed if it carries nothing for this long. Heartbeats keep a working link busy.
const SILENCE: Duration = Duration::from_secs(3);

/// The bytes that are read at a time, and the largest buffer that is kept between messages.
const BUFFER: usize = 256 << 10;

/// The most messages that are passed on together.
const MAX_BATCH: usize = 64;

const LENGTH: usize = size_of::<u64>();

/// Appends a call or a reply of [`OPEN_LINK`]. A reply has its result in field 0.
fn put_greeting(kind: [u8; 4], sequence: [u8; 4], own: Process, bytes: &mut Vec<u8>) {
    put_header(kind, OPEN_LINK.as_bytes(), sequence, bytes);
    put_i64_field(u8::from(kind == CALL), own.cast_signed(), bytes);
    bytes.push(STOP);
}

/// Answers a call of [`OPEN_LINK`], if `call` begins with one. Returns the caller's process and the call's length.
pub(crate) fn accept_call(
    call: &[u8],
    own: Process,
    reply: &mut Vec<u8>,
) -> Option<(Process, usize)> {
    let mut reader = Reader::new(call);
    let sequence = reader.call(OPEN_LINK.as_bytes())?;
    let peer = reader.field(I64, 1)?.i64()?;
    reader.stop()?;
    put_greeting(REPLY, sequence, own, reply);
    Some((peer.cast_unsigned(), call.len() - reader.rest.len()))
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
    pub peer: Process,
    stream: Stream,
    /// The lock is never held during a system call.
    outbox: Mutex<Outbox>,
    needs_thread: Condvar,
}

impl Link {
    pub fn new(peer: Process, stream: Stream) -> io::Result<Arc<Link>> {
        stream.tcp.set_read_timeout(Some(SILENCE))?;
        Ok(Arc::new(Link {
            peer,
            stream,
            outbox: Mutex::new(Outbox {
                messages: Vec::new(),
                writer: Writer::Idle(Vec::new()),
            }),
            needs_thread: Condvar::new(),
        }))
    }

    /// Opens a link to the leader. Blocks for a few seconds at most.
    pub fn dial(dialer: &Dialer, leader: &Location, own: Process) -> Result<Arc<Link>, Error> {
        let mut stream = dialer.open(Timeouts::default(), leader)?;
        let mut bytes = Vec::new();
        put_greeting(CALL, [0; 4], own, &mut bytes);
        stream.write_all(&bytes, SILENCE).map_err(Error::Io)?;
        // The reply has the length of the call, and ends with the process and a stop.
        stream.read_exact(&mut bytes).map_err(Error::Io)?;
        match bytes.split_last_chunk::<9>() {
            Some((header, [process @ .., STOP])) if header.starts_with(&REPLY) => {
                Link::new(Process::from_be_bytes(*process), stream).map_err(Error::Io)
            }
            _ => Err(Error::Usage(format!("{leader} does not run the log"))),
        }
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
            let Ok(sent) = send_now(&self.stream.tcp, &bytes) else {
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
            if self.stream.write_all(&bytes, SILENCE).is_err() {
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

    /// Passes on the messages that arrive, until the link fails. Those that arrive together are passed together.
    pub fn read(&self, mut receive: impl FnMut(Vec<Message>)) -> io::Result<!> {
        let mut input = BufReader::with_capacity(BUFFER, self.stream.clone());
        let mut messages = Vec::new();
        loop {
            let mut length = [0; LENGTH];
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
            messages.push(message.map_err(io::Error::other)?);
            if input.buffer().is_empty() || messages.len() == MAX_BATCH {
                receive(mem::take(&mut messages));
            }
        }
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
