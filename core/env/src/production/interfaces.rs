//! This machine's addresses and routes.

use crate::InterfaceAddress;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

pub(super) fn addresses() -> Option<Vec<InterfaceAddress>> {
    let address = |entry: nix::ifaddrs::InterfaceAddress| {
        let socket = entry.address?;
        let v4 = socket.as_sockaddr_in().map(|socket| IpAddr::V4(socket.ip()));
        let ip = v4.or_else(|| socket.as_sockaddr_in6().map(|socket| IpAddr::V6(socket.ip())))?;
        // An alias such as `eth0:1` is on the same link as `eth0`.
        let interface = entry.interface_name.split(':').next()?.to_owned();
        Some(InterfaceAddress { interface, ip })
    };
    Some(nix::ifaddrs::getifaddrs().ok()?.filter_map(address).collect())
}

/// Connecting a UDP socket chooses a route, and sends nothing.
pub(super) fn source_towards(peer: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((peer, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_an_address_and_its_own_source() {
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert!(addresses().unwrap().iter().any(|address| address.ip == loopback));
        assert_eq!(source_towards(loopback), Some(loopback));
    }
}
