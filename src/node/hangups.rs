//! `Hangups`: tells a process that has exited from a firewall, although both refuse connections.
//!
//! A node keeps an idle connection open to each member on another host. When the member's process exits, its kernel
//! closes that connection. A firewall does not, because it only reacts to packets, and answers them with a reset.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::location::Location;
use crate::rpc::stream::Stream;
use crate::sys::{Instant, Mutex, wait_readable};

/// Each connection occupies a thread of the member, so a larger cluster does without them.
pub(super) const MAX_MEMBERS: usize = 64;

/// A connection is replaced at the first call after this age.
const RENEWAL_AGE: Duration = Duration::from_secs(30);

/// The end of an older connection means nothing, because a server closes idle connections after ten minutes.
const MAX_AGE: Duration = Duration::from_mins(5);

/// The idle connection to each member, and when it was opened. The lock is never held while a thread blocks.
#[derive(Default)]
pub(super) struct Hangups(Mutex<BTreeMap<Location, (Stream, Instant)>>);

impl Hangups {
    /// Keeps `stream`, on which `peer` has just answered a call, unless an earlier connection is still good.
    pub fn watch(&self, peer: &Location, stream: Stream) {
        let known = self.0.lock().get(peer).cloned();
        if known.is_none_or(|(known, at)| at.elapsed() >= RENEWAL_AGE || has_ended(&known)) {
            self.0.lock().insert(peer.clone(), (stream, Instant::now()));
        }
    }

    /// Closes the connections that are not `is_wanted` any more.
    pub fn retain(&self, is_wanted: impl Fn(&Location) -> bool) {
        self.0.lock().retain(|peer, _| is_wanted(peer));
    }

    /// Returns true if `peer` has closed its connection.
    pub fn has_hung_up(&self, peer: &Location) -> bool {
        let known = self.0.lock().get(peer).cloned();
        let Some((stream, _)) =
            known.filter(|(stream, at)| at.elapsed() < MAX_AGE && has_ended(stream))
        else {
            return false;
        };
        // A reset is reported only once. After that, the connection would look as if it had been closed.
        let is_reset = stream.tcp.peek(&mut [0]).is_err();
        if is_reset {
            self.0.lock().remove(peer);
        }
        !is_reset
    }
}

/// Returns true if anything has arrived on the idle `stream`, which can only be its end.
fn has_ended(stream: &Stream) -> bool {
    wait_readable([&*stream.tcp].into_iter(), Duration::ZERO).is_ok_and(|all| all[0])
}
