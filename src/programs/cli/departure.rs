//! Waits for the exit of a node that a command has asked to leave.

use std::thread;
use std::time::Duration;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::{LocatorSyncClient, Status, TLocatorSyncClient};
use crate::rpc::dialer::Dialer;
use crate::sys::Instant;

/// A node that accepts a request to leave marks itself as having left within this time.
const OBEYED_AFTER: Duration = Duration::from_secs(3);

/// The pause between two checks on a leaving node.
const PAUSE: Duration = Duration::from_millis(100);

/// Waits until the process of a node that was just asked to leave has exited.
pub(crate) fn wait_for_exit(dialer: &Dialer, node: &Location) -> Result<(), Error> {
    let asked = Instant::now();
    loop {
        let members = dialer.call(LocatorSyncClient::new, node, |node| node.members());
        let gossip = match members {
            Err(e) if has_closed_its_port(&e) => return Ok(()),
            // A legacy node cannot show that it is leaving, but it obeys every caller.
            Err(e) if e.is_unknown_method() => {
                thread::sleep(PAUSE);
                continue;
            }
            members => members?,
        };
        let own = gossip.members.into_iter().flatten();
        let own = own.filter(|member| member.location == gossip.sender);
        let has_left = own
            .map(|member| member.status)
            .any(|status| status == Some(Status::LEFT));
        if !has_left && asked.elapsed() > OBEYED_AFTER {
            let why = "ignored the request to leave: without TLS, a node only accepts this request from \
                       its own host";
            return Err(Error::Usage(format!("{node} {why}")));
        }
        thread::sleep(PAUSE);
    }
}

/// Returns true if a call has failed in one of the ways in which it fails at a node that exits. The port may close
/// before the connection is made, while it waits to be accepted, during the TLS handshake, or during the call.
fn has_closed_its_port(error: &Error) -> bool {
    match error {
        Error::Refused(..) | Error::ConnectionLost(..) => true,
        Error::Tls(_, thrift::Error::Transport(e)) => {
            e.kind == thrift::TransportErrorKind::EndOfFile
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{self, ConnectionReset, InvalidData, TimedOut, UnexpectedEof};

    use super::*;

    #[test]
    fn a_connection_that_ends_while_it_is_being_made_shows_that_the_node_has_left() {
        let node = "127.0.0.1:9900".parse().unwrap();
        let has_left =
            |kind: ErrorKind| has_closed_its_port(&Error::of_handshake(&node, kind.into()));
        assert!(has_left(ConnectionReset) && has_left(UnexpectedEof));
        assert!(!has_left(TimedOut) && !has_left(InvalidData));
    }
}
