//! The mailbox of an instance: the requests that wait for it, and the outcomes of its deliveries.

use super::{
    backlog::RecordSizes,
    definition::EntityKind,
    message::{ActionDetail, AwaitedCall, EntityAction, HostOutcome, HostReply},
    record::Address,
};
use crate::request::RequestError;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

/// One entity's share of the node's waiting requests, which is 1,024 small ones.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The most requests that share a write.
pub(super) const BATCH_MAX: usize = 64;
/// How long notices are refused after a send has found no room in the outbox.
const REFUSAL_TIME: Duration = Duration::from_millis(200);

pub(super) struct EntityMailbox {
    pub(super) address: Address,
    pub(super) kind: Arc<EntityKind>,
    /// The calls that the running turn waits for.
    pub(super) awaited: Mutex<Vec<AwaitedCall>>,
    pub(super) sizes: Mutex<RecordSizes>,
    pub(super) changed: Notify,
    state: Mutex<MailboxState>,
}

#[derive(Default)]
struct MailboxState {
    waiting: MailBatch,
    /// Set while the instance has no work and no delivery in flight.
    idle_since: Option<Instant>,
    is_closed: bool,
    refusal: Option<NoticeRefusal>,
}

#[derive(Clone, Copy)]
struct NoticeRefusal {
    /// A sender with a longer outbox may still find room, and a cycle relies on that.
    sender_load_max: u64,
    until: Instant,
}

impl NoticeRefusal {
    fn covers(self, request: &QueuedRequest) -> bool {
        matches!(request.action, EntityAction::Receive(_)) && request.detail <= self.sender_load_max.into()
    }
}

#[derive(Default)]
pub(super) struct MailBatch {
    pub(super) requests: VecDeque<QueuedRequest>,
    /// The answers of the receivers that the instance has notified.
    pub(super) deliveries: Vec<(Address, HostOutcome)>,
}

pub(super) struct QueuedRequest {
    pub(super) action: EntityAction,
    pub(super) detail: ActionDetail,
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<HostOutcome>,
    pub(super) permit: OwnedSemaphorePermit,
}

impl EntityMailbox {
    pub(super) fn new(address: Address, kind: Arc<EntityKind>) -> Self {
        Self {
            address,
            kind,
            awaited: Mutex::default(),
            sizes: Mutex::default(),
            changed: Notify::new(),
            state: Mutex::default(),
        }
    }

    /// Queues a request, or answers it if the mailbox is closed or full.
    pub(super) fn post(&self, request: QueuedRequest, now: Instant) {
        let mut state = self.state.lock();
        if state.is_closed {
            return request.redirect();
        }

        if state.refusal.is_some_and(|refusal| now < refusal.until && refusal.covers(&request)) {
            return request.answer(Err(RequestError::Overloaded.into()));
        }

        // Senders retry by themselves, so they leave room for callers.
        let limit = if matches!(request.action, EntityAction::Receive(_)) {
            WAITING_BYTES_MAX / 2
        } else {
            WAITING_BYTES_MAX
        };
        state.waiting.requests.retain(|waiting| !waiting.reply.is_closed());
        let waiting: usize = state.waiting.requests.iter().map(|waiting| waiting.permit.num_permits()).sum();
        if waiting + request.permit.num_permits() > limit {
            return request.answer(Err(RequestError::Overloaded.into()));
        }

        state.waiting.requests.push_back(request);
        state.idle_since = None;
        self.changed.notify_one();
    }

    /// Refuses the waiting notices, and for a moment the new ones, unless their senders have a higher load.
    ///
    /// To learn that a send finds no room costs a read and a turn. Thousands of senders would leave no time for anything else.
    pub(super) fn refuse_notices(&self, sender_load_max: u64, now: Instant) {
        let refusal = NoticeRefusal { sender_load_max, until: now + REFUSAL_TIME };
        let mut state = self.state.lock();
        state.refusal = Some(refusal);

        for request in std::mem::take(&mut state.waiting.requests) {
            match refusal.covers(&request) {
                true => request.answer(Err(RequestError::Overloaded.into())),
                false => state.waiting.requests.push_back(request),
            }
        }
    }

    pub(super) fn post_delivery(&self, receiver: Address, outcome: HostOutcome) {
        self.state.lock().waiting.deliveries.push((receiver, outcome));
        self.changed.notify_one();
    }

    /// Takes the work that may share a write. If there is none, the instance counts as idle from `idle_since`.
    /// A timer that is due is work too.
    pub(super) fn take_batch(&self, idle_since: Option<Instant>, has_due_timer: bool) -> Option<MailBatch> {
        let mut state = self.state.lock();
        let mut batch = std::mem::take(&mut state.waiting);
        if batch.requests.is_empty() && batch.deliveries.is_empty() {
            state.idle_since = idle_since.filter(|_| !has_due_timer);
            return has_due_timer.then_some(batch);
        }

        // A call that needs a write of its own stays here, where a move can still redirect it.
        let sharing = batch.requests.iter().skip(1).take_while(|request| !self.is_async(&request.action));
        let count = 1 + sharing.take(BATCH_MAX - 1).count();
        if count < batch.requests.len() {
            state.waiting.requests = batch.requests;
            batch.requests = state.waiting.requests.drain(..count).collect();
        }
        Some(batch)
    }

    pub(super) fn idle_since(&self) -> Option<Instant> {
        self.state.lock().idle_since
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Ends the instance after its current batch, and sends the waiting requests to its successor.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.waiting.requests.drain(..).for_each(QueuedRequest::redirect);
        self.changed.notify_one();
    }

    /// Ends the instance unless it has had a request meanwhile, and returns whether it did.
    pub(super) fn close_if_idle_since(&self, since: Instant) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.idle_since == Some(since);
        if is_idle {
            state.is_closed = true;
            self.changed.notify_one();
        }
        is_idle
    }

    fn is_async(&self, action: &EntityAction) -> bool {
        let EntityAction::Call(call) = action else { return false };
        self.kind.method(&call.invocation, None).is_ok_and(|method| method.is_async)
    }
}

impl QueuedRequest {
    pub(super) fn answer(self, outcome: HostOutcome) {
        // The send fails if the requester has stopped waiting.
        _ = self.reply.send(outcome);
    }

    pub(super) fn redirect(self) {
        self.answer(Ok(HostReply::Elsewhere(None)));
    }
}
