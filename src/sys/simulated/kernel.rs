//! `Kernel`: the system calls that a simulator answers. The one of the tests is in `tests/simulation`.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

/// Names a thread.
pub type ThreadId = usize;
/// Names a listener, or one end of a connection.
pub type SocketId = usize;

/// The kernel of this process, if it is simulated. Set before the library is used.
pub static KERNEL: OnceLock<&'static dyn Kernel> = OnceLock::new();

/// Runs one thread at a time. Another one runs only while a method blocks.
pub trait Kernel: Sync {
    /// The time since the caller's host started.
    fn uptime(&self) -> Duration;
    /// The wall clock of the caller's host.
    fn unix_time(&self) -> Duration;
    /// Bits that follow from the seed.
    fn random_bits(&self) -> u128;

    /// The id of the caller's process.
    fn process_id(&self) -> u32;
    /// From now on a request to end the caller's process calls this, on a thread of that process.
    fn set_signal_handler(&self, handler: Box<dyn FnMut() + Send>);
    /// Ends the caller's process with all its threads.
    fn exit_process(&self, status: i32) -> !;

    /// Adds a thread to the caller's process.
    fn add_thread(&self) -> ThreadId;
    /// The first call of that thread. Blocks until it may run.
    fn enter(&self, thread: ThreadId);
    /// The last call of a thread.
    fn exit(&self);
    /// Blocks until a thread has exited.
    fn join(&self, thread: ThreadId);
    /// Blocks for that time.
    fn sleep(&self, time: Duration);
    /// May block, as a thread may at any moment. The caller is about to lock a value of that type,
    /// or has loaded one without a lock.
    fn preempt(&self, guarded: &str);
    /// Blocks while another thread of the process holds a lock, for `timeout` at most.
    fn wait_for_lock(&self, is_locked: &dyn Fn() -> bool, timeout: Duration);
    /// Blocks until the address is woken, as a futex does. False after `timeout`.
    fn wait(&self, address: usize, timeout: Duration) -> bool;
    /// Wakes up to `count` threads that wait at the address.
    fn wake(&self, address: usize, count: usize);

    /// Blocks until a file, or the names in a directory, would outlast a power cut.
    fn sync(&self, file: &File) -> io::Result<()>;
    /// The room on the disk of the caller's host.
    fn free_bytes(&self) -> u64;

    /// The address of a host.
    fn resolve(&self, host: &str) -> io::Result<IpAddr>;
    /// Listens at an address.
    fn listen(&self, address: SocketAddr) -> io::Result<SocketId>;
    /// Blocks until there is a connection.
    fn accept(&self, listener: SocketId) -> SocketId;
    /// Blocks until it is connected.
    fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<SocketId>;
    /// The address of a socket, and that of its peer.
    fn addresses(&self, socket: SocketId) -> (SocketAddr, SocketAddr);
    /// Limits how long a read blocks.
    fn set_read_timeout(&self, socket: SocketId, timeout: Duration);
    /// Blocks until there are bytes. They stay in the socket if it `is_peek`.
    fn read(&self, socket: SocketId, buffer: &mut [u8], is_peek: bool) -> io::Result<usize>;
    /// Limits how long a write blocks.
    fn set_write_timeout(&self, socket: SocketId, timeout: Duration);
    /// Sends some of the bytes. While the socket's buffer is full, it blocks if it `may_block`, or sends none.
    fn write(&self, socket: SocketId, bytes: &[u8], may_block: bool) -> io::Result<usize>;
    /// Blocks until a socket can be read. Returns for each whether it can.
    fn wait_readable(&self, sockets: &[SocketId], timeout: Duration) -> Vec<bool>;
    /// Ends one direction, or both.
    fn shutdown(&self, socket: SocketId, how: Shutdown);
    /// Closing the socket will reset its connection.
    fn reset_on_close(&self, socket: SocketId);
    /// Closes a socket.
    fn close(&self, socket: SocketId);
}
