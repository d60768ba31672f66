//! Connections to a member at the address that it advertises.
//!
//! That address may be unreachable from the client, or lead to another cluster, as a loopback address does from another
//! machine. So connections are opened in the background, and carry requests only once the server has named the ring's
//! lineage.

use super::invalid;
use crate::{
    Backoff,
    connection::Connection,
    error::ConnectionError,
    health::Rank,
    line::{Expected, Line},
    monitor::Monitor,
    runtime,
    socket::Login,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::riak::ring::RondelRingReq;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// The pause after a failure before a member is dialed again. It doubles while connecting fails.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));

/// How a client connects to any server.
#[derive(Debug)]
pub(crate) struct Dialer {
    pub(crate) login: Option<Login>,
    pub(crate) timeout: Duration,
    /// The most shared connections to one server.
    pub(crate) lines_max: usize,
    /// Whether any server has ever accepted a connection.
    pub(crate) has_connected: AtomicBool,
}

impl Dialer {
    pub(crate) async fn connect(&self, address: &str) -> Result<Connection, ConnectionError> {
        let connection = Connection::connect_as(address, self.timeout, self.login.as_ref()).await?;
        self.has_connected.store(true, Ordering::Relaxed);
        Ok(connection)
    }
}

/// The connections to one member.
#[derive(Debug)]
pub(super) struct Pool {
    address: String,
    lineage: Bytes,
    dialer: Arc<Dialer>,
    monitor: Arc<Monitor>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<Arc<Line>>,
    connecting: Option<JoinHandle<()>>,
    /// The end of the backoff.
    retry_at: Option<Instant>,
    failed_connects: u32,
}

/// An owner of a request's key.
#[derive(Debug)]
pub(crate) struct Route(pub(super) Arc<Pool>);

impl Route {
    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    /// Sends a request on the least busy connection, and returns the payload of its response.
    pub(crate) async fn ask(&self, frame: Bytes, want: Expected) -> Result<Bytes, ConnectionError> {
        let line = self.0.line().ok_or(ConnectionError::Unsent)?;
        self.0.monitor.observe(line.ask(frame, want, self.0.dialer.timeout)).await
    }

    /// Counts a failed attempt against the member. If that was unreachable, later requests need a new connection.
    pub(crate) fn record_error(&self, cause: &ConnectionError) {
        self.0.monitor.record_error(cause);
        if cause.code().is_some() {
            return;
        }

        let mut state = self.0.state.lock();
        state.lines.clear();
        state.retry_at = Some(runtime::now() + BACKOFF.pause_after(1));
    }
}

impl Pool {
    pub(super) fn new(address: &str, lineage: &Bytes, dialer: &Arc<Dialer>) -> Arc<Self> {
        Arc::new(Self {
            address: address.to_owned(),
            lineage: lineage.clone(),
            dialer: dialer.clone(),
            monitor: Monitor::new(address, dialer),
            state: Mutex::default(),
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state.lock().lines.iter().any(|line| !line.is_broken())
    }

    /// Returns the number of requests in flight. For a member that is avoided it returns `None`. So it does without a
    /// connection, and starts to open one.
    pub(super) fn load(self: &Arc<Self>) -> Option<usize> {
        // The ring tells when a member is cut off, so only those that are avoided or silent need probes.
        let now = runtime::now();
        let is_doubtful = self.monitor.health().is_doubtful(now);
        if is_doubtful && self.monitor.poll(now).0 != Rank::Up {
            return None;
        }

        let mut state = self.state.lock();
        state.lines.retain(|line| !line.is_broken());
        if state.lines.is_empty() {
            self.grow(&mut state);
            return None;
        }
        Some(state.lines.iter().map(|line| line.load()).sum())
    }

    /// Returns the least busy connection. If it is busy, the pool grows for later requests.
    fn line(self: &Arc<Self>) -> Option<Arc<Line>> {
        let mut state = self.state.lock();
        let least =
            state.lines.iter().filter(|line| !line.is_broken()).min_by_key(|line| line.load())?.clone();
        if least.load() > 0 {
            self.grow(&mut state);
        }
        Some(least)
    }

    /// Opens one more connection in the background, unless the pool is full, is connecting, or backs off.
    fn grow(self: &Arc<Self>, state: &mut State) {
        if state.lines.len() < self.dialer.lines_max
            && state.connecting.as_ref().is_none_or(JoinHandle::is_finished)
            && state.retry_at.is_none_or(|at| runtime::now() >= at)
        {
            state.connecting = Some(runtime::spawn(self.clone().connect()));
        }
    }

    pub(super) async fn connect_if_none(self: Arc<Self>) {
        if !self.is_connected() {
            self.connect().await;
        }
    }

    async fn connect(self: Arc<Self>) {
        let line = self.verified_line().await;
        let mut state = self.state.lock();
        state.lines.retain(|line| !line.is_broken());
        match line {
            Ok(line) => {
                state.retry_at = None;
                state.failed_connects = 0;
                if state.lines.len() < self.dialer.lines_max {
                    state.lines.push(Arc::new(line));
                }
            }
            Err(_) => {
                state.failed_connects = state.failed_connects.saturating_add(1);
                state.retry_at = Some(runtime::now() + BACKOFF.pause_after(state.failed_connects));
            }
        }
    }

    async fn verified_line(&self) -> Result<Line, ConnectionError> {
        let mut connection = self.dialer.connect(&self.address).await?;
        let mut request = RondelRingReq::default();
        request.lineage_only = true;
        if connection.ring(&request).await?.lineage != self.lineage {
            return Err(invalid("the server belongs to another cluster"));
        }
        Ok(Line::over(connection.into_socket()))
    }
}
