//! The origin of a client's request: its connection, its time of arrival, and which attempt of a call it is.
//!
//! A client repeats a request that gets no answer, and then goes on. If the first attempt ran later, it would undo the
//! client's later writes. So a listener runs each request in the [scope](RequestOrigin::scope) of its origin, and core starts
//! no write for a request that may have been abandoned. The origin is task-local, so the layers in between need not pass it on.
//!
//! A request counts as abandoned if it may have waited across a stall of this node, or if its client has gone. Core checks
//! that before it forwards the write, in the lane, in every Paxos round, and before a transaction commits. Replication is
//! never refused.
//!
//! A request that a proxy holds back arrives as a new one, and only the fence of a later attempt stops it. So it can still
//! undo a later write if its client does not number its attempts, or if the key has no room for the fence. And after a lost
//! reply, a put or a delete can take effect twice within its call. Only a record of every first attempt could prevent that. A
//! transaction leaves no fence, and relies on its idempotency key.

use crate::env::{Env, STALL_MIN, StallDetector, StallPeriod};
use rondel_proto::id::{Hlc, RequestId};
use std::{
    io,
    num::NonZeroU16,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    task::Poll,
    time::Instant,
};

tokio::task_local! {
    static CURRENT: RequestOrigin;
}

/// Where a request comes from. The default stands for a caller in this process, which abandons nothing.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct RequestOrigin {
    connection: Option<ClientConnection>,
    received: Option<Instant>,
    id: Option<RequestId>,
    attempt: Option<NonZeroU16>,
}

impl RequestOrigin {
    /// Returns the origin of a request that a listener has read from `connection` at the time `received`.
    pub fn new(connection: &ClientConnection, received: Instant) -> Self {
        Self { connection: Some(connection.clone()), received: Some(received), id: None, attempt: None }
    }

    /// Returns the origin in whose scope the calling task runs.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Sets the id that all attempts of the client's call share. `None` keeps the present one.
    pub fn with_id(self, id: Option<RequestId>) -> Self {
        Self { id: id.or(self.id), ..self }
    }

    /// Sets the number of the attempt, from 1. With 0, the client does not number its attempts.
    ///
    /// A numbered retry with an id leaves a fence on each register that it writes, which then refuses earlier attempts.
    /// Other services must keep fences themselves.
    pub fn with_attempt(self, number: u32) -> Self {
        Self { attempt: NonZeroU16::new(u16::try_from(number).unwrap_or(u16::MAX)), ..self }
    }

    /// Runs `work` as part of this request. Tasks that it spawns have no origin.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self, work)
    }

    /// Whether a write with this timestamp may belong to a call that began after the client had given up on this request.
    /// The request must then leave that write in place.
    #[must_use]
    pub fn precedes(&self, env: &Env, written: Hlc) -> bool {
        self.received.is_some_and(|received| crate::arrival::is_overtaken(env, received, written))
    }

    pub(crate) fn received(&self) -> Option<Instant> {
        self.received
    }

    /// Returns the call's id and the attempt's number, if the client has sent both.
    #[must_use]
    pub fn attempt(&self) -> Option<(RequestId, NonZeroU16)> {
        self.id.zip(self.attempt)
    }

    #[doc(hidden)]
    pub fn sender(&self) -> Sender {
        let is_identified = self.id.is_some() || self.attempt.is_some();
        self.connection
            .clone()
            .map_or(Sender::Local, |connection| Sender::Client { connection, is_identified })
    }
}

/// What a listener has seen of a client's connection. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClientConnection(Arc<ConnectionState>);

#[derive(Debug)]
struct ConnectionState {
    stalls: Arc<StallDetector>,
    /// The period in which the input that was read last may have arrived.
    period: AtomicU64,
    /// The last read has found no input, so further input is new.
    is_drained: AtomicBool,
    has_ended: AtomicBool,
    is_reset: AtomicBool,
}

impl ClientConnection {
    /// Returns the state of a socket that has no input yet.
    #[must_use]
    pub fn new(env: &Env) -> Self {
        Self::since(env.stalls(), env.stalls().last_period().0)
    }

    /// Returns the state of a connection that this listening socket has just accepted. Its input may be as old as the socket's
    /// backlog.
    #[must_use]
    pub fn accepted(&self) -> Self {
        Self::since(&self.0.stalls, self.0.period.load(SeqCst))
    }

    /// Records the outcome of a poll for input: the number of bytes, or of accepted connections.
    ///
    /// A listener **must** report every poll, and keep polling while a write runs.
    pub fn observe(&self, polled: Poll<Result<usize, &io::Error>>) {
        let state = &self.0;
        match polled {
            // A task that has used up its budget is not told whether there is input.
            Poll::Pending if !tokio::task::coop::has_budget_remaining() => {}
            Poll::Pending => state.is_drained.store(true, SeqCst),
            Poll::Ready(Ok(0)) => state.has_ended.store(true, SeqCst),
            Poll::Ready(Ok(_)) => {
                if state.is_drained.swap(false, SeqCst) {
                    state.period.store(state.stalls.last_period().0, SeqCst);
                }
            }
            // TLS reports this for a half close without an alert.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                state.has_ended.store(true, SeqCst);
            }
            Poll::Ready(Err(_)) => state.is_reset.store(true, SeqCst),
        }
    }

    /// Whether the client has neither closed nor reset the connection.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.0.has_ended.load(SeqCst) && !self.0.is_reset.load(SeqCst)
    }

    fn since(stalls: &Arc<StallDetector>, period: u64) -> Self {
        Self(Arc::new(ConnectionState {
            stalls: stalls.clone(),
            period: AtomicU64::new(period),
            is_drained: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            is_reset: AtomicBool::new(false),
        }))
    }
}

/// Who waits for a write.
#[derive(Debug, Clone, Default)]
pub enum Sender {
    /// A caller in this process.
    #[default]
    Local,
    /// A client. Only one that identifies its calls is known not to half-close its connection.
    Client { connection: ClientConnection, is_identified: bool },
    /// A node that has forwarded the write when it knew of these stalls of this node.
    Peer(StallCount),
}

impl Sender {
    /// Checks that the sender still waits, as far as this node can know. `now` must be a fresh reading of the clock.
    pub fn check(&self, env: &Env, now: Instant) -> Result<(), AbandonedError> {
        match self {
            Self::Local => Ok(()),
            Self::Peer(known) => {
                let current = StallCount::of(env.stalls().period_at(now));
                if *known == current { Ok(()) } else { Err(AbandonedError::PeerUnaware(current)) }
            }
            Self::Client { connection: ClientConnection(state), is_identified } => {
                let period = env.stalls().period_at(now);
                if period.is_draining() || period.0 != state.period.load(SeqCst) {
                    return Err(AbandonedError::Stalled);
                }

                let has_gone = state.is_reset.load(SeqCst) || *is_identified && state.has_ended.load(SeqCst);
                if has_gone { Err(AbandonedError::Disconnected) } else { Ok(()) }
            }
        }
    }
}

/// The number of a node's stalls, reduced to the bits that a forwarded write has room for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StallCount(u16);

impl StallCount {
    pub(crate) const MASK: u16 = 0x3FFF;

    pub(crate) fn of(period: StallPeriod) -> Self {
        Self(u16::try_from(period.stalls() & u64::from(Self::MASK)).unwrap_or_default())
    }

    pub(crate) fn from_bits(bits: u16) -> Self {
        Self(bits & Self::MASK)
    }

    pub(crate) fn bits(self) -> u16 {
        self.0
    }
}

/// Why a node has not started a write. Nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AbandonedError {
    /// The Rust client recognizes the start of this text.
    #[error("it was paused for over {} ms, and the write may be outdated: send it again", STALL_MIN.as_millis())]
    Stalled,
    #[error("the client has closed its connection before the write began")]
    Disconnected,
    /// The server's metrics recognize the start of this text.
    #[error("a later attempt of the same call has arrived first")]
    Fenced,
    /// The sender may repeat the write with this count, which proves that it still waits.
    #[error("it was paused, and the forwarded write may be outdated")]
    PeerUnaware(StallCount),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sim;
    use std::time::Duration;

    const INPUT: Poll<Result<usize, &io::Error>> = Poll::Ready(Ok(1));

    /// A node whose clock the test advances, and one client.
    struct Listener {
        env: Env,
        now: Instant,
        connection: ClientConnection,
    }

    impl Listener {
        fn new() -> Self {
            let env = Sim::new(1).node_env(0);
            let now = env.now();
            env.stalls().tick(now);
            Self { connection: ClientConnection::new(&env), env, now }
        }

        fn stall(&mut self) {
            self.now += STALL_MIN;
        }

        fn drain(&mut self) {
            while self.env.stalls().tick(self.now).is_draining() {
                self.now += Duration::from_millis(50);
            }
        }

        fn check(&self, id: Option<RequestId>) -> Result<(), AbandonedError> {
            RequestOrigin::new(&self.connection, self.now).with_id(id).sender().check(&self.env, self.now)
        }
    }

    #[test]
    fn input_is_refused_after_a_stall_until_the_socket_has_been_empty() {
        let mut listener = Listener::new();
        listener.connection.observe(Poll::Pending);
        listener.stall();

        listener.connection.observe(INPUT);
        assert_eq!(listener.check(None), Err(AbandonedError::Stalled));

        listener.drain();
        listener.connection.observe(INPUT);
        assert_eq!(listener.check(None), Err(AbandonedError::Stalled));

        listener.connection.observe(Poll::Pending);
        listener.connection.observe(INPUT);
        assert_eq!(listener.check(None), Ok(()));
    }

    #[test]
    fn a_connection_that_was_idle_across_a_stall_is_served() {
        let mut listener = Listener::new();
        listener.connection.observe(Poll::Pending);
        listener.stall();
        listener.drain();

        listener.connection.observe(INPUT);
        assert_eq!(listener.check(None), Ok(()));
    }

    #[test]
    fn a_connection_from_the_backlog_of_a_stall_is_refused_however_late_it_is_accepted() {
        let mut listener = Listener::new();
        let backlog = ClientConnection::new(&listener.env);
        backlog.observe(Poll::Pending);
        listener.stall();
        backlog.observe(INPUT);
        listener.drain();

        backlog.observe(INPUT);
        listener.connection = backlog.accepted();
        listener.connection.observe(INPUT);
        assert_eq!(listener.check(None), Err(AbandonedError::Stalled));
    }

    #[test]
    fn a_half_close_abandons_only_a_request_with_an_id_and_a_reset_abandons_any() {
        let listener = Listener::new();
        listener.connection.observe(Poll::Ready(Ok(0)));
        assert_eq!(listener.check(None), Ok(()));
        assert_eq!(listener.check(Some(RequestId(1))), Err(AbandonedError::Disconnected));

        listener.connection.observe(Poll::Ready(Err(&io::ErrorKind::ConnectionReset.into())));
        assert_eq!(listener.check(None), Err(AbandonedError::Disconnected));
    }
}
