//! Tunnels: the datagrams of a QUIC connection to one member, carried on a stream to another, the [relay](super::relay).
//!
//! TLS stays end to end, so a relay can only lose, delay or duplicate datagrams. This module defines the stream's format, and
//! presents the dialler's end to quinn as a socket. Numbers are little-endian.
//!
//! ```text
//! to the relay:    STREAM_TUNNEL u8 | target node u128 | datagram …
//! from the relay:  datagram …
//! datagram:        length u16 | bytes
//! ```

use super::{
    link::{Link, STREAM_TUNNEL},
    quic::DETOUR_MTU_MAX,
    watchdog::Progress,
};
use crate::env::Env;
use bytes::{BufMut as _, Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, RecvStream, SendStream, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use rondel_proto::{hello::Known, id::NodeId};
use std::{
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, BufReader},
    sync::{mpsc, oneshot},
};

/// The entry of a hello by which a node offers to relay. An earlier release would close a connection that carries a tunnel.
pub(super) const SUPPORT: Known = Known { service: 0, message: u16::MAX, schema: 1 };

/// The datagrams that may wait in each direction, about 1 MiB. Further ones are dropped, which slows their sender.
const QUEUED_DATAGRAMS_MAX: usize = 700;

/// Completes when a tunnel's stream has ended.
pub(super) type TunnelClosed = oneshot::Receiver<()>;

/// The dialler's end of a tunnel. Dropping the socket closes it.
pub(super) struct Tunnel {
    pub(super) socket: Arc<dyn AsyncUdpSocket>,
    pub(super) closed: TunnelClosed,
}

impl Tunnel {
    /// Asks the peer of `carrier` to relay to `target`. Replies appear to come from `addr`.
    pub(super) async fn open(env: &Env, carrier: &Link, target: NodeId, addr: SocketAddr) -> Option<Self> {
        let progress = carrier.progress()?.clone();
        let (mut sender, receiver) = carrier.connection()?.open_bi().await.ok()?;
        let mut header = vec![STREAM_TUNNEL];
        header.put_u128_le(target.0);
        sender.write_all(&header).await.ok()?;

        let (outgoing, to_relay) = mpsc::channel(QUEUED_DATAGRAMS_MAX);
        let (from_relay, incoming) = mpsc::channel(QUEUED_DATAGRAMS_MAX);
        let (closing, closed) = oneshot::channel();
        env.spawn("transport tunnel", async move {
            tokio::select! {
                biased;
                () = send(to_relay, sender, progress) => {}
                () = receive(receiver, from_relay) => {}
            }
            drop(closing);
        });

        let socket = Arc::new(TunnelSocket { addr, outgoing, incoming: Mutex::new(incoming) });
        Some(Self { socket, closed })
    }
}

/// Appends a datagram with its length. One that is too large for a tunnel is dropped, as on any path.
pub(super) fn put_datagram(out: &mut BytesMut, datagram: &[u8]) {
    if let Ok(len @ 1..=DETOUR_MTU_MAX) = u16::try_from(datagram.len()) {
        out.put_u16_le(len);
        out.put_slice(datagram);
    }
}

/// Reads the next datagram. Returns `None` if the stream has ended or is malformed.
pub(super) async fn read_datagram(stream: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let len = stream.read_u16_le().await.ok().filter(|len| (1..=DETOUR_MTU_MAX).contains(len))?;
    let mut datagram = vec![0; len.into()];
    stream.read_exact(&mut datagram).await.ok()?;
    Some(datagram)
}

async fn send(mut queue: mpsc::Receiver<Bytes>, mut stream: SendStream, progress: Arc<Progress>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, QUEUED_DATAGRAMS_MAX).await > 0 {
        progress.note_use();
        if stream.write_all_chunks(&mut batch).await.is_err() {
            return;
        }
        batch.clear();
    }
}

async fn receive(stream: RecvStream, queue: mpsc::Sender<Vec<u8>>) {
    let mut stream = BufReader::new(stream);
    while let Some(datagram) = read_datagram(&mut stream).await
        && queue.send(datagram).await.is_ok()
    {}
}

/// A socket whose only peer is the tunnel's target.
#[derive(Debug)]
struct TunnelSocket {
    addr: SocketAddr,
    outgoing: mpsc::Sender<Bytes>,
    incoming: Mutex<mpsc::Receiver<Vec<u8>>>,
}

impl AsyncUdpSocket for TunnelSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(NeverBlocks)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut framed = BytesMut::with_capacity(size_of::<u16>() + transmit.contents.len());
        put_datagram(&mut framed, transmit.contents);
        // A full queue loses the datagram, as a router's would.
        let _ = self.outgoing.try_send(framed.freeze());
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // quinn would log an error for a socket that fails, so `TunnelClosed` reports the end instead.
        let Some(datagram) = ready!(self.incoming.lock().poll_recv(cx)) else { return Poll::Pending };

        let len = datagram.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&datagram[..len]);
        metas[0] = RecvMeta { addr: self.addr, len, stride: len, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    /// quinn uses only the address family, which must be the target's.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::new(self.addr.ip(), 0))
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct NeverBlocks;

impl UdpPoller for NeverBlocks {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Rng;
    use futures_util::FutureExt as _;

    #[test]
    fn a_damaged_stream_yields_only_datagrams_that_it_contains() {
        let mut rng = Rng::from_seed(1);
        for round in 0..500 {
            let mut stream = BytesMut::new();
            (0..5).for_each(|fill| put_datagram(&mut stream, &vec![fill; 1 + rng.index(40)]));
            let is_damaged = round % 2 == 1;
            if is_damaged {
                let at = rng.index(stream.len());
                stream[at] ^= 1 << rng.index(8);
                stream.truncate(at + rng.index(100));
            }

            let mut unread = &stream[..];
            let mut encoded = BytesMut::new();
            while let Some(datagram) = read_datagram(&mut unread).now_or_never().unwrap() {
                assert!(!datagram.is_empty());
                put_datagram(&mut encoded, &datagram);
            }
            assert!(stream.starts_with(&encoded) && (is_damaged || stream == encoded), "round {round}");
        }
    }
}
