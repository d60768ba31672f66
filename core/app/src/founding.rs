//! Keeps a member whose data directory is missing from founding a second, empty cluster.

use rondel_core::{
    env::{Env, expecting_member},
    node::{NodeConfig, Origin},
};
use std::{net::SocketAddr, path::PathBuf};

/// The file that marks a data directory as that of a member.
const DECIDED_FILE: &str = "decided";

/// An existing cluster expects a member at the address of a node that has no data.
#[derive(Debug, thiserror::Error)]
#[error(
    "there is no node in {}, but a cluster expects one: {peer} tries to reach a member at {address}. If there should be a \
     node, mount its disk. If its data is gone, replace `found` with `join` and a new token",
    dir.display()
)]
pub(crate) struct MemberExpectedError {
    dir: PathBuf,
    peer: SocketAddr,
    address: SocketAddr,
}

/// Listens for the members of an existing cluster before the node founds one. A node on loopback starts at once.
pub(crate) async fn refuse_if_expected(env: &Env, node: &NodeConfig) -> Result<(), MemberExpectedError> {
    let address = node.listen;
    let is_local = node.advertise.unwrap_or(address).ip().is_loopback();
    let founds = matches!(node.origin, Origin::Found(_)) && !node.data_dir.join(DECIDED_FILE).exists();
    if is_local || !founds || address.port() == 0 {
        return Ok(());
    }

    match expecting_member(env, address).await {
        Some(peer) => Err(MemberExpectedError { dir: node.data_dir.clone(), peer, address }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[tokio::test]
    async fn a_reachable_founder_without_data_refuses_while_a_member_dials_it() {
        let folder = tempfile::tempdir().unwrap();
        let env = Env::production();
        let mut node = NodeConfig::new(folder.path(), "first");
        node.listen = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        assert!(refuse_if_expected(&env, &node).await.is_ok());

        node.advertise = Some("192.0.2.1:7400".parse().unwrap());
        let member = UdpSocket::bind("127.0.0.1:0").unwrap();
        let quic_initial = [&[0xc3, 0, 0, 0, 1][..], &[0; 1200]].concat();
        let dial = async {
            loop {
                let _ = member.send_to(&quic_initial, node.listen);
                tokio::task::yield_now().await;
            }
        };
        let checked = tokio::select! {
            checked = refuse_if_expected(&env, &node) => checked,
            () = dial => unreachable!("the member keeps dialing"),
        };
        assert_eq!(checked.unwrap_err().peer, member.local_addr().unwrap());
    }
}
