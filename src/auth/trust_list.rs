//! [`Cidr`] is a network that `--trust` names, and `TrustList` is the list of them that members pass on.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator;

/// The most networks in a list. Every gossip message carries them all.
const MAX_NETWORKS: usize = 256;

/// The environment variable that names the trusted networks.
const VARIABLE: &str = "THRIFTY_TRUST";

/// A range of IP addresses, which is written like `192.0.2.0/24` or `fd00::/64`, or as a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cidr(IpNet);

impl FromStr for Cidr {
    type Err = Error;

    fn from_str(text: &str) -> Result<Cidr, Error> {
        let text = text.trim();
        let single = text.parse().map(|ip: IpAddr| ip.to_canonical().into());
        match single.or_else(|_| text.parse::<IpNet>()) {
            Ok(network) => Ok(Cidr(network.trunc())),
            Err(_) => Err(Error::Usage(format!(
                "{text:?} is neither an IP address nor a network such as 192.0.2.0/24 or fd00::/64"
            ))),
        }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The networks that a node trusts. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TrustList {
    networks: Vec<Cidr>,
    /// The node that was started with these networks.
    pub origin: Location,
}

impl TrustList {
    /// Returns the list of the node at `origin`, which has the `given` networks or else those in `THRIFTY_TRUST`.
    pub fn configured(given: &[Cidr], origin: &Location) -> Result<Option<TrustList>, Error> {
        let mut networks = given.to_vec();
        if networks.is_empty() {
            let text = std::env::var_os(VARIABLE).unwrap_or_default();
            let text = text.to_string_lossy();
            let words = text.split([',', ' ']).filter(|word| !word.is_empty());
            let parsed: Result<_, Error> = words.map(str::parse).collect();
            networks = parsed.map_err(|e| Error::Usage(format!("{e} (from {VARIABLE})")))?;
        }
        if networks.len() > MAX_NETWORKS {
            return Err(Error::Usage(format!(
                "a node can trust at most {MAX_NETWORKS} networks; name larger ones, or use TLS"
            )));
        }
        Ok(TrustList::new(networks, origin.clone()))
    }

    /// Returns `None` unless there are networks, and all of them are valid.
    pub fn parse<'a>(
        networks: impl Iterator<Item = &'a str>,
        origin: Location,
    ) -> Option<TrustList> {
        let networks = networks.map(|network| network.parse().ok());
        TrustList::new(networks.collect::<Option<_>>()?, origin)
    }

    fn new(networks: Vec<Cidr>, origin: Location) -> Option<TrustList> {
        let is_valid = (1..=MAX_NETWORKS).contains(&networks.len());
        is_valid.then_some(TrustList { networks, origin })
    }

    pub fn from_wire(list: &locator::TrustList) -> Option<TrustList> {
        let origin = list.origin.as_ref()?.try_into().ok()?;
        TrustList::parse(list.networks.iter().flatten().map(String::as_str), origin)
    }

    pub fn to_wire(&self) -> locator::TrustList {
        locator::TrustList::new(self.names(), locator::Location::from(&self.origin))
    }

    pub fn names(&self) -> Vec<String> {
        self.networks.iter().map(Cidr::to_string).collect()
    }

    pub fn contains(&self, host: IpAddr) -> bool {
        self.networks.iter().any(|it| it.0.contains(&host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(networks: &str) -> Option<TrustList> {
        TrustList::parse(networks.split(','), "192.0.2.1:9900".parse().unwrap())
    }

    #[test]
    fn a_network_has_the_addresses_of_its_prefix_and_family() {
        let list = list("192.0.2.77/25, 198.51.100.7,fd00::/64").unwrap();
        let has = |host: &str| list.contains(host.parse().unwrap());
        assert!(
            ["192.0.2.1", "198.51.100.7", "fd00::9"]
                .into_iter()
                .all(has)
        );
        assert!(
            !["192.0.2.128", "198.51.100.8", "fd01::9"]
                .into_iter()
                .any(has)
        );
        assert_eq!(TrustList::from_wire(&list.to_wire()), Some(list));
    }

    #[test]
    fn a_list_with_anything_but_networks_is_not_used() {
        let long = ["10.0.0.0/8"; MAX_NETWORKS + 1].join(",");
        for text in [
            "",
            "store1",
            "10.0.0.0/33",
            "10/8",
            "10.0.0.1:9900",
            "::/0,*",
            &long,
        ] {
            assert_eq!(list(text), None, "{text}");
        }
    }
}
