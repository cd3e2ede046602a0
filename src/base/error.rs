//! `Error`: why a call or the start of a node failed, and what that means for the caller.

use std::io;
use std::net::IpAddr;

use nix::errno::Errno;
use thrift::{ApplicationErrorKind, TransportErrorKind};

use crate::base::location::{BadLocation, Location};
use crate::base::plural::counted;
use crate::base::refusal::{ACCESS_DENIED, MAY_HAVE_TAKEN_EFFECT, RefusalKind};
use crate::diststore::Refused;

/// The reason why a call failed, or why a node could not start or continue.
///
/// A write that returns an error may still have taken effect. Check
/// [`may_have_taken_effect`](Error::may_have_taken_effect) before you repeat a write that must not be
/// applied twice.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text cannot be parsed as a location. Nothing was sent.
    #[error("{0}")]
    BadLocation(#[from] BadLocation),
    /// The location's host name does not resolve. Nothing was sent.
    #[error(
        "{address} does not resolve to an address: {1}; check the name, or give an IP address",
        address = .0.address()
    )]
    Unresolved(Location, #[source] io::Error),
    /// The connection was refused, because no process listens on the port or a firewall rejected it. Nothing
    /// was sent. A node that refuses a call is reported as [`Remote`](Error::Remote) instead.
    #[error("nothing listens at {0}: {1}; is a node running there, at that port?{advice}", advice = address_advice(.0))]
    Refused(Location, #[source] io::Error),
    /// There is no route to the host, connecting timed out, or the node [does not trust](Error::is_untrusted) this
    /// host. The node has read nothing.
    #[error("cannot connect to {0}: {1}{advice}", advice = route_advice(.1))]
    Unreachable(Location, #[source] io::Error),
    /// One side rejected the other's certificate or has no certificate, or only one side uses TLS. The peer
    /// did not execute the call.
    #[error("cannot establish a trusted TLS connection to {0}: {why}", why = message(.1))]
    Tls(Location, #[source] thrift::Error),
    /// The reply did not arrive in time. The peer may have executed the call.
    #[error("no reply from {0} in time: {why}", why = message(.1))]
    Timeout(Location, #[source] thrift::Error),
    /// The connection closed before the reply arrived, or the reply is not valid Thrift. The peer may have
    /// executed the call. The store clients also return this variant when they cannot connect to retry a
    /// write whose earlier attempt got no reply.
    #[error("the connection to {0} was lost: {why}", why = message(.1))]
    ConnectionLost(Location, #[source] thrift::Error),
    /// The peer replied with an exception. [`refusal_kind`](Error::refusal_kind) returns the cause, and
    /// [`may_have_taken_effect`](Error::may_have_taken_effect) reports whether a write may have been applied.
    #[error("{0} replied: {why}", why = message(.1))]
    Remote(Location, #[source] thrift::Error),
    /// The node cannot listen on this address and port.
    #[error("{}", bind_message(.0, .1))]
    Bind(Location, #[source] io::Error),
    /// The peer belongs to a different cluster. No state was exchanged with it.
    #[error(
        "{peer} belongs to the cluster {found}, not to {expected}; choose another peer with -h{advice}",
        advice = service_advice(.found, .expected)
    )]
    WrongNetwork {
        /// The peer that was called.
        peer: Location,
        /// The peer's service type, or the name of its cluster.
        found: String,
        /// The service type or cluster name that was expected.
        expected: String,
    },
    /// No peer was found, or no peer accepted this node. The text says which peers were tried and why they
    /// failed.
    #[error("{0}")]
    NoPeer(String),
    /// The call was executed, but its result could not be written to the output.
    #[error("the output could not be written: {0}")]
    Output(#[source] io::Error),
    /// A local operation failed, for example because this process ran out of file descriptors or threads.
    /// No peer is involved.
    #[error("cannot continue because of an error on this host: {0}")]
    Io(#[source] io::Error),
    /// The last non-legacy node left the cluster, but could not hand this many keys over to the legacy nodes.
    /// These keys are lost.
    #[error(
        "lost {} that could not be handed over to the remaining legacy nodes", counted(*.0, "key")
    )]
    NotHandedOver(usize),
    /// A data directory cannot be opened, or has failed so that the node cannot continue. The text names the
    /// directory and the reason.
    #[error("{0}")]
    Data(String),
    /// An argument or a combination of options is invalid, or exceeds a limit. Nothing was done.
    #[error("{0}")]
    Usage(String),
}

/// The cause of [`Error::Unreachable`] if the node has turned this host away. It holds the node's reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Untrusted(String);

impl Error {
    /// Classifies a failure to connect to `location`.
    pub(crate) fn of_connect(location: &Location, failure: io::Error) -> Error {
        use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
        use io::ErrorKind::{TimedOut, WouldBlock};
        let to = location.clone();
        match failure.kind() {
            TimedOut | WouldBlock => Error::Unreachable(to, TimedOut.into()),
            ConnectionRefused | ConnectionReset | ConnectionAborted => Error::Refused(to, failure),
            _ if is_local(&failure) => Error::Io(failure),
            _ => Error::Unreachable(to, failure),
        }
    }

    /// Classifies a failure of the TLS handshake with `location`.
    pub(crate) fn of_handshake(location: &Location, failure: io::Error) -> Error {
        match failure.kind() {
            io::ErrorKind::InvalidData => Error::Tls(location.clone(), failure.into()),
            io::ErrorKind::UnexpectedEof => {
                let closed = "TLS: the peer closed the connection during the handshake; it may be \
                    running without TLS, or it may have just exited";
                let closed = io::Error::new(failure.kind(), closed);
                Error::Tls(location.clone(), closed.into())
            }
            _ => Error::of_connect(location, failure),
        }
    }

    /// Classifies a failure that occurred after the connection to `location` was established.
    pub(crate) fn of_call(location: &Location, error: thrift::Error) -> Error {
        let location = location.clone();
        match &error {
            thrift::Error::Transport(e) if e.kind == TransportErrorKind::TimedOut => {
                Error::Timeout(location, error)
            }
            // Such a node is as useless as one behind a firewall, and the same detours may help.
            thrift::Error::Transport(e) if e.message.starts_with(ACCESS_DENIED) => {
                Error::Unreachable(location, io::Error::other(Untrusted(e.message.clone())))
            }
            thrift::Error::Transport(_) | thrift::Error::Protocol(_) => {
                Error::ConnectionLost(location, error)
            }
            thrift::Error::Application(e) if e.message.starts_with(ACCESS_DENIED) => Error::Remote(
                location,
                RefusalKind::Denied.because(e.message.clone()).into(),
            ),
            thrift::Error::Application(_) | thrift::Error::User(_) => {
                Error::Remote(location, error)
            }
        }
    }

    /// Adapts the error of the last attempt of a write, made at `peer`, to the fact that an earlier attempt
    /// got no result. An error that says "nothing was done" is then true only for the last attempt.
    pub(crate) fn after_unanswered_attempt(self, peer: &Location) -> Error {
        if self.may_have_taken_effect() {
            return self;
        }
        let warning = format!("an earlier attempt {MAY_HAVE_TAKEN_EFFECT}");
        match self {
            Error::Remote(peer, why @ thrift::Error::User(_)) => {
                let reason = format!("{}; {warning}", message(&why));
                Error::Remote(peer, RefusalKind::OutcomeUnknown.because(reason).into())
            }
            // Any other error means that this peer could not be used. Reporting a lost connection lets the
            // clients go on to another node.
            other => {
                let reason = format!("{other}; {warning}");
                let lost = thrift::new_transport_error(TransportErrorKind::NotOpen, reason);
                Error::ConnectionLost(peer.clone(), lost)
            }
        }
    }

    /// Returns the kind of the refusal if a store node refused the call, and `None` for any other error.
    pub fn refusal_kind(&self) -> Option<RefusalKind> {
        let Error::Remote(_, thrift::Error::User(exception)) = self else {
            return None;
        };
        let refused = exception.downcast_ref::<Refused>()?;
        Some(RefusalKind::from_wire(refused.kind))
    }

    /// Returns true if the failed call may still have taken effect, so that repeating a write could apply it
    /// twice. If it returns false, the write has not taken effect and never will. The one exception is a key
    /// that belongs to a legacy node, which can serve a refused value until the rollback reaches it.
    ///
    /// It returns true for these errors:
    ///
    /// * [`Timeout`](Error::Timeout), [`ConnectionLost`](Error::ConnectionLost) and
    ///   [`Output`](Error::Output).
    /// * [`Remote`](Error::Remote) with the refusal kind [`RefusalKind::OutcomeUnknown`].
    /// * [`Remote`](Error::Remote) with an exception that is not a refusal, unless the exception says that
    ///   the peer does not know the method.
    ///
    /// A call that writes several keys is not atomic. Its error describes only one failed write, so the other
    /// writes may have taken effect even if this method returns false.
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            Error::Timeout(..) | Error::ConnectionLost(..) | Error::Output(_) => true,
            Error::Remote(..) => match self.refusal_kind() {
                Some(kind) => kind == RefusalKind::OutcomeUnknown,
                // Any other exception may have been thrown halfway through the call.
                None => !self.is_unknown_method(),
            },
            Error::BadLocation(_)
            | Error::Unresolved(..)
            | Error::Refused(..)
            | Error::Unreachable(..)
            | Error::Tls(..)
            | Error::Bind(..)
            | Error::WrongNetwork { .. }
            | Error::NoPeer(_)
            | Error::Io(_)
            | Error::NotHandedOver(_)
            | Error::Data(_)
            | Error::Usage(_) => false,
        }
    }

    /// Returns true if the caller lacks a right, so that repeating the call is pointless.
    pub fn is_denied(&self) -> bool {
        self.refusal_kind() == Some(RefusalKind::Denied)
    }

    /// Returns true if the node has refused the connection because it does not trust this host.
    pub fn is_untrusted(&self) -> bool {
        matches!(self, Error::Unreachable(_, cause) if is_untrusted(cause))
    }

    /// Returns true if the peer does not take this node's certificate for a node's.
    pub(crate) fn is_denied_as_node(&self) -> bool {
        matches!(self, Error::Tls(_, thrift::Error::Application(_)))
    }

    /// Returns true if this node has not made the call, because it would deny the peer's own calls.
    pub(crate) fn denies_peer(&self) -> bool {
        matches!(self, Error::Tls(_, thrift::Error::User(_)))
    }

    /// Returns true if the peer does not know the method. Legacy nodes know only the methods of 2009.
    pub fn is_unknown_method(&self) -> bool {
        matches!(self, Error::Remote(_, thrift::Error::Application(e))
            if e.kind == ApplicationErrorKind::UnknownMethod)
    }

    /// Returns true if the peer replied with an exception that the Thrift interface declares. This includes
    /// a write with an unknown outcome, so use [`may_have_taken_effect`](Error::may_have_taken_effect) to
    /// decide whether a write is safe to repeat.
    pub fn is_refused(&self) -> bool {
        matches!(self, Error::Remote(_, thrift::Error::User(_)))
    }

    /// Returns true if the connection was refused. A host refuses connections when no process listens on the
    /// port. A firewall can refuse them too, so this does not prove that the peer has exited.
    pub fn refuses_connections(&self) -> bool {
        matches!(self, Error::Refused(_, e) if e.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Returns true if no reply was received, for example because the peer is down or its name does not
    /// resolve. The peer may still have executed the call.
    pub fn is_unreachable(&self) -> bool {
        matches!(
            self,
            Error::Unresolved(..)
                | Error::Refused(..)
                | Error::Unreachable(..)
                | Error::Tls(..)
                | Error::Timeout(..)
                | Error::ConnectionLost(..)
        )
    }
}

/// Returns the message of a Thrift error. The error's own `Display` omits the message.
pub(crate) fn message(error: &thrift::Error) -> String {
    match error {
        thrift::Error::Transport(e) => e.message.clone(),
        thrift::Error::Protocol(e) => e.message.clone(),
        thrift::Error::Application(e) => e.message.clone(),
        // The generated `Display` of an exception prints its name, but not its reason.
        thrift::Error::User(e) => match e.downcast_ref::<Refused>() {
            Some(refused) => refused.reason.clone().unwrap_or_default(),
            None => e.to_string(),
        },
    }
}

/// Returns true if connecting failed because this process or host ran out of a resource. Any other system
/// error concerns the route to the peer.
fn is_local(failure: &io::Error) -> bool {
    use Errno::{EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM};
    let errno = failure.raw_os_error().map(Errno::from_raw);
    errno.is_none_or(|errno| [EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM].contains(&errno))
}

fn is_untrusted(cause: &io::Error) -> bool {
    cause.get_ref().is_some_and(|it| it.is::<Untrusted>())
}

fn route_advice(cause: &io::Error) -> &'static str {
    if is_untrusted(cause) {
        ""
    } else {
        "; check that the host is up and the address is correct"
    }
}

/// Says how to get a node that has this service type.
pub(crate) fn how_to_start(service_type: &str) -> &'static str {
    match service_type {
        "diststore.Store" => "start `storeserver` (a `location` node holds no keys)",
        "locator.Locator" => "start `location` or `storeserver`",
        _ => "start such a node",
    }
}

fn service_advice(found: &str, expected: &str) -> &'static str {
    match (found, expected) {
        ("locator.Locator", "diststore.Store") => " (it must run `storeserver`, not `location`)",
        _ => "",
    }
}

/// Says why a running node may not listen at `location`. Debian resolves the host's own name to 127.0.1.1, so a node
/// without `--advertise` finds no address for other hosts, and listens only on 127.0.0.1.
fn address_advice(location: &Location) -> &'static str {
    let host = location.address();
    if host == "localhost" {
        ""
    } else if host == "127.0.1.1" || host == crate::sys::host_name() {
        " For a node on this host, try -h localhost"
    } else if host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        ""
    } else {
        " If its log shows 127.0.0.1, restart it with --advertise"
    }
}

fn bind_message(at: &Location, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!("the address {at} is in use; choose another port")
        }
        io::ErrorKind::AddrNotAvailable => format!(
            "cannot listen on {at}: {error}; either the network interface is not up yet, or the address \
             does not belong to this host"
        ),
        _ => format!("cannot listen on {at}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_after_an_unanswered_attempt_may_have_taken_effect() {
        let peer: Location = "127.0.0.1:1".parse().unwrap();
        let full = RefusalKind::OutOfSpace.because("the memory is full");
        let refusal = Error::Remote(peer.clone(), full.into()).after_unanswered_attempt(&peer);
        assert_eq!(refusal.refusal_kind(), Some(RefusalKind::OutcomeUnknown));

        let unknown_method =
            thrift::new_application_error(ApplicationErrorKind::UnknownMethod, "write");
        let unusable = [
            Error::Refused(peer.clone(), io::ErrorKind::ConnectionRefused.into()),
            Error::Remote(peer.clone(), unknown_method),
        ];
        for error in unusable {
            assert!(!error.may_have_taken_effect(), "{error}");
            let error = error.after_unanswered_attempt(&peer);
            assert!(error.may_have_taken_effect(), "{error}");
            assert!(
                error.is_unreachable(),
                "a client must try another node: {error}"
            );
        }
    }
}
