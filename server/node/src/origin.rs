//! Bootstrap or join: decides how a new node enters a cluster, and refuses configurations that would isolate it.

use crate::{
    NodeError,
    config::{Config, Join, ReadText},
};
use rondel_core::{
    env::{Env, expecting_member},
    membership::JoinToken,
    node::{Founding, Origin},
    ring::Bits,
};
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The file that marks a data directory as that of a member.
const DECIDED_FILE: &str = "decided";

/// Returns how the node gets into a cluster if its data directory is in none yet.
pub(crate) fn origin(config: &Config, read_text: ReadText) -> Result<Origin, NodeError> {
    let Some(join) = &config.join else {
        refuse_to_guess(config)?;
        return Ok(Origin::Found(Founding {
            cluster: config.cluster_name.clone(),
            founders: config.founders,
            bits: Bits::of_count(config.partitions).map_err(NodeError::Partitions)?,
            replicas: config.replicas,
        }));
    };
    let from = match join {
        Join::Token(_) => "cluster.join".to_owned(),
        Join::File(path) => path.display().to_string(),
    };
    let text =
        join.token(read_text).map_err(|source| NodeError::TokenUnreadable { from: from.clone(), source })?;
    let token = text.parse::<JoinToken>().map_err(|source| NodeError::TokenInvalid { from, source })?;
    refuse_to_hide(config, token.doors().iter().map(|door| &*door.addr))?;
    Ok(Origin::Join(token))
}

/// Refuses a loopback address if members are on other machines: the node could never reach them, and would retry for
/// ever.
fn refuse_to_hide<'a>(config: &Config, members: impl IntoIterator<Item = &'a str>) -> Result<(), NodeError> {
    let own = [
        config.advertise.ip(),
        config.advertise_bulk.ip(),
        Some(config.cluster.ip()),
        Some(config.bulk.ip()),
    ];
    let hidden = own.iter().flatten().find(|ip| ip.is_loopback());
    let Some(hidden) = hidden.filter(|_| !config.dir.join(DECIDED_FILE).exists()) else { return Ok(()) };
    // With `ip_nonlocal_bind` any address can be bound, but only one of this machine can be a source.
    let is_source = |ip: IpAddr| UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, 9))).is_ok();
    let is_here = |ip: IpAddr| ip.is_loopback() || is_source(ip);
    let mut members = members.into_iter().filter_map(|member| member.parse::<SocketAddr>().ok());
    let Some(other) = members.find(|member| !is_here(member.ip())) else { return Ok(()) };
    Err(NodeError::LoopbackOnly {
        member: other,
        own: *hidden,
        cluster_port: config.cluster.port(),
        bulk_port: config.bulk.port(),
    })
}

/// An empty directory may be a member's unmounted disk, and a new cluster there would take writes that the other
/// members never see. So a node that others can reach bootstraps a cluster only if it is configured to.
fn refuse_to_guess(config: &Config) -> Result<(), NodeError> {
    if config.advertise.ip().is_some_and(|ip| ip.is_loopback()) || !guesses(config) {
        return Ok(());
    }
    Err(NodeError::NoOrigin { dir: config.dir.clone() })
}

/// Whether the node would bootstrap a cluster only because its directory has never held a member. The directory need
/// not be empty: a new disk has `lost+found`, and an attempt to join leaves files.
fn guesses(config: &Config) -> bool {
    founds_alone(config) && !config.founders_said
}

/// Refuses to bootstrap a cluster at the address of another cluster's member, whose directory may be missing.
pub(crate) async fn refuse_if_expected(env: &Env, config: &Config) -> Result<(), NodeError> {
    if !must_listen_first(config) {
        return Ok(());
    }
    match expecting_member(env, config.cluster).await {
        Some(peer) => {
            Err(NodeError::MemberExpected { dir: config.dir.clone(), peer, address: config.cluster })
        }
        None => Ok(()),
    }
}

/// A node with peers asks them instead. On loopback, `cluster.founders` skips the wait, so that test clusters start at once.
fn must_listen_first(config: &Config) -> bool {
    let is_local = config.advertise.ip().is_some_and(|ip| ip.is_loopback());
    founds_alone(config) && config.cluster.port() != 0 && !(is_local && config.founders_said)
}

/// Whether the node would bootstrap a cluster without asking any other.
fn founds_alone(config: &Config) -> bool {
    !config.dir.join(DECIDED_FILE).exists() && config.join.is_none() && config.peers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Layers;
    use std::fs;

    fn origin(config: &Config) -> Result<Origin, NodeError> {
        super::origin(config, |path| fs::read_to_string(path))
    }

    #[test]
    fn a_node_that_others_reach_starts_a_cluster_only_if_it_was_told_to() {
        let folder = tempfile::tempdir().unwrap();
        let config = |settings: &[&str]| {
            let mut layers = Layers::defaults();
            layers.assignment(&format!("node.dir={}", folder.path().display()));
            settings.iter().for_each(|setting| layers.assignment(setting));
            Config::from_layers(layers).unwrap()
        };
        let reached = "listen.cluster=192.0.2.1:8099";
        let error = origin(&config(&[reached])).unwrap_err();
        assert!(error.to_string().contains("there is no node in"), "{error}");
        assert!(matches!(error, NodeError::NoOrigin { .. }));
        let advertised = ["listen.cluster=0.0.0.0:8099", "advertise.host=192.0.2.1"];
        assert!(origin(&config(&advertised)).is_err());
        for told in [&[reached, "cluster.founders=1"][..], &[]] {
            assert!(matches!(origin(&config(told)), Ok(Origin::Found(_))), "{told:?}");
        }
        assert!(
            must_listen_first(&config(&[reached, "cluster.founders=1"])) && must_listen_first(&config(&[]))
        );
        assert!(!must_listen_first(&config(&["cluster.founders=1"])));
        fs::create_dir(folder.path().join("lost+found")).unwrap();
        fs::write(folder.path().join("identity"), "").unwrap();
        assert!(origin(&config(&[reached])).is_err(), "it has not joined");
        fs::write(folder.path().join("decided"), "").unwrap();
        assert!(origin(&config(&[reached])).is_ok());
        assert!(!must_listen_first(&config(&[reached, "cluster.founders=1"])));
    }

    #[test]
    fn a_node_joins_others_only_at_an_address_that_they_reach() {
        let folder = tempfile::tempdir().unwrap();
        let join = |member: &str, settings: &[&str]| {
            let mut layers = Layers::defaults();
            layers.assignment(&format!("node.dir={}", folder.path().display()));
            settings.iter().for_each(|setting| layers.assignment(setting));
            refuse_to_hide(&Config::from_layers(layers).unwrap(), [member])
        };
        let reached = ["listen.cluster=192.0.2.2:8099", "listen.bulk=192.0.2.2:8100"];
        for settings in [&[][..], &reached[..1]] {
            let error = join("192.0.2.1:8099", settings).unwrap_err();
            assert!(error.to_string().contains("such as 192.0.2.1:8099"), "{error}");
            assert!(matches!(error, NodeError::LoopbackOnly { cluster_port: 8099, bulk_port: 8100, .. }));
        }
        assert!(join("192.0.2.1:8099", &reached).is_ok());
        assert!(join("127.0.0.1:8099", &[]).is_ok());
        fs::write(folder.path().join("decided"), "").unwrap();
        assert!(join("192.0.2.1:8099", &[]).is_ok(), "it has joined before");
    }
}
