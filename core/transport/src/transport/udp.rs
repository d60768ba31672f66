//! Plain UDP between a fresh local port and one remote address, for relays and MTU probes.

use super::shared::Shared;
use quinn::{
    AsyncUdpSocket,
    udp::{RecvMeta, Transmit},
};
use std::{
    future::poll_fn,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    slice::Chunks,
    sync::Arc,
};

/// The most bytes that one receive call returns, when the kernel coalesces datagrams.
pub(super) const RECEIVE_BYTES_MAX: usize = 64 << 10;

/// A socket that exchanges datagrams with one address.
pub(super) struct UdpFlow {
    socket: Arc<dyn AsyncUdpSocket>,
    remote: SocketAddr,
}

impl UdpFlow {
    pub(super) fn open(shared: &Shared, mut remote: SocketAddr) -> io::Result<Self> {
        if let IpAddr::V4(ip) = remote.ip()
            && shared.config.bind.is_ipv6()
        {
            remote.set_ip(ip.to_ipv6_mapped().into());
        }
        Ok(Self { socket: shared.bind_fresh_port()?, remote })
    }

    pub(super) async fn send(&self, contents: &[u8]) -> io::Result<()> {
        let transmit =
            Transmit { destination: self.remote, ecn: None, contents, segment_size: None, src_ip: None };
        loop {
            match self.socket.try_send(&transmit) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let mut poller = self.socket.clone().create_io_poller();
                    poll_fn(|cx| poller.as_mut().poll_writable(cx)).await?;
                }
                sent => return sent,
            }
        }
    }

    /// Returns the next datagrams from the remote address, and ignores all other senders.
    pub(super) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Chunks<'a, u8>> {
        loop {
            let mut metas = [RecvMeta::default()];
            poll_fn(|cx| self.socket.poll_recv(cx, &mut [IoSliceMut::new(buffer)], &mut metas)).await?;

            let [RecvMeta { addr, len, stride, .. }] = metas;
            if addr.ip() == self.remote.ip() && addr.port() == self.remote.port() {
                return Ok(buffer[..len].chunks(stride.max(1)));
            }
        }
    }
}
