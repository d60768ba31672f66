//! A lane of a service that owns its state: a thread that runs the slots of some partitions.
//!
//! Each round follows the cluster state ([`slots`](super::slots)), runs a batch of [commands](super::commands) and steps of
//! [moves](super::moves), flushes the vnodes that have changed, and then replies.

use super::{
    LaneStatus,
    commands::{Answer, SlotRequest},
    message::CopyPage,
    role::{SlotId, SlotRecord},
    slots::Slot,
    vnode::Host,
};
use crate::{
    reply::{Failure, FailureCode, ReplyTo},
    store::RowKey,
    topology::Topology,
    vnode::{lane::context::NodePhase, lifecycle::StateOrigin, time::timers::Timers},
};
use bytes::Bytes;
use rondel_proto::id::Ver;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The maximum number of jobs that share a flush.
const BATCH_JOBS_MAX: usize = 256;
/// How soon a lane repeats what has failed, and looks at the requests that it holds.
pub(super) const REVIEW_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct LaneJob {
    pub(crate) op: LaneOp,
    pub(crate) reply: ReplyTo,
}

pub(crate) enum LaneOp {
    /// A command, or a [`StateRequest`](super::message::StateRequest).
    Request(SlotRequest),
    /// Follow the cluster state, and reply once the slots are recorded.
    Wake,
    /// Prepare a slot for its move at this version. Reply with the `Option<CopyCursor>` of the page that it needs.
    Arrive(SlotId, Ver),
    /// Import the next page of a move. `None` says that the source has no state.
    Import(SlotId, Ver, Option<CopyPage>),
    /// Discard a copy that the source does not know.
    DiscardCopy(SlotId),
    /// Discard the state of a replica before its refill.
    Empty(SlotId),
    /// Let a replica serve after its refill.
    Refilled(SlotId, StateOrigin),
    /// Remove the hints that still have these values.
    ForgetHints(Vec<(RowKey, Bytes)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    Review,
    Tick(SlotId),
}

pub(super) struct StateLane {
    pub(super) host: Arc<Host>,
    pub(super) number: usize,
    pub(super) board: Arc<LaneStatus>,
    /// The topology that the slots have followed. `None` until their records have been read.
    pub(super) topology: Option<Arc<Topology>>,
    pub(super) slots: BTreeMap<SlotId, Slot>,
    /// The slots whose files are still to be removed.
    pub(super) retired: BTreeSet<SlotId>,
    /// The changes of records that are not durable yet. The lane serves nothing while there are any.
    pub(super) unrecorded: BTreeMap<SlotId, Option<SlotRecord>>,
    pub(super) needs_review: bool,
    /// The slots whose vnodes have reported a loss since the last review. They serve nothing, and the others go on.
    pub(super) reported_losses: BTreeSet<SlotId>,
    /// The [doubts](super::StatefulService::doubt) that the slots have heard of.
    pub(super) doubts: u64,
    /// The slot whose state is being divided among its children.
    pub(super) splitting: Option<SlotId>,
    /// The requests that wait for a seal to end, or for a copy to catch up.
    pub(super) held: Vec<(SlotRequest, ReplyTo)>,
    pub(super) is_release_due: bool,
    /// The replies that wait for a flush.
    pub(super) answers: Vec<Answer>,
    pub(super) timers: Timers<Timer>,
    /// When the lane has last written the [witness](super::witness).
    pub(super) witnessed_at: Option<Instant>,
    /// Dropped last, because a stop waits for that.
    jobs: mpsc::Receiver<LaneJob>,
}

impl StateLane {
    pub(super) fn new(
        host: Arc<Host>,
        number: usize,
        board: Arc<LaneStatus>,
        jobs: mpsc::Receiver<LaneJob>,
    ) -> Self {
        Self {
            host,
            number,
            board,
            topology: None,
            slots: BTreeMap::new(),
            retired: BTreeSet::new(),
            unrecorded: BTreeMap::new(),
            needs_review: true,
            reported_losses: BTreeSet::new(),
            doubts: 0,
            splitting: None,
            held: Vec::new(),
            is_release_due: false,
            answers: Vec::new(),
            timers: Timers::default(),
            witnessed_at: None,
            jobs,
        }
    }

    /// Runs until the node stops.
    pub(super) async fn run(mut self) {
        let mut batch = Vec::new();
        while self.receive(&mut batch).await {
            if self.host.context.phase() == NodePhase::Stopping {
                batch.drain(..).for_each(|job| job.reply.fail(FailureCode::NotServing));
                return self.stop().await;
            }
            self.host.env().stand_still().await;
            let ticks = self.take_ticks();

            if let Err(failure) = self.follow().await {
                batch.drain(..).for_each(|job| job.reply.send(Err(failure.clone())));
                self.held.drain(..).for_each(|(_, reply)| reply.send(Err(failure.clone())));
                ticks.into_iter().for_each(|id| self.postpone_tick(id));
                continue;
            }

            self.release_held().await;
            for job in batch.drain(..) {
                self.take(job).await;
            }
            self.release_held().await;
            ticks.into_iter().for_each(|id| self.tick(id));
            self.answer();
            self.continue_split().await;
        }
    }

    /// Waits for jobs or a timer, unless a split needs the lane. Returns false if the mailbox is closed.
    async fn receive(&mut self, batch: &mut Vec<LaneJob>) -> bool {
        if self.splitting.is_some() || self.needs_review && self.topology.is_some() {
            tokio::task::yield_now().await;
            batch.extend(std::iter::from_fn(|| self.jobs.try_recv().ok()).take(BATCH_JOBS_MAX));
            return true;
        }
        tokio::select! { biased;
            count = self.jobs.recv_many(batch, BATCH_JOBS_MAX) => count > 0,
            () = self.timers.wait(self.host.env()) => true,
        }
    }

    fn take_ticks(&mut self) -> Vec<SlotId> {
        if self.timers.is_empty() {
            return Vec::new();
        }
        let mut ticks = Vec::new();
        for timer in self.timers.take_due(self.host.env().now()) {
            match timer {
                Timer::Review => self.needs_review = true,
                Timer::Tick(id) => ticks.push(id),
            }
        }
        ticks
    }

    async fn take(&mut self, LaneJob { op, reply }: LaneJob) {
        // An earlier job of the batch may have failed to record a role.
        if !self.unrecorded.is_empty() {
            return reply.send(Err(self.host.failure("cannot record the roles of its slots")));
        }

        let outcome = match op {
            LaneOp::Request(request) => return self.request(request, reply).await,
            LaneOp::Wake => Ok(Bytes::new()),
            LaneOp::Arrive(id, ver) => self.arrive(id, ver).await,
            LaneOp::Import(id, ver, page) => self.import(id, ver, page).await,
            LaneOp::DiscardCopy(id) => Ok(self.discard_copy(id)),
            LaneOp::Empty(id) => self.empty(id).await,
            LaneOp::Refilled(id, origin) => self.refilled(id, origin).await,
            LaneOp::ForgetHints(hints) => self.forget_hints(hints).await,
        };
        reply.send(outcome);
    }

    /// Makes the changed records durable.
    pub(super) async fn record(&mut self) -> Result<(), Failure> {
        if self.unrecorded.is_empty() {
            return Ok(());
        }

        let changes = self.unrecorded.clone();
        let recorded = self.host.with_files(move |files| files.record(&changes)).await;
        match recorded {
            Ok(()) => {
                self.unrecorded.clear();
                self.renew_witness();
            }
            Err(_) => self.review_soon(),
        }
        recorded
    }

    pub(super) fn review_soon(&mut self) {
        if !self.timers.is_set(Timer::Review) {
            self.timers.set(Timer::Review, self.host.env().now() + REVIEW_AFTER);
        }
    }
}
