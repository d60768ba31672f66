//! Seeds: configured hosts at which a node looks for members whose addresses it does not know.
//!
//! Each seed has its own task, so a slow lookup delays no other seed. DNS is not trusted: an address counts only if a
//! member's certificate answers there.

use super::hosts::HostPort;
use crate::node::Node;
use futures_util::future::join_all;
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

/// The pause between two contacts with a seed while a member is unreachable. Shorter than a node's warm-up.
const SEED_PAUSE: Duration = Duration::from_secs(2);
/// The most addresses of one seed that an attempt contacts. A name may list every member of a large cluster.
const CONTACTS_MAX: usize = 8;

impl Node {
    /// Looks for members at a seed while any member is down or has not been heard from.
    pub(super) async fn run_seed(self: Arc<Self>, seed: HostPort) {
        let env = &self.shared.env;
        let mut is_failing = false;
        loop {
            if self.shared.peers().values().any(|peer| !peer.up || peer.heard.is_none()) {
                let found = seed.host.lookup(env).await;
                match &found {
                    Ok(ips) if is_failing => tracing::info!(%seed, ?ips, "a seed resolves again"),
                    Err(error) if !is_failing => tracing::warn!(%seed, %error, "cannot resolve a seed"),
                    _ => {}
                }
                is_failing = found.is_err();

                let addrs = self.choose_contacts(found.unwrap_or_default(), seed.port);
                join_all(addrs.into_iter().map(|addr| self.contact_seed(addr))).await;
            }
            env.sleep(SEED_PAUSE).await;
        }
    }

    fn choose_contacts(&self, ips: Vec<IpAddr>, port: u16) -> Vec<SocketAddr> {
        let mut addrs: Vec<_> = ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
        if addrs.len() > CONTACTS_MAX {
            self.shared.env.rng().shuffle(&mut addrs);
            addrs.truncate(CONTACTS_MAX);
        }
        addrs
    }

    async fn contact_seed(&self, addr: SocketAddr) {
        if let Some(fingerprint) = self.shared.transport.identify(addr).await {
            self.follow_seed(addr, fingerprint);
        }
    }
}
