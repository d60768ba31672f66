//! A Protocol Buffers client for simulated nodes.

#![expect(clippy::unwrap_used, reason = "a frame that can't be coded fails the test")]

use bytes::{Buf as _, BytesMut};
use rondel_core::testing::Control;
use rondel_proto::riak::{Coded, pbc};
use std::io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

pub(crate) const PORT: u16 = 8087;

pub(crate) fn connect(control: &Control, node: u32) -> io::Result<DuplexStream> {
    control.connect(node, PORT)
}

/// Sends a request, and reads its answer.
pub(crate) async fn ask<M: Coded, A: Coded + Default>(
    client: &mut DuplexStream,
    request: &M,
) -> io::Result<A> {
    let mut bytes = BytesMut::new();
    pbc::put(&mut bytes, request).unwrap();
    client.write_all(&bytes).await?;
    bytes.clear();
    loop {
        if let Some(frame) = pbc::take_frame(&mut bytes, pbc::FRAME_BYTES_MAX).unwrap() {
            assert_eq!(frame.code, A::CODE as u8, "{}", frame.payload.chunk().escape_ascii());
            return Ok(pbc::decode(frame.payload).unwrap());
        }
        if client.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
