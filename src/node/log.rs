//! Logs membership events, using the wording of the original Python program where it has one. The lines `added …`
//! and `removed …` must keep that wording.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use log::{Level, info, log, warn};

use super::Node;
use super::activity::Count;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::locator::{self, EventKind as Kind};
use crate::membership::{Event, EventKind, Member, Membership};

/// Shorter pauses are normal on a busy machine, and are only logged at debug level.
const WORTH_A_WARNING: Duration = Duration::from_secs(1);

impl Node {
    /// Logs every known member and when this node last heard from it.
    pub fn debug(&self) {
        let ring = self.ring();
        let shares: HashMap<&Location, f64> = ring.shares().into_iter().collect();
        let now = self.shared.now().monotonic;
        let state = self.shared.state.lock();
        let membership = &state.membership;
        let line = |member: &Member| {
            let share = shares.get(&member.location).unwrap_or(&0.0) * 100.0;
            let contact = last_contact(membership, &member.location, now);
            let Member {
                location,
                status,
                incarnation,
                ..
            } = member;
            format!(
                "{location}  {status}  incarnation {incarnation}  {share:.1} % of the keys{contact}"
            )
        };
        let lines: Vec<String> = membership.members().map(line).collect();
        let (digest, live) = (membership.digest(), ring.len());
        let network = membership.network().clone();
        drop(state);
        info!(
            "{} in cluster {network} knows {}, digest {digest:016x}:",
            self.location(),
            counted(live, "live member")
        );
        for line in lines {
            info!("  {line}");
        }
    }

    /// Runs the event thread until the node stops. It logs each event, adds it to the history, and
    /// passes ring changes to the handler.
    pub(super) fn deliver_events(&self, on_change: impl Fn(&[Event])) {
        let mut ring = self.ring();
        while let Some(pending) = self.next_events() {
            if pending.dropped > 0 {
                let dropped = counted(pending.dropped, "membership event");
                let text = format!("the log omits {dropped} because the event queue was full");
                warn!("{text}");
                self.keep_event(Kind::NOTICE, text, None, None);
            }
            // Read the ring first, because a follower may react to an event and change the ring again.
            let before = std::mem::replace(&mut ring, self.ring());
            let mut events = pending.events;
            events.iter().for_each(|event| self.log_event(event));
            if !Arc::ptr_eq(&before, &ring) {
                let moved = before.moved(&ring);
                let text = format!("{:.1} % of all keys have a new owner", moved * 100.0);
                self.keep_event(Kind::RING_CHANGED, text, None, Some(moved));
            }
            events.retain(Event::is_ring_change);
            if !events.is_empty() {
                on_change(&events);
            }
        }
    }

    fn log_event(&self, event: &Event) {
        match event.kind {
            EventKind::Suspected => self.shared.activity.add(Count::Suspicions, 1),
            EventKind::Refuted(_) => {
                self.shared.activity.add(Count::Refutations, 1);
                // A node that the others cannot call is suspected again and again. They cannot send it a
                // verdict either, so it has to ask for one.
                self.request_review(self.location());
            }
            _ if event.is_ring_change() && event.location == *self.location() => return,
            _ => (),
        }
        let ((level, kind), text) = (rank(event), describe(event));
        log!(level, "{text}");
        self.keep_event(kind, text, Some(event), None);
    }

    fn keep_event(&self, kind: Kind, text: String, event: Option<&Event>, moved: Option<f64>) {
        let has_tags = |event: &&Event| event.is_ring_change() || kind == Kind::TAGS_CHANGED;
        self.shared.activity.history.add(locator::Event {
            sequence: None,
            at: Some(self.unix_millis()),
            kind: Some(kind),
            location: event.map(|event| (&event.location).into()),
            tags: event.filter(has_tags).map(|event| (*event.tags).clone()),
            moved: moved.map(Into::into),
            text: Some(text),
        });
    }
}

/// Returns the end of a member's debug line, which says when this node last heard from the member and
/// whether their digests agreed.
fn last_contact(membership: &Membership, location: &Location, now: Duration) -> String {
    let Some(contact) = membership.contact(location) else {
        return String::new();
    };
    let ago = now.saturating_sub(contact.at).as_secs();
    match contact.digest {
        Some(digest) if digest == membership.digest() => format!(", agreed {ago} s ago"),
        Some(_) => format!(", differed {ago} s ago"),
        None => format!(", a legacy node, answered {ago} s ago"),
    }
}

/// Returns the log level of an event and its kind in the Thrift interface.
fn rank(event: &Event) -> (Level, Kind) {
    match &event.kind {
        EventKind::Added => (Level::Info, Kind::JOINED),
        EventKind::Down => (Level::Info, Kind::DOWN),
        EventKind::Left => (Level::Info, Kind::LEFT),
        EventKind::Restarted => (Level::Info, Kind::RESTARTED),
        EventKind::TagsChanged => (Level::Info, Kind::TAGS_CHANGED),
        EventKind::Suspected => (Level::Info, Kind::SUSPECTED),
        EventKind::SuspectedByOthers => (Level::Debug, Kind::SUSPECTED),
        EventKind::Refuted(_) => (Level::Info, Kind::REFUTED),
        EventKind::RefutedByMember => (Level::Debug, Kind::REFUTED),
        EventKind::LinkRestored | EventKind::Exited | EventKind::LegacyPeer => {
            (Level::Info, Kind::NOTICE)
        }
        EventKind::ProcessPaused(time) if *time < WORTH_A_WARNING => (Level::Debug, Kind::NOTICE),
        _ => (Level::Warn, Kind::NOTICE),
    }
}

/// Returns the log line for an event.
fn describe(event: &Event) -> String {
    let at = &event.location;
    match &event.kind {
        EventKind::Added => format!("added {at}"),
        EventKind::Down => format!("removed {at}: it is down"),
        EventKind::Left => format!("removed {at}: it left"),
        EventKind::Restarted => format!("restarted {at}"),
        EventKind::TagsChanged => format!("{at} has new tags: {}", event.tags),
        EventKind::Refuted(number) => {
            format!("refuted suspicion that this node had failed; its incarnation is now {number}")
        }
        EventKind::Suspected => format!("suspecting {at}: no response"),
        EventKind::SuspectedByOthers => format!("other members suspect {at}: no response"),
        EventKind::RefutedByMember => format!("{at} has refuted a suspicion and is alive"),
        EventKind::LinkCut(other) => {
            format!("the link to {at} is cut: this node cannot reach it directly, but {other} can")
        }
        EventKind::LinkRestored => format!("the link to {at} is restored"),
        EventKind::Exited => format!("the process at {at} has exited"),
        EventKind::DeclaredGone => format!("{at} was declared gone by an operator"),
        EventKind::LegacyPeer => format!("{at} is a legacy node"),
        EventKind::ForeignNetwork(network) => format!("{at} belongs to another cluster: {network}"),
        EventKind::GossipRejected(why) => format!("rejected gossip from {at}: {why}"),
        EventKind::ProcessPaused(time) => {
            format!("this process was paused for {:.1} s", time.as_secs_f64())
        }
    }
}
