//! Listener discovery: from the addresses of one kind of listener, finds those of another kind on the same nodes.
//!
//! A node supplies the port. The host is the one that the user gave, unless the node is on this machine, so a response
//! cannot direct a command or its credentials to another machine.

use super::{
    addresses::{Addresses, Listener, split},
    health::straggler_limit,
    probe::{self, NodeListeners},
    warn,
};
use crate::{
    admin_client,
    cluster_file::{DIR_DEFAULT, read_cluster_file},
    failure::{Kind, failure, failure_of, with_advice},
    output::message,
    rt,
};
use anyhow::{Context, anyhow};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_admin::client::AdminError;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    path::Path,
};

/// Returns the `wanted` listeners of the nodes in `given`, which holds one list of `host:port`. Keeps their order.
///
/// # Errors
/// No node answers, or none has such a listener within reach.
pub(super) fn discover(wanted: Listener, given: &Addresses) -> anyhow::Result<Vec<String>> {
    let lists =
        [(&given.url, None), (&given.hosts, Some(Listener::Pb)), (&given.admin, Some(Listener::Admin))];
    let seeds: Vec<Seed> = lists
        .into_iter()
        .flat_map(|(list, kind)| list.iter().map(move |address| Seed { address: address.clone(), kind }))
        .collect();

    let asked = seeds.clone();
    let answers = rt::block_on_thread("discovery", async move || ask_all(&asked, wanted).await);
    let answers = answers.context("the discovery of listeners has failed")??;

    let mut found = Vec::new();
    let mut unusable = None;
    let mut silent = Vec::new();
    for (seed, answer) in seeds.iter().zip(answers) {
        match answer.map(|node| seed.locate(wanted, &node, &LocalAddresses::of(&seed.address))) {
            Ok(Ok(location)) => {
                location.warning.into_iter().for_each(warn);
                if !found.contains(&location.address) {
                    found.push(location.address);
                }
            }
            Ok(Err(error)) => _ = unusable.get_or_insert(error),
            Err(error) => silent.push((seed, error)),
        }
    }

    if found.is_empty() {
        return unusable.map_or_else(|| without_answer(wanted, silent), Err);
    }
    for (_, error) in &silent {
        warn(format!("skipping a node: {}", message(error)));
    }
    Ok(found)
}

/// Returns the `wanted` listener of the node with this Protocol Buffers listener, and prints nothing.
pub(super) async fn beside(wanted: Listener, address: &str) -> Option<Location> {
    let node = probe::over_pb(address).await.ok()?;
    let seed = Seed { address: address.to_owned(), kind: Some(Listener::Pb) };
    seed.locate(wanted, &node, &LocalAddresses::of(address)).ok()
}

/// Asks all seeds at once, and returns their answers in the same order.
async fn ask_all(seeds: &[Seed], wanted: Listener) -> anyhow::Result<Vec<anyhow::Result<NodeListeners>>> {
    let client = &admin_client::without_password()?;
    let ask = async |(index, seed): (usize, &Seed)| match seed.kind {
        Some(Listener::Pb) => (index, probe::over_pb(&seed.address).await),
        _ => (index, probe::over_http(client, &seed.address, wanted).await),
    };
    let mut pending: FuturesUnordered<_> = seeds.iter().enumerate().map(ask).collect();
    let mut answers: Vec<anyhow::Result<NodeListeners>> =
        seeds.iter().map(|seed| Err(anyhow!("{} did not answer in time", seed.address))).collect();

    let began = rt::now();
    let mut limit = admin_client::timeout()?;
    while let Ok(Some((index, answer))) =
        rt::timeout(limit.saturating_sub(rt::now() - began), pending.next()).await
    {
        if answer.is_ok() {
            limit = limit.min(straggler_limit(rt::now() - began));
        }
        answers[index] = answer;
    }
    Ok(answers)
}

/// Handles the case that no seed has answered.
fn without_answer(wanted: Listener, mut silent: Vec<(&Seed, anyhow::Error)>) -> anyhow::Result<Vec<String>> {
    let is_tls = |error: &anyhow::Error| matches!(error.downcast_ref(), Some(AdminError::Tls { .. }));
    if let Some(index) = silent.iter().position(|(_, error)| is_tls(error)) {
        return Err(with_advice(silent.swap_remove(index).1, crate::credentials::tls_advice()));
    }

    let problems = Vec::from_iter(silent.iter().map(|(_, error)| message(error))).join("; ");
    // The admin listener of a starting node answers before its other listeners do.
    let is_local_default = |seed: &Seed| {
        seed.kind == Some(Listener::Pb)
            && split(&seed.address).is_ok_and(|(_, port)| port == Listener::Pb.default_port())
            && !LocalAddresses::of(&seed.address).0.is_empty()
    };
    if wanted == Listener::Admin && silent.iter().any(|(seed, _)| is_local_default(seed)) {
        let address = format!("127.0.0.1:{}", wanted.default_port());
        warn(format!("{problems}; trying the default admin listener of this machine, {address}"));
        return Ok(vec![address]);
    }

    Err(failure_of(
        Kind::Unavailable,
        format!("no node answers: {problems}"),
        "check the address, and that the node runs; a URL names a node's HTTP or admin listener",
    ))
}

/// An address at which discovery starts.
#[derive(Clone)]
struct Seed {
    address: String,
    /// `None` for a URL, which names an HTTP or an admin listener.
    kind: Option<Listener>,
}

/// A discovered listener, with a warning if its address is a guess.
#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) address: String,
    pub(crate) warning: Option<String>,
}

impl Seed {
    /// Derives the address of the `wanted` listener from the node's answer.
    ///
    /// Where the answer leaves doubt, a URL is refused. `RONDEL_HOSTS` and `RONDEL_ADMIN` get a guess and a warning,
    /// since scripts rely on either of them together with the default port of the other.
    fn locate(
        &self,
        wanted: Listener,
        node: &NodeListeners,
        local: &LocalAddresses,
    ) -> anyhow::Result<Location> {
        let seed = &self.address;
        if node.asked == wanted {
            return Ok(Location { address: seed.clone(), warning: None });
        }
        if node.bound.is_empty() {
            return self.guess(wanted, node.asked, local);
        }

        let (host, port) = split(seed)?;
        let title = wanted.title();
        let setting = format!("listen.{}", wanted.name());
        let bound = *node.bound.get(wanted.name()).ok_or_else(|| {
            failure(format!("the node at {seed} has no {title}"), format!("set {setting} on the node"))
        })?;
        if bound.ip().is_loopback() && local.0.is_empty() {
            return Err(failure(
                format!(
                    "the {title} of the node at {seed} is bound to {bound}, which only its own machine can reach"
                ),
                format!(
                    "run the command on that machine, or turn on security and set {setting} to 0.0.0.0:{} there",
                    bound.port()
                ),
            ));
        }

        let is_other_interface = !local.0.is_empty() && !local.0.contains(&bound.ip()) && is_local(bound);
        let address = if is_other_interface { bound.to_string() } else { format!("{host}:{}", bound.port()) };
        if node.bound.get(node.asked.name()).is_some_and(|asked| asked.port() == port) {
            return Ok(Location { address, warning: None });
        }

        let doubt =
            format!("{seed} is a proxy or a forwarded port, so the address of the node's {title} is unknown");
        match self.kind {
            None => Err(failure(doubt, wanted.naming_advice())),
            Some(_) => Ok(Location::guessed(address, &doubt, wanted)),
        }
    }

    /// Guesses the address of a listener of a node whose release has no discovery.
    fn guess(&self, wanted: Listener, asked: Listener, local: &LocalAddresses) -> anyhow::Result<Location> {
        if let Some(address) = self.in_local_cluster(wanted) {
            return Ok(Location { address, warning: None });
        }

        let (host, port) = split(&self.address)?;
        let doubt = format!("{} does not list its listeners, as in an older release", self.address);
        if self.kind.is_none() && port != asked.default_port() {
            return Err(failure(doubt, wanted.naming_advice()));
        }

        let host = if local.0.is_empty() { host } else { "127.0.0.1" };
        Ok(Location::guessed(format!("{host}:{}", wanted.default_port()), &doubt, wanted))
    }

    /// Returns the `wanted` listener of the running node of `./rondel-dev` that has this seed's address.
    fn in_local_cluster(&self, wanted: Listener) -> Option<String> {
        let nodes = read_cluster_file(Path::new(DIR_DEFAULT)).ok()??.nodes;
        let node = nodes.iter().find(|node| {
            node.pid.is_some()
                && [Some(&node.pb), Some(&node.admin), node.http.as_ref()].contains(&Some(&self.address))
        })?;
        super::address_of(node, wanted)
    }
}

impl Location {
    fn guessed(address: String, doubt: &str, wanted: Listener) -> Self {
        let warning = format!("{doubt}; trying {address}. To be sure, {}", wanted.naming_advice());
        Self { address, warning: Some(warning) }
    }
}

/// Those IP addresses of a host that belong to this machine. Empty for a remote host.
struct LocalAddresses(Vec<IpAddr>);

impl LocalAddresses {
    fn of(address: &str) -> Self {
        let resolved = address.to_socket_addrs().into_iter().flatten();
        Self(resolved.filter(|address| is_local(*address)).map(|address| address.ip()).collect())
    }
}

/// Whether an address is one of this machine's. Connecting a UDP socket only selects a route, and sends nothing.
fn is_local(address: SocketAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback()
        || (!address.ip().is_unspecified() && source().is_ok_and(|source| source.ip() == address.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::advice;

    /// Locates the admin listener of a node that has the `bound` listeners. `local` are the seed's local addresses.
    fn admin_of(
        seed: &str,
        kind: Option<Listener>,
        bound: &[(&str, &str)],
        local: &[&str],
    ) -> anyhow::Result<Location> {
        let bound =
            bound.iter().map(|(name, address)| ((*name).to_owned(), address.parse().unwrap())).collect();
        let node = NodeListeners { asked: kind.unwrap_or(Listener::Http), bound };
        let local = LocalAddresses(local.iter().map(|ip| ip.parse().unwrap()).collect());
        Seed { address: seed.into(), kind }.locate(Listener::Admin, &node, &local)
    }

    #[test]
    fn the_port_comes_from_the_node_and_the_host_from_the_user() {
        for (seed, admin, expected) in
            [("db:1", "0.0.0.0:2", "db:2"), ("[2001:db8::1]:1", "192.0.2.9:2", "[2001:db8::1]:2")]
        {
            let found = admin_of(seed, None, &[("http", "0.0.0.0:1"), ("admin", admin)], &[]).unwrap();
            assert_eq!((found.address.as_str(), found.warning), (expected, None));
        }
    }

    #[test]
    fn a_loopback_listener_is_used_only_on_its_own_machine() {
        let bound = [("http", "0.0.0.0:1"), ("admin", "127.0.0.1:2")];
        assert_eq!(admin_of("db:1", None, &bound, &["192.0.2.1"]).unwrap().address, "127.0.0.1:2");
        assert_eq!(admin_of("localhost:1", None, &bound, &["127.0.0.1"]).unwrap().address, "localhost:2");

        let error = admin_of("db:1", None, &bound, &[]).unwrap_err();
        assert!(advice(&error).unwrap().contains("listen.admin to 0.0.0.0:2"), "{error}");
    }

    #[test]
    fn a_forwarded_port_is_refused_in_a_url_and_warned_of_in_hosts() {
        let bound = [("http", "0.0.0.0:1"), ("pb", "0.0.0.0:3"), ("admin", "0.0.0.0:2")];
        assert!(admin_of("db:9", None, &bound, &[]).unwrap_err().to_string().contains("forwarded port"));
        assert!(
            admin_of("db:9", Some(Listener::Pb), &bound, &[])
                .unwrap()
                .warning
                .unwrap()
                .contains("trying db:2")
        );
    }

    #[test]
    fn an_older_node_is_tried_on_the_default_port_with_a_warning() {
        for (seed, kind, local, expected) in [
            ("db:8098", None, &[][..], "db:8093"),
            ("db:9", Some(Listener::Pb), &[], "db:8093"),
            ("db:8087", Some(Listener::Pb), &["192.0.2.1"], "127.0.0.1:8093"),
        ] {
            let found = admin_of(seed, kind, &[], local).unwrap();
            assert_eq!((found.address.as_str(), found.warning.is_some()), (expected, true));
        }
        assert!(admin_of("db:9", None, &[], &[]).unwrap_err().to_string().contains("older release"));
    }
}
