//! `Closer`: lets any thread end a connection that another thread serves.
//!
//! A TLS connection should end with a close alert, which only the serving thread can send. If that thread is waiting
//! for input, the closer ends only the input, and the thread wakes up and closes the connection. A thread in the middle
//! of a call could take long to notice, so its connection is cut off instead.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use crate::sys::TcpStream;

pub(crate) struct Closer {
    pub tcp: Arc<TcpStream>,
    is_requested: AtomicBool,
    is_watched: AtomicBool,
}

impl Closer {
    pub fn new(tcp: Arc<TcpStream>) -> Closer {
        Closer {
            tcp,
            is_requested: AtomicBool::new(false),
            is_watched: AtomicBool::new(false),
        }
    }

    /// Ends the connection. Its peer gets no further reply. Never blocks.
    pub fn close(&self) {
        self.is_requested.store(true, SeqCst);
        let direction = if self.is_watched.load(SeqCst) {
            Shutdown::Read
        } else {
            Shutdown::Both
        };
        // The peer may have closed it already.
        let _ = self.tcp.shutdown(direction);
    }

    /// Ends the connection without waiting for a command in progress, and so without a close alert.
    pub fn cut_off(&self) {
        self.is_requested.store(true, SeqCst);
        let _ = self.tcp.shutdown(Shutdown::Both);
    }

    /// Sets whether the serving thread will check [`is_requested`](Closer::is_requested) when the input ends, and
    /// before it sends anything. The thread must check once more after it has stopped watching.
    pub fn set_watched(&self, is_watched: bool) {
        self.is_watched.store(is_watched, SeqCst);
    }

    pub fn is_requested(&self) -> bool {
        self.is_requested.load(SeqCst)
    }
}
