//! A raw Protocol Buffers client.

use super::PATIENCE;
use bytes::BytesMut;
use rondel_proto::riak::{Coded, messages::*, pbc};
use std::{
    io::{Read, Write},
    net::TcpStream,
};

pub(crate) struct Client(TcpStream);

impl Client {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(stream)
    }

    pub(crate) fn into_stream(self) -> TcpStream {
        self.0
    }

    /// The answer, or the text of the error that comes in its place.
    pub(crate) fn ask<Q: Coded, A: Coded>(&mut self, request: &Q) -> Result<A, String> {
        let frame = self.exchange(request);
        if frame.code == A::CODE.number() {
            return Ok(pbc::decode(frame.payload).unwrap());
        }
        let error: RpbErrorResp = pbc::decode(frame.payload).unwrap();
        Err(String::from_utf8(error.errmsg.to_vec()).unwrap())
    }

    /// Of a request whose answer has nothing in it.
    pub(crate) fn ask_empty<Q: Coded>(&mut self, request: &Q) {
        let frame = self.exchange(request);
        assert_eq!((frame.code, &frame.payload[..]), (Q::CODE.number() + 1, &b""[..]));
    }

    pub(crate) fn get(&mut self, request: &RpbGetReq) -> RpbGetResp {
        self.ask(request).unwrap()
    }

    fn exchange<Q: Coded>(&mut self, request: &Q) -> pbc::Frame {
        let mut out = BytesMut::new();
        pbc::put(&mut out, request).unwrap();
        self.0.write_all(&out).unwrap();
        let mut received = BytesMut::new();
        loop {
            if let Some(frame) = pbc::take_frame(&mut received, pbc::FRAME_BYTES_MAX).unwrap() {
                return frame;
            }
            let mut some = [0; 4096];
            let read = self.0.read(&mut some).unwrap();
            assert!(read > 0, "the node has closed the connection");
            received.extend_from_slice(&some[..read]);
        }
    }
}
