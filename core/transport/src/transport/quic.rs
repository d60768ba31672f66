//! QUIC configuration for quinn: sockets, flow control windows, timeouts, MTU and randomness.

use super::{StartError, TransportConfig, congestion::FlooredCubic, tls::Tls};
use crate::env::Env;
use quinn::{AsyncUdpSocket, Endpoint, VarInt};
use std::{
    io,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Receive window of a stream.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Receive window and send window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Receive window of a connection from a non-member. It is small because any host can connect.
const STRANGER_WINDOW_BYTES: u32 = 256 << 10;
/// Streams that the dialling side may have open: control, requests, and large requests.
const BIDI_STREAMS_MAX: u32 = 64;
/// Streams that the accepting side may have open: large replies.
const UNI_STREAMS_MAX: u32 = 32;
/// quinn sends in batches of 10 segments and the kernel takes 64 KiB at once: above 6,500 bytes whole batches are
/// lost without an error (measured), so no discovery may go beyond.
const MTU_MAX: u16 = 6500;
/// Datagrams per acknowledgement while none is missing; together less than [`WINDOW_MIN_BYTES`]. QUIC's default of 2
/// spends datagrams and system calls on acknowledgements that the next replies could carry.
const ACK_AFTER_DATAGRAMS: u32 = 8;
/// Maximum acknowledgement delay. It adds to the time until a sender detects the loss of its last datagram, and QUIC's
/// default of 25 ms suits only paths with that much latency.
const ACK_WITHIN: Duration = Duration::from_millis(2);
/// Minimum congestion window: ten datagrams of [`MTU_MAX`], or 5 ms at 100 Mbit/s. Four times as much floods such a
/// network with retransmissions (`a_slow_link_carries_as_much_as_it_can`).
const WINDOW_MIN_BYTES: u64 = 64 << 10;
/// The minimum MTU that QUIC requires of every path.
pub(super) const MTU_MIN: u16 = 1200;
/// The largest datagram from a fresh port or in a tunnel: that of Ethernet. An endpoint's buffers grow with it.
pub(super) const DETOUR_MTU_MAX: u16 = 1472;
/// Round-trip time assumed before the first measurement. A lost first packet is resent after three times this.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// Pause between searches for a larger MTU. Each costs a connection dozens of probes, so quinn's ten minutes would
/// dominate the idle traffic of a large cluster. A smaller MTU is detected at once.
const MTU_DISCOVERY_INTERVAL: Duration = Duration::from_hours(24);
/// The least time between two stateless resets. Several peers may test their detours at once, and each needs a reset.
const RESET_INTERVAL: Duration = Duration::from_micros(100);
/// Buffer for received datagrams. They are the watchdog's pings, and are never read.
const PING_BUFFER_BYTES: usize = 128;

/// Binds and starts an endpoint that dials and accepts.
pub(super) fn endpoint(
    env: &Env,
    config: &TransportConfig,
    tls: &Tls,
    key_pkcs8_der: &[u8],
) -> Result<Endpoint, StartError> {
    let server = server(env, config, tls)?;
    let socket = env.bind(config.bind).map_err(|source| StartError::Bind { addr: config.bind, source })?;
    let settings = endpoint_config(env, config, key_pkcs8_der);
    Endpoint::new_with_abstract_socket(settings, Some(server), socket, env.quic_runtime())
        .map_err(|source| StartError::Endpoint { addr: config.bind, source })
}

/// Starts an endpoint on `socket` that only dials.
pub(super) fn dialling_endpoint(
    env: &Env,
    config: &TransportConfig,
    socket: Arc<dyn AsyncUdpSocket>,
) -> io::Result<Endpoint> {
    // With the listener's reset key, this endpoint would hand out the tokens that end the listener's connections.
    let mut secret = [0; 32];
    env.entropy(&mut secret);
    Endpoint::new_with_abstract_socket(
        endpoint_config(env, config, &secret),
        None,
        socket,
        env.quic_runtime(),
    )
}

/// Returns the server configuration, which accepts any client that proves possession of its key.
pub(super) fn server(
    env: &Env,
    config: &TransportConfig,
    tls: &Tls,
) -> Result<quinn::ServerConfig, rustls::Error> {
    let mut token_secret = [0; 32];
    env.entropy(&mut token_secret);
    let token_key = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, &[]).extract(&token_secret);
    let mut server = quinn::ServerConfig::new(tls.server()?, Arc::new(token_key));
    server.transport_config(Arc::new(accepting(config))).time_source(Arc::new(Calendar(env.clone())));
    Ok(server)
}

/// The stateless reset key is derived from `key`, and connection ids use no per-process key. With its private key, a
/// restarted node can therefore reset its peers' old connections at once.
///
/// The maximum UDP payload limits the peers' MTU discovery, which quinn's default would cap at 1,500 bytes.
fn endpoint_config(env: &Env, config: &TransportConfig, key: &[u8]) -> quinn::EndpointConfig {
    let secret = blake3::derive_key("rondel 2026 QUIC stateless reset", key);
    let ids = env.clone();
    let mut settings = env.quic_endpoint_config();
    settings
        .max_udp_payload_size(mtu_max(config))
        .expect("at least what QUIC needs")
        .min_reset_interval(RESET_INTERVAL)
        .reset_key(Arc::new(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &secret)))
        .cid_generator(move || Box::new(RandomIds(ids.clone())));
    settings
}

/// Returns the client configuration for the certificate that `tls` pins, with QUIC's keep-alive and idle timeout.
pub(super) fn client(
    env: &Env,
    config: &TransportConfig,
    tls: Arc<quinn::crypto::rustls::QuicClientConfig>,
) -> quinn::ClientConfig {
    let idle = u32::try_from(config.idle_timeout.as_millis()).unwrap_or(u32::MAX);
    let mut transport = dialling(config);
    // One side's pings serve both, and the shorter idle timeout applies to both.
    transport
        .keep_alive_interval(Some(config.keep_alive))
        .max_idle_timeout(Some(VarInt::from_u32(idle).into()));
    client_with(env, tls, transport)
}

/// As [`client`], for a connection that is silent while it is idle.
pub(super) fn silent_client(
    env: &Env,
    config: &TransportConfig,
    tls: Arc<quinn::crypto::rustls::QuicClientConfig>,
) -> quinn::ClientConfig {
    client_with(env, tls, dialling(config))
}

fn client_with(
    env: &Env,
    tls: Arc<quinn::crypto::rustls::QuicClientConfig>,
    transport: quinn::TransportConfig,
) -> quinn::ClientConfig {
    let ids = env.clone();
    let mut client = quinn::ClientConfig::new(tls);
    client
        .transport_config(Arc::new(transport))
        .initial_dst_cid_provider(Arc::new(move || connection_id::<16>(&ids)));
    client
}

fn dialling(config: &TransportConfig) -> quinn::TransportConfig {
    let mut transport = common(config);
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(UNI_STREAMS_MAX));
    transport
}

pub(super) fn accepting(config: &TransportConfig) -> quinn::TransportConfig {
    let mut transport = common(config);
    transport
        .receive_window(VarInt::from_u32(STRANGER_WINDOW_BYTES))
        .max_concurrent_bidi_streams(VarInt::from_u32(BIDI_STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0));
    transport
}

/// Raises the receive window of an inbound connection to that of a member.
pub(super) fn widen(connection: &quinn::Connection) {
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
}

fn common(config: &TransportConfig) -> quinn::TransportConfig {
    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(mtu_max(config)).interval(MTU_DISCOVERY_INTERVAL);
    let mut acks = quinn::AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_AFTER_DATAGRAMS - 1)).max_ack_delay(Some(ACK_WITHIN));
    let congestion = FlooredCubic { floor_bytes: WINDOW_MIN_BYTES, cubic: Arc::default() };
    let mut transport = quinn::TransportConfig::default();
    transport
        .ack_frequency_config(Some(acks))
        .congestion_controller_factory(Arc::new(congestion))
        .max_idle_timeout(None)
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(discovery))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(u64::from(CONNECTION_WINDOW_BYTES))
        .datagram_receive_buffer_size(Some(PING_BUFFER_BYTES));
    if config.bind.ip().is_loopback() {
        // A loopback interface carries larger datagrams, and the search would cost more CPU time than the handshake.
        transport.initial_mtu(mtu_max(config));
    }
    transport
}

fn mtu_max(config: &TransportConfig) -> u16 {
    config.mtu_max.clamp(MTU_MIN, MTU_MAX)
}

fn connection_id<const N: usize>(env: &Env) -> quinn::ConnectionId {
    let mut bytes = [0; N];
    env.entropy(&mut bytes);
    quinn::ConnectionId::new(&bytes)
}

/// Connection ids drawn from the environment.
struct RandomIds(Env);

impl quinn::ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        connection_id::<8>(&self.0)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// The environment's wall clock, adapted for quinn.
#[derive(Debug)]
struct Calendar(Env);

impl quinn::TimeSource for Calendar {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.0.unix_time()
    }
}
