//! Simulated threads. Each is a real thread that runs only when the simulated kernel schedules it.

#![allow(missing_docs)] // As in `std::thread`.

use std::io;
pub use std::thread::scope;
use std::thread::{self, Scope};
use std::time::Duration;

use super::kernel::{KERNEL, Kernel, ThreadId};

pub fn sleep(time: Duration) {
    match KERNEL.get() {
        Some(kernel) => kernel.sleep(time),
        None => thread::sleep(time),
    }
}

pub struct Builder(thread::Builder);
pub struct JoinHandle<T>(thread::JoinHandle<T>, Option<Simulated>);
/// The handle of a scoped thread. It must be joined before its scope ends.
pub struct ScopedJoinHandle<'a, T>(thread::ScopedJoinHandle<'a, T>, Option<Simulated>);

type Simulated = (&'static dyn Kernel, ThreadId);

impl Builder {
    #[allow(clippy::new_without_default)]
    pub fn new() -> Builder {
        Builder(thread::Builder::new())
    }

    pub fn name(self, name: String) -> Builder {
        Builder(self.0.name(name))
    }

    pub fn stack_size(self, size: usize) -> Builder {
        Builder(self.0.stack_size(size))
    }

    pub fn spawn<T: Send + 'static>(
        self,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let simulated = KERNEL.get().map(|kernel| (*kernel, kernel.add_thread()));
        let thread = self.0.spawn(move || run(simulated, body))?;
        Ok(JoinHandle(thread, simulated))
    }

    pub fn spawn_scoped<'a, T: Send + 'a>(
        self,
        scope: &'a Scope<'a, '_>,
        body: impl FnOnce() -> T + Send + 'a,
    ) -> io::Result<ScopedJoinHandle<'a, T>> {
        let simulated = KERNEL.get().map(|kernel| (*kernel, kernel.add_thread()));
        let thread = self.0.spawn_scoped(scope, move || run(simulated, body))?;
        Ok(ScopedJoinHandle(thread, simulated))
    }
}

/// Runs a thread's body. A panic ends the whole simulation, so a panicking thread need not report its exit.
fn run<T>(simulated: Option<Simulated>, body: impl FnOnce() -> T) -> T {
    simulated.inspect(|(kernel, thread)| kernel.enter(*thread));
    let result = body();
    simulated.inspect(|(kernel, _)| kernel.exit());
    result
}

impl<T> JoinHandle<T> {
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    pub fn join(self) -> thread::Result<T> {
        self.1.inspect(|(kernel, thread)| kernel.join(*thread));
        self.0.join()
    }
}

impl<T> ScopedJoinHandle<'_, T> {
    pub fn join(self) -> thread::Result<T> {
        self.1.inspect(|(kernel, thread)| kernel.join(*thread));
        self.0.join()
    }
}
