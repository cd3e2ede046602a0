//! What is done with sockets beyond the methods of the standard library.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::linger;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, Backlog, MsgFlags, sockopt};

/// The addresses of a host. Blocks while a name is looked up.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok((host, port).to_socket_addrs()?.collect())
}

/// Listens at an address.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    // The standard library queues 128 connections. A host retries beyond that after a
    // second, which is longer than gossip waits.
    socket::listen(&listener, Backlog::MAXCONN)?;
    Ok(listener)
}

/// Sends as many bytes as the kernel takes without blocking. Returns how many.
pub fn send_now(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    match socket::send(stream.as_raw_fd(), bytes, flags) {
        Err(Errno::EAGAIN) => Ok(0),
        sent => Ok(sent?),
    }
}

/// When the stream is closed, the kernel resets it and drops what it has not sent.
pub fn reset_on_close(stream: &TcpStream) {
    let reset = linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // It may be closed already.
    let _ = socket::setsockopt(stream, sockopt::Linger, &reset);
}

/// Blocks until a stream can be read, for `timeout` at most. Returns for each whether it can.
///
/// # Errors
/// `Interrupted` by a signal; the kernel has no memory.
pub fn wait_readable<'a>(
    streams: impl Iterator<Item = &'a TcpStream>,
    timeout: Duration,
) -> io::Result<Vec<bool>> {
    let polled = streams.map(|stream| PollFd::new(stream.as_fd(), PollFlags::POLLIN));
    let mut polled: Vec<PollFd<'_>> = polled.collect();
    // Rounded up to a whole millisecond.
    let timeout = PollTimeout::try_from(timeout.as_millis() + 1);
    poll(&mut polled, timeout.unwrap_or(PollTimeout::MAX))?;
    Ok(polled.iter().map(|one| one.any() == Some(true)).collect())
}
