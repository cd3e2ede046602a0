//! Tunnels let a node reach a member through another member's server while the direct link is cut.
//!
//! The node connects to the helper and calls `tunnel`. The helper's handler connects to the target and
//! hands the new connection to the server's connection thread. That thread sends the reply, and then
//! copies bytes in both directions until one side closes.
//!
//! A tunnel can only lead to a member. Without TLS, it must also start at the host of a member, and it never leads
//! to the helper's own host, where the tunneled calls would count as local calls.

use std::cell::Cell;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use crate::rpc::stream::Stream;
use crate::sys::wait_readable;

/// The maximum number of tunnels through one server. Each tunnel is a pooled connection of a member
/// whose link is cut, so a cluster of dozens of nodes needs only a few.
const MAX_TUNNELS: usize = 256;

/// The number of bytes that are copied at a time. It is more than TLS decrypts at once.
const BUFFER_SIZE: usize = 64 * 1024;

thread_local! {
    /// The target of a tunnel that the handler on this thread has opened.
    static TARGET: Cell<Option<Stream>> = const { Cell::new(None) };
}

/// Turns the connection that the current thread is serving into a tunnel to `target`, once the reply
/// has been sent. A handler calls this.
pub(crate) fn hand_over(target: Stream) {
    TARGET.set(Some(target));
}

/// The target that a handler on this thread has handed over, if there is one.
pub(super) fn take_target() -> Option<Stream> {
    TARGET.take()
}

/// Counts the tunnels of one server. Each open tunnel holds a clone of the `Arc`.
#[derive(Default)]
pub(crate) struct Tunnels(Arc<()>);

impl Tunnels {
    /// Copies bytes between `one` and `other`, and blocks until either side closes or both are idle for
    /// `idle_timeout`. `read` holds the bytes that have already been read from `one`.
    ///
    /// # Errors
    /// Fails if too many tunnels are open or a connection fails.
    pub fn run(
        &self,
        (mut one, mut other): (Stream, Stream),
        read: &[u8],
        (idle_timeout, write_timeout): (Duration, Duration),
    ) -> io::Result<()> {
        let _counted = self.0.clone();
        if Arc::strong_count(&self.0) > MAX_TUNNELS + 1 {
            return Err(io::Error::other(format!(
                "the limit of {MAX_TUNNELS} open tunnels was reached"
            )));
        }
        other.write_all(read, write_timeout)?;
        let mut buffer = vec![0; BUFFER_SIZE];
        loop {
            let is_readable = wait_readable([&*one.tcp, &*other.tcp].into_iter(), idle_timeout)?;
            let (from_one, from_other) = (is_readable[0], is_readable[1]);
            if !from_one && !from_other {
                return Ok(());
            }
            let is_open = (!from_one || copy(&mut one, &other, &mut buffer, write_timeout)?)
                && (!from_other || copy(&mut other, &one, &mut buffer, write_timeout)?);
            if !is_open {
                return Ok(());
            }
        }
    }
}

/// Copies the bytes that are available. Returns false if `from` has been closed.
fn copy(from: &mut Stream, to: &Stream, buffer: &mut [u8], timeout: Duration) -> io::Result<bool> {
    let read = from.read(buffer)?;
    to.write_all(&buffer[..read], timeout)?;
    Ok(read > 0)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::thread;

    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    /// Both ends of a connection.
    fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let one = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        one.set_read_timeout(Some(SOON)).unwrap();
        (one, listener.accept().unwrap().0)
    }

    fn plain(stream: TcpStream) -> Stream {
        Stream::new(Arc::new(crate::sys::TcpStream::Real(stream)), None)
    }

    /// Sends bytes into one end, and expects them at the other.
    fn pass(mut from: &TcpStream, mut to: &TcpStream, bytes: &[u8]) {
        from.write_all(bytes).unwrap();
        let mut read = vec![0; bytes.len()];
        to.read_exact(&mut read).unwrap();
        assert_eq!(read, bytes);
    }

    #[test]
    fn a_tunnel_copies_both_ways_until_one_side_closes() {
        let ((caller, one), (target, other)) = (connection(), connection());
        let tunnels = Tunnels::default();
        thread::scope(|scope| {
            let streams = (plain(one), plain(other));
            let running = scope.spawn(|| tunnels.run(streams, b"early", (SOON, SOON)));
            let mut early = [0; 5];
            (&target).read_exact(&mut early).unwrap();
            assert_eq!(&early, b"early");
            pass(&caller, &target, &[1; 1000]);
            pass(&target, &caller, &[2; 1000]);
            pass(&caller, &target, b"more");
            drop(caller);
            running.join().unwrap().unwrap();
        });
        assert_eq!(
            (&target).read(&mut [0]).unwrap(),
            0,
            "the other side is closed too"
        );
        assert_eq!(
            Arc::strong_count(&tunnels.0),
            1,
            "it is not counted any more"
        );
    }

    #[test]
    fn an_idle_tunnel_ends_and_there_are_not_too_many() {
        let ((_caller, one), (_target, other)) = (connection(), connection());
        let tunnels = Tunnels::default();
        let streams = || {
            (
                plain(one.try_clone().unwrap()),
                plain(other.try_clone().unwrap()),
            )
        };
        let timeouts = (Duration::from_millis(10), SOON);
        tunnels.run(streams(), &[], timeouts).unwrap();
        let mut others = vec![tunnels.0.clone(); MAX_TUNNELS];
        assert!(tunnels.run(streams(), &[], timeouts).is_err());
        others.pop();
        tunnels.run(streams(), &[], timeouts).unwrap();
    }
}
