//! Retries and failover: which server each attempt of a request goes to, and when the client gives up.

use crate::{
    Backoff,
    error::{ConnectionError, Error},
    line::Expected,
    rate_limit::RateLimitWaiter,
    routing::{Route, Router},
    runtime,
    servers::{Host, Servers},
};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{Code, Coded, ErrorCode, attempt, pbc, ring::RoutingKey};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// The pauses between attempts, once every server has been tried.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// A server that has stalled accepts writes again within this time.
const STALL_PAUSE: Duration = Duration::from_millis(300);
/// The pause between connections to servers that may be starting.
const START_POLL_PAUSE: Duration = Duration::from_millis(50);
/// How many refusals after a stall use up no attempt.
const STALL_RESENDS_MAX: u32 = 3;

/// A retry policy: how often a request is tried, and after which failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Total number of attempts, at least 1. Each goes to the next server. A client that has never connected, and whom all
    /// servers refuse, keeps trying for three seconds, since they may be starting.
    pub attempts: u32,
    /// Whether to retry after a server's error response, which may be transient just after a node has failed. Permanent
    /// errors are never retried.
    pub despite_refusals: bool,
}

/// Encodes the first attempt of a request. A put or a delete gets the number 1, and a delete an id.
pub(crate) fn first_frame<Q: Coded>(request: &Q) -> Result<Bytes, pbc::FrameError> {
    let mut frame = BytesMut::new();
    pbc::put(&mut frame, request)?;
    number_write::<Q>(&mut frame, runtime::unique, 1);
    Ok(frame.freeze())
}

/// Numbers the request in `frame` if it is a put or a delete. A delete gets the id of its call.
pub(crate) fn number_write<Q: Coded>(frame: &mut BytesMut, call: impl FnOnce() -> u128, number: u32) {
    match Q::CODE {
        Code::RpbPutReq => attempt::append(frame, None, number),
        Code::RpbDelReq => {
            attempt::append(frame, Some(Bytes::copy_from_slice(&call().to_le_bytes())), number)
        }
        _ => {}
    }
}

/// The attempts of one request.
pub(crate) struct Attempts {
    servers: Arc<Servers>,
    persistence: RetryPolicy,
    /// The owners of the request's key that are still to be tried, before the seeds. The first has this attempt.
    owners: VecDeque<Route>,
    /// The router that chose the owners.
    router: Option<Arc<Router>>,
    /// The index of the seed that has this attempt, or the first one after the owners.
    current: usize,
    pub(crate) number: u32,
    only_unsent: bool,
    waiter: Option<RateLimitWaiter>,
    stall_resends: u32,
    /// Whether the request is known to be a put or a delete.
    is_write: bool,
    /// The address and error of the last attempt that may have taken effect. A later failure to reach another server must
    /// not hide it.
    perhaps_done: Option<(String, ConnectionError)>,
}

impl Attempts {
    pub(crate) fn new(servers: &Arc<Servers>, persistence: RetryPolicy) -> Self {
        Self::starting_at(servers, persistence, servers.choose())
    }

    /// Starts with the seed that has this index.
    pub(crate) fn starting_at(servers: &Arc<Servers>, persistence: RetryPolicy, seed: usize) -> Self {
        Self {
            servers: servers.clone(),
            persistence,
            owners: VecDeque::new(),
            router: None,
            current: seed,
            number: 1,
            only_unsent: false,
            waiter: None,
            stall_resends: 0,
            is_write: false,
            perhaps_done: None,
        }
    }

    /// Waits for rate limits with `waiter`, without using up attempts.
    pub(crate) fn with_waiter(self, waiter: Option<RateLimitWaiter>) -> Self {
        Self { waiter, ..self }
    }

    /// Restricts retries to attempts that cannot have reached a server.
    pub(crate) fn only_unsent(self) -> Self {
        Self { only_unsent: true, ..self }
    }

    /// Declares the request's message code, which tells whether it writes an object.
    pub(crate) fn of_message(self, code: Code) -> Self {
        Self { is_write: matches!(code, Code::RpbPutReq | Code::RpbDelReq), ..self }
    }

    /// Tries the owners of `key` first. Of several attempts, at least the last is left for a seed.
    pub(crate) fn via_owners(self, router: &Arc<Router>, key: &RoutingKey<'_>) -> Self {
        let mut owners = router.routes(key);
        owners.truncate(self.persistence.attempts.saturating_sub(1).max(1) as usize);
        Self { owners: owners.into(), router: Some(router.clone()), ..self }
    }

    /// Retries every transient error from now on. The caller must bound the time.
    pub(crate) fn lift_limit(&mut self) {
        self.persistence = RetryPolicy { attempts: u32::MAX, despite_refusals: true };
    }

    /// Returns the seed that is next in turn.
    pub(crate) fn host(&self) -> &Host {
        &self.servers.hosts()[self.current]
    }

    /// Returns the address of the server that has this attempt.
    pub(crate) fn address(&self) -> &str {
        self.owners.front().map_or(&*self.host().address, Route::address)
    }

    /// Makes this attempt on a shared connection, and returns the payload of the response.
    pub(crate) async fn ask(&self, mut frame: Bytes, want: Expected) -> Result<Bytes, ConnectionError> {
        if self.is_write && self.number > 1 {
            let mut renumbered = BytesMut::from(&frame[..]);
            attempt::append(&mut renumbered, None, self.number);
            frame = renumbered.freeze();
        }

        match self.owners.front() {
            Some(owner) => owner.ask(frame, want).await,
            None => self.host().ask(frame, want).await,
        }
    }

    /// Moves on to the next attempt after a failure.
    ///
    /// # Errors
    /// The error for the caller, if the request is not to be retried.
    pub(crate) async fn failed(&mut self, cause: ConnectionError) -> Result<(), Error> {
        if let Some(waiter) = &self.waiter
            && waiter.wait_after(&cause).await
        {
            return Ok(());
        }

        // The server has done nothing, and only wants to know that the client still waits.
        if cause.is_stall_refusal() && self.stall_resends < STALL_RESENDS_MAX {
            self.stall_resends += 1;
            runtime::sleep(STALL_PAUSE).await;
            return Ok(());
        }

        let is_limit_zero = self.waiter.is_some() && cause.is_throttled();
        let is_refusal = matches!(cause, ConnectionError::Server(_));
        let owner = self.owners.pop_front();
        match owner.as_ref().zip(self.router.as_ref()) {
            Some((owner, router)) if !cause.is_final() => {
                owner.record_error(&cause);
                router.refresh_soon();
            }
            Some(_) => {}
            None => self.host().record_error(&cause),
        }
        // A connection to an owner that had already broken does not use up an attempt.
        if owner.is_some() && matches!(cause, ConnectionError::Unsent) {
            return Ok(());
        }
        let host = owner.as_ref().map_or(&*self.host().address, Route::address).to_owned();
        let is_final = cause.is_final()
            || is_limit_zero
            || (is_refusal && !self.persistence.despite_refusals)
            || (self.only_unsent && cause.may_be_done());
        let hosts = self.servers.hosts().len();
        let is_last = self.number >= self.persistence.attempts;
        if is_last
            && self.number as usize >= hosts
            && cause.is_connection_refused()
            && self.servers.may_be_starting()
        {
            runtime::sleep(START_POLL_PAUSE).await;
            self.current = (self.current + 1) % hosts;
            return Ok(());
        }
        if is_last || is_final {
            let before = self.perhaps_done.take().filter(|_| self.leaves_earlier_attempts_open(&cause));
            let (host, cause) = before.unwrap_or((host, cause));
            return Err(Error { attempts: self.number, host, cause });
        }
        if cause.may_be_done() {
            self.perhaps_done = Some((host, cause));
        }
        if owner.is_none() {
            self.current = self.servers.preferred_from(self.current + 1);
        }
        // There are as many attempts as seeds before the first wait. Routing does not shorten the time that retries span.
        if self.number as usize >= hosts {
            runtime::sleep(BACKOFF.pause_after(self.number)).await;
        }
        self.number += 1;
        Ok(())
    }

    /// Moves on to the next server if this one lacks the request, and returns whether one is left to try.
    pub(crate) fn skips_earlier_release(&mut self, cause: &ConnectionError) -> bool {
        let hosts = self.servers.hosts().len();
        let skips = cause.code() == Some(crate::ErrorCode::Unsupported) && (self.number as usize) < hosts;
        if skips {
            self.current = (self.current + 1) % hosts;
            self.number += 1;
        }
        skips
    }

    /// Whether `cause` says that this attempt had no effect, although an earlier one may have had. A retried write may
    /// even be refused because its own first attempt has succeeded.
    fn leaves_earlier_attempts_open(&self, cause: &ConnectionError) -> bool {
        match cause.code() {
            Some(ErrorCode::Conflict | ErrorCode::LostMajority | ErrorCode::QuotaExceeded) => true,
            Some(code) if !code.is_retryable() => self.is_write,
            _ => !cause.is_final() && !cause.may_be_done(),
        }
    }
}
