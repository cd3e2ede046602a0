//! `Kernel`: the system calls that a simulator implements. The tests' simulator is in `tests/simulation`.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use crate::sys::Shares;

/// Identifies a simulated thread.
pub type ThreadId = usize;
/// Identifies a listener, or one end of a connection.
pub type SocketId = usize;

/// The simulated kernel, if this process has one. It must be set before the library is used.
pub static KERNEL: OnceLock<&'static dyn Kernel> = OnceLock::new();

/// A simulated operating system. It runs one thread at a time, and switches threads only when a method blocks.
pub trait Kernel: Sync {
    /// Returns the time since the caller's host booted.
    fn uptime(&self) -> Duration;
    /// Returns the wall-clock time of the caller's host.
    fn unix_time(&self) -> Duration;
    /// Returns random bits that are determined by the seed.
    fn random_bits(&self) -> u128;

    /// Returns the id of the caller's process.
    fn process_id(&self) -> u32;
    /// Installs a handler for termination signals. It runs on a thread of the caller's process.
    fn set_signal_handler(&self, handler: Box<dyn FnMut() + Send>);
    /// Terminates the caller's process and all its threads.
    fn exit_process(&self, status: i32) -> !;

    /// Returns how many threads the caller's process may have, if there is a limit.
    fn thread_limit(&self) -> Option<usize>;
    /// Returns the shares of the caller's process, which a real process keeps in a static variable.
    fn shares(&self) -> &'static Shares;
    /// Adds a thread to the caller's process.
    fn add_thread(&self) -> ThreadId;
    /// Blocks until `thread` may run. A new thread must call this first.
    fn enter(&self, thread: ThreadId);
    /// Marks the calling thread as exited. A thread must call this last.
    fn exit(&self);
    /// Blocks until a thread has exited.
    fn join(&self, thread: ThreadId);
    /// Blocks for the given time.
    fn sleep(&self, time: Duration);
    /// Gives the scheduler a chance to preempt the caller. `guarded` is the type name of a value that the
    /// caller is about to lock, or has just loaded without a lock.
    fn preempt(&self, guarded: &str);
    /// Blocks while another thread of the process holds a lock, but for no longer than `timeout`.
    fn wait_for_lock(&self, is_locked: &dyn Fn() -> bool, timeout: Duration);
    /// Blocks until `wake` is called for `address`, like a futex. Returns false on a timeout.
    fn wait(&self, address: usize, timeout: Duration) -> bool;
    /// Wakes up to `count` threads that wait at the address.
    fn wake(&self, address: usize, count: usize);

    /// Blocks until a file, or the entries of a directory, would survive a power cut.
    fn sync(&self, file: &File) -> io::Result<()>;
    /// Returns the free disk space on the caller's host.
    fn free_bytes(&self) -> u64;

    /// Returns the addresses of a host name.
    fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>>;
    /// Listens on `address`.
    fn listen(&self, address: SocketAddr) -> io::Result<SocketId>;
    /// Blocks until a connection arrives, and returns it.
    fn accept(&self, listener: SocketId) -> SocketId;
    /// Connects to `address`, blocking for no longer than `timeout`.
    fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<SocketId>;
    /// Returns the local address and the peer address of a socket.
    fn addresses(&self, socket: SocketId) -> (SocketAddr, SocketAddr);
    /// Limits how long a read blocks.
    fn set_read_timeout(&self, socket: SocketId, timeout: Duration);
    /// Blocks until bytes are available, and reads them. If `is_peek` is true, they also stay in the socket.
    fn read(&self, socket: SocketId, buffer: &mut [u8], is_peek: bool) -> io::Result<usize>;
    /// Limits how long a write blocks.
    fn set_write_timeout(&self, socket: SocketId, timeout: Duration);
    /// Sends some of the bytes. If the socket's buffer is full, it blocks when `may_block` is true, and
    /// otherwise sends nothing.
    fn write(&self, socket: SocketId, bytes: &[u8], may_block: bool) -> io::Result<usize>;
    /// Blocks until one of the sockets is readable. Returns whether each socket is readable.
    fn wait_readable(&self, sockets: &[SocketId], timeout: Duration) -> Vec<bool>;
    /// Sets the address of an event queue, and the token that is added to it whenever the socket changes. An event
    /// wakes the threads that wait at that address.
    fn report_events(&self, socket: SocketId, to: Option<(usize, usize)>);
    /// Empties an event queue. Returns each token, and whether its stream has ended.
    fn take_events(&self, queue: usize) -> Vec<(usize, bool)>;
    /// Shuts down one or both directions of a connection.
    fn shutdown(&self, socket: SocketId, how: Shutdown);
    /// Arranges for the connection to be reset when the socket is closed.
    fn reset_on_close(&self, socket: SocketId);
    /// Closes a socket.
    fn close(&self, socket: SocketId);
}
