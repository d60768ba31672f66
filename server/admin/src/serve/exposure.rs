//! The listeners at which a node serves other hosts without a login.

use crate::rules::exposure::REMEDY;
use rondel_access::{Access, Security};
use rondel_server::NodeServices;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

/// How long a starting node waits to learn its cluster's security mode before it warns.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the configuration keys of the node's open listeners.
pub(super) fn open_listeners(node: &NodeServices) -> Vec<String> {
    select_open(node.guard.access().map_or(Security::Off, Access::security), &node.listeners.get())
}

/// Logs the open listeners once.
pub(super) async fn warn(node: Arc<NodeServices>) {
    // A node that waits for other members serves its admin API meanwhile, so it warns too.
    let _ = node.cluster.env().timeout(READY_TIMEOUT, node.cluster.serving()).await;

    let listeners = open_listeners(&node).join(", ");
    if !listeners.is_empty() {
        tracing::warn!(listeners, "this node serves other hosts without a login: {REMEDY}");
    }
}

fn select_open(security: Security, listeners: &BTreeMap<String, SocketAddr>) -> Vec<String> {
    if security == Security::Closed {
        return Vec::new();
    }

    // S3 and DynamoDB check access keys in every mode.
    let open = listeners.iter().filter(|(name, address)| {
        !["s3", "dynamodb"].contains(&name.as_str()) && !address.ip().to_canonical().is_loopback()
    });
    open.map(|(name, _)| format!("listen.{name}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_beyond_loopback_are_open_until_security_is_enforced() {
        let listeners = [
            ("admin", "[::]:1"),
            ("http", "[::ffff:127.0.0.1]:2"),
            ("pb", "192.0.2.1:3"),
            ("s3", "0.0.0.0:4"),
        ];
        let listeners = listeners.map(|(name, address)| (name.to_owned(), address.parse().unwrap())).into();

        for security in [Security::Off, Security::Open] {
            assert_eq!(select_open(security, &listeners), ["listen.admin", "listen.pb"]);
        }
        assert!(select_open(Security::Closed, &listeners).is_empty());
    }
}
