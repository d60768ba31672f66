//! Advice for startup errors.

use crate::failure::with_advice;
use rondel_core::{node::StartError, store::OpenError, transport};
use rondel_node::{NodeError, TOKEN_FILE};
use std::io;

/// Converts a node's error, and adds advice in terms of flags and configuration keys.
pub(super) fn explain(error: NodeError) -> anyhow::Error {
    let advice: String = match error {
        NodeError::Listen { key, ref source, .. } => {
            format!("{} with --set {key}=ADDRESS:PORT", bind_advice(source))
        }
        NodeError::Tls(_) => "correct tls.cert, tls.key, tls.client_ca and tls.client_crl, or leave them out".into(),
        NodeError::Audit(_) => "name a file that this user can write".into(),
        NodeError::DefaultType(_) => "correct these properties, or raise cluster.replicas".into(),
        NodeError::TokenUnreadable { .. } => {
            format!("the node that started the cluster leaves it in its data directory, as {TOKEN_FILE}")
        }
        NodeError::TokenInvalid { .. } => "copy the whole token, in one line".into(),
        NodeError::LoopbackOnly { cluster_port, bulk_port, .. } => format!(
            "give it an address of this machine that they can reach: --cluster ADDRESS:{cluster_port} --bulk \
             ADDRESS:{bulk_port} (listen.cluster and listen.bulk)"
        ),
        NodeError::NoOrigin { .. } => {
            "if there should be a node, mount its disk; to join or rejoin a cluster, set cluster.join (--join TOKEN) to a \
             token from `rondel cluster token`; to start one, set cluster.founders (--founders 1 for a single node)"
                .into()
        }
        NodeError::MemberExpected { address, .. } => format!(
            "if there should be a node, mount its disk; if its data is gone, start it with a new join token \
             (`rondel cluster token`); to start another cluster here anyway, {}",
            if address.ip().is_loopback() { "set cluster.founders (--founders 1)" } else { "stop the other one first" }
        ),
        NodeError::Start { ref source, .. } => match **source {
            StartError::Transport(transport::StartError::Bind { ref source, .. }) => {
                format!("{} for listen.cluster or listen.bulk", bind_advice(source))
            }
            StartError::Store(OpenError::Io { ref source, .. }) if source.kind() == io::ErrorKind::Unsupported => return error.into(),
            StartError::StoreFailed(_) | StartError::Store(OpenError::Io { .. }) => "free disk space or fix the \
                disk, and restart the node".into(),
            StartError::DataDir(ref error) if error.is_unmounted() => {
                "mount the disk, and start the node again; only for a new, empty node without that disk, set \
                 node.check_mounts=false"
                    .into()
            }
            // The other messages include their own advice.
            _ => return error.into(),
        },
        _ => return error.into(),
    };
    with_advice(error.into(), advice)
}

/// Returns the advice for an address that can't be bound. The caller appends where to set another.
fn bind_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            "this machine does not have that address (a NAT's address belongs in advertise.host): choose one of its \
             own, or 0.0.0.0,"
        }
        io::ErrorKind::PermissionDenied => "this user may not listen on that port: choose one above 1023",
        _ => "stop what uses that address, or choose another",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::advice;

    #[test]
    fn advice_names_the_flags_that_correct_the_error() {
        let address = "192.0.2.1:8099".parse().unwrap();
        let own = "127.0.0.1".parse().unwrap();
        for (error, flags) in [
            (NodeError::NoOrigin { dir: "data".into() }, "--founders 1"),
            (
                NodeError::LoopbackOnly { member: address, own, cluster_port: 8099, bulk_port: 8100 },
                "--cluster ADDRESS:8099 --bulk ADDRESS:8100",
            ),
            (
                NodeError::Listen { key: "listen.pb", address, source: io::ErrorKind::AddrInUse.into() },
                "--set listen.pb=ADDRESS:PORT",
            ),
            (
                NodeError::Listen {
                    key: "listen.pb",
                    address,
                    source: io::ErrorKind::AddrNotAvailable.into(),
                },
                "advertise.host",
            ),
        ] {
            let text = error.to_string();
            let explained = explain(error);
            assert_eq!(explained.to_string(), text);
            assert!(advice(&explained).unwrap().contains(flags), "{text}");
        }
    }
}
