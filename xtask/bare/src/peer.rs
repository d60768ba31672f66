//! Requests between the servers: one QUIC stream to each peer, whose replies come in order.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, Incoming, RecvStream, SendStream,
    ServerConfig, TokioRuntime, TransportConfig,
    rustls::{RootCertStore, pki_types::PrivatePkcs8KeyDer},
};
use std::{
    fs,
    net::{SocketAddr, UdpSocket},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncReadExt as _,
    sync::{mpsc, oneshot},
};

const NAME: &str = "bare";
/// The sizes of Rondel's frames: what precedes a request's key and body, and a reply with a digest.
const HEAD_BYTES: usize = 64;
const REPLY_BYTES: usize = 24;
/// Rondel's settings of QUIC on a loopback interface.
const MTU: u16 = 6_500;
const ACK_AFTER_DATAGRAMS: u32 = 8;
const ACK_WITHIN: Duration = Duration::from_millis(2);
const BATCH_REQUESTS_MAX: usize = 256;
const READ_BYTES: usize = 32 << 10;

/// The sending side of a connection to another server.
#[derive(Clone)]
pub(crate) struct Peer(mpsc::UnboundedSender<(Bytes, oneshot::Sender<()>)>);

impl Peer {
    /// Waits until the server at `address` has started, and connects to it.
    pub(crate) async fn connect(endpoint: &Endpoint, address: SocketAddr) -> anyhow::Result<Self> {
        let path = certificate_path(address);
        while !path.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut roots = RootCertStore::empty();
        roots.add(fs::read(path)?.into())?;
        let mut config = ClientConfig::with_root_certificates(Arc::new(roots))?;
        config.transport_config(transport());

        let connection = endpoint.connect_with(config, address, NAME)?.await?;
        let (sender, receiver) = connection.open_bi().await?;
        let (requests, queue) = mpsc::unbounded_channel();
        let (sent, in_flight) = mpsc::unbounded_channel();
        tokio::spawn(write_requests(queue, sender, sent));
        tokio::spawn(read_replies(receiver, in_flight));
        Ok(Self(requests))
    }

    /// Sends a request, and returns the future of its reply.
    pub(crate) fn ask(&self, body: Bytes) -> oneshot::Receiver<()> {
        let (responder, reply) = oneshot::channel();
        // If the connection has ended, this drops the responder, and the reply is an error.
        _ = self.0.send((body, responder));
        reply
    }
}

/// Starts to answer other servers, and leaves them the certificate to trust.
pub(crate) fn listen(address: SocketAddr) -> anyhow::Result<Endpoint> {
    let identity = rcgen::generate_simple_self_signed([NAME.to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let mut server = ServerConfig::with_single_cert(vec![identity.cert.der().clone()], key.into())?;
    server.transport_config(transport());
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(MTU)?;
    let endpoint = Endpoint::new(config, Some(server), UdpSocket::bind(address)?, Arc::new(TokioRuntime))?;

    // No peer may see a part of the file.
    fs::write("certificate", identity.cert.der())?;
    fs::rename("certificate", certificate_path(address))?;

    let accepting = endpoint.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            tokio::spawn(answer(incoming));
        }
    });
    Ok(endpoint)
}

fn certificate_path(address: SocketAddr) -> PathBuf {
    format!("../{}.der", address.port()).into()
}

fn transport() -> Arc<TransportConfig> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold((ACK_AFTER_DATAGRAMS - 1).into()).max_ack_delay(Some(ACK_WITHIN));
    let mut transport = TransportConfig::default();
    transport
        .ack_frequency_config(Some(acks))
        .initial_mtu(MTU)
        .mtu_discovery_config(None)
        .max_idle_timeout(None);
    Arc::new(transport)
}

async fn write_requests(
    mut queue: mpsc::UnboundedReceiver<(Bytes, oneshot::Sender<()>)>,
    mut stream: SendStream,
    sent: mpsc::UnboundedSender<oneshot::Sender<()>>,
) -> anyhow::Result<()> {
    let mut batch = Vec::new();
    let mut out = BytesMut::new();
    while queue.recv_many(&mut batch, BATCH_REQUESTS_MAX).await > 0 {
        // The requests of other clients then share the datagram.
        tokio::task::yield_now().await;
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()));

        for (body, responder) in batch.drain(..) {
            out.put_u32((HEAD_BYTES + body.len()).try_into()?);
            out.put_bytes(0, HEAD_BYTES);
            out.put_slice(&body);
            sent.send(responder)?;
        }
        stream.write_chunk(out.split().freeze()).await?;
    }
    Ok(())
}

async fn read_replies(
    mut stream: RecvStream,
    mut in_flight: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
) -> anyhow::Result<()> {
    let mut bytes = 0;
    while let Some(chunk) = stream.read_chunk(READ_BYTES, true).await? {
        bytes += chunk.bytes.len();
        for _ in 0..bytes / REPLY_BYTES {
            // A put does not wait for its second reply.
            _ = in_flight.try_recv()?.send(());
        }
        bytes %= REPLY_BYTES;
    }
    Ok(())
}

async fn answer(incoming: Incoming) -> anyhow::Result<()> {
    let (mut sender, mut receiver) = incoming.await?.accept_bi().await?;
    let mut received = BytesMut::with_capacity(READ_BYTES);
    let mut out = BytesMut::new();
    while receiver.read_buf(&mut received).await? > 0 {
        while let Some(length) = received.first_chunk()
            && let frame_bytes = length.len() + u32::from_be_bytes(*length) as usize
            && frame_bytes <= received.len()
        {
            received.advance(frame_bytes);
            out.put_bytes(0, REPLY_BYTES);
        }
        sender.write_all(&out).await?;
        out.clear();
        received.reserve(READ_BYTES);
    }
    Ok(())
}
