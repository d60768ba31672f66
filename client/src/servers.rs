//! Server selection and the per-server connection pools.

use crate::{
    connection::Connection,
    error::ConnectionError,
    line::{Expected, Line},
    monitor::Monitor,
    routing::Dialer,
    runtime,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// The most commits, and the most turns, that have a connection of their own. Both fit into 1,024 file descriptors.
const WAITERS_MAX: usize = 128;
/// How many of those connections a host keeps while they are idle.
const SPARE_LINES_MAX: usize = 64;
/// How long a new client waits for servers that refuse its connections, as they do while they start.
const START_PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct Servers {
    hosts: Vec<Host>,
    next: AtomicUsize,
    /// Whether requests are distributed round robin.
    spread: bool,
    dialer: Arc<Dialer>,
    /// When all servers had first refused a request's connections.
    first_refused_at: OnceLock<Instant>,
    /// Places for commits without a turn.
    pub(crate) commits: Semaphore,
    /// Places for functions that wait for a turn or hold one. Their commits need no further place.
    pub(crate) turns: Arc<Semaphore>,
}

impl Servers {
    pub(crate) fn new(addresses: Vec<String>, dialer: Dialer, spread: bool) -> Self {
        let dialer = Arc::new(dialer);
        let host = |address: String| Host {
            monitor: Monitor::new(&address, &dialer),
            address,
            dialer: dialer.clone(),
            lines: Mutex::default(),
            spare_lines: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            idle: Mutex::default(),
        };
        Self {
            hosts: addresses.into_iter().map(host).collect(),
            next: AtomicUsize::new(0),
            spread,
            dialer,
            first_refused_at: OnceLock::new(),
            commits: Semaphore::new(WAITERS_MAX),
            turns: Arc::new(Semaphore::new(WAITERS_MAX)),
        }
    }

    pub(crate) fn dialer(&self) -> &Arc<Dialer> {
        &self.dialer
    }

    pub(crate) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns whether to wait for servers that have all refused to connect, because they may have been started together
    /// with this client.
    pub(crate) fn may_be_starting(&self) -> bool {
        let now = runtime::now();
        !self.dialer.has_connected.load(Ordering::Relaxed)
            && now < *self.first_refused_at.get_or_init(|| now) + START_PATIENCE
    }

    /// Returns the host for the next request.
    pub(crate) fn choose(&self) -> usize {
        let first = if self.spread { self.next.fetch_add(1, Ordering::Relaxed) } else { 0 };
        self.preferred_from(first)
    }

    /// Returns the first of the most preferred hosts, in the circle that begins at `first`.
    pub(crate) fn preferred_from(&self, first: usize) -> usize {
        if self.hosts.len() == 1 {
            return 0;
        }

        let now = runtime::now();
        let circle = (0..self.hosts.len()).map(|step| first.wrapping_add(step) % self.hosts.len());
        circle.min_by_key(|host| self.hosts[*host].monitor.poll(now)).unwrap_or(0)
    }
}

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) address: String,
    dialer: Arc<Dialer>,
    lines: Mutex<Vec<Arc<Line>>>,
    /// Idle connections for [`Host::ask_alone`].
    spare_lines: Mutex<Vec<Line>>,
    /// Held while connecting, so that concurrent requests open only one new connection.
    turn: tokio::sync::Mutex<()>,
    /// Idle exclusive connections.
    idle: Mutex<Vec<Connection>>,
    pub(crate) monitor: Arc<Monitor>,
}

impl Host {
    /// Sends a request on a shared connection, and returns the payload of its response.
    pub(crate) async fn ask(&self, frame: Bytes, want: Expected) -> Result<Bytes, ConnectionError> {
        let request = async {
            // A server that stops or is impaired asks on all connections at once. Behind a load balancer, a new one
            // leads to another server.
            for _ in 0..=self.dialer.lines_max {
                let line = match self.line() {
                    Some(line) => line,
                    None => runtime::timeout(self.dialer.timeout, self.one_more()).await??,
                };
                match line.ask(frame.clone(), want, self.dialer.timeout).await {
                    Err(ConnectionError::Unsent) if line.has_gone_away() => {}
                    answer => return answer,
                }
            }
            Err(ConnectionError::Unsent)
        };
        self.monitor.observe(request).await
    }

    /// As [`Host::ask`], for a request that may wait for a key. On a shared connection it could block the key's holder.
    pub(crate) async fn ask_alone(&self, frame: Bytes, want: Expected) -> Result<Bytes, ConnectionError> {
        let line = match self.spare_line() {
            Some(line) => line,
            None => {
                let connection = self.dialer.connect(&self.address).await?;
                Line::over(connection.into_socket())
            }
        };
        let answer = self.monitor.observe(line.ask(frame, want, self.dialer.timeout)).await;

        let mut spare = self.spare_lines.lock();
        if !line.is_broken() && spare.len() < SPARE_LINES_MAX {
            spare.push(line);
        }
        answer
    }

    fn spare_line(&self) -> Option<Line> {
        let mut spare = self.spare_lines.lock();
        spare.retain(|line| !line.is_broken());
        spare.pop()
    }

    async fn one_more(&self) -> Result<Arc<Line>, ConnectionError> {
        let _turn = self.turn.lock().await;
        if let Some(line) = self.line() {
            return Ok(line);
        }
        let line = Arc::new(Line::over(self.dialer.connect(&self.address).await?.into_socket()));
        self.lines.lock().push(line.clone());
        Ok(line)
    }

    /// Returns the least busy connection, or `None` if another should be opened. A server handles a connection's
    /// requests in order, so connections are shared only when the pool is full.
    fn line(&self) -> Option<Arc<Line>> {
        let mut lines = self.lines.lock();
        lines.retain(|line| !line.is_broken());
        let least = lines.iter().min_by_key(|line| line.load())?;
        (least.load() == 0 || lines.len() >= self.dialer.lines_max).then(|| least.clone())
    }

    /// Returns an exclusive connection.
    pub(crate) async fn connection(&self) -> Result<Connection, ConnectionError> {
        let idle = {
            let mut idle = self.idle.lock();
            idle.retain(Connection::is_in_step);
            idle.pop()
        };
        match idle {
            Some(connection) => Ok(connection),
            None => self.dialer.connect(&self.address).await,
        }
    }

    /// Returns a connection to the pool, if it is reusable.
    pub(crate) fn put_back(&self, connection: Connection) {
        if connection.is_in_step() {
            self.idle.lock().push(connection);
        }
    }

    /// Counts a failed attempt against the host, and discards its idle connections if it was unreachable.
    pub(crate) fn record_error(&self, cause: &ConnectionError) {
        self.monitor.record_error(cause);
        if cause.code().is_none() && !cause.is_final() {
            self.idle.lock().clear();
            self.spare_lines.lock().clear();
        }
    }
}
