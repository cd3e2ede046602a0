//! `TlsStream`: TLS over one TCP stream, starting with the handshake.
//!
//! The Thrift crate's own TLS channels have no limit on the time of a handshake or a write,
//! and treat the end of a stream without a TLS close alert, as a killed process leaves it,
//! as an error. So this uses the same `rustls` with this crate's limits. On the wire both
//! are the same.
//!
//! One thread at a time uses a connection, for both directions: calls and replies
//! alternate. The lock on the TLS state lets the reader and the writer share it and is
//! never contended. Another thread ends the connection by shutting down the TCP stream,
//! which takes no lock.
//!
//! A missing close alert is safe to ignore, because a Thrift message shows by itself
//! whether it is complete.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use rustls::Connection;

use crate::rpc::timed::{Timed, linger};
use crate::rpc::tls::errors::describe;
use crate::sys::{Mutex, TcpStream};

/// How long a rejected peer may take to read the alert.
const REJECT_TIMEOUT: Duration = Duration::from_millis(500);

/// TLS over a TCP stream, after the handshake.
pub(crate) struct TlsStream {
    tcp: Arc<TcpStream>,
    /// The keys, and bytes that are buffered in both directions.
    tls: Mutex<Connection>,
    /// How long one record may take to arrive.
    record_timeout: Duration,
}

impl TlsStream {
    /// Makes the handshake. Blocks for `timeout` plus the stream's own read timeout at most.
    ///
    /// # Errors
    /// A side does not trust the other or does not speak TLS; timeout.
    pub(crate) fn handshake(
        tcp: Arc<TcpStream>,
        mut tls: Connection,
        timeout: Duration,
        record_timeout: Duration,
    ) -> io::Result<Arc<TlsStream>> {
        if let Err(e) = tls.complete_io(&mut Timed::new(&tcp, timeout)) {
            if e.kind() == io::ErrorKind::InvalidData {
                // The peer was sent an alert.
                linger(&tcp, REJECT_TIMEOUT);
            }
            return Err(describe(e));
        }
        Ok(Arc::new(TlsStream {
            tcp,
            tls: Mutex::new(tls),
            record_timeout,
        }))
    }

    /// Reads what is available. Blocks for the TCP stream's read timeout.
    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut tls = self.tls.lock();
        let mut tcp = Timed::new(&self.tcp, self.record_timeout);
        loop {
            match tls.reader().read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => (),
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            tls.complete_io(&mut tcp).map_err(describe)?;
        }
    }

    /// Writes all of `bytes` within `timeout` in total.
    pub(crate) fn write_all(&self, mut bytes: &[u8], timeout: Duration) -> io::Result<()> {
        let mut tls = self.tls.lock();
        let mut tcp = Timed::new(&self.tcp, timeout);
        while !bytes.is_empty() || tls.wants_write() {
            // rustls takes as much as its buffer has room for.
            let taken = tls.writer().write(bytes)?;
            bytes = &bytes[taken..];
            tls.write_tls(&mut tcp)?;
        }
        Ok(())
    }
}
