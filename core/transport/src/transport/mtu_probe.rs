//! Tells a path whose MTU is below QUIC's minimum from one that is cut. A handshake fails on both.
//!
//! A node answers a packet for an unknown connection with a stateless reset (RFC 9000 §10.3), whatever the packet's size. So
//! the probe needs no connection and works with every release. The answer is not authenticated. It serves for diagnosis, and
//! shows that a detour is worth a handshake.

use super::{peers::Remote, quic::MTU_MIN, shared::Shared, udp::UdpFlow};
use crate::env::Env;
use std::{sync::Arc, time::Duration};

/// The most probes at once. Each holds a socket.
pub(super) const PROBES_MAX: usize = 8;
/// A size that every path carries, and that is large enough to be answered.
const SMALL_BYTES: u16 = 100;
/// The first byte of a QUIC packet with a short header.
const SHORT_HEADER: u8 = 0x40;
/// Packets of each size. With fewer, random loss would pass for a small MTU.
const ATTEMPTS: usize = 6;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// Probes the direct path to a peer in the background, unless that was done recently.
pub(super) fn start(shared: &Arc<Shared>, remote: &Arc<Remote>) {
    let Ok(permit) = shared.mtu_probes.clone().try_acquire_owned() else { return };
    if !remote.history().begin_mtu_probe(shared.env.now()) {
        return;
    }

    // A weak reference, because the probe must not keep the listening socket of a stopped transport open.
    let transport = Arc::downgrade(shared);
    let env = shared.env.clone();
    let remote = remote.clone();
    shared.env.spawn("transport mtu probe", async move {
        let addr = remote.target().addr;
        let probe = |bytes| {
            let flow = transport.upgrade().and_then(|shared| UdpFlow::open(&shared, addr).ok());
            is_answered(&env, flow, bytes)
        };

        // The second small probe rules out a peer that has stopped in between.
        let is_too_small = probe(SMALL_BYTES).await && !probe(MTU_MIN).await && probe(SMALL_BYTES).await;
        remote.history().is_mtu_too_small = is_too_small;
        drop(permit);
    });
}

async fn is_answered(env: &Env, flow: Option<UdpFlow>, bytes: u16) -> bool {
    let Some(flow) = flow else { return false };
    ping(env, &flow, bytes).await
}

/// Returns whether a process reads the socket at the other end of a flow. That costs it far less than a handshake.
pub(super) async fn is_listening(env: &Env, flow: &UdpFlow) -> bool {
    ping(env, flow, SMALL_BYTES).await
}

async fn ping(env: &Env, flow: &UdpFlow, bytes: u16) -> bool {
    let mut packet = vec![0; bytes.into()];
    packet[0] = SHORT_HEADER;
    let mut reply = vec![0; MTU_MIN.into()];

    let mut rng = env.rng();
    for _ in 0..ATTEMPTS {
        // Earlier releases send one reset in 20 ms, so two probes in step would always silence one of them.
        let timeout = rng.between(ATTEMPT_TIMEOUT / 2, ATTEMPT_TIMEOUT * 3 / 2);
        if flow.send(&packet).await.is_ok()
            && let Ok(Ok(_)) = env.timeout(timeout, flow.receive(&mut reply)).await
        {
            return true;
        }
    }
    false
}
