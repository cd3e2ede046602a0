//! `Link`: the socket between a process of `storelock` and its child, and the messages on it.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use fork::{ChildEvent, Fork};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

/// How a process has ended.
#[derive(Clone, Copy, PartialEq)]
pub enum Exit {
    Status(u8),
    /// The signal is a number, because it may be a real-time signal.
    Killed(u8),
}

impl Exit {
    pub fn of(event: ChildEvent) -> Option<Exit> {
        match event {
            ChildEvent::Exited { code, .. } => Some(Exit::Status(code)),
            ChildEvent::Signalled { signal, .. } => Some(Exit::Killed(signal.get() as u8)),
            ChildEvent::Stopped { .. } | ChildEvent::Continued { .. } => None,
        }
    }

    /// Returns the status that a shell would show.
    pub fn status(self) -> u8 {
        match self {
            Exit::Status(status) => status,
            Exit::Killed(signal) => 128 + signal,
        }
    }
}

#[derive(Clone, Copy)]
pub enum Message {
    /// To the launcher: start the command with this fencing token.
    Start(i64),
    /// From the launcher: the command runs in this process.
    Started(Pid),
    /// From the front or the launcher: it has received this signal.
    Signalled(Signal),
    /// From the launcher: the command has ended. To the front: the job is over, and this is how to end.
    Ended(Exit),
}

pub struct Link {
    /// The process at the other end.
    pub process: Pid,
    socket: UnixStream,
}

pub enum Forked {
    Parent(Link),
    Child(Link),
}

/// Forks this process, which must have only one thread. It adopts the orphans among its descendants from now on.
pub fn fork() -> io::Result<Forked> {
    super::processes::adopt_orphans();
    let (parent, (to_child, to_parent)) = (Pid::this(), UnixStream::pair()?);
    Ok(match fork::fork()? {
        Fork::Parent(child) => Forked::Parent(Link {
            process: Pid::from_raw(child),
            socket: to_child,
        }),
        Fork::Child => Forked::Child(Link {
            process: parent,
            socket: to_parent,
        }),
    })
}

impl Link {
    /// Sends a message, unless the other process is gone.
    pub fn send(&self, message: Message) {
        let (kind, number): (u8, i64) = match message {
            Message::Start(token) => (0, token),
            Message::Started(command) => (1, command.as_raw().into()),
            Message::Signalled(signal) => (2, signal as i64),
            Message::Ended(Exit::Status(status)) => (3, status.into()),
            Message::Ended(Exit::Killed(signal)) => (4, signal.into()),
        };
        let _ = (&self.socket).write_all(&[&[kind][..], &number.to_le_bytes()].concat());
    }

    /// Waits for the next message. Returns `None` if the other process is gone.
    pub fn receive(&self) -> Option<Message> {
        let mut bytes = [0; 9];
        (&self.socket).read_exact(&mut bytes).ok()?;
        let [kind, number @ ..] = bytes;
        let number = i64::from_le_bytes(number);
        Some(match kind {
            0 => Message::Start(number),
            1 => Message::Started(Pid::from_raw(number as i32)),
            2 => Message::Signalled(Signal::try_from(number as i32).ok()?),
            3 => Message::Ended(Exit::Status(number as u8)),
            _ => Message::Ended(Exit::Killed(number as u8)),
        })
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Waits for up to `timeout` until a read of one of the `files` would not block, and says for which that holds.
pub fn wait_readable<const N: usize>(files: [BorrowedFd<'_>; N], timeout: Duration) -> [bool; N] {
    let mut polled = files.map(|file| PollFd::new(file, PollFlags::POLLIN));
    // After a failure no file is ready, and the caller asks again.
    let _ = poll(
        &mut polled,
        PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX),
    );
    polled.map(|file| file.any() == Some(true))
}
