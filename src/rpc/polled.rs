//! `PolledStream`: the server's end of a plain or TLS connection, whose reads and writes need not block.
//!
//! A `Poller` reports each change of a socket only once. The stream therefore remembers whether a read or a write
//! may succeed, and makes no system call otherwise.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConnection;

use crate::auth::Certificate;
use crate::rpc::server_state::Connection;
use crate::rpc::tls::errors::describe;
use crate::rpc::tls::identity::{ClientCertificates, Identity};
use crate::sys::{Event, TcpStream, keep_alive, receive_now, send_now};

/// Both directions of a connection. An operation that would have to wait returns None.
pub(crate) struct PolledStream {
    socket: Socket,
    tls: Option<Box<ServerConnection>>,
}

struct Socket {
    tcp: Arc<TcpStream>,
    is_readable: bool,
    is_writable: bool,
    has_ended: bool,
    next_read_blocks: bool,
}

impl PolledStream {
    /// Prepares the stream of a new connection. May read the TLS files.
    pub fn new(
        connection: &Connection,
        read_timeout: Duration,
        clients: ClientCertificates,
    ) -> io::Result<PolledStream> {
        connection.tcp.set_nodelay(true)?;
        connection.tcp.set_read_timeout(Some(read_timeout))?;
        keep_alive(&connection.tcp)?;
        let mut tls = None;
        if let Some(identity) = &connection.server.identity {
            tls = Some(Box::new(identity.server_side(clients)?));
        }
        let socket = Socket {
            tcp: connection.tcp.clone(),
            is_readable: true,
            is_writable: true,
            has_ended: false,
            next_read_blocks: false,
        };
        Ok(PolledStream { socket, tls })
    }

    /// Describes the client's certificate, if it has presented one. The handshake must be over.
    pub fn certificate(&self, identity: &Identity) -> Option<Certificate> {
        identity.certificate_of(self.tls.as_ref()?)
    }

    pub fn on_event(&mut self, event: Event) {
        self.socket.is_readable = true;
        self.socket.is_writable = true;
        self.socket.has_ended |= event.has_ended;
    }

    /// Makes the next read look at the socket without waiting, even if no event has been reported.
    pub fn look_again(&mut self) {
        (self.socket.is_readable, self.socket.next_read_blocks) = (true, false);
    }

    /// Sets whether the next read of the socket waits for bytes, for up to the socket's read timeout. A thread with
    /// only this stream then needs no poller.
    pub fn let_next_read_block(&mut self, blocks: bool) {
        self.socket.next_read_blocks = blocks;
        self.socket.is_readable |= blocks;
    }

    /// Returns false if there is nothing to read before the next event.
    pub fn is_readable(&self) -> bool {
        // rustls wants no further bytes while it holds some that it has decrypted.
        let has_decrypted = |tls: &ServerConnection| !tls.is_handshaking() && !tls.wants_read();
        self.socket.is_readable || self.tls.as_deref().is_some_and(has_decrypted)
    }

    /// Returns false if the peer has yet to make room for the bytes of the last write.
    pub fn is_writable(&self) -> bool {
        self.socket.is_writable
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Receives bytes for [`decrypt`](PolledStream::decrypt), and returns their number.
    pub fn receive_encrypted(&mut self) -> io::Result<Option<usize>> {
        match &mut self.tls {
            Some(tls) => unless_blocked(tls.read_tls(&mut self.socket)),
            None => Ok(None),
        }
    }

    /// Processes the TLS records that have been received. During the handshake, this computes signatures.
    pub fn decrypt(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            let invalid = |e| describe(io::Error::new(ErrorKind::InvalidData, e));
            tls.process_new_packets().map_err(invalid)?;
        }
        Ok(())
    }

    /// Reads what has arrived. Returns 0 at the end of the stream.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let (mut filled, mut received) = (0, 0);
        while let Some(tls) = &mut self.tls {
            match unless_blocked(tls.reader().read(&mut buffer[filled..])) {
                Ok(Some(count @ 1..)) => filled += count,
                // The buffer is full, or the stream has ended with or without a close alert.
                Ok(Some(0)) | Err(_) => return Ok(Some(filled)),
                // Records need not contain any data, so their size is limited too.
                Ok(None) if self.socket.is_readable && received < buffer.len() => {
                    received += self.receive_encrypted()?.unwrap_or(0);
                    self.decrypt()?;
                }
                Ok(None) => return Ok((filled > 0).then_some(filled)),
            }
        }
        unless_blocked(self.socket.read(buffer))
    }

    /// Writes some of `bytes`. With TLS, they are only sent by the next write or [`flush`](PolledStream::flush).
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        self.flush()?;
        match &mut self.tls {
            Some(tls) if tls.wants_write() => Ok(None),
            Some(tls) => tls.writer().write(bytes).map(Some),
            None => unless_blocked(self.socket.write(bytes)),
        }
    }

    /// Sends what has been encrypted. If the stream is still writable afterwards, nothing is left.
    pub fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = &mut self.tls
            && tls.wants_write()
            && self.socket.is_writable
        {
            unless_blocked(tls.write_tls(&mut self.socket))?;
        }
        Ok(())
    }

    /// Closes the sending side. Later reads return the peer's bytes without decrypting them.
    pub fn end(&mut self) {
        self.end_tls();
        // The peer may have closed the connection already.
        let _ = self.socket.tcp.shutdown(Shutdown::Write);
    }

    /// Sends the close alert, or the alert for an error, if the socket has room for it.
    fn end_tls(&mut self) {
        if let Some(tls) = &mut self.tls
            && !tls.is_handshaking()
        {
            tls.send_close_notify();
        }
        let _ = self.flush();
        self.tls = None;
    }
}

impl Drop for PolledStream {
    fn drop(&mut self) {
        self.end_tls();
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.is_readable {
            return Err(ErrorKind::WouldBlock.into());
        }
        let read = if std::mem::take(&mut self.next_read_blocks) {
            (&*self.tcp).read(buffer)
        } else {
            receive_now(&self.tcp, buffer)
        };
        let count = unless_blocked(read)?;
        // A short read has emptied the socket. But the stream's end may have come in one event with its last bytes.
        self.is_readable = count.is_some_and(|count| count == buffer.len() || self.has_ended);
        count.ok_or(ErrorKind::WouldBlock.into())
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_writable
            && let sent @ 1.. = send_now(&self.tcp, bytes)?
        {
            return Ok(sent);
        }
        self.is_writable = false;
        Err(ErrorKind::WouldBlock.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
        result => result.map(Some),
    }
}
