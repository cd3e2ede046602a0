//! Finds peers on this host and behind a host name, and checks what a peer offers and can reach.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use log::debug;
use nix::unistd::geteuid;

use crate::base::error::{Error, how_to_start};
use crate::base::location::Location;
use crate::locator::{LocatorSyncClient, TBaseSyncClient, TLocatorSyncClient};
use crate::rpc::dialer::{Dialer, Input, Output, Timeouts};
use crate::sys::{mpsc, thread, user_of_port};

/// The first port that nodes use by default, as in the original Python program.
pub const FIRST_PORT: u16 = 9900;

/// The number of ports that are probed, starting at [`FIRST_PORT`].
pub const PORTS: u16 = 10;

/// The user ids of the system's services: root and the system accounts, and those of systemd's `DynamicUser=`.
const SERVICE_USERS: [RangeInclusive<u32>; 2] = [0..=999, 61_184..=65_519];

/// The timeouts of one probe.
const PROBE_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 500);

/// The timeouts for asking a peer whether it reaches a member. The peer gives up on the member sooner.
const REACH_TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 2_000);

/// How long a peer may be silent before the next peer is asked too.
const HEAD_START: Duration = Duration::from_millis(200);

/// Finds the first peer on this host that has exactly this service type, and belongs to this user or to the system.
///
/// `own` is the caller's own location, which is not probed. Blocks for half a second on each port that
/// accepts the connection but does not reply.
///
/// # Errors
/// [`Error::NoPeer`] if no peer is found, or [`Error::Tls`] if no peer is found and a probe failed
/// because of TLS.
pub fn find_peer(
    dialer: &Dialer,
    service_type: &str,
    own: Option<&Location>,
) -> Result<Location, Error> {
    find(dialer, service_type, own, |peer| {
        Ok(peer.service_type()? == service_type)
    })
}

/// Works like [`find_peer`], but also finds a peer whose service extends this type.
///
/// # Errors
/// [`Error::NoPeer`] if no peer is found, or [`Error::Tls`] if no peer is found and a probe failed
/// because of TLS.
pub fn find_peer_of_kind(dialer: &Dialer, service_type: &str) -> Result<Location, Error> {
    find(dialer, service_type, None, |peer| {
        Ok(peer.service_types()?.contains(&service_type.to_owned()))
    })
}

fn find(
    dialer: &Dialer,
    service_type: &str,
    own: Option<&Location>,
    is_wanted: impl Fn(&mut LocatorSyncClient<Input, Output>) -> thrift::Result<bool>,
) -> Result<Location, Error> {
    let last = FIRST_PORT + PORTS - 1;
    let mut failure = Error::NoPeer(format!(
        "no {service_type} found on localhost at ports {FIRST_PORT} to {last}: {}, or specify a \
         peer with -h",
        how_to_start(service_type)
    ));
    for port in (FIRST_PORT..=last).filter(|port| own.is_none_or(|own| own.port() != *port)) {
        let location = Location::new("127.0.0.1", port)?;
        let (timeouts, new) = (PROBE_TIMEOUTS, LocatorSyncClient::new);
        match dialer.call_with_timeouts(timeouts, new, &location, &is_wanted) {
            Ok(true) => match user_of_port(port) {
                Some(user) if is_other_person(user) => {
                    failure = Error::NoPeer(format!(
                        "the {service_type} at {location} belongs to another user (id {user}): start your own, or \
                         name that one with -h {location}"
                    ));
                }
                _ => return Ok(location),
            },
            Ok(false) => (),
            Err(e @ Error::Tls(..)) if !matches!(failure, Error::Tls(..)) => failure = e,
            Err(e) => debug!("no peer at {location}: {e}"),
        }
    }
    Err(failure)
}

/// Returns true if a node of this user must not be found by chance. Anybody can take a free port, and would then get
/// the keys of the other users.
fn is_other_person(user: u32) -> bool {
    user != geteuid().as_raw() && !SERVICE_USERS.iter().any(|ids| ids.contains(&user))
}

/// Checks that the service of `peer` has this type or extends it, and returns the nodes on the peer's
/// ring.
///
/// # Errors
/// [`Error::WrongNetwork`] if the peer runs a different service, or any error from
/// [`Dialer::call_with_timeouts`].
pub fn check_peer(
    dialer: &Dialer,
    peer: &Location,
    service_type: &str,
    timeouts: Timeouts,
) -> Result<Vec<Location>, Error> {
    let mut types = Vec::new();
    let nodes = dialer.call_with_timeouts(timeouts, LocatorSyncClient::new, peer, |peer| {
        types = peer.service_types()?;
        let is_right = types.iter().any(|name| name == service_type);
        is_right.then(|| peer.get_all()).transpose()
    })?;
    let nodes = nodes.ok_or_else(|| Error::WrongNetwork {
        peer: peer.clone(),
        found: types.pop().unwrap_or_default(),
        expected: service_type.to_owned(),
    })?;
    Ok(nodes
        .iter()
        .filter_map(|node| node.try_into().ok())
        .collect())
}

/// Asks the `peers` in order, and returns the first answer. If all fail, returns the error of the first peer.
///
/// A silent peer delays the next peer only by [`HEAD_START`]. A command remembers nothing from its last run, so if it
/// waited for each dead peer in turn, a short `--timeout` would end every run. Unfinished calls end in the background.
pub(crate) fn first_answer<T: Send + 'static>(
    peers: &[Location],
    ask: impl Fn(&Location) -> Result<T, Error> + Clone + Send + 'static,
) -> Result<T, Error> {
    if let [peer] = peers {
        return ask(peer);
    }
    let (sender, results) = mpsc::channel();
    let mut unasked = peers.iter().cloned().enumerate();
    let mut failures = BTreeMap::new();
    while failures.len() < peers.len() {
        if let Some((index, peer)) = unasked.next() {
            let (ask, sender) = (ask.clone(), sender.clone());
            let call = move || drop(sender.send((index, ask(&peer))));
            if thread::Builder::new().spawn(call.clone()).is_err() {
                call();
            }
        }
        match results.recv_timeout(HEAD_START) {
            Ok((_, Ok(answer))) => return Ok(answer),
            Ok((index, Err(e))) => drop(failures.insert(index, e)),
            Err(_) => (),
        }
    }
    let no_peer = || Error::NoPeer("no peer was specified; use --host".into());
    Err(failures.remove(&0).unwrap_or_else(no_peer))
}

/// Returns the peers that `given` stands for. A host name with several addresses stands for each of them.
///
/// Such a name also stays in the list, after its addresses, because it may have other addresses later.
pub(crate) fn all_peers(given: &[Location]) -> Vec<Location> {
    with_addresses(given, |peer| peer.resolve().unwrap_or_default())
}

fn with_addresses(
    given: &[Location],
    resolve: impl Fn(&Location) -> Vec<SocketAddr>,
) -> Vec<Location> {
    let mut peers = Vec::new();
    for peer in given {
        let mut addresses = resolve(peer);
        // One address of each family, as `localhost` has, is a single host. Connecting to the name tries both.
        let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
        if ipv4 <= 1 && addresses.len() - ipv4 <= 1 {
            addresses.clear();
        }
        for found in addresses
            .into_iter()
            .map(Location::from)
            .chain([peer.clone()])
        {
            if !peers.contains(&found) {
                peers.push(found);
            }
        }
    }
    peers
}

/// Returns true if `peer` reaches `member`. If the caller cannot connect to that member, the member is therefore
/// not down, but its address is of no use on the caller's host.
pub(crate) fn reaches(dialer: &Dialer, peer: &Location, member: &Location) -> bool {
    let ask = |peer: &mut LocatorSyncClient<Input, Output>| peer.ping_req(member.into());
    let reply = dialer.call_with_timeouts(REACH_TIMEOUTS, LocatorSyncClient::new, peer, ask);
    reply.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_of_a_name_is_a_peer_unless_they_belong_to_one_host() {
        let resolve = |peer: &Location| {
            let addresses: &[&str] = match peer.address() {
                "store" => &["10.0.0.1:1", "10.0.0.2:1"],
                "dual" => &["10.0.0.3:1", "[fd00::3]:1"],
                _ => &[],
            };
            addresses.iter().map(|at| at.parse().unwrap()).collect()
        };
        let given =
            ["10.0.0.2:1", "store:1", "dual:1", "unknown:1"].map(|peer| peer.parse().unwrap());
        let peers = with_addresses(&given, resolve);
        let names: Vec<&str> = peers.iter().map(Location::name).collect();
        assert_eq!(
            names,
            ["10.0.0.2:1", "10.0.0.1:1", "store:1", "dual:1", "unknown:1"]
        );
    }
}
