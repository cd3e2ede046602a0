//! Reads the limits that the host sets on the threads and the memory of this process.
//!
//! Everything comes from Linux's files in `/proc` and in the cgroup file systems. A limit whose file is missing or
//! cannot be read counts as absent.

use std::fs;
use std::path::{Path, PathBuf};

/// A thread maps a stack and a signal stack, and each of them has a guard page.
const MAPPINGS_PER_THREAD: usize = 4;

/// One in this many memory mappings is left for data.
const DATA_MAPPINGS: usize = 4;

/// The part of `RLIMIT_DATA` that each thread needs. It is twice the stack of a connection.
const DATA_PER_THREAD: usize = 2 << 20;

/// Version 1 of cgroups shows the absence of a memory limit as a number above this.
const NO_MEMORY_LIMIT: u64 = 1 << 62;

/// How many threads this process can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ThreadLimit {
    pub threads: usize,
    /// The name of the setting that an operator would have to raise.
    pub setting: &'static str,
}

/// Raises the soft limit on the user's threads to the hard limit, and returns the tightest limit on threads. The
/// threads that other processes have at this moment are deducted from the limits that they share with this process.
pub(crate) fn raise_thread_limit() -> Option<ThreadLimit> {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        let (threads, setting) = (kernel.thread_limit()?, "the simulator");
        return Some(ThreadLimit { threads, setting });
    }
    #[cfg(target_os = "linux")]
    {
        use nix::sys::resource::{Resource::RLIMIT_NPROC, getrlimit, setrlimit};
        // After a failure, the old soft limit is read below.
        let _ = getrlimit(RLIMIT_NPROC).and_then(|(_, hard)| setrlimit(RLIMIT_NPROC, hard, hard));
    }
    Files(Path::new("/")).thread_limit()
}

/// Returns the memory limit of this process's container or service, in bytes. Simulated hosts have none.
pub(crate) fn memory_limit() -> Option<u64> {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return None;
    }
    Files(Path::new("/")).memory_limit()
}

/// The kernel's files below a root directory.
struct Files<'a>(&'a Path);

impl Files<'_> {
    fn thread_limit(&self) -> Option<ThreadLimit> {
        let own = field(&self.read("proc/self/status"), "Threads:").unwrap_or(1);
        let limits = [
            (self.free_for_user().map(|free| free + own), "`ulimit -u`"),
            (
                self.free_in_cgroups().map(|free| free + own),
                "the cgroup's pids.max",
            ),
            (self.threads_by_mappings(), "vm.max_map_count"),
            (self.threads_by_data_size(), "`ulimit -d`"),
        ];
        let limits = limits
            .into_iter()
            .filter_map(|(threads, setting)| Some((threads?, setting)));
        limits
            .min()
            .map(|(threads, setting)| ThreadLimit { threads, setting })
    }

    /// Returns how many more threads `RLIMIT_NPROC` allows. It counts all threads with the same real user id.
    fn free_for_user(&self) -> Option<usize> {
        let limit = field(&self.read("proc/self/limits"), "Max processes")?;
        let user = field(&self.read("proc/self/status"), "Uid:")?;
        // The host's root is exempt. The root of a user namespace is usually an ordinary user of the host.
        let root_on_host = field(&self.read("proc/self/uid_map"), "0 ").unwrap_or(0);
        if user == 0 && root_on_host == 0 {
            return None;
        }
        let entries = fs::read_dir(self.0.join("proc")).ok()?.flatten();
        let used = entries
            .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
            .map(|process| self.read(&format!("proc/{process}/status")))
            .filter(|status| field(status, "Uid:") == Some(user))
            .filter_map(|status| field(&status, "Threads:"));
        Some(limit.saturating_sub(used.sum()))
    }

    fn free_in_cgroups(&self) -> Option<usize> {
        let free = |group: &PathBuf| {
            let used = number(&group.join("pids.current")).unwrap_or(0);
            Some(number(&group.join("pids.max"))?.saturating_sub(used) as usize)
        };
        self.cgroups("pids").iter().filter_map(free).min()
    }

    /// Exceeding this limit is fatal, because Rust aborts if a new thread cannot map its signal stack.
    fn threads_by_mappings(&self) -> Option<usize> {
        let mappings = number(&self.0.join("proc/sys/vm/max_map_count"))? as usize;
        Some((mappings - mappings.div_ceil(DATA_MAPPINGS)) / MAPPINGS_PER_THREAD)
    }

    /// The whole stack of a thread counts towards `RLIMIT_DATA`, however little of it is used. About half of the limit
    /// must remain for data, because Rust aborts if an allocation fails.
    fn threads_by_data_size(&self) -> Option<usize> {
        Some(field(&self.read("proc/self/limits"), "Max data size")? / DATA_PER_THREAD)
    }

    fn memory_limit(&self) -> Option<u64> {
        let groups = self.cgroups("memory").into_iter();
        groups
            .flat_map(|group| {
                [
                    group.join("memory.max"),
                    group.join("memory.limit_in_bytes"),
                ]
            })
            .filter_map(|file| number(&file))
            .filter(|bytes| *bytes < NO_MEMORY_LIMIT)
            .min()
    }

    /// Returns the directories of this process's cgroup for `controller`, and of all its visible ancestors.
    fn cgroups(&self, controller: &str) -> Vec<PathBuf> {
        let (memberships, mut directories) = (self.read("proc/self/cgroup"), Vec::new());
        for mount in self.read("proc/self/mountinfo").lines() {
            let words: Vec<&str> = mount.split(' ').collect();
            let [_, _, _, top, mount_point, .., kind, _, options] = words[..] else {
                continue;
            };
            let group = match kind {
                "cgroup2" => cgroup_of(&memberships, ""),
                "cgroup" if is_listed(controller, options) => cgroup_of(&memberships, controller),
                _ => None,
            };
            // A container may have mounted only its own part of the hierarchy. The table escapes the backslashes
            // that systemd puts into names.
            let top = top.replace("\\134", "\\");
            if let Some(below_top) = group.and_then(|group| group.strip_prefix(&top).ok()) {
                let mount_point = self.0.join(mount_point.trim_start_matches('/'));
                directories.extend(below_top.ancestors().map(|group| mount_point.join(group)));
            }
        }
        directories
    }

    fn read(&self, path: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.0.join(path)).unwrap_or_default()).into_owned()
    }
}

/// Finds a controller's cgroup in the text of `/proc/self/cgroup`. Version 2 has the empty name.
fn cgroup_of<'a>(memberships: &'a str, controller: &str) -> Option<&'a Path> {
    let mut groups = memberships
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, path) = groups.find(|(controllers, _)| is_listed(controller, controllers))?;
    Some(Path::new(path))
}

fn is_listed(name: &str, list: &str) -> bool {
    list.split(',').any(|listed| listed == name)
}

/// Returns the number that follows `label` at the start of a line, or None for a word such as `unlimited`.
pub(super) fn field(text: &str, label: &str) -> Option<usize> {
    let rest = text
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns the number in a file, or None for a word such as `max`.
fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: (&str, &str) = (
        "proc/self/mountinfo",
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate",
    );
    const STATUS: &str = "Name:\tstoreserver\nUid:\t1000\t1000\t1000\t1000\nThreads:\t2";
    const NPROC: (&str, &str) = (
        "proc/self/limits",
        "Max stack size   8388608   unlimited   bytes\nMax processes   300   400   processes",
    );
    const MAPPINGS: (&str, &str) = ("proc/sys/vm/max_map_count", "65530");

    /// Returns the limits on threads and memory of a host that has only these files.
    fn limits(files: &[(&str, &str)]) -> (Option<usize>, Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        let files = Files(root.path());
        (
            files.thread_limit().map(|limit| limit.threads),
            files.memory_limit(),
        )
    }

    #[test]
    fn a_host_without_the_files_has_no_limits() {
        assert_eq!(limits(&[]), (None, None));
    }

    #[test]
    fn threads_leave_a_quarter_of_the_mappings() {
        assert_eq!(limits(&[MAPPINGS]).0, Some(12_286));
    }

    #[test]
    fn the_other_processes_of_the_same_real_user_count_towards_its_limit() {
        let files = [
            MAPPINGS,
            NPROC,
            ("proc/self/status", STATUS),
            ("proc/7/status", STATUS),
            ("proc/8/status", "Uid:\t1000\t0\t0\t0\nThreads:\t40"),
            ("proc/9/status", "Uid:\t0\t1000\t1000\t1000\nThreads:\t100"),
        ];
        assert_eq!(limits(&files).0, Some(260));
    }

    #[test]
    fn only_the_root_of_the_host_is_exempt_from_the_limit_of_its_user() {
        let root = "Uid:\t0\t0\t0\t0\nThreads:\t2";
        let with_map = |map| {
            limits(&[
                NPROC,
                ("proc/self/status", root),
                ("proc/1/status", root),
                ("proc/self/uid_map", map),
            ])
            .0
        };
        assert_eq!(with_map("         0          0 4294967295"), None);
        assert_eq!(with_map("         0       1000          1"), Some(300));
    }

    #[test]
    fn the_cgroup_with_the_least_room_decides_even_if_it_is_an_ancestor() {
        let files = [
            VERSION_2,
            ("proc/self/status", STATUS),
            ("proc/self/cgroup", "0::/pods/pod/node"),
            ("cg/pods/pids.max", "1000"),
            ("cg/pods/pids.current", "802"),
            ("cg/pods/memory.max", "9000"),
            ("cg/pods/pod/pids.max", "max"),
            ("cg/pods/pod/memory.max", "5000"),
            ("cg/pods/pod/node/pids.max", "256"),
            ("cg/pods/pod/node/pids.current", "2"),
            ("cg/pods/pod/node/memory.max", "max"),
        ];
        assert_eq!(limits(&files), (Some(200), Some(5000)));
    }

    #[test]
    fn a_container_with_a_cgroup_namespace_finds_its_limits_at_the_top() {
        let files = [
            VERSION_2,
            ("proc/self/cgroup", "0::/"),
            ("cg/pids.max", "256"),
            ("cg/pids.current", "1"),
            ("cg/memory.max", "5000"),
        ];
        assert_eq!(limits(&files), (Some(256), Some(5000)));
    }

    #[test]
    fn version_1_has_a_mount_for_each_controller_and_a_number_for_no_limit() {
        let mounts = "40 36 0:36 / /cg/memory rw - cgroup cgroup rw,cpu,memory\n\
                      44 36 0:40 /a\\134x2db /cg/pids ro master:9 - cgroup cgroup rw,pids";
        let with_memory = |bytes| {
            limits(&[
                ("proc/self/mountinfo", mounts),
                (
                    "proc/self/cgroup",
                    "8:pids:/a\\x2db\n4:cpu,memory:/c:d\n0::/",
                ),
                ("cg/pids/pids.max", "256"),
                ("cg/pids/pids.current", "7"),
                ("cg/memory/c:d/memory.limit_in_bytes", bytes),
            ])
        };
        assert_eq!(with_memory("5000"), (Some(250), Some(5000)));
        assert_eq!(with_memory("9223372036854771712").1, None);
    }
}
