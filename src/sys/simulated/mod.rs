//! Threads, locks and sockets that call a simulated [`Kernel`](kernel::Kernel) if this process has one, and the
//! operating system otherwise. They implement only the methods of the real types that the library uses.

pub mod kernel;
pub(crate) mod locks;
pub(crate) mod mpsc;
pub mod net;
pub(crate) mod poll;
pub mod process;
pub mod thread;
