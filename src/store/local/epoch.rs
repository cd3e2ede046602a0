//! `Epoch`: one configuration, as this process takes part in it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

use crate::base::location::Location;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::ranges::Ranges;
use crate::store::consensus::configuration::{Configuration, ConfigurationId};
use crate::store::consensus::layout::{Layout, Seat};

pub(crate) struct Epoch {
    pub id: ConfigurationId,
    pub layout: Arc<Layout>,
    pub me: ProcessId,
    /// None if this process is no member.
    pub seat: Option<Seat>,
    /// The ranges that this process serves.
    pub held: Ranges,
    pub closed: Ranges,
    /// The members that are not leaving.
    pub placement: Arc<Placement>,
    /// Every range has at least this many holders.
    pub fewest_holders: usize,
    members: Vec<ProcessId>,
    is_over: AtomicBool,
}

impl Epoch {
    pub fn new(configuration: &Configuration, me: ProcessId, seat: Option<Seat>) -> Epoch {
        let layout = configuration.layout.clone();
        let layout = layout.expect("the store is on the log");
        let members = configuration.members.iter();
        let held = || layout.shares.iter().map(|share| &share.held);
        let holders_at = |point| held().filter(|ranges| ranges.contains(point)).count();
        let holders = held().flat_map(Ranges::bounds).map(holders_at);
        Epoch {
            fewest_holders: holders.fold(holders_at(0), Ord::min),
            id: configuration.id,
            me,
            seat,
            held: seat.map_or(Ranges::NONE, |seat| layout.shares[seat].held.clone()),
            closed: layout.closed(),
            placement: Arc::new(Placement::new(configuration.placement())),
            members: members.map(|it| it.node.clone()).collect(),
            is_over: AtomicBool::new(false),
            layout,
        }
    }

    pub fn size(&self) -> usize {
        self.members.len()
    }

    pub fn location(&self, seat: Seat) -> &Location {
        &self.members[seat].location
    }

    pub fn locations(&self) -> impl Iterator<Item = &Location> {
        self.members.iter().map(|it| &it.location)
    }

    /// Returns the holder of a key that all members agree on. Clients turn to its first replica, so that comes first.
    pub fn first_holder(&self, key: Key<'_>) -> Option<Seat> {
        let holders =
            (0..self.size()).filter(|seat| self.layout.shares[*seat].held.contains(key.point));
        holders.min_by_key(|seat| !self.placement.is_primary(&self.members[*seat], key))
    }

    /// Divides ranges among their holders, this process first. Closed ranges are left out.
    pub fn divide(&self, ranges: &Ranges) -> Vec<(Seat, Ranges)> {
        let (mut left, mut parts) = (ranges.clone(), Vec::new());
        for seat in self.seats_from_own() {
            let part = &left & &self.layout.shares[seat].held;
            if !part.is_empty() {
                left -= &part;
                parts.push((seat, part));
            }
        }
        parts
    }

    /// Yields all seats, beginning with this process's, so that not all members turn to the same holder.
    pub fn seats_from_own(&self) -> impl Iterator<Item = Seat> {
        let own = self.seat.unwrap_or(0);
        (own..self.size()).chain(0..own)
    }

    /// Returns true once this process has learned a later configuration. Its table may then change in any way.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Acquire)
    }

    pub(super) fn end(&self) {
        self.is_over.store(true, Release);
    }
}
