//! [`Responder`] sends the reply to a call from any thread.
//!
//! After a connection's thread has handed a call over, it goes back to waiting for the next call. When
//! a batch of such calls finishes, the thread that made the batch's call sends all replies itself, so
//! no connection thread has to be woken.
//!
//! This only works over plain TCP, because only one thread at a time may use the state of a TLS
//! connection. A peer that does not read cannot block the replying thread: whatever does not fit into
//! the kernel's buffer is sent by a separate thread.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::base::budget::Reservation;
use crate::rpc::method_times::CallTime;
use crate::rpc::server_state::Usage;
use crate::rpc::stream::Stream;
use crate::sys::{Condvar, Mutex, send_now, shares};

/// Tracks the call on a connection whose reply another thread will send. There is at most one such call
/// at a time. Dropping this value blocks until the reply has been sent.
pub(crate) struct DeferredReplies(Arc<Deferred>);

struct Deferred {
    stream: Stream,
    /// How long a reply may take.
    timeout: Duration,
    /// True while a call is waiting for its reply. The lock is held while a reply is sent, except while
    /// `send_rest` sends the remainder of a long reply.
    is_open: Mutex<bool>,
    replied: Condvar,
    usage: Arc<Usage>,
}

/// Sends the reply to one call. Dropping a responder without replying closes the connection.
pub struct Responder {
    /// None when the reply was sent.
    call: Option<Arc<Deferred>>,
    time: CallTime,
}

impl DeferredReplies {
    /// Creates the tracker for a connection. Sending a reply may take up to `timeout`.
    pub fn new(stream: Stream, timeout: Duration, usage: Arc<Usage>) -> DeferredReplies {
        DeferredReplies(Arc::new(Deferred {
            stream,
            timeout,
            is_open: Mutex::new(false),
            replied: Condvar::new(),
            usage,
        }))
    }

    /// Returns a responder for the current call, whose duration `time` records.
    pub fn defer(&self, time: CallTime) -> Responder {
        *self.0.is_open.lock() = true;
        self.0.usage.awaits_reply.store(true, Relaxed);
        Responder {
            call: Some(self.0.clone()),
            time,
        }
    }

    /// Returns true if a call is waiting for its reply.
    pub fn is_open(&self) -> bool {
        *self.0.is_open.lock()
    }

    /// Blocks until the last call has its reply, so that replies keep the order of the calls.
    pub fn wait(&self) {
        let mut is_open = self.0.is_open.lock();
        self.0.replied.wait_while(&mut is_open, |is_open| *is_open);
    }
}

impl Drop for DeferredReplies {
    fn drop(&mut self) {
        self.wait();
    }
}

impl Responder {
    /// Sends `message`, which must be a complete reply. Set `is_refusal` if the reply is an exception
    /// that the interface declares, so that the call is counted as failed. Never blocks.
    pub fn reply(self, message: &[u8], is_refusal: bool) {
        self.reply_within(None, message, is_refusal);
    }

    /// Works like [`reply`](Responder::reply), and keeps `memory` reserved until the message has been sent.
    pub(crate) fn reply_within(
        mut self,
        memory: Option<Reservation>,
        message: &[u8],
        is_refusal: bool,
    ) {
        self.time.stop(is_refusal);
        let Some(call) = self.call.take() else {
            return;
        };
        // Hold the lock while sending, because the next call may arrive before the system call returns.
        let mut is_open = call.is_open.lock();
        let sent = send_now(&call.stream.tcp, message);
        if let Ok(sent) = sent
            && sent < message.len()
        {
            drop(is_open);
            return call.send_rest(message[sent..].to_vec(), memory);
        }
        call.end(&mut is_open, sent.is_ok());
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            call.end(&mut call.is_open.lock(), false);
        }
    }
}

impl Deferred {
    /// Sends the rest of a reply as fast as the peer reads it.
    fn send_rest(self: Arc<Self>, rest: Vec<u8>, memory: Option<Reservation>) {
        let call = self.clone();
        let send = move || {
            let is_sent = call.stream.write_all(&rest, call.timeout).is_ok();
            drop((rest, memory));
            call.end(&mut call.is_open.lock(), is_sent);
        };
        if !shares().spawn_for_call("responder", send) {
            self.end(&mut self.is_open.lock(), false);
        }
    }

    /// Marks the call as finished. Closes the connection if the reply was not sent completely.
    fn end(&self, is_open: &mut bool, is_sent: bool) {
        if !is_sent {
            // It may be closed already.
            let _ = self.stream.tcp.shutdown(Shutdown::Both);
        }
        *is_open = false;
        self.usage.awaits_reply.store(false, Relaxed);
        self.replied.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    use super::*;
    use crate::rpc::method_times::MethodTimes;

    const LONG: Duration = Duration::from_mins(1);

    /// A connection and its peer.
    fn connect(timeout: Duration) -> (DeferredReplies, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        let (tcp, tls) = (Arc::new(crate::sys::TcpStream::Real(stream)), None);
        tcp.set_write_timeout(Some(timeout)).unwrap();
        (
            DeferredReplies::new(Stream::new(tcp, tls), timeout, Arc::default()),
            peer,
        )
    }

    fn defer(replies: &DeferredReplies) -> Responder {
        replies.defer(MethodTimes::default().recorder().defer())
    }

    #[test]
    fn the_connections_thread_waits_for_a_reply_of_another_one() {
        let (replies, mut peer) = connect(LONG);
        let responder = defer(&replies);
        assert!(replies.is_open());
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut reply = [0; 4];
                peer.read_exact(&mut reply).unwrap();
                assert_eq!(&reply, b"done");
            });
            scope.spawn(|| responder.reply(b"done", false));
            replies.wait();
            assert!(!replies.is_open());
        });
    }

    #[test]
    fn without_a_reply_the_connection_is_closed() {
        let (replies, mut peer) = connect(LONG);
        drop(defer(&replies));
        replies.wait();
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);
    }

    /// More than the buffers of both sides can have.
    const LARGE: usize = 64 * 1024 * 1024;

    #[test]
    fn a_large_reply_arrives_whole_and_before_the_next_one() {
        let (replies, mut peer) = connect(LONG);
        let reading = thread::spawn(move || {
            let mut reply = vec![0; LARGE + 1];
            peer.read_exact(&mut reply).unwrap();
            reply
        });
        defer(&replies).reply(&vec![7; LARGE], false);
        replies.wait();
        defer(&replies).reply(&[8], false);
        let reply = reading.join().unwrap();
        assert!(reply[..LARGE].iter().all(|byte| *byte == 7) && reply[LARGE] == 8);
    }

    #[test]
    fn a_peer_that_does_not_read_delays_nobody_and_is_closed() {
        let (replies, mut peer) = connect(Duration::from_secs(2));
        defer(&replies).reply(&vec![7; LARGE], false);
        assert!(replies.is_open(), "the call of the reply does not wait");
        replies.wait();
        let mut read = Vec::new();
        // It ends by a reset, or after what was sent.
        let _ = peer.read_to_end(&mut read);
        assert!(read.len() < LARGE);
    }
}
