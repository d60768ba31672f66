//! Vnodes that own their state, in memory or in a directory (docs/internals/membership.md).
//!
//! Each slot has a vnode of its own. A service has its own [lanes](lane), which may block on their disks. A lane derives
//! each slot's [role](role) from the cluster state, and records it before it acts on it.
//!
//! Invariant: at most one vnode serves a slot, and it has every write that the slot has acknowledged, or has been told of a
//! loss.
//!
//! Core does not forward commands during a move, as riak_core allows, because that can lose or double them. Replaying a
//! log would need deterministic commands, and sealing a slot for the whole copy would stop a large one for minutes.

mod audit;
mod commands;
mod copy;
mod directory;
mod files;
mod hash_tree;
mod hints;
mod lane;
pub mod message;
mod moves;
mod role;
mod slots;
mod state;
mod sync;
mod vnode;
mod witness;

pub use audit::check_callbacks;
pub(crate) use commands::SlotRequest;
pub use directory::VnodeDirectory;
pub(crate) use hints::{HintCounts, decode_hint};
pub(crate) use lane::{LaneJob, LaneOp};
pub(crate) use role::{SlotId, holder};
pub use state::StateKind;
pub use state::{DurableState, ExportPage, Handoff};

use super::{lane::context::LaneContext, lifecycle::StateOrigin};
use crate::{
    env::TaskHandle,
    reply::{FailureCode, Outcome, ReplyTo},
    ring::Partition,
};
use lane::StateLane;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};
use tokio::sync::{Notify, OnceCell, mpsc};

/// The capacity of a lane's mailbox. Further requests are refused as `Overloaded`.
const JOBS_MAX: usize = 8_192;

/// The lanes of one service, and what they publish.
pub struct StatefulService {
    pub index: usize,
    pub kind: Arc<StateKind>,
    pub board: Arc<LaneStatus>,
    context: Arc<LaneContext>,
    lanes: Vec<mpsc::Sender<LaneJob>>,
}

/// What a service's lanes tell the node's other tasks.
#[derive(Default)]
pub struct LaneStatus {
    conditions: Mutex<BTreeMap<SlotId, SlotCondition>>,
    pub(crate) hints: HintCounts,
    /// Notified when a slot has begun to wait for a refill.
    pub(crate) refill_due: Notify,
    /// Notified at each round of anti-entropy.
    pub(crate) comparison_due: Notify,
    pub(crate) has_warned_of_options: AtomicBool,
    /// How often the node has found that its disk may lack acknowledged writes.
    doubts: AtomicU64,
    /// Whether the service has markers, and the data directory is an older copy.
    pub(crate) is_stale: AtomicBool,
    /// The replicas that have come from that copy, and are not refilled yet.
    stale_slots: Mutex<BTreeSet<SlotId>>,
    /// Whether an earlier run has written the service's files.
    had_files: OnceCell<bool>,
}

/// The condition of a slot on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotCondition {
    /// The slot serves, since a start with this origin.
    Serving(StateOrigin),
    Arriving,
    /// The slot waits for its move to end, which should be aborted at this time.
    Sealed(Instant),
    Refilling,
    Splitting,
    Failed(String),
}

impl StatefulService {
    /// Starts the lanes of a service, and adds their threads to `threads`.
    pub(crate) fn start(
        context: &Arc<LaneContext>,
        (index, kind): (usize, Arc<StateKind>),
        data_dir: &Path,
        threads: &mut Vec<TaskHandle>,
    ) -> Self {
        let env = &context.env;
        let board = Arc::<LaneStatus>::default();
        let files = Arc::new(files::ServiceFiles::new(env, data_dir, context.services[index].name));

        let start_lane = |number| {
            let (sender, jobs) = mpsc::channel(JOBS_MAX);
            let host = Arc::new(vnode::Host::new(context, index, &kind, &files));
            let lane = StateLane::new(host, number, board.clone(), jobs);
            let lane = env.worker("lane").run_essential(lane.run());
            threads.push(env.spawn_thread(format!("rondel-vnodes-{number}"), async move { _ = lane.await }));
            sender
        };
        let lanes = (0..context.state_lanes()).map(start_lane).collect();
        Self { index, kind, board, context: context.clone(), lanes }
    }

    /// Queues a request for the lane of `partition`, or refuses it at once.
    pub(crate) fn post(&self, partition: Partition, job: LaneJob) {
        match self.lane(partition).try_send(job) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(job)) => {
                self.context.metrics.refused_jobs.increment(1);
                job.reply.fail(FailureCode::Overloaded);
            }
            Err(mpsc::error::TrySendError::Closed(job)) => job.reply.fail(FailureCode::NotServing),
        }
    }

    /// Runs one of this node's own operations on the lane of `partition`.
    pub(crate) async fn run(&self, partition: Partition, op: LaneOp) -> Outcome {
        let (reply, answer) = ReplyTo::channel();
        // A lane that has stopped drops the job, which answers it.
        _ = self.lane(partition).send(LaneJob { op, reply }).await;
        answer.await
    }

    /// Makes every lane follow the topology. A lane with a full mailbox does so anyway.
    pub(crate) fn wake(&self) {
        for lane in &self.lanes {
            _ = lane.try_send(LaneJob { op: LaneOp::Wake, reply: ReplyTo::new(drop) });
        }
    }

    /// Tells the vnodes that the data directory is an older copy, or that its disk has failed.
    pub fn doubt(&self) {
        self.board.doubts.fetch_add(1, Ordering::AcqRel);
        self.wake();
    }

    /// Waits until the lanes have saved their vnodes and stopped.
    pub(crate) async fn closed(&self) {
        for lane in &self.lanes {
            lane.closed().await;
        }
    }

    fn lane(&self, partition: Partition) -> &mpsc::Sender<LaneJob> {
        &self.lanes[self.context.state_lane_of(partition)]
    }
}

impl LaneStatus {
    pub fn conditions(&self) -> MutexGuard<'_, BTreeMap<SlotId, SlotCondition>> {
        self.conditions.lock()
    }

    /// Whether a slot has come from an older copy. The children of a split inherit that.
    pub(crate) fn is_stale_slot(&self, id: SlotId) -> bool {
        let bits = id.partition.bits();
        let mut stale = self.stale_slots.lock();
        for parent in Vec::from_iter(stale.extract_if(.., |other| other.partition.bits() < bits)) {
            stale.extend(parent.partition.overlapping(bits).map(|partition| SlotId { partition, ..parent }));
        }
        stale.contains(&id)
    }
}
