//! The response to `RpbGetServerInfoReq`, with Rondel's extension for listener discovery.
//!
//! The extension is `repeated RpbPair listeners = 100`: the name and the bound address of each listener. Riak's clients
//! skip the field.

use bytes::{BufMut as _, BytesMut};
use rondel_proto::riak::{
    messages::RpbGetServerInfoResp,
    pbc::{self, FrameError},
};
use std::net::SocketAddr;

/// Appends the response frame.
pub(super) fn put<'a>(
    out: &mut BytesMut,
    response: &RpbGetServerInfoResp,
    listeners: impl IntoIterator<Item = (&'a String, &'a SocketAddr)>,
) -> Result<(), FrameError> {
    let mut frame = BytesMut::new();
    pbc::put(&mut frame, response)?;
    let mut body = frame.split_off(size_of::<u32>());

    for (name, address) in listeners {
        let mut pair = BytesMut::new();
        put_field(&mut pair, 1, name.as_bytes());
        put_field(&mut pair, 2, address.to_string().as_bytes());
        put_field(&mut body, LISTENERS_FIELD, &pair);
    }

    out.put_u32(u32::try_from(body.len()).expect("a node has only a few listeners"));
    out.put(body);
    Ok(())
}

/// Appends a length-delimited field.
fn put_field(out: &mut BytesMut, number: usize, value: &[u8]) {
    put_varint(out, (number << 3) | 2);
    put_varint(out, value.len());
    out.put(value);
}

fn put_varint(out: &mut BytesMut, mut value: usize) {
    while value >= 0x80 {
        out.put_u8(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.put_u8(value.to_le_bytes()[0]);
}

const LISTENERS_FIELD: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn listeners_follow_riaks_fields_and_do_not_disturb_its_decoder() {
        let response = RpbGetServerInfoResp { node: Some("n".into()), server_version: None };
        let listeners = BTreeMap::from([("pb".to_owned(), "0.0.0.0:1".parse().unwrap())]);
        let mut out = BytesMut::new();
        put(&mut out, &response, &listeners).unwrap();

        let frame = pbc::take_frame(&mut out, 100).unwrap().unwrap();
        assert!(out.is_empty());
        assert_eq!(&frame.payload[..], b"\x0a\x01n\xa2\x06\x0f\x0a\x02pb\x12\x090.0.0.0:1");
        assert_eq!(pbc::decode::<RpbGetServerInfoResp>(frame.payload).unwrap(), response);
    }
}
