//! The response to `RpbGetServerInfoReq`, with Rondel's extensions for listeners, time and health. Riak's clients skip
//! them.

use bytes::{BufMut as _, BytesMut};
use prost::Message;
use rondel_proto::riak::{
    Code,
    messages::{RpbGetServerInfoResp, RpbPair},
    pbc,
};
use std::{collections::BTreeMap, net::SocketAddr};

/// The fields that follow those of `RpbGetServerInfoResp`, which is released and can't grow.
#[derive(Message)]
struct ServerInfoExtension {
    /// The name and the bound address of each listener.
    #[prost(message, repeated, tag = "100")]
    listeners: Vec<RpbPair>,
}

/// Reads a node's listeners from the payload of its `RpbGetServerInfoResp`. Earlier releases list none. Returns `None` if the
/// payload is malformed.
#[must_use]
pub fn decode_listeners(payload: &[u8]) -> Option<BTreeMap<String, SocketAddr>> {
    let listener = |RpbPair { key, value }| {
        let name = str::from_utf8(&key).ok()?.to_owned();
        Some((name, str::from_utf8(&value?).ok()?.parse().ok()?))
    };
    ServerInfoExtension::decode(payload).ok()?.listeners.into_iter().map(listener).collect()
}

/// Appends the response frame.
pub(super) fn put(
    out: &mut BytesMut,
    response: &RpbGetServerInfoResp,
    listeners: BTreeMap<String, SocketAddr>,
    passed_ms: u64,
    impairment: Option<&str>,
    member_faults: Option<String>,
) {
    let pair = |(name, address): (String, SocketAddr)| RpbPair {
        key: name.into(),
        value: Some(address.to_string().into()),
    };
    let extension = ServerInfoExtension { listeners: listeners.into_iter().map(pair).collect() };
    let payload = [
        response.encode_to_vec(),
        extension.encode_to_vec(),
        pbc::encode_passed_ms(passed_ms),
        pbc::encode_impairment(impairment),
        pbc::encode_member_faults(member_faults),
    ]
    .concat();

    out.put_u32(u32::try_from(1 + payload.len()).expect("a node has only a few listeners"));
    out.put_u8(Code::RpbGetServerInfoResp.number());
    out.put_slice(&payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_follow_riaks_fields_and_do_not_disturb_its_decoder() {
        let response = RpbGetServerInfoResp { node: Some("n".into()), server_version: None };
        let listeners = BTreeMap::from([("pb".to_owned(), "0.0.0.0:1".parse().unwrap())]);
        let mut out = BytesMut::new();
        put(&mut out, &response, listeners.clone(), 7, None, None);

        let frame = pbc::take_frame(&mut out, 100).unwrap().unwrap();
        assert!(out.is_empty());
        assert_eq!(&frame.payload[..], b"\x0a\x01n\xa2\x06\x0f\x0a\x02pb\x12\x090.0.0.0:1\xa8\x06\x07");
        assert_eq!(pbc::decode_passed_ms(&frame.payload), Some(7));
        assert_eq!(decode_listeners(&frame.payload), Some(listeners));
        assert_eq!(decode_listeners(&frame.payload[..3]), Some(BTreeMap::new()));
        assert_eq!(decode_listeners(&frame.payload[..9]), None);
        assert_eq!(pbc::decode::<RpbGetServerInfoResp>(frame.payload).unwrap(), response);
    }

    #[test]
    fn an_impairment_reads_back() {
        let mut out = BytesMut::new();
        put(&mut out, &RpbGetServerInfoResp::default(), BTreeMap::new(), 7, Some("minority"), None);

        let frame = pbc::take_frame(&mut out, 100).unwrap().unwrap();
        assert_eq!(pbc::decode_impairment(&frame.payload).as_deref(), Some("minority"));
    }
}
