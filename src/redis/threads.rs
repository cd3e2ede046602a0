//! The two threads that take turns at running an event loop.
//!
//! Waking another thread for a job and being woken by it can take longer than the job itself. So if only one
//! connection is busy, the loop's thread *parks* the loop and does the job. It first sets the poller's alarm. If
//! anything else happens meanwhile, the alarm wakes the standby thread, which takes the loop over.

use std::io;
use std::sync::Arc;

use super::client::Service;
use super::event_loop::{EventLoop, Job, Message, SWEEP_INTERVAL};
use super::mailbox::Mailbox;
use crate::sys::{Mutex, thread};

struct Pair {
    mailbox: Arc<Mailbox<Message>>,
    /// The lock is held only to change the state and the alarm.
    state: Mutex<State>,
}

enum State {
    /// One thread runs the loop, and the other is the standby.
    Running,
    /// One thread does a job, and the other is the standby. The alarm is set.
    Parked(Box<EventLoop>),
    /// One thread does a job, and the other runs the loop.
    TakenOver,
    Stopped,
}

/// Starts an event loop, which runs until it gets [`Message::Stop`].
pub(super) fn start(service: &Arc<Service>) -> io::Result<Arc<Mailbox<Message>>> {
    let mailbox = Arc::new(Mailbox::new()?);
    let pair = Arc::new(Pair {
        mailbox: mailbox.clone(),
        state: Mutex::new(State::Running),
    });
    for event_loop in [Some(Box::new(EventLoop::new(service, &mailbox))), None] {
        let (pair, thread) = (
            pair.clone(),
            thread::Builder::new().name("redis loop".into()),
        );
        thread.spawn(move || pair.run(event_loop))?;
    }
    Ok(mailbox)
}

impl Pair {
    fn run(&self, mut held: Option<Box<EventLoop>>) {
        while let Some(mut event_loop) = held.or_else(|| self.stand_by())
            && let Some(job) = event_loop.run()
        {
            held = self.do_job(event_loop, job);
        }
        *self.state.lock() = State::Stopped;
    }

    /// Does the job on this thread if there is a standby. Returns the loop, unless the standby has taken it over.
    fn do_job(&self, mut event_loop: Box<EventLoop>, job: Job) -> Option<Box<EventLoop>> {
        let mut state = self.state.lock();
        let may_park = matches!(*state, State::Running) && self.mailbox.fall_asleep();
        if !may_park || self.mailbox.poller.set_alarm().is_err() {
            drop(state);
            event_loop.start(vec![job]);
            return Some(event_loop);
        }
        *state = State::Parked(event_loop);
        drop(state);

        let message = job.run();
        let Some(mut event_loop) = self.change(&mut self.state.lock(), State::Running) else {
            self.mailbox.post(message);
            return None;
        };
        event_loop.on_message(message);
        Some(event_loop)
    }

    /// Blocks until this thread has taken the loop over. Returns None if the loop has stopped.
    fn stand_by(&self) -> Option<Box<EventLoop>> {
        loop {
            // Deadlines do not set off the alarm.
            self.mailbox.poller.wait_for_alarm(SWEEP_INTERVAL);
            let mut state = self.state.lock();
            if matches!(*state, State::Parked(_) | State::Stopped) {
                return self.change(&mut state, State::TakenOver);
            }
        }
    }

    /// Changes the state, unless the loop has stopped. Returns the loop if it was parked.
    fn change(&self, state: &mut State, next: State) -> Option<Box<EventLoop>> {
        if !matches!(state, State::Stopped)
            && let State::Parked(event_loop) = std::mem::replace(state, next)
        {
            self.mailbox.poller.clear_alarm();
            return Some(event_loop);
        }
        None
    }
}
