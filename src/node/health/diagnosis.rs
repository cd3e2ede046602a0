//! Decides from probes whether a member is faulty, by comparing it with its peers.
//!
//! This module does no I/O and reads no clock.

use std::fmt;
use std::time::Duration;

use super::timing::PROBE_TIMEOUT;

/// A member is faulty only if it is this many times slower than the slowest of the peers that were probed
/// with it. When all disks are slow, or the whole host is overloaded, nobody stands out.
const SLOWDOWN: u32 = 4;

/// How every version begins to describe a slow disk. Examiners report their findings only as text.
pub(super) const SLOW_DISK: &str = "its disk syncs take";

/// The description of a full disk.
pub(super) const FULL_DISK: &str = "its disk is full";

/// The slowness that never counts against a member, however fast its peers are.
#[derive(Debug, Clone, Copy)]
struct Tolerance {
    delay: Duration,
    sync_time: Duration,
}

impl Tolerance {
    /// The noise of a busy scheduler and of a healthy disk.
    const NOISE: Tolerance = Tolerance::of_millis(100, 25);

    /// A rebalance may saturate the link and the disk of a member while its peers are idle. Taking that member
    /// out would only start another rebalance. The delay is below [`PROBE_TIMEOUT`], so a failed probe always counts.
    const TRANSFER: Tolerance = Tolerance::of_millis(900, 900);

    /// A member that is out of service has no load. If it were only just fast enough, it would be too slow again as
    /// soon as it returned.
    const PROBATION: Tolerance = Tolerance::of_millis(50, 25);

    const fn of_millis(delay: u64, sync_time: u64) -> Tolerance {
        Tolerance {
            delay: Duration::from_millis(delay),
            sync_time: Duration::from_millis(sync_time),
        }
    }
}

/// The result of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sample {
    Answered(Answer),
    /// No connection could be opened.
    NoConnection,
    /// A connection was opened, but a small call was not answered in time.
    NoReply,
    /// A small call was answered, but a large call was not.
    NoLargeReply,
    /// The probe says nothing about the member.
    Unknown,
}

/// What a successful probe has measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// How long the probe took.
    pub duration: Duration,
    /// How long the probe took, not counting the time that the distance to the member explains.
    pub delay: Duration,
    /// How long a write currently waits for the member's disk.
    pub sync_time: Duration,
    /// True if none of the member's own calls has been answered recently.
    pub is_isolated: bool,
    /// True if the member is moving much data for a rebalance.
    pub is_transferring: bool,
    pub space: Space,
}

/// How much disk space a member has left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Space {
    /// The member refuses values.
    Full,
    /// The member has no room to spare, or has not said.
    #[default]
    Limited,
    /// The member can take over the keys of another member.
    Ample,
}

/// What makes a member unusable for its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    AcceptsNoConnections,
    OpensNoConnections,
    LosesLargeMessages,
    Unresponsive,
    SlowReplies { own: Duration, others: Duration },
    SlowDisk { own: Duration, others: Duration },
    FullDisk,
}

/// The result of comparing a member with its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Diagnosis {
    Healthy,
    Faulty(Fault),
    /// There is no basis for a comparison.
    Inconclusive,
}

impl Sample {
    /// Returns true if this sample is so good that the member cannot be faulty, whatever its peers do.
    pub fn is_flawless(self) -> bool {
        let (answer, noise) = (self.measured(), Tolerance::NOISE);
        answer.delay <= noise.delay
            && answer.sync_time <= noise.sync_time
            && !answer.is_isolated
            && answer.space != Space::Full
    }

    /// Returns true if the member accepted the connection, but was slow to answer or did not answer.
    pub fn is_delayed(self) -> bool {
        self != Sample::NoConnection && self.measured().delay > Tolerance::NOISE.delay
    }

    /// Returns true if the member accepted the connection, but took longer than a probation tolerates.
    pub fn is_too_slow_to_return(self) -> bool {
        self != Sample::NoConnection && self.measured().delay > Tolerance::PROBATION.delay
    }

    /// Returns the measurements. A failed probe has only a delay, which is the longest possible.
    fn measured(self) -> Answer {
        match self {
            Sample::Answered(answer) => Answer {
                delay: answer.delay.min(PROBE_TIMEOUT),
                ..answer
            },
            Sample::NoConnection | Sample::NoReply | Sample::NoLargeReply => Answer {
                delay: PROBE_TIMEOUT,
                ..Answer::default()
            },
            Sample::Unknown => Answer::default(),
        }
    }
}

/// The typical behaviour of one member during an examination. Medians ignore a single hiccup.
#[derive(Debug, Clone, Copy)]
pub(super) struct Summary {
    /// The sample with the median delay.
    typical: Sample,
    sync_time: Duration,
    is_isolated: bool,
    is_transferring: bool,
    pub is_on_probation: bool,
}

impl Summary {
    /// Summarizes the samples of one member. Returns `None` if none of them says anything about it.
    pub fn of(mut samples: Vec<Sample>) -> Option<Summary> {
        samples.retain(|sample| *sample != Sample::Unknown);
        let middle = samples.len() / 2;
        samples.sort_by_key(|sample| sample.measured().sync_time);
        let sync_time = samples.get(middle)?.measured().sync_time;
        samples.sort_by_key(|sample| sample.measured().delay);
        let isolated = samples
            .iter()
            .filter(|sample| sample.measured().is_isolated);
        Some(Summary {
            typical: samples[middle],
            sync_time,
            is_isolated: isolated.count() > middle,
            is_transferring: samples
                .iter()
                .any(|sample| sample.measured().is_transferring),
            is_on_probation: false,
        })
    }
}

/// Compares a `member` with the `examiner` itself and with some other `peers`, all probed at the same time.
pub(super) fn diagnose(member: Summary, examiner: Option<Summary>, peers: &[Summary]) -> Diagnosis {
    // A peer that has just died is no yardstick. But if the examiner can connect to none of the peers, the
    // fault is probably its own.
    let is_reachable = |peer: &Summary| peer.typical != Sample::NoConnection;
    let mut baseline: Vec<Summary> = peers.iter().copied().filter(is_reachable).collect();
    if baseline.is_empty() && !peers.is_empty() {
        return Diagnosis::Inconclusive;
    }
    // Beside a peer that hangs, a member would pass its probation however slow it still is.
    if member.is_on_probation {
        baseline.retain(|peer| matches!(peer.typical, Sample::Answered(_)));
    }
    baseline.extend(examiner.filter(is_reachable));
    let slowest_reply = baseline
        .iter()
        .map(|peer| peer.typical.measured().delay)
        .max();
    let slowest_sync = baseline.iter().map(|peer| peer.sync_time).max();
    let (Some(slowest_reply), Some(slowest_sync)) = (slowest_reply, slowest_sync) else {
        return Diagnosis::Inconclusive;
    };

    let tolerance = if member.is_transferring {
        Tolerance::TRANSFER
    } else if member.is_on_probation {
        Tolerance::PROBATION
    } else {
        Tolerance::NOISE
    };
    let stands_out = |own: Duration, others: Duration, tolerated: Duration| {
        own > tolerated.max(others * SLOWDOWN)
    };
    if stands_out(
        member.typical.measured().delay,
        slowest_reply,
        tolerance.delay,
    ) && !keeps_up(member, peers, tolerance)
    {
        return Diagnosis::Faulty(match member.typical {
            Sample::NoConnection => Fault::AcceptsNoConnections,
            Sample::NoLargeReply => Fault::LosesLargeMessages,
            Sample::NoReply | Sample::Unknown => Fault::Unresponsive,
            Sample::Answered(answer) => Fault::SlowReplies {
                own: answer.delay,
                others: slowest_reply,
            },
        });
    }
    // A member that did not answer has not shown that its disk works, even if its peers are slow too.
    if !matches!(member.typical, Sample::Answered(_)) {
        return Diagnosis::Inconclusive;
    }
    let has_room = |peer: &Summary| peer.typical.measured().space == Space::Ample;
    if member.typical.measured().space == Space::Full && baseline.iter().all(has_room) {
        return Diagnosis::Faulty(Fault::FullDisk);
    }
    if stands_out(member.sync_time, slowest_sync, tolerance.sync_time) {
        return Diagnosis::Faulty(Fault::SlowDisk {
            own: member.sync_time,
            others: slowest_sync,
        });
    }
    if member.is_isolated && !baseline.iter().any(|peer| peer.is_isolated) {
        return Diagnosis::Faulty(Fault::OpensNoConnections);
    }
    Diagnosis::Healthy
}

/// Returns true if `member` answers about as quickly as the quickest of its `peers`, whatever their distances.
///
/// When the whole network slows down, the peers that were first called afterwards seem distant rather than slow. A
/// member whose distance was measured earlier must not stand out for that reason.
fn keeps_up(member: Summary, peers: &[Summary], tolerance: Tolerance) -> bool {
    let duration = |summary: &Summary| match summary.typical {
        Sample::Answered(answer) => Some(answer.duration),
        _ => None,
    };
    match (duration(&member), peers.iter().filter_map(duration).min()) {
        (Some(own), Some(quickest)) => own <= quickest + tolerance.delay,
        _ => false,
    }
}

/// Writes a clause about the member, which operators see in the log and in `storestatus`.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Fault::AcceptsNoConnections => write!(f, "it accepts no connections"),
            Fault::OpensNoConnections => write!(f, "it cannot open connections to other members"),
            Fault::LosesLargeMessages => write!(f, "it answers small messages but not large ones"),
            Fault::FullDisk => f.write_str(FULL_DISK),
            Fault::Unresponsive => write!(f, "it does not reply within {}", rounded(PROBE_TIMEOUT)),
            Fault::SlowReplies { own, others } => {
                let (own, others) = (rounded(own), rounded(others));
                write!(f, "its replies take {own}, the others' {others}")
            }
            Fault::SlowDisk { own, others } => {
                let (own, others) = (rounded(own), rounded(others));
                write!(f, "{SLOW_DISK} {own}, the others' {others}")
            }
        }
    }
}

fn rounded(time: Duration) -> String {
    if time < Duration::from_secs(1) {
        format!("{} ms", time.as_micros().div_ceil(1_000))
    } else {
        format!("{:.1} s", time.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(delay_ms: u64, sync_ms: u64) -> Sample {
        Sample::Answered(Answer {
            duration: Duration::from_millis(delay_ms),
            delay: Duration::from_millis(delay_ms),
            sync_time: Duration::from_millis(sync_ms),
            ..Answer::default()
        })
    }

    /// Diagnoses the first member. The second one is the examiner.
    fn judge(members: &[Sample]) -> String {
        let summary = |sample: &Sample| Summary::of(vec![*sample; 5]).unwrap();
        let all: Vec<Summary> = members.iter().map(summary).collect();
        match diagnose(all[0], Some(all[1]), &all[2..]) {
            Diagnosis::Faulty(fault) => fault.to_string(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn a_slow_member_does_not_pass_its_probation_because_a_peer_hangs() {
        let [mut slow, examiner, hangs] = [answered(250, 3), answered(1, 3), Sample::NoReply]
            .map(|sample| Summary::of(vec![sample]).unwrap());
        slow.is_on_probation = true;
        assert!(matches!(
            diagnose(slow, Some(examiner), &[hangs]),
            Diagnosis::Faulty(_)
        ));
    }

    #[test]
    fn a_member_that_is_far_slower_than_all_its_peers_is_faulty() {
        let good = answered(1, 3);
        let slow_disk = judge(&[answered(1, 2_000), good, good]);
        assert_eq!(slow_disk, "its disk syncs take 2.0 s, the others' 3 ms");
        let starved = judge(&[answered(600, 3), good, good]);
        assert_eq!(starved, "its replies take 600 ms, the others' 1 ms");
        let closed = judge(&[Sample::NoConnection, good, good]);
        assert_eq!(closed, "it accepts no connections");
    }

    #[test]
    fn nobody_is_faulty_when_a_peer_is_nearly_as_slow() {
        let (good, slow) = (answered(1, 3), answered(300, 600));
        assert_eq!(judge(&[answered(900, 2_000), good, good, slow]), "Healthy");
        assert_eq!(judge(&[answered(900, 2_000), slow, good, good]), "Healthy");
        assert_eq!(judge(&[Sample::NoReply, good, slow]), "Inconclusive");
    }

    #[test]
    fn a_full_disk_is_a_fault_only_if_all_peers_report_room_to_spare() {
        let [full, limited, ample] = [Space::Full, Space::Limited, Space::Ample].map(|space| {
            Sample::Answered(Answer {
                space,
                ..Answer::default()
            })
        });
        assert_eq!(judge(&[full, ample, ample]), FULL_DISK);
        assert_eq!(judge(&[limited, ample, ample]), "Healthy");
        for peer in [full, limited, Sample::NoReply] {
            assert_eq!(judge(&[full, ample, ample, peer]), "Healthy");
            assert_eq!(judge(&[full, peer, ample, ample]), "Healthy");
        }
    }

    #[test]
    fn distant_peers_excuse_only_a_member_that_keeps_up_with_all_of_them() {
        let (near, slow) = (answered(1, 3), answered(120, 3));
        let distant = Sample::Answered(Answer {
            delay: Duration::ZERO,
            ..slow.measured()
        });
        assert_eq!(judge(&[slow, near, distant, distant]), "Healthy");
        assert!(judge(&[slow, near, distant, near]).starts_with("its replies"));
        assert!(judge(&[answered(300, 3), near, distant]).starts_with("its replies"));
    }

    #[test]
    fn noise_does_not_count_however_fast_the_peers_are() {
        let fast = answered(0, 0);
        assert_eq!(judge(&[answered(90, 20), fast, fast]), "Healthy");
        let hiccup = vec![fast, Sample::NoReply, fast, answered(900, 900), fast];
        let (member, peer) = (Summary::of(hiccup).unwrap(), Summary::of(vec![fast]));
        assert_eq!(diagnose(member, peer, &[]), Diagnosis::Healthy);
    }

    #[test]
    fn a_member_that_moves_keys_may_be_slow_but_must_answer() {
        let (good, slow) = (answered(1, 3), answered(600, 600).measured());
        let transferring = Sample::Answered(Answer {
            is_transferring: true,
            ..slow
        });
        assert_eq!(judge(&[transferring, good, good]), "Healthy");
        let silent = Summary::of(vec![transferring, Sample::NoReply, Sample::NoReply]).unwrap();
        let diagnosis = diagnose(silent, Summary::of(vec![good]), &[]);
        assert_eq!(diagnosis, Diagnosis::Faulty(Fault::Unresponsive));
    }

    #[test]
    fn an_examiner_that_reaches_nobody_accuses_nobody() {
        let (good, dead) = (answered(1, 3), Sample::NoConnection);
        assert_eq!(judge(&[dead, good, dead, dead]), "Inconclusive");
        assert_eq!(
            judge(&[dead, good, dead, good]),
            "it accepts no connections"
        );
    }

    #[test]
    fn slow_disks_everywhere_do_not_excuse_a_closed_port() {
        let slow = answered(1, 2_000);
        assert_eq!(
            judge(&[Sample::NoConnection, slow, slow]),
            "it accepts no connections"
        );
    }
}
