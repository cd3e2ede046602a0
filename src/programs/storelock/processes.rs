//! Finds, kills and names processes with the means of Linux. On other systems, no descendants are found.

use std::fmt::Display;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use std::{process, thread};

use log::warn;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid, getsid};

use crate::sys::Instant;

pub const SUPERVISOR_TITLE: &str = "lock-supervisor";

/// How long a `storelock` within a job that is being killed gets to release its own lock.
const RELEASE_TIME: Duration = Duration::from_secs(2);

/// The longest pause between two rounds of SIGKILL.
const MAX_KILL_PAUSE: Duration = Duration::from_millis(50);

/// The fields of `/proc/ID/stat`, as `man proc` numbers them.
const STATE: usize = 3;
const PARENT: usize = 4;
const ARGUMENTS_START: usize = 48;
const ARGUMENTS_END: usize = 49;

/// Makes this process the parent of its descendants whose parents exit, so that they remain its descendants.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_child_subreaper(true);
}

pub fn signal_at_death_of_parent(signal: Signal) {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_pdeathsig(signal);
}

/// Has this process killed when its parent dies.
pub fn die_with(parent: Pid) {
    signal_at_death_of_parent(Signal::SIGKILL);
    // No signal comes for a parent that has died before the request.
    if getppid() != parent {
        process::exit(1);
    }
}

/// Replaces the name and the command line that `ps` shows, so that `pkill -9 -f storelock` spares this process.
/// `env::args` is of no use afterwards.
pub fn set_title(title: &str) {
    let _ = fs::write("/proc/self/comm", title);
    let address = |field| stat("self", field)?.parse::<u64>().ok();
    if let (Some(start), Some(end)) = (address(ARGUMENTS_START), address(ARGUMENTS_END))
        && start < end
        && let Ok(memory) = File::options().write(true).open("/proc/self/mem")
    {
        // Linux has no other way for an unprivileged process. The last argument keeps its final zero.
        let mut line = title.as_bytes().to_vec();
        line.resize((end - start - 1) as usize, 0);
        let _ = memory.write_all_at(&line, start);
    }
}

pub fn is_supervisor(process: Pid) -> bool {
    fs::read_to_string(format!("/proc/{process}/comm"))
        .is_ok_and(|name| name.trim_end() == SUPERVISOR_TITLE)
}

/// Returns true if the process is running, or is waiting for a processor or a disk.
pub fn is_busy(process: Pid) -> bool {
    matches!(stat(process, STATE).as_deref(), Some("R" | "D"))
}

pub fn is_stopped(process: Pid) -> bool {
    stat(process, STATE).as_deref() == Some("T")
}

/// Kills this process's descendants and waits until they are gone. Skips the `spared` children and their descendants.
pub fn kill_descendants(spared: &[Pid]) {
    let began = Instant::now();
    let (mut pause, mut has_warned) = (Duration::from_millis(1), false);
    // A process may fork just before it is killed, so this takes several rounds. Dead children are collected only
    // between the rounds. A search that races with the exit of a parent therefore still finds that parent.
    loop {
        while let Ok(Some(_)) = fork::wait_any_event_nohang() {}
        let left = descendants(|process| spared.contains(&process));
        if left.is_empty() {
            return;
        }
        for process in left {
            if is_supervisor(process) && began.elapsed() < RELEASE_TIME {
                continue;
            }
            if kill(process, Signal::SIGKILL) == Err(Errno::EPERM) && !has_warned {
                warn!(
                    "waiting for process {process}, which belongs to another user and cannot be killed"
                );
                has_warned = true;
            }
        }
        thread::sleep(pause);
        pause = MAX_KILL_PAUSE.min(2 * pause);
    }
}

/// Kills the processes of the session that `leader` has started. Does not wait until they are gone.
pub fn kill_session(leader: Pid) {
    let mut killed = Vec::new();
    // A process may fork just before it is killed, so the search goes on until it finds nobody new.
    while let Some(process) = ids_in("/proc")
        .find(|process| getsid(Some(*process)) == Ok(leader) && !killed.contains(process))
    {
        let _ = kill(process, Signal::SIGKILL);
        killed.push(process);
    }
}

/// Returns the descendants of this process, parents first, without the excluded ones and their descendants.
pub fn descendants(is_excluded: impl Fn(Pid) -> bool) -> Vec<Pid> {
    let (mut found, mut visited) = (vec![Pid::this()], 0);
    while let Some(parent) = found.get(visited) {
        found.extend(
            children(*parent)
                .into_iter()
                .filter(|child| !is_excluded(*child)),
        );
        visited += 1;
    }
    found.split_off(1)
}

pub fn children(parent: Pid) -> Vec<Pid> {
    // A `/proc` from another PID namespace lists other processes under the same ids.
    if !fs::read_link("/proc/self")
        .is_ok_and(|own| own.to_str().and_then(id_in) == Some(Pid::this()))
    {
        return Vec::new();
    }
    // Some kernels are built without lists of children.
    if !Path::new("/proc/thread-self/children").exists() {
        let is_child = |process: &Pid| stat(*process, PARENT) == Some(parent.to_string());
        return ids_in("/proc").filter(is_child).collect();
    }
    let mut children = Vec::new();
    for thread in ids_in(&format!("/proc/{parent}/task")) {
        let list = fs::read_to_string(format!("/proc/{parent}/task/{thread}/children"));
        children.extend(list.unwrap_or_default().split(' ').filter_map(id_in));
    }
    children
}

fn ids_in(directory: &str) -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| id_in(entry.file_name().to_str()?))
}

fn id_in(text: &str) -> Option<Pid> {
    text.parse().ok().map(Pid::from_raw)
}

fn stat(process: impl Display, field: usize) -> Option<String> {
    let line = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The line reads `ID (NAME) STATE PARENT …`, and the name may contain any bytes.
    let line = String::from_utf8_lossy(&line);
    Some(
        line.rsplit_once(") ")?
            .1
            .split(' ')
            .nth(field - STATE)?
            .into(),
    )
}
