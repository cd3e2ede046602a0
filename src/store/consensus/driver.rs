//! `Consensus`: runs the core with a clock, a file and calls.
//!
//! One thread ticks. It starts a caller for each other node, so that one which hangs delays no other.
//! One lock guards the core and its file. It is held while promises are synced, so nothing is told before
//! it is on disk, and never during a call. Requests of clients read the standing without it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::{debug, info, warn};

use super::agreement::Agreement;
use super::configuration::ConfigurationId;
use super::core::Core;
use super::file::PromiseFile;
use super::peer_reports::SILENCE_MS;
use super::report::Report;
use super::state::{LeaseStatus, LocalView, Promises};
use super::wire::{from_report, to_report};
use crate::diststore::{self as wire, StoreSyncClient, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::node::Node;
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::rpc::pool::Pool;
use crate::shutdown::Shutdown;
use crate::store::placement::NodeId;
use crate::store::types::{Client, PEER_TIMEOUTS, Refusal};
use crate::sys::{Condvar, Instant, Mutex, random_bits, thread, wait_while};

/// The time between two ticks.
const TICK: Duration = Duration::from_millis(50);

/// The time between two calls to a node while nothing changes: an eighth of a lease.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long a process that ends goes on voting, at most, so that the others can drop it.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// Nodes that are told goodbye at the same time.
const PARALLEL: usize = 32;

/// What the consensus needs of its store. Called on any thread, without a lock; may block briefly.
pub trait Host: Send + Sync {
    /// What it knows now. None unless splits stop it.
    fn sight(&self) -> Option<LocalView>;
    /// The configuration has changed.
    fn on_change(&self);
    /// Promises cannot be saved.
    fn fail(&self, why: Error);
}

/// One node's part in the consensus of its store.
pub struct Consensus {
    node: Node,
    host: Arc<dyn Host>,
    stopped: Shutdown,
    calls: Pool<Client>,
    state: Mutex<State>,
    /// Notified when there is news for other nodes.
    changed: Condvar,
    /// Replaced under the lock.
    agreement: Arc<Agreement>,
}

#[derive(Default)]
struct State {
    /// None before the node has joined, and after its file has failed.
    core: Option<Core>,
    file: Option<PromiseFile>,
    /// The store has shown that splits stop it.
    is_wanted: bool,
    /// The operator does not want to wait for the members that are missing at the start.
    is_forced: bool,
    /// What the core has reported last.
    report: Option<Report>,
    /// The nodes that are not called any more, until their callers are joined.
    ended_callers: Vec<Location>,
}

impl Consensus {
    /// That of `node`. It runs from [`begin`](Consensus::begin) until it is `stopped`.
    pub fn new(
        node: Node,
        agreement: Arc<Agreement>,
        host: Arc<dyn Host>,
        stopped: Shutdown,
    ) -> Arc<Consensus> {
        Arc::new(Consensus {
            calls: Pool::new(node.dialer().clone(), StoreSyncClient::new, PEER_TIMEOUTS),
            node,
            host,
            stopped,

            state: Mutex::default(),
            changed: Condvar::new(),
            agreement,
        })
    }

    /// Keeps promises in this file. If it `is_forced`, members that are missing at the start are declared gone.
    pub fn use_file(&self, file: PromiseFile, is_forced: bool) {
        let mut state = self.state.lock();
        (state.file, state.is_forced) = (Some(file), is_forced);
    }

    /// The node has joined as `me`. If its network `is_new`, nothing was promised in it.
    pub fn begin(&self, me: NodeId, is_new: bool) {
        let network = self.node.network();
        let mut state = self.state.lock();
        let saved = state.file.as_ref().and_then(|file| file.promises(&network));
        let promises = saved
            .filter(|_| !is_new)
            .cloned()
            .unwrap_or_else(|| Promises {
                voter: random_bits() as u64,
                ..Promises::default()
            });
        state.core = Some(Core::new(
            self.agreement.now(),
            me,
            state.file.is_some(),
            promises,
        ));
        drop(state);
        self.tick();
    }

    /// Replies to another node.
    pub fn on_request(&self, request: wire::Report) -> Result<wire::Report, Refusal> {
        let network = self.node.network();
        let request = from_report(request, &network)?;
        let reply = self.step(|core, now| core.on_request(now, &request, random_bits() as u64));
        Ok(to_report(
            &reply.ok_or("this node takes no part in a consensus")?,
            network,
        ))
    }

    /// An operator says that the member at that location never returns. False if none is out of reach there.
    pub fn declare_gone(&self, location: &Location) -> bool {
        let is_declared = self.step(|core, now| core.declare_gone(now, location)) == Some(true);
        if is_declared {
            warn!(
                "going on without {location} on an operator's word: what only that member holds is lost, \
                 and so is what it acknowledges if it still runs"
            );
        }
        is_declared
    }

    /// Ticks and calls the other nodes until it is stopped.
    pub fn run(&self) {
        let forced_at = self.agreement.now() + SILENCE_MS;
        thread::scope(|scope| {
            let mut callers = BTreeMap::new();
            while !self.stopped.is_requested() {
                let Some(targets) = self.tick() else {
                    self.stopped.wait_for(INTERVAL);
                    continue;
                };
                if self.agreement.now() >= forced_at
                    && std::mem::take(&mut self.state.lock().is_forced)
                {
                    // Not by the age of their reports: this process may have been paused.
                    let is_missing =
                        |at: &&Location| self.step(|core, _| core.has_heard(at)) == Some(false);
                    for missing in targets.iter().filter(is_missing) {
                        self.declare_gone(missing);
                    }
                }
                let ended = std::mem::take(&mut self.state.lock().ended_callers);
                ended
                    .iter()
                    .filter_map(|to| callers.remove(to))
                    .for_each(join);
                for to in targets {
                    if let Entry::Vacant(free) = callers.entry(to.clone()) {
                        let caller = thread::Builder::new().name("voter".into());
                        // Without a thread the next tick tries again.
                        if let Ok(caller) =
                            caller.spawn_scoped(scope, move || self.keep_calling(&to))
                        {
                            free.insert(caller);
                        }
                    }
                }
                self.stopped.wait_for(TICK);
            }
            self.changed.notify_all();
            callers.into_values().for_each(join);
        });
    }

    /// Tells the others that this process ends, and votes until they have dropped it. Called when it serves
    /// no more. Blocks for some seconds at most.
    pub fn say_goodbye(&self) {
        let deadline = Instant::now() + GOODBYE_TIMEOUT;
        self.step(|core, _| core.say_goodbye());
        let Some(before) = self.agreement.standing() else {
            return;
        };
        let members = before
            .configuration
            .seats
            .iter()
            .map(|seat| &seat.node.location);
        let others: Vec<_> = members.filter(|at| **at != before.me.location).collect();
        let must_vote = |it: Arc<LeaseStatus>| {
            let is_seated = it.configuration.contains(&it.me);
            is_seated && !it.configuration.placement().is_empty() && Instant::now() < deadline
        };
        parallel_map(&others, PARALLEL, |to| {
            self.exchange(to);
            while self.agreement.standing().is_some_and(must_vote) {
                thread::sleep(TICK / 5);
                self.exchange(to);
            }
        });
    }

    /// Returns the nodes to call. None unless splits stop the store.
    fn tick(&self) -> Option<BTreeSet<Location>> {
        let sight = self.host.sight()?;
        self.state.lock().is_wanted = true;
        self.step(|core, now| {
            core.tick(now, sight, random_bits() as u64);
            core.targets()
        })
    }

    /// A caller's thread, as long as that node is to be called.
    fn keep_calling(&self, to: &Location) {
        let mut state = self.state.lock();
        let is_target = |core: &Core| core.targets().contains(to);
        while !self.stopped.is_requested() && state.core.as_ref().is_some_and(is_target) {
            let (told, next) = (state.report.clone(), Instant::now() + INTERVAL);
            drop(state);
            // A firewall may let an open connection pass and reject the new ones that the store needs.
            if self.node.is_doubted(to) {
                self.calls.close_all(to);
            }
            self.exchange(to);
            state = self.state.lock();
            let is_idle = |state: &mut State| state.report == told && !self.stopped.is_requested();
            wait_while(&self.changed, &mut state, next, is_idle);
        }
        state.ended_callers.push(to.clone());
        drop(state);
        // Not the connection of a goodbye.
        if !self.stopped.is_requested() {
            self.calls.close_all(to);
        }
    }

    /// Exchanges reports with a node.
    fn exchange(&self, to: &Location) {
        let Some((asked_at, request)) = self.step(|core, now| (now, core.request(now, to))) else {
            return;
        };
        let network = self.node.network();
        let reply = self
            .calls
            .call(to, |peer| peer.report(to_report(&request, network.clone())));
        match reply.map(|reply| from_report(reply, &network)) {
            Ok(Ok(reply)) => {
                let (asked, random) = ((asked_at, &request), random_bits() as u64);
                self.step(|core, now| core.on_reply(now, asked, &reply, random));
            }
            Ok(Err(why)) => debug!("{to} replies with {why}"),
            Err(e) if e.is_unknown_method() => {
                // Any service says so. Only a member of this network counts.
                if self.node.network_of(to) == Some(network) {
                    self.step(|core, now| core.on_older_program(now, to));
                }
            }
            // The membership finds a way round a cut link, or proof of an end.
            Err(e) if e.is_unreachable() => self.node.report_unreachable(to, &e),
            Err(e) => debug!("{e}"),
        }
    }

    /// Lets the core decide, saves its promises, and publishes what follows. None while it does not run.
    fn step<T>(&self, decide: impl FnOnce(&mut Core, u64) -> T) -> Option<T> {
        let network = self.node.network();
        let mut guard = self.state.lock();
        let (state, now) = (&mut *guard, self.agreement.now());
        let core = state.core.as_mut().filter(|_| state.is_wanted)?;
        let decided = decide(core, now);
        if let Some(file) = &mut state.file
            && let Err(e) = file.save(core.promises(), &network)
        {
            state.core = None;
            drop(guard);
            self.host.fail(e);
            return None;
        }
        let (report, standing) = (core.report(now), core.standing(now).map(Arc::new));
        if state.report.as_ref() != Some(&report) {
            state.report = Some(report);
            self.changed.notify_all();
        }
        let before = self.agreement.replace(standing.clone());
        drop(guard);
        if !self.stopped.is_requested() {
            self.tell(now, before.as_deref(), standing.as_deref());
        }
        Some(decided)
    }

    /// Tells the store and the log what has changed at that time.
    fn tell(&self, at: u64, before: Option<&LeaseStatus>, now: Option<&LeaseStatus>) {
        let stamp = |it: &LeaseStatus| it.configuration.stamp;
        if before.map(stamp) != now.map(stamp) {
            self.host.on_change();
            match now.map(|it| &it.configuration) {
                Some(it) => {
                    let (ConfigurationId { era, epoch, .. }, members) =
                        (it.stamp, counted(it.seats.len(), "member"));
                    info!("agreed on {members} (configuration {era}.{epoch})");
                    debug!("{it:?}");
                }
                None => warn!(
                    "a node takes no part in the consensus: placements follow gossip until all do"
                ),
            }
        }
        // After a false declaration, or with a clock of another rate.
        if let (Some(before), Some(now)) = (before, now)
            && at < before.lease_until
            && !now.configuration.contains(&before.me)
        {
            warn!("this node was dropped before its lease was over: two sides may have served");
        }
        let [before, now] = [before, now].map(|it| it.map_or(&[][..], |it| &it.awaited));
        if before.is_empty() && !now.is_empty() {
            warn!(
                "this node does not reach more than half of the members: it stops; {}",
                waits_for(now)
            );
        } else if now.is_empty() && !before.is_empty() {
            warn!("this node reaches more than half of the members again");
        }
    }
}

fn join(caller: thread::ScopedJoinHandle<'_, ()>) {
    if caller.join().is_err() {
        warn!("a thread of the consensus has panicked");
    }
}

/// What an operator can do about these members.
pub fn waits_for(members: &[Location]) -> String {
    let mut members: Vec<String> = members.iter().map(Location::to_string).collect();
    members.sort();
    format!(
        "it waits for {} (for one that never returns: storestatus --declare-gone)",
        members.join(", ")
    )
}
