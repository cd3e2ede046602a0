//! The interface to the operating system: clocks, randomness, memory, threads, locks, sockets and file syncs.
//!
//! In a release build, these are the types from the standard library, parking_lot and arc-swap. With the
//! `testing` feature, they are wrappers (in `simulated`) that call the simulator if the process has one. A
//! thread that blocked in any other way would stall the simulation, so `.ci/clippy.toml` forbids the originals.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod background_drop;
mod block;
mod buffer;
mod clock;
mod files;
mod host;
mod limits;
mod net;
mod poll;
mod random;
mod recycled;
mod shares;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod simulated;
mod usage;
mod wait;

pub(crate) use background_drop::drop_in_background;
pub(crate) use block::Block;
pub(crate) use buffer::Buffer;
pub(crate) use clock::processor_time;
pub use clock::{Instant, unix_time};
pub(crate) use files::{free_bytes, is_out_of_space, sync_all, sync_data, sync_directory};
pub(crate) use host::{host_name, is_own_address, own_addresses, processors, user_of_port};
pub(crate) use limits::{ThreadLimit, memory_limit, raise_thread_limit};
pub(crate) use parking_lot::{ArcMutexGuard, MutexGuard, RawMutex};
pub(crate) use poll::Event;
pub(crate) use random::random_bits;
pub(crate) use recycled::Recycled;
#[cfg(feature = "testing")]
pub use shares::Shares;
pub(crate) use shares::{Share, ThreadPermit, shares};
pub(crate) use usage::{anonymous_memory, machine_memory, resident_memory, system_and_user_time};
pub(crate) use wait::wait_while;

#[cfg(feature = "testing")]
pub(crate) use simulated::{
    locks::{ArcSwap, Condvar, Mutex},
    mpsc,
    net::{
        TcpListener, TcpStream, connect, has_bytes_in_flight, has_hung_up, keep_alive, listen,
        receive_now, reset_on_close, resolve, send_now, wait_readable,
    },
    poll::Poller,
    process, thread,
};
#[cfg(not(feature = "testing"))]
pub(crate) use {
    arc_swap::ArcSwap,
    net::{
        connect, has_bytes_in_flight, has_hung_up, keep_alive, listen, receive_now, reset_on_close,
        resolve, send_now, wait_readable,
    },
    parking_lot::{Condvar, Mutex},
    poll::Poller,
    std::net::{TcpListener, TcpStream},
    std::{process, sync::mpsc, thread},
};
