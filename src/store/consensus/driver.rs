//! `Consensus`: drives the consensus core with a clock, the promise file, and calls to other nodes.
//!
//! One thread passes a clock tick to the core at regular intervals. It also starts a caller thread for each
//! other node, so that a node that hangs does not delay the calls to the others.
//!
//! One lock guards the core and its file. The lock is held while promises are synced, so no other node hears
//! of a promise before it is on disk. The lock is never held during a call. Client requests do not take it,
//! because they read the lease status from the `Agreement`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::{debug, warn};

use super::agreement::Agreement;
use super::configuration::{Configuration, ConfigurationId};
use super::core::Core;
use super::file::PromiseFile;
use super::layout::Claim;
use super::peer_reports::SILENCE_MS;
use super::report::Report;
use super::state::{LeaseStatus, LocalView, Promises};
use super::wire::{from_report, to_report};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::diststore::{self as wire, StoreSyncClient, TStoreSyncClient};
use crate::node::Node;
use crate::protocol::placement::ProcessId;
use crate::protocol::types::{Client, PEER_TIMEOUTS};
use crate::rpc::pool::Pool;
use crate::store::rebalance::waits_for;
use crate::sys::{Condvar, Instant, Mutex, random_bits, thread};

/// The time between two ticks.
const TICK: Duration = Duration::from_millis(50);

/// The usual time between two calls to a node while this node's report does not change. It is an eighth of a
/// lease, so several calls can fail before the lease expires.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time between two calls in a large cluster if neither node is a hub, whether or not the report changes. It is
/// a third of `CONTACT_MS`, so that all pairs of members stay in contact.
const SLOW_INTERVAL: Duration = Duration::from_millis(500);

/// How long a caller thread sleeps at a time while its target needs no regular calls. Any change wakes the thread.
const REST: Duration = Duration::from_mins(1);

/// The longest time for which an exiting process keeps voting, and waits for the others to drop it.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of members that an exiting process calls in parallel to announce its exit.
const PARALLEL: usize = 32;

/// What the consensus needs from the store that it belongs to. The methods are called from any thread, with
/// no lock held, and may block briefly.
pub trait Host: Send + Sync {
    /// Returns what gossip and the store currently know, or `None` while this node belongs to a second store.
    fn local_view(&self) -> Option<LocalView>;
    /// Returns what this node's log has, if it is on the log. It is called under a lock, and must not block.
    fn claim(&self) -> Option<Arc<Claim>> {
        None
    }
    /// Fails if the node at `peer` belongs to a store that this node must not join. May block for one call.
    fn check_store_of(&self, peer: &Location) -> Result<(), Error>;
    /// Returns true if `peer` may run a store that was founded apart from this node's. May block for one call.
    fn is_rival(&self, peer: &Location) -> bool;
    /// Returns false if this node must stay away from `peer`.
    fn may_call(&self, _peer: &Location) -> bool {
        true
    }
    /// Records that the unreachable member at `location` will never return. Returns false if there is none.
    fn declare_gone(&self, location: &Location) -> bool;
    /// Called after the configuration, the list of awaited members or the state of a barrier has changed.
    fn on_change(&self);
    /// Called when the node cannot take part in the consensus any more, for example because a save has failed.
    fn fail(&self, why: Error);
}

/// Runs the consensus protocol on one node.
pub struct Consensus {
    node: Node,
    host: Arc<dyn Host>,
    stopped: Shutdown,
    calls: Pool<Client>,
    /// Guards the core and its file.
    state: Mutex<State>,
    /// Wakes the caller threads when this node's report or the set of resting targets changes.
    changed: Condvar,
    /// The published lease status. It is replaced only while `state` is locked.
    agreement: Arc<Agreement>,
}

#[derive(Default)]
struct State {
    /// `None` before the node has joined, after saving the promises has failed, and in a second store.
    core: Option<Core>,
    /// `None` if the node has no data directory.
    file: Option<PromiseFile>,
    /// True if the node was started with `--force-bootstrap` and has yet to declare the missing members gone.
    is_forced: bool,
    /// The core's latest report.
    report: Option<Report>,
    /// The nodes that need no regular calls, as of the last tick.
    resting_targets: BTreeSet<Location>,
    /// The addresses of the nodes whose caller threads have ended. `run` still has to join those threads.
    finished_callers: Vec<Location>,
    /// The core while it must neither vote nor grant a lease.
    paused_core: Option<Core>,
}

impl State {
    fn set_paused(&mut self, is_paused: bool) {
        let core = self.core.take().or(self.paused_core.take());
        match is_paused {
            true => self.paused_core = core,
            false => self.core = core,
        }
    }
}

impl Consensus {
    /// Creates the consensus for `node`. It becomes active when [`begin`](Consensus::begin) is called, and
    /// ends when a shutdown is requested through `stopped`.
    pub fn new(
        node: Node,
        agreement: Arc<Agreement>,
        host: Arc<dyn Host>,
        stopped: Shutdown,
    ) -> Arc<Consensus> {
        Arc::new(Consensus {
            calls: Pool::new(node.member_dialer(), StoreSyncClient::new, PEER_TIMEOUTS),
            node,
            host,
            stopped,
            state: Mutex::default(),
            changed: Condvar::default(),
            agreement,
        })
    }

    /// Makes this node save its promises in `file`. If `is_forced` is true (`--force-bootstrap`), this node
    /// waits briefly for the members' reports, and then declares the silent members gone.
    pub fn use_file(&self, file: PromiseFile, is_forced: bool) {
        if let Some(promises) = file.promises(&self.node.network()) {
            self.trust_voters(&promises.configuration);
        }
        let mut state = self.state.lock();
        (state.file, state.is_forced) = (Some(file), is_forced);
    }

    fn trust_voters(&self, configuration: &Configuration) {
        let locations = configuration.known().map(|voter| &voter.node.location);
        self.node.trust().set_voters(locations);
    }

    /// Starts the core after the node has joined as `me`. `is_new` is true if the node has just started a new
    /// cluster, in which case any saved promises are ignored.
    pub fn begin(&self, me: ProcessId, is_new: bool) {
        let network = self.node.network();
        let mut state = self.state.lock();
        let saved = state.file.as_ref().and_then(|file| file.promises(&network));
        let promises = match saved {
            Some(saved) if !is_new => saved.clone(),
            // A node that does not remember any promises must vote under a new id. Under an old id it could
            // contradict a vote that it gave earlier.
            _ => Promises {
                voter: random_bits() as u64,
                ..Promises::default()
            },
        };
        state.core = Some(Core::new(
            self.agreement.now(),
            me,
            state.file.is_some(),
            promises,
        ));
        drop(state);
        self.tick();
    }

    /// Handles a report from another node and returns this node's report as the reply. An error is a message that
    /// says why this node does not reply with a report.
    pub fn on_request(&self, request: wire::Report) -> Result<wire::Report, String> {
        let network = self.node.network();
        let request = self.receive(request, &network)?;
        let reply = self
            .step(|core, now| core.on_request(now, &request, random_bits() as u64))
            .ok_or("consensus is not running on this node")?;
        // A node that is out of service must not appear to be in service. The core learns of it only at the next tick.
        if reply.is_in_service() && self.node.is_out_of_service() {
            return Err("the called node is out of service".into());
        }
        Ok(to_report(&reply, network))
    }

    /// Decodes another node's report. An error says why the core must not get it.
    fn receive(&self, report: wire::Report, network: &str) -> Result<Report, String> {
        let protocol = report.protocol;
        let report = from_report(report, network)?;
        self.node
            .check_protocol(&report.sender.node.location, protocol)?;
        // The era of a new store ranks above the saved era, and would replace the votes of this node's own store.
        let is_other_era =
            |own: Arc<LeaseStatus>| own.configuration.id.founder != report.configuration_id.founder;
        let has_log = report.claim.as_ref().is_some_and(|it| it.epoch.is_some());
        if (report.configuration.is_some() || report.holds_store || has_log)
            // Mutation: `self.agreement.lease_status().is_none_or(is_other_era)` → `false`
            // fails `neither_writes_nor_votes`.
            && self.agreement.lease_status().is_none_or(is_other_era)
            && let Err(e) = self.host.check_store_of(&report.sender.node.location)
        {
            self.host.fail(e);
            return Err("the two nodes belong to different stores".into());
        }
        // Two stores can have one name. The members of the earlier era would give way to the later one.
        if report.configuration_id.era > 0
            && self.agreement.lease_status().is_some_and(is_other_era)
            && self.host.is_rival(&report.sender.node.location)
        {
            return Err("the two nodes may belong to different stores".into());
        }
        Ok(report)
    }

    /// Ticks the core and keeps one caller thread running for each other node, until the store stops.
    pub fn run(&self) {
        // `--force-bootstrap` declares silent members gone, so running members first need time to report.
        let force_at = self.agreement.now() + SILENCE_MS;
        thread::scope(|scope| {
            let mut callers = BTreeMap::new();
            while !self.stopped.is_requested() {
                let Some(targets) = self.tick() else {
                    self.stopped.wait_for(INTERVAL);
                    continue;
                };
                if self.agreement.now() >= force_at {
                    self.declare_missing_gone_if_forced(&targets);
                }
                let finished = std::mem::take(&mut self.state.lock().finished_callers);
                for to in &finished {
                    if let Some(caller) = callers.remove(to) {
                        join(caller);
                    }
                }
                for to in targets {
                    if let Entry::Vacant(free) = callers.entry(to.clone()) {
                        let caller = thread::Builder::new().name("voter".into());
                        // If the thread cannot be started, the next tick tries again.
                        if let Ok(caller) =
                            caller.spawn_scoped(scope, move || self.keep_calling(&to))
                        {
                            free.insert(caller);
                        }
                    }
                }
                self.stopped.wait_for(TICK / self.agreement.speed);
            }
            // Wake the callers that are waiting for their next call, so that they notice the stop. The lock
            // ensures that no caller is between its check of `stopped` and its wait.
            drop(self.state.lock());
            self.changed.notify_all();
            for caller in callers.into_values() {
                join(caller);
            }
        });
    }

    /// Implements `--force-bootstrap`: if a member among `targets` has sent no report since this process
    /// started, declares that member gone. Only the first call has an effect.
    fn declare_missing_gone_if_forced(&self, targets: &BTreeSet<Location>) {
        let is_forced = std::mem::take(&mut self.state.lock().is_forced);
        if !is_forced {
            return;
        }
        for location in targets {
            // What matters is whether the member has ever reported, not how recently. If this process was
            // paused, all reports are old, and members that are running would be declared gone.
            if self.step(|core, _| core.has_heard(location)) == Some(false) {
                self.host.declare_gone(location);
            }
        }
    }

    /// Acts at once on a change of the host's claim. Blocks while promises are saved.
    pub fn advance(&self) {
        self.step(|core, now| core.advance(now, random_bits() as u64));
    }

    /// Makes this node leave the cluster for good: it hands over its keys, gives up its vote and exits. An error says
    /// why it cannot.
    pub fn retire(&self) -> Result<(), &'static str> {
        let retired = self.step(|core, now| core.retire(now));
        retired.unwrap_or(Err("it is no member of a running store"))?;
        self.node.endpoint().shutdown().request();
        Ok(())
    }

    /// Announces to the other members that this process is exiting, and waits until they need neither its vote
    /// nor its directory. The node must have stopped serving before this is called. Blocks for a few seconds at most.
    pub fn say_goodbye(&self) {
        let deadline = Instant::now() + GOODBYE_TIMEOUT;
        self.step(|core, _| core.say_goodbye());
        let Some(status) = self.agreement.lease_status() else {
            return;
        };
        let others: Vec<_> = status
            .configuration
            .members
            .iter()
            .map(|member| &member.node.location)
            .filter(|at| **at != status.me.location)
            .collect();
        // The others may need this node's vote to remove it, for example in a cluster of two. Until they have dropped
        // it from the absent members too, their restart would wait for its directory. If the placement is empty, all
        // members are leaving, and there is no removal to wait for.
        let must_wait = |status: Arc<LeaseStatus>| {
            let stays = status.is_irreplaceable || status.configuration.placement().is_empty();
            let is_member = status.configuration.contains(&status.me);
            let may_be_dropped = status.is_needed && status.awaited.is_empty();
            (is_member || may_be_dropped) && !stays && Instant::now() < deadline
        };
        parallel_map(&others, PARALLEL, |to| {
            self.exchange(to);
            while self.agreement.lease_status().is_some_and(must_wait) {
                thread::sleep(TICK / 5);
                let is_urgent = self.step(|core, now| core.is_urgent(now, to)) != Some(false);
                if !is_urgent {
                    thread::sleep(INTERVAL);
                }
                self.exchange(to);
            }
        });
    }

    /// Ticks the core and returns the nodes to call. Returns `None` if consensus is not running on this node.
    fn tick(&self) -> Option<BTreeSet<Location>> {
        let view = self.host.local_view();
        // Without this node's grants, the other member of a second store stops too.
        self.state.lock().set_paused(view.is_none());
        let view = view?;
        let patience = self.node.patience();
        let (targets, resting_targets) = self.step(|core, now| {
            core.set_patience(patience);
            core.tick(now, view, random_bits() as u64);
            (core.targets(), core.resting_targets())
        })?;
        let mut state = self.state.lock();
        if state.resting_targets != resting_targets {
            state.resting_targets = resting_targets;
            self.changed.notify_all();
        }
        Some(targets)
    }

    /// Runs a caller thread, which exchanges reports with `to` for as long as the core lists it as a target.
    fn keep_calling(&self, to: &Location) {
        let mut state = self.state.lock();
        let is_target = |core: &Core| core.targets().contains(to);
        while !self.stopped.is_requested() && state.core.as_ref().is_some_and(is_target) {
            // Copy the report before the call, so that a change during the call is noticed.
            let (sent, called_at) = (state.report.clone(), Instant::now());
            drop(state);
            // A firewall may keep open connections working, but reject the new connections that the store needs.
            // The member would then look reachable. So a suspected member is tested with a new connection.
            if self.node.is_doubted(to) && !self.node.is_overloaded() {
                self.calls.close_all(to);
            }
            if self.host.may_call(to) {
                self.exchange(to);
            }
            state = self.state.lock();
            let is_idle = |state: &mut State| state.report == sent && !self.stopped.is_requested();
            let can_wait = |state: &mut State| self.can_wait(state, to);
            let is_quiet = |state: &mut State| is_idle(state) || can_wait(state);
            let left_of = |interval: Duration| {
                (interval / self.agreement.speed).saturating_sub(called_at.elapsed())
            };
            self.changed
                .wait_while_for(&mut state, is_quiet, left_of(INTERVAL));
            self.changed
                .wait_while_for(&mut state, can_wait, left_of(SLOW_INTERVAL));
            while is_idle(&mut state) && state.resting_targets.contains(to) {
                self.changed.wait_for(&mut state, REST);
            }
        }
        state.finished_callers.push(to.clone());
        drop(state);
        // During a shutdown the connections stay open, because `say_goodbye` may be using one of them.
        if !self.stopped.is_requested() {
            self.calls.close_all(to);
        }
    }

    /// Returns true if the node at `to` need not hear of a change before the next regular call.
    fn can_wait(&self, state: &State, to: &Location) -> bool {
        let is_urgent = |core: &Core| core.is_urgent(self.agreement.now(), to);
        !self.stopped.is_requested() && !state.core.as_ref().is_none_or(is_urgent)
    }

    /// Sends this node's report to the node at `to`, and passes the reply to the core.
    fn exchange(&self, to: &Location) {
        let Some((asked_at, request)) = self.step(|core, now| (now, core.request(now, to))) else {
            return;
        };
        let network = self.node.network();
        let reply = self
            .calls
            .call(to, |peer| peer.report(to_report(&request, network.clone())));
        match reply.map(|reply| self.receive(reply, &network)) {
            Ok(Ok(reply)) => {
                let (asked, random) = ((asked_at, &request), random_bits() as u64);
                self.step(|core, now| core.on_reply(now, asked, &reply, random));
            }
            Ok(Err(why)) => debug!("ignoring an invalid consensus reply from {to}: {why}"),
            // Tell the membership layer, which looks for a route around the broken link or proof of an exit.
            Err(e) if e.is_unreachable() => self.node.report_unreachable(to, &e),
            Err(e) => debug!("cannot exchange consensus reports with {to}: {e}"),
        }
    }

    /// Runs `decide` on the core, saves the core's promises, and publishes its new report and lease status.
    /// Returns the result of `decide`, or `None` if consensus is not running or the save has failed.
    fn step<T>(&self, decide: impl FnOnce(&mut Core, u64) -> T) -> Option<T> {
        let network = self.node.network();
        let mut guard = self.state.lock();
        // The clock is read under the lock, so the core never sees time go backwards.
        let (state, now) = (&mut *guard, self.agreement.now());
        let core = state.core.as_mut()?;
        let voter = core.voter();
        core.set_claim(self.host.claim());
        let decided = decide(core, now);
        if core.voter() != voter {
            warn!(
                "dropping the saved votes of this node, because its cluster has continued without them; \
                 this node joins as a new member"
            );
        }
        // Nothing is sent or published before the promises are on disk. A node that forgot a vote in a
        // power failure could vote differently afterwards, and two configurations could be chosen.
        if let Some(file) = &mut state.file
            && let Err(e) = file.save(core.promises(), &network)
        {
            // The core now holds promises that are not on disk. Drop it, so that they are never sent.
            state.core = None;
            drop(guard);
            self.host.fail(e);
            return None;
        }
        let (report, status) = (core.report(now), core.lease_status(now).map(Arc::new));
        if state.report.as_ref() != Some(&report) {
            state.report = Some(report);
            self.changed.notify_all();
        }
        // Publishing under the lock prevents a slower thread from replacing this status with an older one.
        if self.agreement.lease_status() == status {
            return Some(decided);
        }
        let before = self.agreement.replace(status.clone());
        drop(guard);
        if !self.stopped.is_requested() {
            self.announce_changes(now, before.as_deref(), status.as_deref());
        }
        Some(decided)
    }

    /// Notifies the store and writes log lines for the differences between two lease statuses.
    fn announce_changes(
        &self,
        now: u64,
        before: Option<&LeaseStatus>,
        after: Option<&LeaseStatus>,
    ) {
        let id_of = |status: &LeaseStatus| status.configuration.id;
        if before.map(id_of) != after.map(id_of) {
            self.host.on_change();
            if let Some(LeaseStatus { configuration, .. }) = after {
                self.trust_voters(configuration);
                let ConfigurationId { era, epoch, .. } = configuration.id;
                let members = counted(configuration.members.len(), "member");
                // The simulator reads these two lines to check that all nodes make the same decisions.
                debug!("agreed on a configuration with {members} (era {era}, epoch {epoch})");
                debug!("the new configuration is {configuration:?}");
            } else {
                warn!(
                    "consensus is suspended, because its configuration is outdated; it starts again once the \
                     store has settled"
                );
            }
        }
        // A node is never removed while its lease runs, unless an operator has declared it gone or the rates
        // of the clocks differ too much. Warn if that has happened.
        if let (Some(before), Some(after)) = (before, after)
            && now < before.lease_until
            && !after.configuration.contains(&before.me)
        {
            warn!(
                "this node was removed from the cluster before its lease expired, so both sides of a \
                 network partition may have served requests"
            );
        }
        let (awaited_before, awaited) = (awaited_members(before), awaited_members(after));
        let barrier_of = |it: &LeaseStatus| (it.has_promised, it.obstacle.clone(), it.me.clone());
        let is_on_log = after.is_some_and(|it| it.configuration.layout.is_some());
        if awaited_before != awaited
            || (is_on_log && before.map(barrier_of) != after.map(barrier_of))
        {
            self.host.on_change();
        }
        if awaited_before.is_empty() && !awaited.is_empty() {
            warn!(
                "this node cannot reach a majority of the members and has stopped serving; {}",
                waits_for(awaited)
            );
        } else if awaited.is_empty() && !awaited_before.is_empty() {
            warn!("this node can reach a majority of the members again");
        }
    }
}

/// Returns the unreachable members for which a node is waiting, or an empty list if it has no lease status.
fn awaited_members(status: Option<&LeaseStatus>) -> &[Location] {
    match status {
        Some(status) => &status.awaited,
        None => &[],
    }
}

fn join(caller: thread::ScopedJoinHandle<'_, ()>) {
    if caller.join().is_err() {
        warn!("a thread that exchanges consensus reports has panicked");
    }
}
