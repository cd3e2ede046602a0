//! Socket operations that the standard library does not provide.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::linger;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, Backlog, MsgFlags, sockopt};
use socket2::{Domain, Socket, Type};

/// Returns the addresses of a host. Blocks during the name lookup.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok((host, port).to_socket_addrs()?.collect())
}

/// Connects to `address`, from the address `source` if one is given.
pub fn connect(
    source: Option<IpAddr>,
    address: SocketAddr,
    timeout: Duration,
) -> io::Result<TcpStream> {
    let Some(source) = source else {
        return TcpStream::connect_timeout(&address, timeout);
    };
    let stream = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // Otherwise each connection would need a port that no other has, whatever its destination.
    #[cfg(target_os = "linux")]
    socket::setsockopt(&stream, sockopt::IpBindAddressNoPort, &true)?;
    // If the host has lost the address, the kernel chooses another.
    let _ = stream.bind(&SocketAddr::new(source, 0).into());
    stream.connect_timeout(&address.into(), timeout)?;
    Ok(stream.into())
}

/// Listens on `address`.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    // The standard library's backlog holds only 128 connections. When it is full, the connecting host retries
    // after one second, which is longer than the gossip timeout.
    socket::listen(&listener, Backlog::MAXCONN)?;
    Ok(listener)
}

/// Sends as many bytes as the kernel accepts without blocking, and returns their number.
pub fn send_now(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    let flags = MsgFlags::MSG_DONTWAIT;
    // On Apple's systems, the standard library suppresses SIGPIPE with a socket option instead.
    #[cfg(not(target_vendor = "apple"))]
    let flags = flags | MsgFlags::MSG_NOSIGNAL;
    match socket::send(stream.as_raw_fd(), bytes, flags) {
        Err(Errno::EAGAIN) => Ok(0),
        sent => Ok(sent?),
    }
}

/// Reads the bytes that have arrived. Fails with `WouldBlock` if there are none.
pub fn receive_now(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    Ok(socket::recv(
        stream.as_raw_fd(),
        buffer,
        MsgFlags::MSG_DONTWAIT,
    )?)
}

/// Makes the kernel probe an idle connection, and break it if the peer is gone. On Linux that takes 90 seconds.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        socket::setsockopt(stream, sockopt::TcpKeepIdle, &60)?;
        socket::setsockopt(stream, sockopt::TcpKeepInterval, &10)?;
        socket::setsockopt(stream, sockopt::TcpKeepCount, &3)?;
    }
    Ok(socket::setsockopt(stream, sockopt::KeepAlive, &true)?)
}

/// Makes the kernel reset the connection and discard unsent data when the stream is closed.
pub fn reset_on_close(stream: &TcpStream) {
    let reset = linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // Errors are ignored, because the connection may already be closed.
    let _ = socket::setsockopt(stream, sockopt::Linger, &reset);
}

/// Returns true if the peer has closed the connection, even if some of its bytes have not been read. Never blocks.
pub fn has_hung_up(stream: &TcpStream) -> bool {
    // Other systems report the end of the input as a hang-up, which is reported without being asked for.
    #[cfg(target_os = "linux")]
    let wanted = PollFlags::from_bits_retain(nix::libc::POLLRDHUP);
    #[cfg(not(target_os = "linux"))]
    let wanted = PollFlags::POLLHUP;
    poll(
        &mut [PollFd::new(stream.as_fd(), wanted)],
        PollTimeout::ZERO,
    ) == Ok(1)
}

/// Returns true if the peer has yet to acknowledge some bytes, and can still do so. Only Linux tells.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)] // No library offers this request to safe code.
pub fn has_bytes_in_flight(stream: &TcpStream) -> bool {
    let mut bytes: nix::libc::c_int = 0;
    // SAFETY: The descriptor is open, and this request writes one `c_int`.
    unsafe { nix::libc::ioctl(stream.as_raw_fd(), nix::libc::TIOCOUTQ, &raw mut bytes) };
    bytes > 0 && stream.peer_addr().is_ok()
}

#[cfg(not(target_os = "linux"))]
pub fn has_bytes_in_flight(_: &TcpStream) -> bool {
    false
}

/// Blocks until one of the streams is readable or `timeout` has passed. Returns whether each stream is readable.
///
/// # Errors
/// Fails with `Interrupted` if a signal arrives. It also fails if the kernel is out of memory.
pub fn wait_readable<'a>(
    streams: impl Iterator<Item = &'a TcpStream>,
    timeout: Duration,
) -> io::Result<Vec<bool>> {
    let polled = streams.map(|stream| PollFd::new(stream.as_fd(), PollFlags::POLLIN));
    let mut polled: Vec<PollFd<'_>> = polled.collect();
    // Rounded up to a whole millisecond.
    let timeout = PollTimeout::try_from(timeout.as_nanos().div_ceil(1_000_000));
    poll(&mut polled, timeout.unwrap_or(PollTimeout::MAX))?;
    Ok(polled.iter().map(|one| one.any() == Some(true)).collect())
}
