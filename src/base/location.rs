//! [`Location`] is the address of a node, and also the node's name on the ring.
//!
//! A location consists of an IP address or host name and a port, written as `address:port`. This text
//! is the node's name on the hash ring, so two spellings of the same address would count as two nodes.
//! For that reason nodes only advertise IP addresses.
//!
//! The Thrift interface declares the port as an `i16`, whose 16 bits hold the unsigned port number.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;

use crate::locator;
use crate::sys::resolve;

/// The maximum length of an address in bytes, which is the maximum length of a DNS name.
pub const MAX_ADDRESS: usize = 255;

/// The address and port of a node. The address is never empty, and the port is never 0.
///
/// Locations are compared and hashed by their text, `address:port`. Clones share that text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// This field must come first, because the derived ordering sorts locations by it.
    name: Arc<str>,
    port: u16,
}

/// The error for a string or a wire value that is not a valid location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadLocation(String);

impl Location {
    /// Creates a location from an address and a port.
    ///
    /// # Errors
    /// Fails if the port is 0, or if the address is empty, is longer than [`MAX_ADDRESS`], or contains
    /// white space or control characters.
    pub fn new(address: &str, port: u16) -> Result<Location, BadLocation> {
        let bad = |reason| Err(BadLocation(reason));
        if address.is_empty() {
            return bad("a location needs an address".into());
        }
        if address.len() > MAX_ADDRESS {
            return bad(format!(
                "an address must not be longer than {MAX_ADDRESS} bytes"
            ));
        }
        if address.chars().any(|c| c.is_whitespace() || c.is_control()) {
            return bad(format!(
                "{address:?} is not an address: it contains white space or control characters"
            ));
        }
        if port == 0 {
            return bad(format!(
                "port 0 of {address} cannot be reached: use a port from 1 to 65535"
            ));
        }
        Ok(Location {
            name: format!("{address}:{port}").into(),
            port,
        })
    }

    /// Returns the address without the port.
    pub fn address(&self) -> &str {
        let (address, _) = self.name.rsplit_once(':').unwrap_or((&self.name, ""));
        address
    }

    /// Returns the address, unless it is a host name.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        let ip = self.address().parse::<IpAddr>();
        ip.ok().map(|ip| ip.to_canonical())
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns `address:port`, which is the node's name on the ring.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Resolves this location to socket addresses. IPv4 addresses come first, because legacy nodes only
    /// support IPv4.
    ///
    /// Blocks while a host name is resolved. An IP address needs no resolution.
    ///
    /// # Errors
    /// Returns the resolver's error if the host name cannot be resolved.
    pub fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        let mut sockets = resolve(self.address(), self.port)?;
        sockets.sort_by_key(SocketAddr::is_ipv6);
        Ok(sockets)
    }
}

impl From<SocketAddr> for Location {
    fn from(socket: SocketAddr) -> Location {
        Location {
            name: format!("{}:{}", socket.ip(), socket.port()).into(),
            port: socket.port(),
        }
    }
}

impl FromStr for Location {
    type Err = BadLocation;

    /// Parses `address:port`. An IPv6 address may be in brackets.
    fn from_str(text: &str) -> Result<Location, BadLocation> {
        let Some((address, port)) = text.rsplit_once(':') else {
            return Err(BadLocation(format!(
                "{text:?} has no port: write ADDRESS:PORT, as in localhost:9900"
            )));
        };
        let port: NonZeroU16 = port.parse().map_err(|_| {
            BadLocation(format!(
                "{port:?} is not a port: a port is a number from 1 to 65535"
            ))
        })?;
        let bare = address
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        Location::new(bare.unwrap_or(address), port.get())
    }
}

impl TryFrom<&locator::Location> for Location {
    type Error = BadLocation;

    /// Decodes the location of a node. Only IP addresses are accepted: resolving a host name that
    /// a peer chose could block for a long time.
    fn try_from(wire: &locator::Location) -> Result<Location, BadLocation> {
        let address = wire.address.as_deref().unwrap_or("");
        let location = Location::new(address, wire.port.unwrap_or(0) as u16)?;
        if address.parse::<IpAddr>().is_err() {
            return Err(BadLocation(format!(
                "{address:?} is not an IP address: a node's location must not use a host \
                 name"
            )));
        }
        Ok(location)
    }
}

impl From<&Location> for locator::Location {
    fn from(location: &Location) -> locator::Location {
        locator::Location::new(location.address().to_owned(), location.port as i16)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(text: &str) -> Location {
        text.parse().unwrap()
    }

    #[test]
    fn a_location_parses_to_itself() {
        for text in ["127.0.0.1:9900", "localhost:1", "::1:65535"] {
            assert_eq!(location(text).to_string(), text);
        }
        assert_eq!(location("[::1]:9900"), location("::1:9900"));
        assert_eq!(location("::1:9900").address(), "::1");
    }

    #[test]
    fn ports_above_32767_are_negative_on_the_wire() {
        let high = location("127.0.0.1:65535");
        let wire = locator::Location::from(&high);
        assert_eq!(wire.port, Some(-1));
        assert_eq!(Location::try_from(&wire), Ok(high));
    }

    #[test]
    fn text_and_wire_values_that_are_not_locations_are_rejected() {
        for text in [
            "",
            "nonsense",
            "host:",
            ":9900",
            "host:0",
            "host:70000",
            "host:-1",
            "a b:1",
            "a\n:1",
        ] {
            assert!(text.parse::<Location>().is_err(), "{text:?} was accepted");
        }
        assert!(Location::new(&"a".repeat(MAX_ADDRESS + 1), 1).is_err());
        assert!(Location::try_from(&locator::Location::new(None, 9900)).is_err());
        let named = locator::Location::new("some.host".to_string(), 9900);
        assert!(Location::try_from(&named).is_err());
        assert!(
            Location::try_from(&locator::Location::new("localhost".to_string(), None)).is_err()
        );
    }

    #[test]
    fn locations_are_ordered_by_their_text() {
        assert!(location("127.0.0.1:10000") < location("127.0.0.1:9900"));
    }
}
