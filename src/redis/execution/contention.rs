//! `Contention`: decides which rounds wait for a [`Turn`], because other nodes write their key too.

use std::collections::hash_map::HashMap;
use std::time::Duration;

use foldhash::fast::RandomState;

use super::group::Group;
use crate::base::retry::jittered;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::WriteIds;
use crate::store::access::Turn;
use crate::sys::{Instant, Mutex, thread};

/// The time that a turn allows for its messages, and the pause that replaces a turn that was not granted. Both double
/// with each lost round.
const FIRST_TURN: Duration = Duration::from_millis(50);
const FIRST_PAUSE: Duration = Duration::from_micros(100);
const MAX_DOUBLINGS: u32 = 7;

/// A key takes turns until no other node has written it for this long.
const RIVALRY: Duration = Duration::from_millis(100);

/// The most keys whose rivalry is remembered.
const MAX_RIVALRIES: usize = 1024;

/// The lock is held only to look up or record a rivalry.
#[derive(Default)]
pub(super) struct Contention(Mutex<HashMap<KeyBytes, Rivalry, RandomState>>);

/// What is known about a key that other nodes write too.
#[derive(Clone, Copy)]
struct Rivalry {
    /// The version that this node wrote last.
    written: i64,
    until: Instant,
}

impl Contention {
    /// Returns the turn that the group's next round needs, if any.
    pub fn turn_for(&self, group: &Group) -> Option<Turn> {
        let rivalry = self.0.lock().get(&group.key).copied();
        if group.losses == 0 && rivalry.is_none_or(|it| Instant::now() >= it.until) {
            return None;
        }
        Some(Turn {
            write: WriteIds::default().next(),
            length: doubled(FIRST_TURN, group) + 2 * group.computing_time,
            is_exclusive: group.losses > 1,
        })
    }

    /// Records that the group has written this version in a turn.
    pub fn record(&self, group: &Group, written: i64) {
        let mut rivalries = self.0.lock();
        let until = match rivalries.get(&group.key) {
            Some(rivalry) if rivalry.written == group.read_version => rivalry.until,
            _ => Instant::now() + RIVALRY,
        };
        // Forgetting a rivalry costs one lost round.
        if rivalries.len() == MAX_RIVALRIES {
            rivalries.clear();
        }
        rivalries.insert(group.key.clone(), Rivalry { written, until });
    }
}

/// Pauses a group that has lost a round and cannot get a turn.
pub(super) fn back_off(group: &Group) {
    if group.losses > 0 {
        thread::sleep(jittered(doubled(FIRST_PAUSE, group)));
    }
}

fn doubled(time: Duration, group: &Group) -> Duration {
    time * (1 << group.losses.min(MAX_DOUBLINGS))
}
