//! Feeds a server's [`Health`] with the outcomes of requests, and with probes.
//!
//! Requests start the probes that are due, but never wait for them. So an idle client sends nothing.

use crate::{
    connection::Connection,
    error::ConnectionError,
    health::{Health, Preference, ProbeResult},
    routing::Dialer,
    runtime,
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// How often a healthy seed is probed while it is in use. Its responses don't tell that it is cut off.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Monitor {
    address: String,
    dialer: Arc<Dialer>,
    health: Mutex<Health>,
    probes: Mutex<Probes>,
}

#[derive(Debug)]
struct Probes {
    /// When the last probe began.
    started_at: Instant,
    task: Option<JoinHandle<()>>,
    /// Kept between probes, since a login is costly.
    connection: Option<Connection>,
}

/// Records a cancellation if it is dropped.
struct PendingRequest<'a> {
    monitor: &'a Monitor,
    sent_at: Instant,
}

impl Monitor {
    pub(crate) fn new(address: &str, dialer: &Arc<Dialer>) -> Arc<Self> {
        Arc::new(Self {
            address: address.to_owned(),
            dialer: dialer.clone(),
            health: Mutex::new(Health::new(address)),
            probes: Mutex::new(Probes { started_at: runtime::now(), task: None, connection: None }),
        })
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock()
    }

    /// Returns the server's place in the order of preference, and starts a probe if one is due.
    pub(crate) fn poll(self: &Arc<Self>, now: Instant) -> Preference {
        let mut probes = self.probes.lock();
        let mut health = self.health();
        let is_idle = probes.task.as_ref().is_none_or(JoinHandle::is_finished);
        if !is_idle {
            health.record_pending_probe(now, probes.started_at);
        } else if health.take_probe(now) || now >= probes.started_at + WATCH_INTERVAL {
            probes.started_at = now;
            probes.task = Some(runtime::spawn(self.clone().probe()));
        }
        health.preference()
    }

    /// Runs a request, and records its answer, or that its caller has dropped it.
    pub(crate) async fn observe<T>(
        &self,
        request: impl Future<Output = Result<T, ConnectionError>>,
    ) -> Result<T, ConnectionError> {
        let pending = PendingRequest { monitor: self, sent_at: runtime::now() };
        self.health().record_request(pending.sent_at);
        let result = request.await;
        std::mem::forget(pending);

        if matches!(result, Ok(_) | Err(ConnectionError::Server(_))) {
            self.health().record_answer(runtime::now());
        }
        result
    }

    /// Counts a failed attempt against the server, if that may be to blame.
    pub(crate) fn record_error(&self, cause: &ConnectionError) {
        match cause.code() {
            Some(code) => self.health().record_refusal(runtime::now(), code),
            None if cause.is_final() => {}
            None => self.health().record_failure(runtime::now(), cause),
        }
    }

    async fn probe(self: Arc<Self>) {
        let result = match runtime::timeout(PROBE_TIMEOUT, self.ask_impairment()).await {
            Ok(Ok(true)) => ProbeResult::Impaired,
            Ok(Ok(false)) => ProbeResult::Passed,
            // Every server would refuse this, so it says nothing against this one.
            Ok(Err(cause)) if cause.is_final() => ProbeResult::Passed,
            Ok(Err(_)) | Err(_) => ProbeResult::Failed,
        };
        self.health().record_probe(runtime::now(), result);
    }

    async fn ask_impairment(&self) -> Result<bool, ConnectionError> {
        let kept = self.probes.lock().connection.take().filter(Connection::is_in_step);
        let mut connection = match kept {
            Some(connection) => connection,
            None => self.dialer.connect(&self.address).await?,
        };

        let is_impaired = connection.is_impaired().await?;
        self.probes.lock().connection = Some(connection);
        Ok(is_impaired)
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.monitor.health().record_cancellation(runtime::now(), self.sent_at);
    }
}
