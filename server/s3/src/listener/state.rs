//! The state of one request that the listener, admission and the bodies share.

use super::{body::TIMEOUT, routes::Route};
use crate::{error::revoked, gate::Caller};
use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_server::{
    Guard,
    admission::{AdmissionError, RequestContext, RequestMemory},
    gateway::Turn,
};
use rondel_spool::Budget;
use s3s::{S3Error, s3_error};
use std::{
    convert::Infallible,
    future::{pending, poll_fn},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
};

/// The state of a request. It lives until the response has been sent.
pub(super) struct RequestState {
    /// The identity of the connection.
    pub(super) guest: Principal,
    pub(super) route: OnceLock<&'static Route>,
    /// The unverified credential of a form, for the audit log.
    pub(super) form_credential: OnceLock<String>,
    /// Whether a rate limit has refused the request. S3 answers that with the same error as an overload.
    pub(super) is_rate_limited: AtomicBool,
    admitted: OnceLock<Admitted>,
    guard: Guard,
    budget: Arc<Budget>,
    memory: OnceLock<RequestMemory>,
    received: AtomicU64,
    has_unread_body: AtomicBool,
    held: Mutex<Held>,
}

/// What is known of a request after its signature and its user's rate limit have been checked.
pub(super) struct Admitted {
    /// The operation's index in the metrics.
    pub(super) operation: usize,
    /// Whether the body is object data, which is streamed. Other bodies are buffered.
    pub(super) is_upload: bool,
    pub(super) caller: Caller,
    pub(super) context: Arc<RequestContext>,
}

#[derive(Default)]
struct Held {
    turn: Option<Turn>,
    failure: Option<S3Error>,
}

impl RequestState {
    pub(super) fn new(guest: Principal, has_body: bool, guard: &Guard, budget: &Arc<Budget>) -> Self {
        Self {
            guest,
            route: OnceLock::new(),
            form_credential: OnceLock::new(),
            is_rate_limited: AtomicBool::new(false),
            guard: guard.clone(),
            budget: Arc::clone(budget),
            memory: OnceLock::new(),
            admitted: OnceLock::new(),
            received: AtomicU64::new(0),
            has_unread_body: has_body.into(),
            held: Mutex::default(),
        }
    }

    /// Admits the request, and bills the bytes that came before: the signature of a form is in its body.
    pub(super) fn admit(&self, admitted: Admitted, turn: Turn) -> &Admitted {
        admitted.context.count_received(self.received());
        self.held.lock().turn = Some(turn);
        self.admitted.get_or_init(|| admitted)
    }

    pub(super) fn admitted(&self) -> Option<&Admitted> {
        self.admitted.get()
    }

    /// Frees the request's place in the fair queue.
    pub(super) fn end_turn(&self) {
        self.held.lock().turn = None;
    }

    pub(super) fn count_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
        if let Some(admitted) = self.admitted() {
            admitted.context.count_received(bytes);
        }
    }

    pub(super) fn count_touched(&self, bytes: u64) {
        self.admitted().inspect(|admitted| admitted.context.count_touched(bytes));
    }

    pub(super) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub(super) fn finish_body(&self) {
        self.has_unread_body.store(false, Ordering::Relaxed);
    }

    pub(super) fn has_unread_body(&self) -> bool {
        self.has_unread_body.load(Ordering::Relaxed)
    }

    /// Returns the memory for buffered bodies. A form needs it before its admission, and so uses its address's share.
    pub(super) fn memory(&self) -> &RequestMemory {
        let who = self.admitted().map_or(&self.guest, |admitted| &admitted.caller.who);
        self.memory.get_or_init(|| RequestMemory::new(&self.guard, who, &self.budget, TIMEOUT))
    }

    pub(super) fn release_memory(&self) {
        self.memory.get().inspect(|memory| memory.release());
    }

    /// Waits until a revocation or the deadline ends a read. Poll it after the future that admits the request, which
    /// wakes the task.
    pub(super) async fn interruption(&self) -> S3Error {
        let admitted = poll_fn(|_| self.admitted().map_or(Poll::Pending, Poll::Ready)).await;
        match admitted.context.run(pending::<Infallible>()).await {
            Err(AdmissionError::Denied(denied)) => revoked(denied),
            Err(error) => s3_error!(ServiceUnavailable, "{error}"),
        }
    }

    /// Records why the body has failed. `s3s` would report an internal error.
    pub(super) fn fail(&self, error: S3Error) {
        self.held.lock().failure.get_or_insert(error);
    }

    pub(super) fn take_failure(&self) -> Option<S3Error> {
        self.held.lock().failure.take()
    }
}
