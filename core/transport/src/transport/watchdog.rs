//! Detection of lost connections without keep-alives, so that an idle connection costs no packets.
//!
//! Connections between members have no QUIC idle timeout. Instead, one task per transport samples the connections that
//! are in use: those with an unanswered request or unacknowledged data. It pings a peer that has acknowledged nothing
//! for [`keep_alive`](super::TransportConfig::keep_alive), and closes the connection after
//! [`idle_timeout`](super::TransportConfig::idle_timeout). Both ends do this, since both hold memory for a request.
//! Well before that, it reports the connection as stalled, and the dialling end looks for another route.
//!
//! A ping is an empty QUIC datagram, which flow control can't block. Earlier releases accept no datagrams. Their
//! connections have QUIC's keep-alive and idle timeout, and are not sampled.

use super::{TransportConfig, close, congestion, quic::MTU_MIN};
use crate::env::Env;
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::Connection;
use std::{
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering, fence},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// Samples per keep-alive interval.
const SAMPLES_PER_PING: u32 = 3;
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Consecutive samples without progress after which a connection has stalled. Another route then takes over in about
/// the time that the failure detector needs for a dead peer.
const STALLED_AFTER_SAMPLES: u32 = 3;
/// The pause between the samples of [`Progress::suspected`], beyond a round trip. A peer may delay an acknowledgement by 25 ms.
const SUSPICION_INTERVAL: Duration = Duration::from_millis(75);
/// Packet loss is counted over the current period of this many samples, and the one before.
const SAMPLES_PER_LOSS_PERIOD: u32 = 30;

/// Whether the peer's release leaves idle connections silent. Any other needs QUIC's keep-alive.
pub(super) fn allows_silence(connection: &Connection) -> bool {
    connection.max_datagram_size().is_some()
}

/// The connections of one transport that are in use.
pub(super) struct Watchdog {
    env: Env,
    keep_alive: Duration,
    idle_timeout: Duration,
    in_use: Mutex<Vec<Weak<Progress>>>,
    added: Notify,
}

impl Watchdog {
    pub(super) fn new(env: &Env, config: &TransportConfig) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            keep_alive: config.keep_alive,
            idle_timeout: config.idle_timeout,
            in_use: Mutex::default(),
            added: Notify::new(),
        })
    }

    /// Starts to track an established connection. `has_requests` says whether a request on it is unanswered.
    pub(super) fn track(
        self: &Arc<Self>,
        connection: &Connection,
        has_requests: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<Progress> {
        let state = ProgressState {
            counts: Counts::default(),
            silent_samples: 0,
            awaits_ack: false,
            was_busy: false,
            acked_at: self.env.now(),
            gaps: 0,
            fruitless_samples: 0,
            acks_when_suspected: None,
            loss: LossWindow::default(),
        };
        Arc::new(Progress {
            watchdog: self.clone(),
            connection: connection.clone(),
            acked_packets: congestion::acked_packets(connection),
            has_requests: Box::new(has_requests),
            has_keep_alive: !allows_silence(connection),
            is_sampled: AtomicBool::new(false),
            stall: Notify::new(),
            state: Mutex::new(state),
        })
    }

    /// Samples the connections in use, forever.
    pub(super) async fn run(&self) {
        loop {
            while self.in_use.lock().is_empty() {
                self.added.notified().await;
            }
            // A node that lacks CPU time reads its acknowledgements late.
            self.env.sleep(self.interval() * self.env.lag().slowdown()).await;
            let mut sampled = mem::take(&mut *self.in_use.lock());
            sampled.retain(|progress| progress.upgrade().is_some_and(|progress| progress.sample()));
            self.in_use.lock().append(&mut sampled);
        }
    }

    fn interval(&self) -> Duration {
        (self.keep_alive / SAMPLES_PER_PING).max(SAMPLE_INTERVAL_MIN)
    }
}

/// Whether the peer of one connection acknowledges what this node sends.
pub(super) struct Progress {
    watchdog: Arc<Watchdog>,
    connection: Connection,
    /// A peer that receives nothing still repeats its old acknowledgements, so their frames prove no progress.
    acked_packets: Option<Arc<AtomicU64>>,
    has_requests: Box<dyn Fn() -> bool + Send + Sync>,
    /// QUIC itself detects the loss of this connection.
    has_keep_alive: bool,
    is_sampled: AtomicBool,
    stall: Notify,
    state: Mutex<ProgressState>,
}

struct ProgressState {
    counts: Counts,
    /// Consecutive samples without an acknowledgement. Counting samples instead of time excuses a stall of this process.
    silent_samples: u32,
    awaits_ack: bool,
    was_busy: bool,
    acked_at: Instant,
    /// How often two acknowledgements were more than the idle timeout apart.
    gaps: u64,
    /// Consecutive samples in which data was outstanding, and next to none of it arrived.
    fruitless_samples: u32,
    acks_when_suspected: Option<u64>,
    loss: LossWindow,
}

/// The packets that a connection has sent, and how many of them were lost.
#[derive(Clone, Copy, Default)]
pub(super) struct PacketCounts {
    pub(super) sent: u64,
    pub(super) lost: u64,
}

/// The packet counts at the starts of the last two periods.
#[derive(Default)]
struct LossWindow {
    starts: [PacketCounts; 2],
    samples: u32,
}

impl LossWindow {
    fn sample(&mut self, packets: PacketCounts) {
        self.samples += 1;
        if self.samples == SAMPLES_PER_LOSS_PERIOD {
            *self = Self { starts: [self.starts[1], packets], samples: 0 };
        }
    }
}

/// A connection's frame counters.
#[derive(Clone, Copy, Default)]
struct Counts {
    /// Frames sent that the peer must acknowledge, including the probes for lost ones.
    sent: u64,
    /// Packets that the peer has acknowledged, or else frames of acknowledgements.
    acks: u64,
    packets: PacketCounts,
    sent_bytes: u64,
    lost_bytes: u64,
}

impl Counts {
    /// Whether three quarters of the bytes since `before` were lost. Acknowledgements alone do not prove progress: a path
    /// with too small an MTU still carries pings.
    fn is_mostly_lost_since(self, before: Self) -> bool {
        let lost = self.lost_bytes.saturating_sub(before.lost_bytes);
        lost >= MTU_MIN.into() && lost * 4 >= self.sent_bytes.saturating_sub(before.sent_bytes) * 3
    }
}

impl Progress {
    /// Reports that the connection is in use. Call it after the request has been registered, and before it is sent.
    pub(super) fn note_use(self: &Arc<Self>) {
        if self.has_keep_alive || self.is_sampled.load(Ordering::SeqCst) {
            return;
        }
        if self.is_sampled.swap(true, Ordering::SeqCst) {
            return;
        }
        let counts = self.counts();
        {
            let mut state = self.state.lock();
            (state.counts, state.silent_samples, state.was_busy) = (counts, 0, true);
        }
        let mut in_use = self.watchdog.in_use.lock();
        in_use.push(Arc::downgrade(self));
        if in_use.len() == 1 {
            self.watchdog.added.notify_one();
        }
    }

    /// Pings the peer. The connection closes if the process that made it no longer answers.
    pub(super) fn verify(self: &Arc<Self>) {
        if self.has_keep_alive {
            return;
        }
        let was_waiting = mem::replace(&mut self.state.lock().awaits_ack, true);
        self.note_use();
        if !was_waiting {
            self.ping();
        }
    }

    /// Returns a number that changes after each silence longer than the idle timeout, or `None` during one. It pings a
    /// silent peer, so regular calls prevent such a silence while the peer is reachable.
    pub(super) fn unbroken_period(self: &Arc<Self>) -> Option<u64> {
        if self.has_keep_alive {
            return Some(0);
        }
        let (acked_at, gaps) = {
            let state = self.state.lock();
            (state.acked_at, state.gaps)
        };
        let silence = self.watchdog.env.now().saturating_duration_since(acked_at);
        if silence >= self.watchdog.keep_alive {
            self.verify();
        }
        (silence < self.watchdog.idle_timeout).then_some(gaps)
    }

    /// Completes when a packet is unacknowledged for a few round trips. The connection then has stalled until the next acknowledgement.
    pub(super) async fn suspected(&self) {
        let env = &self.watchdog.env;
        let mut before = self.counts();
        let mut awaits_ack = false;
        loop {
            env.sleep((SUSPICION_INTERVAL + self.connection.rtt()) * env.lag().slowdown()).await;

            let counts = self.counts();
            let is_silent = counts.acks == before.acks;
            if is_silent && awaits_ack {
                self.state.lock().acks_when_suspected = Some(counts.acks);
                return;
            }
            awaits_ack = is_silent && counts.sent != before.sent;
            before = counts;
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        let suspected = self.state.lock().acks_when_suspected;
        if suspected.is_some_and(|acks| acks == self.counts().acks) {
            return true;
        }

        let sampled = {
            let state = self.state.lock();
            (state.fruitless_samples >= STALLED_AFTER_SAMPLES).then_some(state.counts)
        };

        // A peer that was merely busy answers the old connection along with a new one, before the next sample.
        sampled.is_some_and(|before| {
            let counts = self.counts();
            counts.acks == before.acks || counts.is_mostly_lost_since(before)
        })
    }

    /// Completes when the connection has stalled. Only one task may wait.
    pub(super) async fn stalled(&self) {
        while !self.is_stalled() {
            self.stall.notified().await;
        }
    }

    /// Returns the time since the peer's last acknowledgement.
    pub(super) fn silence(&self) -> Duration {
        if self.has_keep_alive {
            return Duration::ZERO;
        }
        self.watchdog.env.now().saturating_duration_since(self.state.lock().acked_at)
    }

    /// Returns the packets of the last one to two loss periods.
    pub(super) fn recent_packets(&self) -> PacketCounts {
        let state = self.state.lock();
        let PacketCounts { sent, lost } = state.counts.packets;
        let [start, _] = state.loss.starts;
        PacketCounts { sent: sent.saturating_sub(start.sent), lost: lost.saturating_sub(start.lost) }
    }

    /// Takes one sample, and returns whether to take another.
    fn sample(&self) -> bool {
        if self.connection.close_reason().is_some() {
            return false;
        }
        let (counts, now) = (self.counts(), self.watchdog.env.now());
        let mut state = self.state.lock();
        let before = mem::replace(&mut state.counts, counts);
        let has_sent = counts.sent != before.sent;
        if counts.acks == before.acks {
            state.silent_samples += 1;
            state.awaits_ack |= has_sent;
        } else {
            let silence = now.saturating_duration_since(mem::replace(&mut state.acked_at, now));
            state.gaps += u64::from(silence >= self.watchdog.idle_timeout);
            (state.silent_samples, state.awaits_ack) = (0, false);
        }

        state.loss.sample(counts.packets);
        let is_fruitless = state.awaits_ack || counts.is_mostly_lost_since(before);
        state.fruitless_samples = if is_fruitless { state.fruitless_samples.saturating_add(1) } else { 0 };
        if state.fruitless_samples >= STALLED_AFTER_SAMPLES {
            self.stall.notify_one();
        }

        let is_busy = has_sent || is_fruitless || (self.has_requests)();
        // The second idle sample covers a reply that QUIC has taken and not sent yet.
        if !mem::replace(&mut state.was_busy, is_busy) && !is_busy {
            self.is_sampled.store(false, Ordering::SeqCst);
            // Pairs with the fence in `Caller::take_credit`, whose requests are counted without a lock.
            fence(Ordering::SeqCst);
            // A request that came since the check above has found the flag still set.
            return (self.has_requests)() && !self.is_sampled.swap(true, Ordering::SeqCst);
        }
        if state.awaits_ack && self.watchdog.interval() * state.silent_samples >= self.watchdog.idle_timeout {
            self.connection.close(close::SILENT.into(), b"the peer has stopped acknowledging packets");
            return false;
        }
        // The last acknowledgement came up to one interval before the sample that saw it.
        if is_busy && state.silent_samples + 1 >= SAMPLES_PER_PING {
            state.awaits_ack = true;
            self.ping();
        }
        true
    }

    fn ping(&self) {
        // This fails only on a closed connection.
        let _ = self.connection.send_datagram(Bytes::new());
    }

    fn counts(&self) -> Counts {
        let stats = self.connection.stats();
        let sent = stats.frame_tx;
        Counts {
            sent: sent.stream + sent.ping + sent.immediate_ack + sent.datagram,
            acks: self
                .acked_packets
                .as_ref()
                .map_or(stats.frame_rx.acks, |acked| acked.load(Ordering::Relaxed)),
            packets: PacketCounts { sent: stats.path.sent_packets, lost: stats.path.lost_packets },
            sent_bytes: stats.udp_tx.bytes,
            lost_bytes: stats.path.lost_bytes,
        }
    }
}
