//! The relay's end of a [tunnel](super::tunnel): forwards a member's datagrams to another member as plain UDP, and returns
//! the replies. The target sees an ordinary connection, so it may run any release.
//!
//! The dialler names a member and the relay looks up the address, so a relay is no proxy to other hosts. Each transport has its
//! own limits, so bulk transfers never use up the share of requests.

use super::{
    budget::Budget,
    mtu_probe,
    shared::Shared,
    tunnel::{put_datagram, read_datagram},
    udp::{RECEIVE_BYTES_MAX, UdpFlow},
    watchdog::Progress,
};
use bytes::BytesMut;
use parking_lot::Mutex;
use quinn::{RecvStream, SendStream};
use rondel_proto::id::NodeId;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::io::{AsyncReadExt as _, BufReader};

/// The most tunnels that a transport relays. Each takes a socket.
const TUNNELS_MAX: usize = 128;
/// The most tunnels on one connection. They must leave most of its streams to large requests.
pub(super) const TUNNELS_PER_CALLER_MAX: usize = 16;
/// The rate limit of a transport's tunnels, for both directions together.
pub(super) const BYTES_PER_S_MAX: u32 = 16 << 20;
/// How far a burst may run ahead of the rate limit.
const BURST: Duration = Duration::from_millis(100);

/// What a transport has relayed since its start.
#[derive(Debug, Clone, Copy, Default)]
pub struct RelayStats {
    pub open_tunnels: usize,
    pub forwarded_bytes: u64,
    /// Bytes beyond the rate limit.
    pub dropped_bytes: u64,
}

/// The limits that all tunnels through one transport share.
pub(super) struct RelayLimits {
    tunnels: Arc<Budget>,
    rate: Mutex<RateLimit>,
}

struct RateLimit {
    /// When the forwarded bytes would all have left at the limit's rate.
    busy_until: Instant,
    forwarded_bytes: u64,
    dropped_bytes: u64,
}

impl RelayLimits {
    pub(super) fn new(now: Instant) -> Self {
        let rate = RateLimit { busy_until: now, forwarded_bytes: 0, dropped_bytes: 0 };
        Self { tunnels: Budget::new(TUNNELS_MAX), rate: Mutex::new(rate) }
    }

    /// Returns the budget of tunnels for a new inbound connection.
    pub(super) fn caller_budget(&self) -> Arc<Budget> {
        Budget::part_of(&self.tunnels, TUNNELS_PER_CALLER_MAX)
    }

    pub(super) fn stats(&self) -> RelayStats {
        let RateLimit { forwarded_bytes, dropped_bytes, .. } = *self.rate.lock();
        RelayStats { open_tunnels: self.tunnels.used(), forwarded_bytes, dropped_bytes }
    }

    /// Charges a datagram to the rate limit, and returns whether to forward it. The excess is dropped rather than delayed,
    /// because only loss makes the sender's congestion control slow down.
    fn admit(&self, datagram: &[u8], now: Instant) -> bool {
        let bytes = datagram.len() as u64;
        let mut rate = self.rate.lock();
        if rate.busy_until > now + BURST {
            rate.dropped_bytes += bytes;
            return false;
        }

        rate.busy_until = rate.busy_until.max(now) + Duration::from_secs(bytes) / BYTES_PER_S_MAX;
        rate.forwarded_bytes += bytes;
        true
    }
}

/// Relays one tunnel until its stream ends. Returning drops the stream, which is also how a relay refuses.
pub(super) async fn serve(
    shared: &Shared,
    progress: &Arc<Progress>,
    mut sender: SendStream,
    receiver: RecvStream,
) {
    let mut receiver = BufReader::new(receiver);
    let Ok(target) = receiver.read_u128_le().await else { return };
    let Some(flow) = flow_to(shared, NodeId(target)) else { return };

    // A target that is slow or dead would only find one more handshake in its socket.
    if !mtu_probe::is_listening(&shared.env, &flow).await {
        return;
    }

    let admit = |datagram: &[u8]| shared.relay.admit(datagram, shared.env.now());

    let to_target = async {
        while let Some(datagram) = read_datagram(&mut receiver).await {
            if admit(&datagram) && flow.send(&datagram).await.is_err() {
                return;
            }
        }
    };
    let to_dialler = async {
        let mut buffer = vec![0; RECEIVE_BYTES_MAX];
        while let Ok(datagrams) = flow.receive(&mut buffer).await {
            let mut framed = BytesMut::new();
            for datagram in datagrams {
                if admit(datagram) {
                    put_datagram(&mut framed, datagram);
                }
            }

            progress.note_use();
            if sender.write_chunk(framed.freeze()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = to_target => {}
        () = to_dialler => {}
    }
}

fn flow_to(shared: &Shared, target: NodeId) -> Option<UdpFlow> {
    let remote = shared.peers.get(target)?;
    // All members keep dialling a dead node, and each attempt would take a socket here.
    if shared.closing() || remote.is_failing_now(shared) {
        return None;
    }
    UdpFlow::open(shared, remote.target().addr).ok()
}
