//! Jobs: the operations that the vnode master queues in a lane's mailbox.

use crate::{
    arrival::Arrival,
    origin::Sender,
    reply::{Failure, ReplyTo},
    ring::Partition,
    store::RowKey,
    vnode::marks::MarkDeferral,
    vnode::{
        RegisterOp, delta::interval::Interval, fence::Fence, fetch::FetchOptions, row_memory::JobMemory,
        service::ErasedService, state::Digest,
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg,
    id::{Dot, Hlc, Position, RequestId},
};
use rondel_spool::RowCharge;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// One operation on one row.
pub struct Job {
    /// Index of the service on this node.
    pub service: usize,
    pub partition: Partition,
    pub at: RowKey,
    pub op: Op,
    /// The slots and partition version that the request addresses.
    pub fence: Fence,
    pub request_id: RequestId,
    /// The key's replication factor.
    pub n: u8,
    /// The job fails instead of running after this time.
    pub deadline: Instant,
    /// Receives the reply once the job's writes are durable.
    pub reply: ReplyTo,
    pub memory: JobMemory,
}

/// The result of a coordinated message, before it is durable.
#[derive(Debug, Clone)]
pub struct Executed {
    /// The encoded reply.
    pub(crate) reply: Bytes,
    /// The item that the other replicas must get; `None` if nothing was put.
    pub(crate) item: Option<Bytes>,
    /// The encoded [`Interval`] that a replica may take instead of the item.
    pub(crate) deltas: Option<Bytes>,
    /// The row's timestamp, if the message has not run because that is later than its [`Arrival`].
    pub(crate) later_write: Option<Hlc>,
    /// The memory for a large item.
    pub(crate) charge: Option<RowCharge>,
}

/// A message to be coordinated.
pub struct Run {
    pub(crate) message: u16,
    pub(crate) body: Bytes,
    /// Bit mask of the slots for which this node is a fallback.
    pub(crate) stand_in: u16,
    /// Run nothing, and only resume a request that is known to have run.
    pub(crate) retry: bool,
    pub(crate) sender: Sender,
    pub(crate) arrival: Option<Arrival>,
}

pub(crate) type ExecutionResult = Result<Executed, Failure>;

/// The recipient of a coordinated message's result, before it is durable.
pub enum Early {
    Channel(oneshot::Sender<ExecutionResult>),
    /// Runs on the lane, and so wakes no task.
    Callback(Box<dyn FnOnce(ExecutionResult) + Send>),
}

impl Early {
    pub(crate) fn send(self, result: ExecutionResult) {
        match self {
            // The coordinator may have stopped waiting.
            Self::Channel(channel) => drop(channel.send(result)),
            Self::Callback(callback) => callback(result),
        }
    }
}

pub enum Op {
    /// Run a handler.
    Message { message: u16, body: Bytes },
    /// Run a handler as the coordinator, and pass the item to `early` at once. `lazy` requests no immediate sync.
    Coordinate { run: Run, early: Early, lazy: bool },
    /// Merge an item, write hints for the `stand_in` slots, and reply with the row's digest. `lazy` requests no
    /// immediate sync. A repair does not lower the row's N.
    Absorb { item: Bytes, stand_in: u16, lazy: bool, is_repair: bool },
    /// As `Absorb`, given the deltas that lead to the item. Refuse if the row lacks their starting point.
    Deltas { interval: Msg<Interval>, stand_in: u16, lazy: bool },
    /// Act on a register as its acceptor. A collection lists the feed `marks` that would prevent it.
    Register { op: Box<RegisterOp>, marks: Vec<RowKey> },
    /// Return the item or its digest.
    Fetch(FetchOptions),
    /// Rewrite a row from memory because it is corrupt on disk, and reply whether it was written. A partial row is
    /// skipped unless all other owners have been asked, which completes it.
    Rewrite { asked_all: bool },
    /// Rewrite a row with its digest and other metadata, and at least the job's N. Reply once that is durable.
    Sum,
    /// Lower the item's N if it has this digest, and reply whether the digest matched.
    Lower { digest: Digest },
    /// Garbage-collect the item if the row has had this digest for `age` and none of these hints and feed marks
    /// exists. Reply whether it changed.
    Settle { digest: Digest, age: Duration, blockers: Vec<RowKey> },
    /// Prune the item's version vector up to these dots, and reply whether it changed.
    Forget { history: Vec<Dot> },
    /// Remove an item, and quarantine it if `keep` is set.
    SetAside { keep: bool },
    /// Rewrite a row's index entries, and remove the entry `stray` unless the item has it. Reply once that is durable.
    Index { stray: Option<Bytes> },
    /// Remove a hint row if it still has this value, and reply whether it was removed.
    RemoveHint { expected: Bytes },
    /// Reply at once. The lane has then followed the topology and the node's phase.
    Wake,
    /// A barrier: reply once all earlier jobs in the mailbox are durable or refused.
    Pass,
    /// Remove a stray replica if it still has this digest and the key has no hint. Reply whether it was removed.
    RemoveStray { digest: Digest, hints: Vec<RowKey> },
    /// Write this feed mark if the row exists, and reply once that is durable.
    Mark { mark: RowKey, deferral: Option<MarkDeferral> },
    /// Report the row and whether it has this feed mark, once both are durable.
    ReportMark { mark: RowKey, with_item: bool },
    /// Remove a feed mark if it has this version. The job's row is the mark, and runs on the lane of the `item`.
    ClearMark { item: Position, version: u64 },
    /// As `ClearMark`, but the mark stays, and is due later.
    DeferMark { item: Position, version: u64, deferral: MarkDeferral, error: String },
}

impl Op {
    /// Whether the operation may create a row or a hint, given whether the key has a row.
    pub(crate) fn may_add_rows(&self, has_row: bool) -> bool {
        match self {
            Self::Coordinate { .. } | Self::Message { .. } => true,
            // A node repairs a corrupt stray replica before it hands it off.
            Self::Absorb { stand_in, .. } | Self::Deltas { stand_in, .. } => *stand_in != 0 || !has_row,
            _ => false,
        }
    }

    /// Whether the operation garbage-collects a row that a feed may cover.
    pub(crate) fn collects(&self) -> bool {
        match self {
            Self::Settle { .. } => true,
            Self::Register { marks, .. } => !marks.is_empty(),
            _ => false,
        }
    }

    /// Returns the size of the message or item that the operation carries.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Message { body, .. } | Self::Coordinate { run: Run { body, .. }, .. } => body.len(),
            Self::Absorb { item, .. } => item.len(),
            Self::Deltas { interval, .. } => interval.bytes().len(),
            _ => 0,
        }
    }

    /// Whether the operation may run on a register's row. Those that merge or replace items may not.
    pub(crate) fn suits_registers(&self) -> bool {
        matches!(
            self,
            Self::Register { .. }
                | Self::Mark { .. }
                | Self::ReportMark { .. }
                | Self::ClearMark { .. }
                | Self::DeferMark { .. }
                | Self::Rewrite { .. }
                | Self::Sum
                | Self::Index { .. }
                | Self::RemoveStray { .. }
        )
    }
}

impl Job {
    /// Creates a job that belongs to no request, and addresses no slot.
    pub(crate) fn local(
        (service, partition, at): (usize, Partition, RowKey),
        op: Op,
        deadline: Instant,
        reply: ReplyTo,
    ) -> Self {
        let request_id = RequestId::default();
        let memory = JobMemory::default();
        Self {
            service,
            partition,
            at,
            op,
            fence: Fence::default(),
            request_id,
            n: 0,
            deadline,
            reply,
            memory,
        }
    }

    /// Returns the size of the largest row that the job may load. A charge is for at least two copies, so a large write can
    /// load the row that it replaces without first asking for its size.
    pub(crate) fn row_bytes_max(&self) -> usize {
        self.memory.bytes_max()
    }

    /// Returns the position that selects the job's lane.
    pub(crate) fn position(&self) -> Position {
        match self.op {
            Op::ClearMark { item, .. } | Op::DeferMark { item, .. } => item,
            _ => self.at.position,
        }
    }

    /// Returns the rows that must be loaded before the job can run, its own first.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &RowKey> {
        let more: &[RowKey] = match &self.op {
            Op::RemoveStray { hints, .. } => hints,
            Op::Settle { blockers, .. } => blockers,
            Op::Register { marks, .. } => marks,
            Op::ReportMark { mark, .. } => std::slice::from_ref(mark),
            _ => &[],
        };
        std::iter::once(&self.at).chain(more)
    }

    /// Answers with a failure; nothing was done.
    pub(crate) fn fail(self, failure: Failure) {
        if let Op::Coordinate { early, .. } = self.op {
            early.send(Err(failure.clone()));
        }
        self.reply.send(Err(failure));
    }
}

/// Returns the keys of all possible hint rows for an item.
pub fn hint_rows(service: &ErasedService, at: &RowKey, replicas: u8) -> Vec<RowKey> {
    (0..replicas).map(|slot| super::batch::hint_key(service.code, at, slot)).collect()
}
