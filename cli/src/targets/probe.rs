//! Asks one node for its listeners, over HTTP or Protocol Buffers. The requests carry no password.

use super::addresses::Listener;
use anyhow::{Context, bail, ensure};
use bytes::BytesMut;
use hyper::StatusCode;
use rondel_admin::client::AdminClient;
use rondel_proto::riak::{Code, pbc};
use rondel_server::pbc::decode_listeners;
use std::{collections::BTreeMap, net::SocketAddr};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// A node's bound addresses, by the name of the listener.
pub(super) type BoundAddresses = BTreeMap<String, SocketAddr>;

/// What a node has told about itself.
pub(super) struct NodeListeners {
    /// The kind of the listener that answered.
    pub(super) asked: Listener,
    /// Empty if the node's release has no discovery.
    pub(super) bound: BoundAddresses,
}

/// Asks an HTTP or an admin listener.
pub(super) async fn over_http(
    client: &AdminClient,
    address: &str,
    wanted: Listener,
) -> anyhow::Result<NodeListeners> {
    let (listed, live) = tokio::try_join!(client.get(address, "/listeners"), client.get(address, "/live"))?;
    // Only an admin listener has a liveness check, in every release, and even while its node starts.
    let asked = if live.status.is_success() { Listener::Admin } else { Listener::Http };

    let bound = match listed.status {
        StatusCode::OK => listed.json(address, "/listeners")?,
        status if status.is_client_error() || asked == wanted => BoundAddresses::new(),
        status => bail!("{address}: {}", listed.refusal().unwrap_or_else(|| status.to_string())),
    };
    Ok(NodeListeners { asked, bound })
}

/// Asks a Protocol Buffers listener, which adds the listeners to its `RpbGetServerInfoResp`.
pub(super) async fn over_pb(address: &str) -> anyhow::Result<NodeListeners> {
    let mut stream =
        TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
    let exchange = async {
        let mut buffer = BytesMut::new();
        pbc::put_empty(&mut buffer, Code::RpbGetServerInfoReq);
        stream.write_all_buf(&mut buffer).await?;

        loop {
            if let Some(frame) = pbc::take_frame(&mut buffer, RESPONSE_BYTES_MAX)? {
                ensure!(frame.code == Code::RpbGetServerInfoResp.number(), "it sent message {}", frame.code);
                return decode_listeners(&frame.payload).context("its response is malformed");
            }
            ensure!(stream.read_buf(&mut buffer).await? > 0, "it closed the connection");
        }
    };
    let bound = exchange
        .await
        .with_context(|| format!("{address} does not answer like a Protocol Buffers listener"))?;
    Ok(NodeListeners { asked: Listener::Pb, bound })
}

/// Far more than a node's name, version and listeners take.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
