//! Congestion control: CUBIC with a minimum window.
//!
//! CUBIC is designed for long paths. A few randomly lost or reordered datagrams shrink its window to two, and recovery
//! takes seconds however short the path is. Meanwhile requests that the network could carry at once wait for
//! acknowledgements. The minimum is a fixed window, like eRPC's session credits (Kalia, Kaminsky, Andersen: Datacenter
//! RPCs can be general and fast, NSDI 2019). Data in flight stays bounded, and if nothing is acknowledged, only probes
//! are sent, with backoff.
//!
//! The minimum does not apply while the path has a queue. Its losses then come from congestion, and several connections with
//! the minimum window would fill a slow link with retransmissions.

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;
use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// A path has a queue if its smoothed round-trip time exceeds its shortest by this much.
const QUEUEING_DELAY: Duration = Duration::from_millis(25);

/// A factory for CUBIC controllers with a minimum window in bytes.
pub(super) struct FlooredCubic {
    pub(super) floor_bytes: u64,
    pub(super) cubic: Arc<CubicConfig>,
}

impl ControllerFactory for FlooredCubic {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = Arc::clone(&self.cubic).build(now, current_mtu);
        Box::new(Floored {
            floor_bytes: self.floor_bytes,
            has_queue: false,
            acked_packets: Arc::default(),
            cubic,
        })
    }
}

/// Returns the count of acknowledged packets on a dialled connection. An accepted one may migrate, and then has a new controller.
pub(super) fn acked_packets(connection: &quinn::Connection) -> Option<Arc<AtomicU64>> {
    let controller = connection.side().is_client().then(|| connection.congestion_state())?;
    Some(controller.into_any().downcast::<Floored>().ok()?.acked_packets)
}

struct Floored {
    floor_bytes: u64,
    has_queue: bool,
    acked_packets: Arc<AtomicU64>,
    cubic: Box<dyn Controller>,
}

impl Controller for Floored {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.has_queue = rtt.get() >= rtt.min() + QUEUEING_DELAY;
        self.acked_packets.fetch_add(1, Relaxed);
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(if self.has_queue { 0 } else { self.floor_bytes })
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.cubic.metrics();
        metrics.congestion_window = self.window();
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), acked_packets: self.acked_packets.clone(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window().max(self.floor_bytes)
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
