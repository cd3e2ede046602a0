//! Prints the story of a run: the scenario's actions and the nodes' log lines, each with its virtual time and host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use log::{LevelFilter, Log, Metadata, Record};

use crate::kernel::{self, Host};

/// The lines at the level `info` and above, and those of the consensus.
static LINES: Mutex<Vec<(Host, String)>> = Mutex::new(Vec::new());
static MAY_FORK: AtomicBool = AtomicBool::new(false);

/// Prints the lines up to this level.
struct Story(LevelFilter);

/// `SIMULATION_LOG=debug` adds every call of a client, and what nodes log with `-v`.
pub fn begin() {
    let level =
        std::env::var("SIMULATION_LOG").map_or(Ok(LevelFilter::Info), |level| level.parse());
    log::set_boxed_logger(Box::new(Story(level.expect("SIMULATION_LOG")))).unwrap();
    // The arguments of every line are computed, so that the level does not change the run.
    log::set_max_level(LevelFilter::Debug);
}

/// The host of each line that has this.
pub fn hosts_that_logged(part: &str) -> Vec<Host> {
    let lines = LINES.lock().unwrap();
    let found = lines.iter().filter(|(_, line)| line.contains(part));
    found.map(|(host, _)| *host).collect()
}

/// Panics if nodes have logged what a consensus must prevent.
pub fn check_consensus() {
    if MAY_FORK.load(Relaxed) {
        return;
    }
    let (lines, mut decided) = (LINES.lock().unwrap(), BTreeMap::new());
    for (host, line) in lines.iter() {
        assert!(
            !line.contains("both sides of a network partition may have served"),
            ".{host}: {line}"
        );
        if let Some((id, members)) = line.split_once(", members: ") {
            let first = *decided.entry(id).or_insert(members);
            assert!(first == members, "two decisions: {id}\n{first}\n{members}");
        }
    }
    let has_decisions = lines.iter().any(|(_, line)| line.starts_with("agreed on"));
    assert!(
        !has_decisions || !decided.is_empty(),
        "decisions are logged in another form"
    );
}

/// Accepts that the consensus forks, as it must if old copies make up a majority and decide their epochs again.
pub fn allow_forks() {
    MAY_FORK.store(true, Relaxed);
}

/// Counts the eras of the consensus, which differ in their number or in their founder.
pub fn eras() -> usize {
    let lines = LINES.lock().unwrap();
    let eras = lines.iter().filter_map(|(_, line)| {
        let (id, _) = line.split_once(", members: ")?;
        Some((id.split_once("epoch")?.0, id.split_once("founder")?.1))
    });
    BTreeSet::from_iter(eras).len()
}

pub fn has_logged(host: Host, part: &str) -> bool {
    hosts_that_logged(part).contains(&host)
}

impl Log for Story {
    /// The database has a thread of its own, which does not follow the seed.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_ours = |name| metadata.target().starts_with(name);
        is_ours("thrifty_p2p") || is_ours("simulation")
    }

    fn log(&self, record: &Record<'_>) {
        let is_kept = record.level() <= LevelFilter::Info || record.target().contains("consensus");
        let is_shown = record.level() <= self.0.max(LevelFilter::Info);
        if !self.enabled(record.metadata()) || !(is_kept || is_shown) {
            return;
        }
        let (host, line) = (kernel::host(), record.args().to_string());
        let who = if host == 0 {
            "SCENE".into()
        } else {
            format!(".{host}")
        };
        let shown = format!(
            "{:10.6} {who:5} {}\n",
            kernel::now().as_secs_f64(),
            line.replace("203.0.113", "")
        );
        if is_shown {
            eprint!("{shown}");
        }
        if is_kept {
            LINES.lock().unwrap().push((host, line));
        }
    }

    fn flush(&self) {}
}
