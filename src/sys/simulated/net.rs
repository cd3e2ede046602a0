//! Simulated versions of `TcpStream`, `TcpListener` and the functions in `sys::net`.

#![allow(missing_docs)] // As in `std::net` and `sys::net`.

use std::io::{self, IoSlice, Read, Write};
use std::net::{self, IpAddr, Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use super::kernel::{KERNEL, Kernel, SocketId};
use crate::sys::net as system;
use Socket::{Real, Simulated};

pub enum Socket<T> {
    Real(T),
    Simulated(&'static dyn Kernel, SocketId),
}

pub type TcpListener = Socket<net::TcpListener>;
pub type TcpStream = Socket<net::TcpStream>;

impl<T> Drop for Socket<T> {
    fn drop(&mut self) {
        if let Simulated(kernel, id) = self {
            kernel.close(*id);
        }
    }
}

impl AsRawFd for TcpStream {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Real(stream) => stream.as_raw_fd(),
            Simulated(..) => -1,
        }
    }
}

impl TcpListener {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Real(listener) => listener.local_addr(),
            Simulated(kernel, id) => Ok(kernel.addresses(*id).0),
        }
    }

    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Real(listener) => listener.accept().map(|(stream, peer)| (Real(stream), peer)),
            Simulated(kernel, id) => {
                let stream = kernel.accept(*id);
                Ok((Simulated(*kernel, stream), kernel.addresses(stream).1))
            }
        }
    }
}

impl TcpStream {
    pub fn connect_timeout(address: &SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
        connect(None, *address, timeout)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Real(stream) => stream.local_addr(),
            Simulated(kernel, id) => Ok(kernel.addresses(*id).0),
        }
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Real(stream) => stream.peer_addr(),
            Simulated(kernel, id) => Ok(kernel.addresses(*id).1),
        }
    }

    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        match self {
            Real(stream) => stream.set_nodelay(is_on),
            Simulated(..) => Ok(()),
        }
    }

    pub fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Real(stream) => stream.set_write_timeout(timeout)?,
            Simulated(kernel, id) => {
                kernel.set_write_timeout(*id, timeout.unwrap_or(Duration::MAX))
            }
        }
        Ok(())
    }

    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Real(stream) => stream.set_read_timeout(timeout)?,
            Simulated(kernel, id) => kernel.set_read_timeout(*id, timeout.unwrap_or(Duration::MAX)),
        }
        Ok(())
    }

    pub fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Real(stream) => stream.peek(buffer),
            Simulated(kernel, id) => kernel.read(*id, buffer, true),
        }
    }

    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match self {
            Real(stream) => stream.shutdown(how)?,
            Simulated(kernel, id) => kernel.shutdown(*id, how),
        }
        Ok(())
    }
}

impl Read for &TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Real(stream) => (&*stream).read(buffer),
            Simulated(kernel, id) => kernel.read(*id, buffer, false),
        }
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Real(stream) => (&*stream).write(bytes),
            Simulated(kernel, id) => kernel.write(*id, bytes, true),
        }
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Real(stream) => (&*stream).write_vectored(parts),
            Simulated(..) => self.write(
                &parts
                    .iter()
                    .flat_map(|part| part.to_vec())
                    .collect::<Vec<_>>(),
            ),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match KERNEL.get() {
        None => system::resolve(host, port),
        Some(kernel) => {
            let addresses = kernel.resolve(host)?.into_iter();
            Ok(addresses.map(|ip| SocketAddr::new(ip, port)).collect())
        }
    }
}

pub fn connect(
    source: Option<IpAddr>,
    address: SocketAddr,
    timeout: Duration,
) -> io::Result<TcpStream> {
    match KERNEL.get() {
        None => system::connect(source, address, timeout).map(Real),
        Some(kernel) => Ok(Simulated(*kernel, kernel.connect(address, timeout)?)),
    }
}

pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    match KERNEL.get() {
        None => system::listen(address).map(Real),
        Some(kernel) => Ok(Simulated(*kernel, kernel.listen(address)?)),
    }
}

pub fn send_now(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    match stream {
        Real(stream) => system::send_now(stream, bytes),
        Simulated(kernel, id) => kernel.write(*id, bytes, false),
    }
}

pub fn receive_now(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    match stream {
        Real(stream) => system::receive_now(stream, buffer),
        Simulated(kernel, id) if kernel.wait_readable(&[*id], Duration::ZERO)[0] => {
            kernel.read(*id, buffer, false)
        }
        Simulated(..) => Err(io::ErrorKind::WouldBlock.into()),
    }
}

pub fn reset_on_close(stream: &TcpStream) {
    match stream {
        Real(stream) => system::reset_on_close(stream),
        Simulated(kernel, id) => kernel.reset_on_close(*id),
    }
}

/// A simulated connection delivers what it has accepted, even after it has been closed.
pub fn has_bytes_in_flight(stream: &TcpStream) -> bool {
    matches!(stream, Real(stream) if system::has_bytes_in_flight(stream))
}

pub fn has_hung_up(stream: &TcpStream) -> bool {
    match stream {
        Real(stream) => system::has_hung_up(stream),
        Simulated(kernel, id) => {
            kernel.wait_readable(&[*id], Duration::ZERO)[0]
                && !matches!(stream.peek(&mut [0]), Ok(1..))
        }
    }
}

pub fn wait_readable<'a>(
    streams: impl Iterator<Item = &'a TcpStream>,
    timeout: Duration,
) -> io::Result<Vec<bool>> {
    let (mut real, mut simulated) = (Vec::new(), Vec::new());
    for stream in streams {
        match stream {
            Real(stream) => real.push(stream),
            Simulated(_, id) => simulated.push(*id),
        }
    }
    match KERNEL.get() {
        None => system::wait_readable(real.into_iter(), timeout),
        Some(kernel) => Ok(kernel.wait_readable(&simulated, timeout)),
    }
}

/// Turns on the probes of a real connection. A simulated connection has none.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    match stream {
        Real(stream) => system::keep_alive(stream),
        Simulated(..) => Ok(()),
    }
}
