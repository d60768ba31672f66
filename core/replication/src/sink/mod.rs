//! The sink of cross-cluster replication: compares the partitions of which this node is first owner with the other
//! cluster, and writes the missing rows to all owners in this cluster.
//!
//! An owner that misses such a write gets it by anti-entropy. If this node fails midway, the next owner finds the same
//! difference, so no write needs to be tracked.
//!
//! A round (`comparing`) finds the leaves that differ, `fetching` gets their rows, and `writing` merges them. A leaf
//! with a large row is fetched outside the rounds (`large`).

mod comparing;
mod fetching;
mod large;
mod writing;

pub use comparing::is_ring;
pub use writing::BROUGHT_WITHIN;
pub(super) use writing::Brought;

use super::{
    client::LinkClient, differences::Differences, message::LinkEndpoint, record::LinkSettings, scope::Scope,
};
use crate::{
    env::{Pace, wake_in_order},
    reply::{Failure, FailureCode},
};
use futures_util::future::{Either, select};
use large::LargeLeaves;
use parking_lot::Mutex;
use rondel_transport::window::Window;
use std::{pin::pin, sync::Arc, time::Instant};
use tokio::sync::{RwLock, watch};

/// This node's inbound statistics for one link.
#[derive(Debug, Clone)]
pub struct Tally {
    /// When counting began.
    pub since: Instant,
    /// The time up to which this node has all remote writes: the start of the last complete round.
    pub whole_at: Option<Instant>,
    pub rows: u64,
    pub bytes: u64,
    /// How many of `rows` were fetched by comparison.
    compared_rows: u64,
    /// Whether rows are on their way, or the last round has fetched any.
    pub is_copying: bool,
    /// Why the last round was incomplete.
    pub error: Option<String>,
    /// Why a long transfer has failed. The next attempt takes as long, so this stays until nothing is missing.
    pub transfer_error: Option<String>,
}

impl Tally {
    #[doc(hidden)]
    pub fn new(since: Instant) -> Self {
        Self {
            since,
            whole_at: None,
            rows: 0,
            bytes: 0,
            compared_rows: 0,
            is_copying: false,
            error: None,
            transfer_error: None,
        }
    }
}

/// This node's sink for one link.
pub struct LinkSink {
    pub other: LinkClient,
    scope: Scope,
    tally: Arc<Mutex<Tally>>,
    memory: Mutex<Memory>,
    window: Window,
    large: LargeLeaves,
    /// Whether inbound replication is on and not paused.
    is_open: watch::Sender<bool>,
    /// Shared by the writes in flight.
    writes: RwLock<()>,
    /// The inbound rate limit.
    pace: Pace,
}

/// State that is carried from one round to the next.
struct Memory {
    /// The remote cluster's nodes.
    doors: Vec<LinkEndpoint>,
    differences: Differences,
    /// When the last round began, if it could compare everything.
    before: Option<Instant>,
    /// Whether this round has found any difference.
    has_differed: bool,
}

impl LinkSink {
    pub fn new(other: LinkClient, scope: Scope, tally: Arc<Mutex<Tally>>) -> Self {
        let differences = Differences::new(other.shared.env.now());
        Self {
            other,
            scope,
            tally,
            memory: Mutex::new(Memory { doors: Vec::new(), differences, before: None, has_differed: false }),
            window: Window::default(),
            large: LargeLeaves::default(),
            is_open: watch::Sender::new(false),
            writes: RwLock::default(),
            pace: Pace::default(),
        }
    }

    /// Applies the link's committed settings, also to the transfers that are running.
    pub fn apply_settings(&self, committed: impl FnOnce() -> LinkSettings) {
        // The settings are read under the lock, so that concurrent callers can't apply them out of order.
        self.is_open.send_modify(|is_open| {
            let settings = committed();
            let was_open = std::mem::replace(is_open, settings.takes && !settings.is_paused);
            if was_open && !*is_open {
                self.other.disconnect();
            }
            self.pace.set(settings.bytes_per_s.unwrap_or(u64::MAX));
        });
    }

    /// Waits for the writes in flight. If the sink is closed, no row arrives after that.
    pub async fn drain(&self) {
        drop(self.writes.write().await);
    }

    /// Whether a property set belongs to the replicated data.
    pub fn has_set(&self, service: &str, name: &str) -> bool {
        self.scope.has_set(service, name)
    }

    pub fn is_open(&self) -> bool {
        *self.is_open.borrow()
    }

    /// Records zero lag for a link without inbound replication.
    pub fn report_no_inbound(&self) {
        let mut tally = self.tally.lock();
        (tally.whole_at, tally.error) = (Some(self.other.shared.env.now()), None);
    }

    /// Returns the remote cluster's nodes, as last reported.
    pub(super) fn doors(&self) -> Vec<LinkEndpoint> {
        self.memory.lock().doors.clone()
    }

    /// Awaits a remote request, and cancels it if the sink is closed.
    async fn while_open<T>(&self, request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let mut is_open = self.is_open.subscribe();
        let closed = async { drop(wake_in_order(is_open.wait_for(|is_open| !is_open)).await) };
        match select(pin!(closed), pin!(request)).await {
            Either::Left(_) => Err(paused()),
            Either::Right((outcome, _)) => outcome,
        }
    }
}

fn paused() -> Failure {
    Failure::because(FailureCode::NotReady, "the link is paused")
}
