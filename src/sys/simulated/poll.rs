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
    has_alarm: AtomicBool,
}

impl Poller {
    pub fn new() -> io::Result<Poller> {
        let Some(&kernel) = KERNEL.get() else {
            return system::Poller::new().map(Real);
        };
        Ok(Simulated(Box::new(Queue {
            kernel,
            is_woken: AtomicBool::new(false),
            has_alarm: AtomicBool::new(false),
        })))
    }

    pub fn add(&self, stream: &TcpStream, token: usize) -> io::Result<()> {
        match (self, stream) {
            (Real(poller), TcpStream::Real(stream)) => poller.add(stream, token)?,
            (Simulated(queue), TcpStream::Simulated(kernel, id)) => {
                kernel.report_events(*id, queue.address(), token);
            }
            _ => unreachable!("either everything in a process is simulated, or nothing is"),
        }
        Ok(())
    }

    pub fn wait(&self, timeout: Duration) -> Vec<Event> {
        let queue = match self {
            Real(poller) => return poller.wait(timeout),
            Simulated(queue) => queue,
        };
        queue.wait_until(timeout, Queue::is_ready);
        queue.is_woken.store(false, Relaxed);
        let events = queue.kernel.take_events(queue.address()).into_iter();
        events
            .map(|(token, has_ended)| Event { token, has_ended })
            .collect()
    }

    pub fn wake(&self) {
        match self {
            Real(poller) => poller.wake(),
            Simulated(queue) => queue.raise(&queue.is_woken),
        }
    }

    pub fn set_alarm(&self) -> io::Result<()> {
        match self {
            Real(poller) => poller.set_alarm()?,
            Simulated(queue) => queue.raise(&queue.has_alarm),
        }
        Ok(())
    }

    pub fn clear_alarm(&self) {
        match self {
            Real(poller) => poller.clear_alarm(),
            Simulated(queue) => queue.has_alarm.store(false, Relaxed),
        }
    }

    pub fn wait_for_alarm(&self, timeout: Duration) {
        let goes_off = |queue: &Queue| queue.has_alarm.load(Relaxed) && queue.is_ready();
        match self {
            Real(poller) => poller.wait_for_alarm(timeout),
            Simulated(queue) => queue.wait_until(timeout, goes_off),
        }
    }
}

impl Queue {
    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn is_ready(&self) -> bool {
        self.is_woken.load(Relaxed) || self.kernel.has_events(self.address())
    }

    fn raise(&self, flag: &AtomicBool) {
        flag.store(true, Relaxed);
        self.kernel.wake(self.address(), usize::MAX);
    }

    fn wait_until(&self, timeout: Duration, is_over: fn(&Queue) -> bool) {
        let deadline = self.kernel.uptime() + timeout;
        let left = || deadline.saturating_sub(self.kernel.uptime());
        while !is_over(self) && self.kernel.wait(self.address(), left()) {}
    }
}
