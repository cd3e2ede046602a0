//! A simulated version of the channel in `std::sync::mpsc`.

use std::sync::Arc;
pub use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::{self, SendError, TryRecvError};
use std::time::Duration;

use super::kernel::KERNEL;

/// The sending end. The receiver waits on the address of the `Arc` that both ends share.
pub struct Sender<T>(mpsc::Sender<T>, Arc<()>);
pub struct Receiver<T>(mpsc::Receiver<T>, Arc<()>);

pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let ((sender, receiver), shared) = (mpsc::channel(), Arc::new(()));
    (Sender(sender, shared.clone()), Receiver(receiver, shared))
}

impl<T> Sender<T> {
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.wake_receiver();
        self.0.send(item)
    }

    /// Wakes the receiver, which runs when the calling thread next blocks.
    fn wake_receiver(&self) {
        if let Some(kernel) = KERNEL.get() {
            kernel.wake(Arc::as_ptr(&self.1).addr(), 1);
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        Sender(self.0.clone(), self.1.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.wake_receiver();
    }
}

impl<T> Receiver<T> {
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.0.try_recv()
    }

    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        let Some(kernel) = KERNEL.get() else {
            return self.0.recv_timeout(timeout);
        };
        let deadline = kernel.uptime().saturating_add(timeout);
        let left = || deadline.saturating_sub(kernel.uptime());
        loop {
            match self.0.try_recv() {
                Err(TryRecvError::Empty) if kernel.wait(Arc::as_ptr(&self.1).addr(), left()) => (),
                Err(TryRecvError::Empty) => return Err(RecvTimeoutError::Timeout),
                received => return received.or(Err(RecvTimeoutError::Disconnected)),
            }
        }
    }
}

impl<T> Iterator for Receiver<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.recv_timeout(Duration::MAX).ok()
    }
}
