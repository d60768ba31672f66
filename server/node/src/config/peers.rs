//! The hosts at which a node looks for its cluster: `cluster.peers` and `cluster.seed`.

use super::{Layers, address, advertise};
use rondel_core::node::{Host, HostPort};

/// One running seed is enough, and each costs a lookup and a handshake every few seconds while a member is down.
const DEFAULT_SEEDS_MAX: usize = 5;

pub(super) fn peers(layers: &Layers) -> Vec<HostPort> {
    hosts(layers, "cluster.peers").unwrap_or_default()
}

/// Returns the seeds. They default to the first peers, with this node's cluster port.
pub(super) fn seeds(layers: &Layers) -> Vec<HostPort> {
    let port = address(layers, "listen.cluster").port();
    hosts(layers, "cluster.seed").unwrap_or_else(|| {
        peers(layers).iter().take(DEFAULT_SEEDS_MAX).map(|peer| peer.host().with_port(port)).collect()
    })
}

/// Refuses peers on other machines if they can't reach this node.
pub(super) fn check(layers: &mut Layers) {
    let is_local =
        |host: &Host| host.ip().map_or_else(|| host.to_string() == "localhost", |ip| ip.is_loopback());
    let peers = peers(layers);
    let is_hidden =
        is_local(&advertise::cluster_host(layers)) || address(layers, "listen.bulk").ip().is_loopback();

    if let Some(remote) = peers.iter().find(|peer| is_hidden && peers.len() > 1 && !is_local(peer.host())) {
        let advice = "give listen.cluster and listen.bulk an address that other machines reach";
        layers
            .complain_about("cluster.peers", format!("has {remote}, but this node is on loopback; {advice}"));
    }
}

fn hosts(layers: &Layers, key: &str) -> Option<Vec<HostPort>> {
    HostPort::parse_list(&layers.get(key)?.0.to_string()).ok()
}
