//! `TlsStream` runs TLS over one TCP stream, including the handshake.
//!
//! The Thrift crate's own TLS channels are not used, because they have no timeout for a handshake or a
//! write. They also report an error when a stream ends without a TLS close alert, as it does when a
//! process is killed. This file uses the same `rustls` library with this crate's limits, and the bytes
//! on the wire are the same.
//!
//! Calls and replies alternate, so only one thread at a time uses a connection. The lock on the TLS
//! state only lets the reader and the writer share that state, and is never contended. Another thread
//! can end the connection by shutting down the TCP stream, which needs no lock. A link of the log reads and writes at
//! once, so it uses [`Incoming`] and [`TlsStream::encrypt`], which hold the lock during no system call.
//!
//! Dropping the stream sends a close alert. The lack of the peer's alert is safe to ignore, because the encoding of a
//! Thrift message shows whether it is complete.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use rustls::Connection;

use crate::rpc::timed::{TimeLimit, Timed, linger};
use crate::rpc::tls::errors::describe;
use crate::rpc::watch::Watch;
use crate::sys::{Mutex, TcpStream, process, send_now};

/// How long a rejected peer may take to read the alert.
const REJECT_TIMEOUT: Duration = Duration::from_millis(500);

/// TLS over a TCP stream, after the handshake.
pub(crate) struct TlsStream {
    tcp: Arc<TcpStream>,
    /// The keys, and bytes that are buffered in both directions.
    tls: Mutex<Connection>,
    /// How long one record may take to arrive.
    record_timeout: Duration,
    watch: Option<Arc<Watch>>,
    /// The process that made the handshake. A forked child must not end its parent's connection.
    process: u32,
}

impl TlsStream {
    /// Performs the handshake. Blocks for at most `timeout` plus the stream's own read timeout.
    ///
    /// # Errors
    /// Fails if either side does not trust the other or does not speak TLS, or if the handshake times
    /// out.
    pub(crate) fn handshake(
        tcp: Arc<TcpStream>,
        mut tls: Connection,
        timeout: Duration,
        record_timeout: Duration,
        watch: Option<Arc<Watch>>,
    ) -> io::Result<Arc<TlsStream>> {
        if let Err(e) = tls.complete_io(&mut Timed::watched(&tcp, timeout, watch.as_deref())) {
            if e.kind() == io::ErrorKind::InvalidData {
                // The peer was sent an alert. Give it time to read the alert before the connection
                // closes.
                linger(&tcp, REJECT_TIMEOUT);
            }
            return Err(describe(e));
        }
        Ok(Arc::new(TlsStream {
            tcp,
            tls: Mutex::new(tls),
            record_timeout,
            watch,
            process: process::id(),
        }))
    }

    /// Lets `look` examine the state of the connection.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&Connection) -> T) -> T {
        look(&self.tls.lock())
    }

    /// Reads what is available. Blocks for the TCP stream's read timeout.
    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut tls = self.tls.lock();
        let watch = self.watch.as_deref();
        let timeout = watch.map_or(self.record_timeout, Watch::read_timeout);
        let mut tcp = Timed::watched(&self.tcp, timeout, watch);
        loop {
            match tls.reader().read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => (),
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            tls.complete_io(&mut tcp).map_err(describe)?;
        }
    }

    /// Writes all of `bytes` within `timeout`, as measured by `limit`.
    pub(crate) fn write_all(
        &self,
        mut bytes: &[u8],
        timeout: Duration,
        limit: TimeLimit,
    ) -> io::Result<()> {
        let mut tls = self.tls.lock();
        let mut tcp = Timed::watched(&self.tcp, timeout, self.watch.as_deref()).with_limit(limit);
        while !bytes.is_empty() || tls.wants_write() {
            // rustls takes as much as its buffer has room for.
            let taken = tls.writer().write(bytes)?;
            bytes = &bytes[taken..];
            tls.write_tls(&mut tcp)?;
        }
        Ok(())
    }

    /// Replaces `bytes` with their records, which the caller must send before any others.
    pub(crate) fn encrypt(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        let plain = std::mem::take(bytes);
        let mut rest = &plain[..];
        while !rest.is_empty() {
            let mut tls = self.tls.lock();
            rest = &rest[tls.writer().write(rest)?..];
            while tls.wants_write() {
                tls.write_tls(bytes)?;
            }
        }
        Ok(())
    }
}

/// Decrypts the records that it reads from `R`.
pub(crate) struct Incoming<R> {
    stream: Arc<TlsStream>,
    records: BufReader<R>,
}

impl<R: Read> Incoming<R> {
    pub fn new(stream: Arc<TlsStream>, records: R) -> Incoming<R> {
        let records = BufReader::with_capacity(64 << 10, records);
        Incoming { stream, records }
    }
}

impl<R: Read> Read for Incoming<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.tls.lock().reader().read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => (),
                read => return read,
            }
            let mut records = self.records.fill_buf()?;
            let mut tls = self.stream.tls.lock();
            let taken = tls.read_tls(&mut records)?;
            tls.process_new_packets().map_err(io::Error::other)?;
            self.records.consume(taken);
        }
    }
}

impl Drop for TlsStream {
    /// Sends the close alert if the socket has room for it.
    fn drop(&mut self) {
        let mut tls = self.tls.lock();
        // The alert would follow the unsent rest of a message whose sender has given up.
        if tls.wants_write() || self.process != process::id() {
            return;
        }
        tls.send_close_notify();
        let mut alert = Vec::new();
        let _ = tls
            .write_tls(&mut alert)
            .and_then(|_| send_now(&self.tcp, &alert));
    }
}
