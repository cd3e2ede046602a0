//! Provides the name, the addresses and the size of this host, and the users of its ports.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};

/// Returns the name of this host. All simulated hosts have the same name, so that a seed gives the same run everywhere.
pub(crate) fn host_name() -> String {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return "a simulated host".into();
    }
    let name = nix::unistd::gethostname().unwrap_or_default();
    name.to_string_lossy().into()
}

/// Returns the number of processors that this process may use. All simulated hosts have the same number.
pub(crate) fn processors() -> usize {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return 4;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the addresses of this host's interfaces. A simulated host has none.
pub(crate) fn own_addresses() -> Vec<IpAddr> {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return Vec::new();
    }
    let ip_of = |interface: InterfaceAddress| -> Option<IpAddr> {
        let address = interface.address?;
        let ipv4 = address.as_sockaddr_in().map(|socket| socket.ip().into());
        ipv4.or(address.as_sockaddr_in6().map(|socket| socket.ip().into()))
    };
    getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(ip_of)
        .collect()
}

/// Returns true if the address belongs to this host. Binding to it would not prove that, because some hosts allow
/// binding to any address.
pub(crate) fn is_own_address(address: IpAddr) -> bool {
    let address = address.to_canonical();
    address.is_loopback() || own_addresses().contains(&address)
}

/// Returns the id of the user who listens on this port of 127.0.0.1. Only Linux tells, and not for a port that a
/// firewall's rule forwards.
pub(crate) fn user_of_port(port: u16) -> Option<u32> {
    #[cfg(feature = "testing")]
    if crate::sys::simulated::kernel::KERNEL.get().is_some() {
        return None;
    }
    let (loopback, any) = (Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED);
    let ipv6 = [loopback.to_ipv6_mapped(), Ipv6Addr::UNSPECIFIED];
    listener("tcp", [loopback, any].map(|ip| ip.octets()), port)
        .or_else(|| listener("tcp6", ipv6.map(|ip| ip.octets()), port))
}

/// Returns the user who listens at one of the `addresses`, according to this table of the kernel.
fn listener<const N: usize>(table: &str, addresses: [[u8; N]; 2], port: u16) -> Option<u32> {
    let wanted = addresses.map(|octets| {
        let words = octets.as_chunks().0.iter();
        let words = words.map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
        format!("{}:{port:04X}", String::from_iter(words))
    });
    // The listeners come first. With a small buffer, the kernel does not go through all connections as well.
    let file = File::open(format!("/proc/thread-self/net/{table}")).ok()?;
    for line in BufReader::with_capacity(128, file).lines().skip(1) {
        let line = line.ok()?;
        let [_, local, _, "0A", _, _, _, user, ..] = Vec::from_iter(line.split_whitespace())[..]
        else {
            break;
        };
        if wanted.iter().any(|socket| socket == local) {
            return user.parse().ok();
        }
    }
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_a_port_is_known_while_it_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let user = user_of_port(listener.local_addr().unwrap().port());
        assert_eq!(user, Some(nix::unistd::geteuid().as_raw()));
        assert_eq!(user_of_port(0), None);
    }
}
