//! Asks one node for its listeners, over HTTP or Protocol Buffers. The requests carry no password.

use super::addresses::Listener;
use anyhow::{Context, bail, ensure};
use bytes::BytesMut;
use hyper::StatusCode;
use rondel_admin::client::AdminClient;
use rondel_proto::riak::{Code, pbc};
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

/// Reads `repeated RpbPair listeners = 100` from a `RpbGetServerInfoResp`.
fn decode_listeners(payload: &[u8]) -> Option<BoundAddresses> {
    let listener = |(_, pair): (usize, &[u8])| {
        let parts = BTreeMap::from_iter(byte_fields(pair)?);
        let text = |number: usize| str::from_utf8(parts.get(&number)?).ok();
        Some((text(1)?.to_owned(), text(2)?.parse().ok()?))
    };
    byte_fields(payload)?.into_iter().filter(|(number, _)| *number == LISTENERS_FIELD).map(listener).collect()
}

/// Returns the length-delimited fields of a message with their numbers, and skips scalar fields.
fn byte_fields(mut message: &[u8]) -> Option<Vec<(usize, &[u8])>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let key = usize::try_from(take_varint(&mut message)?).ok()?;
        match key & 7 {
            0 => _ = take_varint(&mut message)?,
            1 => message = message.get(8..)?,
            2 => {
                let length = usize::try_from(take_varint(&mut message)?).ok()?;
                fields.push((key >> 3, message.split_off(..length)?));
            }
            5 => message = message.get(4..)?,
            _ => return None,
        }
    }
    Some(fields)
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().take(10).position(|byte| *byte < 0x80)?;
    let bytes = input.split_off(..=last)?;
    Some(bytes.iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f)))
}

const LISTENERS_FIELD: usize = 100;
/// Far more than a node's name, version and listeners take.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_read_from_among_other_fields() {
        let payload = b"\x0a\x01n\x18\x81\x01\xa2\x06\x0f\x0a\x02pb\x12\x090.0.0.0:1";
        let expected = BoundAddresses::from([("pb".into(), "0.0.0.0:1".parse().unwrap())]);

        assert_eq!(decode_listeners(payload), Some(expected));
        assert_eq!(decode_listeners(&payload[..3]), Some(BoundAddresses::new()));
        assert!((7..payload.len()).all(|length| decode_listeners(&payload[..length]).is_none()));
    }
}
