//! The timings of the health checks, which depend on each other.
//!
//! A verdict takes a screening, up to [`EXAMINATIONS`] examinations and another screening, which is under ten seconds.
//! The guide promises that the other nodes recover within 15 seconds, and a slow member needs the rest to act on it.

use std::time::Duration;

/// How long each step of a probe may take. A probe that fails counts as having taken this long.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The steps of a probe: connecting, the TLS handshake, a small call, and sending and receiving a large call.
const PROBE_STEPS: u128 = 5;

/// The probes of one examination start at these intervals. They do not wait for each other, so they sample
/// a member that runs only now and then without bias.
pub(super) const PROBES: u32 = 5;
pub(super) const PROBE_SPACING: Duration = Duration::from_millis(400);

/// The longest time that an examination takes, even if every step of its last probe nearly times out.
pub(super) const EXAMINATION_TIMEOUT: Duration = Duration::from_secs(7);
const _: () = assert!(
    EXAMINATION_TIMEOUT.as_millis()
        >= PROBE_SPACING.as_millis() * PROBES as u128 + PROBE_TIMEOUT.as_millis() * PROBE_STEPS
);

/// A fault must persist through this many examinations in a row, so that a brief stall removes nobody.
pub(super) const EXAMINATIONS: usize = 3;

/// The time from the first of these examinations to the last, if all probes end at once. Probes that time out make a
/// review longer, so fewer examinations then show that the fault persists.
pub(super) const PERSISTENCE: Duration =
    PROBE_SPACING.saturating_mul((PROBES - 1) * (EXAMINATIONS as u32 - 1));

/// The pause between the two probes of a screening. The first probe makes the member sync its disk, and the second
/// probe shows how that is going.
pub(super) const SCREENING_PAUSE: Duration = Duration::from_millis(200);

/// After voting to remove one member, an examiner votes to remove no other member for this long, unless the first
/// one recovers. An accuser starts no attempt to deliver its verdict after this time, which includes the last
/// examination.
pub(super) const VOTE_TIME: Duration = Duration::from_secs(10);
const _: () = assert!(VOTE_TIME.as_millis() > EXAMINATION_TIMEOUT.as_millis());

/// A process that has been paused for this long may have failed its examinations for no other reason.
pub(super) const HANG_TIME: Duration = Duration::from_secs(3);

/// The pause between two reviews of the same member by one node, for each member of the cluster. A larger
/// cluster has more accusers, so it finds a fault just as fast, and its probes grow only with its size.
pub(super) const REVIEW_PAUSE_PER_MEMBER: Duration = Duration::from_millis(400);
pub(super) const MAX_REVIEW_PAUSE: Duration = Duration::from_secs(20);

/// How long a member that could not be spared reports its fault. While the fault lasts and hurts, a new verdict
/// arrives within this time.
pub(super) const WARNING_TIME: Duration = Duration::from_secs(12);

/// How long a member must be healthy before it returns from its first fault.
pub(super) const FIRST_PROBATION: Duration = Duration::from_secs(4);

/// Each relapse multiplies the probation by this factor, up to the limit. Some faults show only under load,
/// and every return of such a member costs a stall and two rebalances.
pub(super) const PROBATION_GROWTH: u32 = 4;
pub(super) const MAX_PROBATION: Duration = Duration::from_mins(10);

/// After this long in service, a new fault no longer counts as a relapse.
pub(super) const RELAPSE_TIME: Duration = Duration::from_mins(30);

/// The pause between two examinations of a member that is out of service.
pub(super) const EXAMINATION_PAUSE: Duration = Duration::from_secs(1);

/// A probation ends when nobody has judged the member for this long, or for the length of the probation if that is
/// longer. Several examinations fit into this time even if all of them time out.
pub(super) const UNJUDGED_TIME: Duration = Duration::from_secs(30);
const _: () = assert!(UNJUDGED_TIME.as_millis() > 3 * EXAMINATION_TIMEOUT.as_millis());

/// A node is flapping if it loses contact within this time after regaining it. The cluster stalls for about
/// three seconds after each loss, so with longer gaps it still works most of the time.
pub(super) const STABLE_TIME: Duration = Duration::from_secs(5);

/// How long a node counts as flapping after it has regained contact. It tries to leave during this time, and
/// does not vote on other nodes that report the same fault.
pub(super) const FLAPPING_TIME: Duration = Duration::from_secs(3);
