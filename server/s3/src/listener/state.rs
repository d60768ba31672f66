//! The state of one request that the listener, admission and the bodies share.

use rondel_access::Principal;
use rondel_server::gateway::{Traffic, Turn};
use s3s::S3Error;
use std::sync::{
    Mutex, MutexGuard, OnceLock, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};
use tokio::sync::OwnedSemaphorePermit;

/// The state of a request. It lives until the response has been sent.
pub(super) struct RequestState {
    /// The identity of the connection.
    pub(super) guest: Principal,
    admitted: OnceLock<Admitted>,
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
    pub(super) is_signed: bool,
    pub(super) traffic: Traffic,
}

#[derive(Default)]
struct Held {
    turn: Option<Turn>,
    memory: Option<OwnedSemaphorePermit>,
    failure: Option<S3Error>,
}

impl RequestState {
    pub(super) fn new(guest: Principal, has_body: bool) -> Self {
        Self {
            guest,
            admitted: OnceLock::new(),
            received: AtomicU64::new(0),
            has_unread_body: has_body.into(),
            held: Mutex::default(),
        }
    }

    /// Admits the request, and bills the bytes that came before: the signature of a form is in its body.
    pub(super) fn admit(&self, admitted: Admitted, turn: Turn) {
        self.admitted.get_or_init(|| admitted).traffic.count_received(self.received());
        self.held().turn = Some(turn);
    }

    pub(super) fn admitted(&self) -> Option<&Admitted> {
        self.admitted.get()
    }

    /// Frees the request's place in the fair queue.
    pub(super) fn end_turn(&self) {
        self.held().turn = None;
    }

    pub(super) fn count_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
        if let Some(admitted) = self.admitted() {
            admitted.traffic.count_received(bytes);
        }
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

    /// Replaces the reservation for the memory in which `s3s` buffers the body.
    pub(super) fn hold_memory(&self, memory: Option<OwnedSemaphorePermit>) {
        self.held().memory = memory;
    }

    /// Records why the body has failed. `s3s` would report an internal error.
    pub(super) fn fail(&self, error: S3Error) {
        self.held().failure.get_or_insert(error);
    }

    pub(super) fn take_failure(&self) -> Option<S3Error> {
        self.held().failure.take()
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
