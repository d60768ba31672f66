//! Identification of the node at an address, by a TLS handshake alone.
//!
//! No hello is sent, so the remote node neither counts the caller as a peer nor takes it for a clone of itself.

use super::{Fingerprint, StartError, Transport, caller::certificate_of, close, quic};
use rondel_proto::node_certificate::CERTIFICATE_NAME;
use std::net::SocketAddr;

impl Transport {
    /// Returns the fingerprint of the node that answers at `addr` within the connect timeout.
    #[doc(hidden)]
    pub async fn identify(&self, addr: SocketAddr) -> Option<Fingerprint> {
        let shared = &self.0.shared;
        let client = quic::client(&shared.env, &shared.config, shared.tls().client_for(None).ok()?);
        let connecting = shared.endpoint.connect_with(client, addr, CERTIFICATE_NAME).ok()?;
        let connection = shared.env.timeout(shared.config.connect_timeout, connecting).await.ok()?.ok()?;

        let fingerprint = certificate_of(&connection);
        connection.close(close::NORMAL.into(), b"identified");
        fingerprint
    }

    /// Returns whether another process answers at `addr` with this node's certificate. `addr` may lead to this
    /// transport or to its `sibling`, so both accept no connections meanwhile.
    #[doc(hidden)]
    pub async fn has_clone_at(&self, addr: SocketAddr, sibling: &Self) -> Result<bool, StartError> {
        let own = [&self.0.shared, &sibling.0.shared];
        for shared in own {
            shared.endpoint.set_server_config(None);
        }

        let found = self.identify(addr).await;

        for shared in own {
            shared.endpoint.set_server_config(Some(quic::server(
                &shared.env,
                &shared.config,
                &shared.tls(),
            )?));
        }
        Ok(found == Some(self.0.shared.tls().fingerprint()))
    }
}
