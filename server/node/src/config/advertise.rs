//! The hosts that a node advertises to its peers: their defaults, validation and resolution.

use super::{Config, Layers, address};
use rondel_core::{
    env::Env,
    membership::{DataDir, JoinToken},
    node::{Host, HostPort},
};

impl Config {
    /// Replaces the host names in `advertise.host` and `advertise.bulk` with IP addresses. A node can't start before.
    ///
    /// Waits until the names resolve, as [`Host::resolve_advertised_towards`] does. Drop the future to give up.
    pub async fn resolve_names(self, env: &Env) -> Self {
        self.resolve_names_reporting(env, |_| {}).await
    }

    /// As [`Config::resolve_names`], and gives `report` each new reason for waiting.
    pub async fn resolve_names_reporting(mut self, env: &Env, report: impl Fn(&str)) -> Self {
        if let Host::Name(name) = &self.advertise {
            self.tls_names.push(name.trim_end_matches('.').to_owned());
        }

        let has_names = self.advertise.ip().is_none() || self.advertise_bulk.ip().is_none();
        let peers = if has_names { self.known_peers(env) } else { Vec::new() };
        let (cluster, bulk) = tokio::join!(
            self.advertise.resolve_advertised_towards(env, self.cluster.ip(), &peers, &report),
            self.advertise_bulk.resolve_advertised_towards(env, self.bulk.ip(), &peers, &report),
        );
        Self { advertise: Host::Ip(cluster), advertise_bulk: Host::Ip(bulk), ..self }
    }

    /// Returns the hosts in the data directory's cluster state, in `cluster.peers` and `cluster.seed`, and in the join token.
    fn known_peers(&self, env: &Env) -> Vec<Host> {
        // The start reports a token that can't be read.
        let text = self.join.as_ref().and_then(|join| join.token(|path| std::fs::read_to_string(path)).ok());
        let token = text.and_then(|text| text.parse::<JoinToken>().ok());
        let inviting =
            token.iter().flat_map(JoinToken::doors).filter_map(|door| door.addr.parse::<HostPort>().ok());

        let members = DataDir::member_addresses(&*env.disk(), &self.dir).into_iter().map(HostPort::from);
        members
            .chain(self.peers.iter().chain(&self.seeds).cloned())
            .chain(inviting)
            .map(|peer| peer.host().clone())
            .collect()
    }
}

/// Returns the host at which peers reach `listen.cluster`.
pub(super) fn cluster_host(layers: &Layers) -> Host {
    host(layers, "advertise.host").unwrap_or_else(|| Host::Ip(address(layers, "listen.cluster").ip()))
}

/// Returns the host at which peers reach `listen.bulk`.
pub(super) fn bulk_host(layers: &Layers) -> Host {
    let cluster = address(layers, "listen.cluster").ip();
    let bulk = address(layers, "listen.bulk").ip();
    // A peer on another machine would reach itself at a loopback address.
    let is_reachable = !bulk.is_unspecified() && (cluster.is_loopback() || !bulk.is_loopback());

    host(layers, "advertise.bulk")
        .or_else(|| host(layers, "advertise.host"))
        .unwrap_or(Host::Ip(if is_reachable { bulk } else { cluster }))
}

/// Refuses to advertise a wildcard address.
pub(super) fn check(layers: &mut Layers) {
    let cluster = address(layers, "listen.cluster");
    if cluster.ip().is_unspecified() && host(layers, "advertise.host").is_none() {
        let advice = "set advertise.host to this machine's address or name";
        layers.complain_about(
            "listen.cluster",
            format!("is {cluster}, which others can't connect to; {advice}"),
        );
    }

    for key in ["advertise.host", "advertise.bulk", "advertise.links"] {
        if let Some(Host::Ip(ip)) = host(layers, key)
            && ip.is_unspecified()
        {
            layers.complain_about(key, format!("is {ip}, which others can't connect to"));
        }
    }
}

pub(super) fn host(layers: &Layers, key: &str) -> Option<Host> {
    let (value, _) = layers.get(key)?;
    value.to_string().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bulk_host_defaults_to_the_advertised_host_and_then_to_its_listener() {
        for (settings, expected) in [
            ("listen.bulk=198.51.100.1:8100", "198.51.100.1"),
            ("listen.bulk=0.0.0.0:8100", "192.0.2.1"),
            ("listen.bulk=127.0.0.1:8100", "192.0.2.1"),
            ("listen.bulk=198.51.100.1:8100 advertise.host=db1", "db1"),
            ("advertise.host=db1 advertise.bulk=db1.storage", "db1.storage"),
        ] {
            let mut layers = Layers::defaults();
            layers.assignment("listen.cluster=192.0.2.1:8099");
            settings.split(' ').for_each(|setting| layers.assignment(setting));

            assert_eq!(
                Config::from_layers(layers).unwrap().advertise_bulk.to_string(),
                expected,
                "{settings}"
            );
        }
    }
}
