//! A simulated version of the `Poller` in `sys::poll`.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::kernel::{KERNEL, Kernel};
use super::net::TcpStream;
use crate::sys::poll::{self as system, Event};
use Poller::{Real, Simulated};

pub enum Poller {
    Real(system::Poller),
    Simulated(Box<Queue>),
}

/// An event queue, which the kernel knows by its address.
pub struct Queue {
    kernel: &'static dyn Kernel,
    is_woken: AtomicBool,
}

impl Poller {
    pub fn new() -> io::Result<Poller> {
        let Some(&kernel) = KERNEL.get() else {
            return system::Poller::new().map(Real);
        };
        Ok(Simulated(Box::new(Queue {
            kernel,
            is_woken: AtomicBool::new(false),
        })))
    }

    pub fn add(&self, stream: &TcpStream, token: usize) -> io::Result<()> {
        match (self, stream) {
            (Real(poller), TcpStream::Real(stream)) => poller.add(stream, token)?,
            (Simulated(queue), TcpStream::Simulated(kernel, id)) => {
                kernel.report_events(*id, Some((queue.address(), token)));
            }
            _ => unreachable!("either everything in a process is simulated, or nothing is"),
        }
        Ok(())
    }

    pub fn remove(&self, stream: &TcpStream) -> io::Result<()> {
        match (self, stream) {
            (Real(poller), TcpStream::Real(stream)) => poller.remove(stream)?,
            (_, TcpStream::Simulated(kernel, id)) => kernel.report_events(*id, None),
            _ => unreachable!("either everything in a process is simulated, or nothing is"),
        }
        Ok(())
    }

    pub fn wait(&self, timeout: Duration) -> Vec<Event> {
        let queue = match self {
            Real(poller) => return poller.wait(timeout),
            Simulated(queue) => queue,
        };
        let mut events = queue.kernel.take_events(queue.address());
        if events.is_empty() && !queue.is_woken.load(Relaxed) {
            queue.kernel.wait(queue.address(), timeout);
            events = queue.kernel.take_events(queue.address());
        }
        queue.is_woken.store(false, Relaxed);
        let convert = |(token, has_ended)| Event { token, has_ended };
        events.into_iter().map(convert).collect()
    }

    pub fn wake(&self) {
        match self {
            Real(poller) => poller.wake(),
            Simulated(queue) => {
                queue.is_woken.store(true, Relaxed);
                queue.kernel.wake(queue.address(), 1);
            }
        }
    }
}

impl Queue {
    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}
