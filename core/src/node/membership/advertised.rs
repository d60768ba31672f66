//! Chooses the address that a node advertises, among those of its name.
//!
//! A machine's name often has several, such as that of a container bridge. The route to the peers decides among them.

use super::hosts::Host;
use crate::env::{Backoff, Env, InterfaceAddress};
use futures_util::future::join_all;
use std::{io, net::IpAddr, time::Duration};

const LOOKUP_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// How long an advertised name may still have the node's previous address. Kubernetes caches records for 30 s.
const STALE_RECORD_MAX: Duration = Duration::from_secs(40);

/// Why a lookup has found no address to advertise.
#[derive(Debug, thiserror::Error)]
enum AdvertiseError {
    #[error(transparent)]
    Lookup(#[from] io::Error),
    #[error("it resolves to {found:?}, where other machines can't reach a listener on {listen}")]
    Unusable { found: Vec<IpAddr>, listen: IpAddr },
    #[error(
        "it resolves to {0}, where this node does not listen; behind a NAT, give the IP address to start at once"
    )]
    Foreign(IpAddr),
    #[error(
        "it resolves to {0:?} on this machine, and no route to a peer tells which to use; give the IP address"
    )]
    Ambiguous(Vec<IpAddr>),
}

impl Host {
    /// Returns the IP address to advertise for a socket that listens on `listen`.
    ///
    /// As [`Host::resolve_advertised_towards`], but of several addresses of this machine it takes the lowest, with a warning.
    pub async fn resolve_advertised(&self, env: &Env, listen: IpAddr) -> IpAddr {
        self.wait_for_address(env, listen, None, |_| {}).await
    }

    /// Returns the IP address to advertise for a socket that listens on `listen`. Of several addresses of this machine, it
    /// takes the one that `peers` has as an IP address, or else the one from which it reaches them.
    ///
    /// Waits until a name leads to one address, and gives each new reason to the log and to `report`. An address of another
    /// machine may be a stale record or a NAT's, so it is accepted only after 40 s. Drop the future to give up.
    pub async fn resolve_advertised_towards(
        &self,
        env: &Env,
        listen: IpAddr,
        peers: &[Self],
        report: impl Fn(&str),
    ) -> IpAddr {
        self.wait_for_address(env, listen, Some(peers), report).await
    }

    async fn wait_for_address(
        &self,
        env: &Env,
        listen: IpAddr,
        peers: Option<&[Self]>,
        report: impl Fn(&str),
    ) -> IpAddr {
        if let Some(ip) = self.ip() {
            return ip;
        }

        let mut foreign_since = None;
        let mut logged = String::new();
        let mut backoff = LOOKUP_BACKOFF;
        loop {
            let reason = match self.lookup_advertised(env, listen, peers.unwrap_or_default()).await {
                Ok(ip) => {
                    tracing::info!(name = %self, %ip, "resolved the advertised name");
                    return ip;
                }
                Err(AdvertiseError::Foreign(ip))
                    if *foreign_since.get_or_insert(env.now()) + STALE_RECORD_MAX <= env.now() =>
                {
                    tracing::warn!(name = %self, %ip, "advertising an address that a NAT must forward to this node");
                    return ip;
                }
                Err(AdvertiseError::Ambiguous(candidates)) if peers.is_none() => {
                    tracing::warn!(name = %self, ?candidates, "advertising the first of several addresses; give an IP address to choose");
                    return candidates[0];
                }
                Err(error) => error.to_string(),
            };

            if reason != logged {
                tracing::warn!(name = %self, reason, "waiting for the advertised name to resolve to this node");
                report(&format!("it waits for its name {self} to resolve: {reason}"));
                logged = reason;
            }
            backoff.wait(env).await;
        }
    }

    async fn lookup_advertised(
        &self,
        env: &Env,
        listen: IpAddr,
        peers: &[Self],
    ) -> Result<IpAddr, AdvertiseError> {
        let found = self.lookup(env).await?;
        let mut candidates: Vec<IpAddr> =
            found.iter().copied().filter(|ip| self.may_advertise(*ip, listen)).collect();
        let Some(&first) = candidates.first() else { return Err(AdvertiseError::Unusable { found, listen }) };

        candidates.retain(|ip| *ip == listen || (listen.is_unspecified() && env.has_address(*ip)));
        match candidates[..] {
            [] => return Err(AdvertiseError::Foreign(first)),
            [only] => return Ok(only),
            _ => {}
        }

        // A member keeps the address that it has, which the caller lists among the peers.
        if let Some(kept) = peers.iter().filter_map(Self::ip).find(|ip| candidates.contains(ip)) {
            return Ok(kept);
        }

        // The route to this machine's own name says nothing.
        let answers = join_all(peers.iter().map(|peer| peer.lookup(env))).await;
        let remote = answers.into_iter().flatten().flatten().filter(|ip| !env.has_address(*ip));
        let sources: Vec<IpAddr> = remote.filter_map(|ip| env.source_towards(ip)).collect();
        choose(candidates, &sources, &env.interface_addresses().unwrap_or_default())
    }

    /// Whether peers could reach a socket on `listen` at `ip`, which is one of this host's addresses.
    fn may_advertise(&self, ip: IpAddr, listen: IpAddr) -> bool {
        let is_dual_stack = listen.is_ipv6() && listen.is_unspecified();
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        // Debian's /etc/hosts gives the machine's own name a loopback address.
        let wants_loopback = listen.is_loopback() || matches!(self, Self::Name(name) if name == "localhost");

        (is_dual_stack || ip.is_ipv4() == listen.is_ipv4())
            && (wants_loopback || !ip.is_loopback())
            && !ip.is_unspecified()
            && !is_link_local
    }
}

/// Narrows the sorted `candidates` to the `sources` of the routes to peers, or else to the interfaces of those.
fn choose(
    mut candidates: Vec<IpAddr>,
    sources: &[IpAddr],
    addresses: &[InterfaceAddress],
) -> Result<IpAddr, AdvertiseError> {
    let interface_of =
        |ip: &IpAddr| addresses.iter().find(|address| address.ip == *ip).map(|address| &address.interface);
    let is_routed = |ip: &IpAddr| {
        interface_of(ip).is_some_and(|own| sources.iter().any(|source| interface_of(source) == Some(own)))
    };

    let preferences: [&dyn Fn(&IpAddr) -> bool; 3] =
        [&|ip| sources.contains(ip), &is_routed, &IpAddr::is_ipv4];
    for is_preferred in preferences {
        if candidates.iter().any(is_preferred) {
            candidates.retain(is_preferred);
        }
    }

    match candidates[..] {
        [only] => Ok(only),
        _ => Err(AdvertiseError::Ambiguous(candidates)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_route_to_the_peers_decides_and_nothing_else_does() {
        let ips = |text: &str| text.split_whitespace().map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        let addresses = [
            ("docker0", "172.17.0.1"),
            ("eth0", "192.168.7.2"),
            ("eth0", "10.0.0.2"),
            ("eth0", "2001:db8::2"),
        ]
        .map(|(interface, ip)| InterfaceAddress { interface: interface.into(), ip: ip.parse().unwrap() });

        for (candidates, sources, expected) in [
            ("172.17.0.1 192.168.7.2", "192.168.7.2", "192.168.7.2"),
            ("172.17.0.1 192.168.7.2", "10.0.0.2", "192.168.7.2"),
            ("10.0.0.2 192.168.7.2", "192.168.7.2", "192.168.7.2"),
            ("192.168.7.2 2001:db8::2", "2001:db8::2", "2001:db8::2"),
            ("192.168.7.2 2001:db8::2", "", "192.168.7.2"),
            ("172.17.0.1 192.168.7.2", "", ""),
            ("172.17.0.1 192.168.7.2", "172.17.0.1 192.168.7.2", ""),
        ] {
            let chosen = choose(ips(candidates), &ips(sources), &addresses).ok();
            assert_eq!(chosen, ips(expected).pop(), "{candidates} towards {sources}");
        }
    }
}
