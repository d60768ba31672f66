//! Opens a node's TCP listeners, and derives their connection limit and the names for their certificate.

use crate::{
    NodeError,
    config::{ClientListener, Config},
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rondel_core::env::{Env, Listener, ReservedPort};
use rondel_server::pbc::PbLimits;
use std::{collections::BTreeMap, io, net::SocketAddr};

/// The port of a client interface.
pub(crate) struct BoundInterface {
    /// The configuration key of the address.
    pub(crate) key: &'static str,
    pub(crate) port: ReservedPort,
    /// The bound address, with the port that the system chose if the configuration says 0.
    pub(crate) address: SocketAddr,
}

impl BoundInterface {
    fn new(env: &Env, key: &'static str, address: SocketAddr) -> Result<Self, NodeError> {
        let failed = |source| NodeError::Listen { key, address, source };
        let port = env.reserve_port(address).map_err(failed)?;
        let address = port.local_addr().map_err(failed)?;
        Ok(Self { key, port, address })
    }
}

/// Binds the ports of the configured client interfaces. A port refuses connections until the node listens on it.
///
/// An optional interface that is on its default address is skipped if the port is taken, for example by another node.
pub(crate) fn bind_client_ports(
    env: &Env,
    wanted: &[ClientListener],
) -> Result<Vec<BoundInterface>, NodeError> {
    let mut bound = Vec::new();
    for &ClientListener { key, address, is_meant } in wanted {
        match BoundInterface::new(env, key, address) {
            Ok(interface) => bound.push(interface),
            Err(ref error @ NodeError::Listen { ref source, .. }) if !is_meant => tracing::warn!(
                error = format!("{error}: {source}"),
                "this listener is disabled: choose another port with --set {key}=ADDRESS:PORT, or none"
            ),
            Err(error) => return Err(error),
        }
    }
    Ok(bound)
}

/// Opens the listener of the configuration key `key`, and returns it with its bound address.
pub(crate) fn listen(
    env: &Env,
    key: &'static str,
    address: SocketAddr,
) -> Result<(Listener, SocketAddr), NodeError> {
    let open = || -> io::Result<_> {
        let listener = env.listen(address)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    };
    open().map_err(|source| NodeError::Listen { key, address, source })
}

/// Returns the bound addresses for listener discovery, each under its configuration key without `listen.`.
pub(crate) fn bound_addresses(
    interfaces: &[BoundInterface],
    admin: SocketAddr,
) -> BTreeMap<String, SocketAddr> {
    let clients = interfaces.iter().map(|bound| (bound.key.trim_start_matches("listen."), bound.address));
    clients.chain([("admin", admin)]).map(|(name, address)| (name.to_owned(), address)).collect()
}

/// Returns the names of the listeners that this node advertises to clients, each with its `host:port`.
pub(crate) fn advertised(config: &Config, interfaces: &[BoundInterface]) -> Vec<(&'static str, String)> {
    let advertised = |bound: &BoundInterface| match bound.key {
        "listen.pb" => Some((rondel_server::pbc::LISTENER, config.advertised_pb(bound.address)?)),
        "listen.http" => Some((rondel_server::http::LISTENER, config.advertised_http(bound.address)?)),
        _ => None,
    };
    interfaces.iter().filter_map(advertised).collect()
}

/// Returns the names by which clients reach this node, for a certificate that it issues itself.
pub(crate) fn certificate_names(config: &Config, interfaces: &[BoundInterface]) -> Vec<String> {
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let addresses = interfaces
        .iter()
        .map(|bound| bound.address.ip())
        .chain(config.advertise.ip())
        .chain([config.admin.ip()]);
    let addresses = addresses.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let fixed = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let s3_hosts = config.s3.domain.iter().flat_map(|domain| [domain.clone(), format!("*.{domain}")]);
    let client_hosts = advertised(config, interfaces)
        .into_iter()
        .filter_map(|(_, address)| Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned()));
    let said = config.tls_names.iter().cloned().chain(s3_hosts).chain(client_hosts);
    let mut names: Vec<String> = host.into_iter().chain(said).chain(addresses).chain(fixed).collect();
    names.sort();
    names.dedup();
    names
}

/// The node reserves a quarter of its file descriptors, and at least this many, for its store, its other listeners and its logs.
const OWN_FILES_MIN: u64 = 512;
/// `rondel doctor` warns below the same limit.
const FILES_MIN: u64 = 10_000;

/// Raises the process's limit on open files, and returns a connection limit for each of `listeners` that leaves the
/// store enough file descriptors.
pub(crate) fn connections_max(listeners: usize) -> usize {
    let of_all = PbLimits::default().connections_max;
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return of_all };
    let allowed = if setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() { hard } else { soft };
    let left = usize::try_from(allowed.saturating_sub(OWN_FILES_MIN.max(allowed / 4))).unwrap_or(usize::MAX);
    let left = (left / listeners.max(1)).max(1);
    if left < of_all && allowed < FILES_MIN {
        tracing::warn!(
            files = allowed,
            connections = left,
            "the open file limit is low, which limits client connections: raise it (`ulimit -n`, LimitNOFILE)"
        );
    }
    left.min(of_all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Layers;

    #[test]
    fn a_node_does_without_an_interface_only_if_nobody_has_asked_for_it() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let at = taken.local_addr().unwrap();
        let listen = |is_meant| {
            let wanted = [ClientListener { key: "listen.http", address: at, is_meant }];
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async { bind_client_ports(&Env::production(), &wanted) })
        };
        assert!(listen(false).unwrap().is_empty());
        assert!(listen(true).err().unwrap().to_string().contains("(listen.http)"));
    }

    #[test]
    fn the_advertised_client_address_defaults_to_one_that_clients_can_reach() {
        for (setting, bound, expected) in [
            ("advertise.host=192.0.2.7", "0.0.0.0:8087", Some("192.0.2.7:8087")),
            ("advertise.host=2001:db8::7", "[::]:8087", Some("[2001:db8::7]:8087")),
            ("advertise.host=192.0.2.7", "192.0.2.8:9000", Some("192.0.2.8:9000")),
            ("advertise.pb=db1.example.org:443", "0.0.0.0:8087", Some("db1.example.org:443")),
            ("advertise.pb=none", "127.0.0.1:8087", None),
        ] {
            let mut layers = Layers::defaults();
            layers.assignment(setting);
            let advertised = Config::from_layers(layers).unwrap().advertised_pb(bound.parse().unwrap());
            assert_eq!(advertised.as_deref(), expected, "{setting}");
        }
    }

    #[test]
    fn a_certificate_has_the_names_that_clients_use() {
        let mut layers = Layers::defaults();
        layers.assignment("tls.names=db.example.org, node-1.db");
        layers.assignment("s3.domain=s3.example.org");
        let names = certificate_names(&Config::from_layers(layers).unwrap(), &[]);
        for name in ["db.example.org", "node-1.db", "127.0.0.1", "s3.example.org", "*.s3.example.org"] {
            assert!(names.iter().any(|known| known == name), "{name}: {names:?}");
        }
    }
}
