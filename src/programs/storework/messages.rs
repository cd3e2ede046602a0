//! The messages between `storework` and a runner. Each has a kind, some numbers, and a payload with its length.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::time::ClockId;

use crate::programs::storelock::link::Exit;

/// Reads a clock that all processes share. On Linux, it keeps running while the machine is suspended.
pub fn clock() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::CLOCK_MONOTONIC;
    clock.now().expect("the system has this clock").into()
}

/// The command of a task, and its limits.
pub struct Launch {
    pub words: Vec<OsString>,
    pub token: i64,
    pub time_limit: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub grace: Duration,
}

/// A message to a runner.
pub enum Order {
    Start(Launch),
    /// The task must be gone at this time on the [`clock`]. A duration would not do, because its sender may be
    /// stopped before it has sent it.
    Deadline(Duration),
}

/// How a task has ended.
#[derive(Clone, Copy, PartialEq)]
pub enum Ending {
    Exited(Exit),
    TimedOut,
    /// The task was stopped because of its deadline.
    Stopped,
    /// The program could not be executed.
    NotStarted(Errno),
    /// The runner could not create a process or save the output.
    RunnerFailed(Errno),
}

/// A runner's reply to [`Order::Start`].
pub struct Report {
    pub ending: Ending,
    /// The bytes of stdout and of stderr, which follow each other in the runner's file.
    pub sizes: [u64; 2],
    /// True if the task has left a process that holds its output open.
    pub has_open_output: bool,
    /// True if the task has left a daemon. The runner then exits, or it would stop that daemon with a later task.
    pub is_last: bool,
}

impl Order {
    pub fn send(&self, socket: &UnixStream) -> io::Result<()> {
        let micros = |time: &Duration| time.as_micros().try_into().unwrap_or(i64::MAX);
        match self {
            Order::Start(Launch {
                words,
                token,
                time_limit,
                grace,
            }) => {
                let words = words.join(OsStr::new("\0"));
                send(
                    socket,
                    [0, *token, micros(time_limit), micros(grace)],
                    words.as_bytes(),
                )
            }
            Order::Deadline(time) => send(socket, [1, micros(time), 0, 0], &[]),
        }
    }

    pub fn receive(socket: &UnixStream) -> io::Result<Order> {
        let time = |micros: i64| Duration::from_micros(micros as u64);
        Ok(match receive(socket)? {
            ([0, token, time_limit, grace], words) => Order::Start(Launch {
                words: words
                    .split(|byte| *byte == 0)
                    .map(|word| OsStr::from_bytes(word).into())
                    .collect(),
                token,
                time_limit: time(time_limit),
                grace: time(grace),
            }),
            ([_, deadline, _, _], _) => Order::Deadline(time(deadline)),
        })
    }
}

impl Report {
    pub fn send(&self, socket: &UnixStream) -> io::Result<()> {
        let [stdout, stderr] = self.sizes;
        let (kind, number) = match self.ending {
            Ending::Exited(Exit::Status(status)) => (0, status.into()),
            Ending::Exited(Exit::Killed(signal)) => (1, signal.into()),
            Ending::TimedOut => (2, 0),
            Ending::Stopped => (3, 0),
            Ending::NotStarted(error) => (4, error as i64),
            Ending::RunnerFailed(error) => (5, error as i64),
        };
        send(
            socket,
            [
                kind,
                number,
                self.is_last.into(),
                self.has_open_output.into(),
                stdout as i64,
                stderr as i64,
            ],
            &[],
        )
    }

    pub fn receive(socket: &UnixStream) -> io::Result<Report> {
        let ([kind, number, is_last, has_open_output, stdout, stderr], _) = receive(socket)?;
        let ending = match kind {
            0 => Ending::Exited(Exit::Status(number as u8)),
            1 => Ending::Exited(Exit::Killed(number as u8)),
            2 => Ending::TimedOut,
            3 => Ending::Stopped,
            4 => Ending::NotStarted(Errno::from_raw(number as i32)),
            _ => Ending::RunnerFailed(Errno::from_raw(number as i32)),
        };
        Ok(Report {
            ending,
            sizes: [stdout as u64, stderr as u64],
            has_open_output: has_open_output != 0,
            is_last: is_last != 0,
        })
    }
}

fn send<const N: usize>(
    mut socket: &UnixStream,
    numbers: [i64; N],
    payload: &[u8],
) -> io::Result<()> {
    let (numbers, length) = (
        numbers.map(i64::to_le_bytes),
        (payload.len() as u64).to_le_bytes(),
    );
    socket.write_all(&[numbers.as_flattened(), &length, payload].concat())
}

fn receive<const N: usize>(mut socket: &UnixStream) -> io::Result<([i64; N], Vec<u8>)> {
    let mut header = vec![[0; 8]; N + 1];
    socket.read_exact(header.as_flattened_mut())?;
    let mut payload = vec![0; u64::from_le_bytes(header[N]) as usize];
    socket.read_exact(&mut payload)?;
    Ok((
        std::array::from_fn(|at| i64::from_le_bytes(header[at])),
        payload,
    ))
}
