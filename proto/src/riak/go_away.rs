//! Rondel's extension by which a server asks a client to reconnect, like HTTP/2's `GOAWAY`.
//!
//! The server sends an empty message with [`MESSAGE_CODE`] between two responses, and closes the connection. **It runs none of
//! the requests that it has not answered,** so the client may send them again, even those that are not idempotent.
//!
//! Riak's clients expect no such message. So a client opts in, by ending any one request of the connection with a
//! field that Riak and earlier releases ignore.

use super::attempt::append_fields;
use bytes::BytesMut;

/// The code of `RondelGoAway`, the server's message.
pub const MESSAGE_CODE: u8 = 252;
/// The whole frame of the server's message.
pub const FRAME: [u8; 5] = [0, 0, 0, 1, MESSAGE_CODE];

/// Field 1100, a `fixed64` with a constant value. A server finds it without decoding the request.
const OPT_IN: &[u8] = b"\xe1\x44GO_AWAY\0";

/// Opts in with the request whose whole frame is in `frame`. Returns false if that has no payload, since Riak accepts
/// no fields in such a message.
pub fn opt_in(frame: &mut BytesMut) -> bool {
    let has_payload = frame.len() > FRAME.len();
    if has_payload {
        append_fields(frame, OPT_IN);
    }
    has_payload
}

/// Returns whether the request with this payload opts in.
#[must_use]
pub fn opts_in(payload: &[u8]) -> bool {
    payload.ends_with(OPT_IN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::riak::{messages::RpbGetReq, pbc};

    #[test]
    fn a_request_that_opts_in_stays_the_same_message() {
        let request = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
        let mut frame = BytesMut::new();
        pbc::put(&mut frame, &request).unwrap();
        assert!(!opts_in(&frame));

        assert!(opt_in(&mut frame));
        let payload = pbc::take_frame(&mut frame, 100).unwrap().unwrap().payload;

        assert!(opts_in(&payload));
        assert_eq!(pbc::decode(payload), Ok(request));
    }
}
