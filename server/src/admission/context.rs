//! An admitted request: its principal, rights, deadline and bill.

use super::AdmissionError;
use crate::{
    Guard,
    gateway::{LimitError, Turn},
};
use futures_util::future::{BoxFuture, pending};
use rondel_access::{Access, Denied, On, Permission, Principal, Target, Traffic};
use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

/// The proof that a request was admitted. Its traffic is billed on drop, so failed and cancelled requests count too.
pub struct RequestContext {
    guard: Guard,
    who: Principal,
    /// Set once the request is authorized. A request without a scope is not billed.
    scope: OnceLock<Scope>,
    /// The user's bandwidth limit in bytes per second, if any.
    bandwidth: Option<u64>,
    unbilled: Mutex<Traffic>,
    /// Whether the response is sent without its body.
    pub(crate) is_for_head: bool,
}

/// The resource under which a request is billed, and the rights that its client must keep.
struct Scope {
    target: Target,
    needs: &'static [Permission],
    permit: Option<Arc<dyn Permit>>,
}

/// The rights of a request on an interface that has its own rules, such as S3.
pub trait Permit: Send + Sync {
    /// Checks that the client may still do all that the request has been allowed so far. **Must** audit a denial.
    fn check(&self) -> BoxFuture<'_, Result<(), Denied>>;
}

impl RequestContext {
    pub(crate) fn new(guard: &Guard, who: &Principal) -> Self {
        Self {
            guard: guard.clone(),
            who: who.clone(),
            scope: OnceLock::new(),
            bandwidth: None,
            unbilled: Mutex::default(),
            is_for_head: false,
        }
    }

    /// Returns the context of a request that its interface authorizes.
    pub(crate) fn with_permit(self, on: On<'_>, permit: Option<Arc<dyn Permit>>) -> Self {
        self.scope.get_or_init(|| Scope { target: on.into(), needs: &[], permit });
        self
    }

    /// Counts the request against its user's rate limits.
    pub(crate) fn charged(mut self) -> Result<Self, LimitError> {
        self.bandwidth = self.charge()?;
        Ok(self)
    }

    /// Counts the items of a transaction as requests. Only the first must be within the rate limits, or a transaction with
    /// more items than the burst could never run.
    pub(crate) fn charge_together(items: &mut [Self]) -> Result<(), AdmissionError> {
        let Some((first, others)) = items.split_first_mut() else { return Ok(()) };
        first.bandwidth = first.charge()?;

        for item in others {
            item.bandwidth = first.bandwidth;
            item.count_items(1);
        }
        Ok(())
    }

    /// Returns the client.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.who
    }

    /// Checks permissions. The first successful call sets what the request is billed under and checked against later.
    ///
    /// # Errors
    /// [`Denied`], which has been audited.
    pub fn authorize(&self, needs: &'static [Permission], on: On<'_>) -> Result<(), Denied> {
        self.guard.may_on(&self.who, needs, on)?;
        self.scope.get_or_init(|| Scope { target: on.into(), needs, permit: None });
        Ok(())
    }

    /// Whether the request has been authorized for a resource.
    #[must_use]
    pub fn is_authorized(&self) -> bool {
        self.scope.get().is_some()
    }

    /// Checks that the client still has the rights with which it was admitted.
    ///
    /// # Errors
    /// [`Denied`].
    pub async fn reauthorize(&self) -> Result<(), Denied> {
        match self.scope.get().and_then(|scope| scope.permit.as_ref()) {
            Some(permit) => permit.check().await,
            None => self.check_grants(),
        }
    }

    /// As [`Self::reauthorize`], for a request without a [`Permit`].
    pub(crate) fn check_grants(&self) -> Result<(), Denied> {
        let Some(scope) = self.scope.get() else { return self.guard.screen(&self.who) };
        let on = match &scope.target {
            Target::Any => On::Cluster,
            Target::Type(kind) => On::Type(kind),
            Target::Bucket(bucket) => On::Bucket(bucket),
        };
        self.guard.may_on(&self.who, scope.needs, on)
    }

    /// Waits for the client's turn in the fair queue. Requests wait only while the node is overloaded.
    pub async fn turn(&self) -> Turn {
        Turn { _held: self.guard.turn(&self.who).await }
    }

    /// As [`Self::turn`], for the start of a request. It refuses to join a queue in which the client has waited too long.
    ///
    /// # Errors
    /// [`AdmissionError::Overloaded`].
    pub async fn first_turn(&self) -> Result<Turn, AdmissionError> {
        if self.guard.has_standing_queue(&self.who) {
            self.guard.metrics().shed.increment(1);
            return Err(AdmissionError::Overloaded);
        }
        Ok(self.turn().await)
    }

    /// Runs work that changes nothing, and drops it after a minute or when the client loses its rights.
    ///
    /// # Errors
    /// [`AdmissionError::Denied`], [`AdmissionError::Timeout`].
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, AdmissionError> {
        let outcome = self.guard.env().timeout(TIMEOUT, self.while_permitted(work)).await;
        let outcome = outcome.inspect_err(|_| self.guard.metrics().timed_out.increment(1));
        Ok(outcome.map_err(|_| AdmissionError::Timeout)??)
    }

    /// As [`Self::run`], for work that has its own timeout.
    ///
    /// # Errors
    /// [`Denied`].
    pub async fn while_permitted<T>(&self, work: impl Future<Output = T>) -> Result<T, Denied> {
        tokio::select! {
            biased;
            denied = self.revocation() => Err(denied),
            outcome = work => Ok(outcome),
        }
    }

    async fn revocation(&self) -> Denied {
        let Some(mut changes) = self.guard.access().map(Access::changes) else { return pending().await };
        loop {
            if let Err(denied) = self.reauthorize().await {
                return denied;
            }
            if !changes.changed().await {
                return pending().await;
            }
        }
    }

    /// Bills a stream's traffic so far, and waits until the bandwidth limit and the fair queue let it continue.
    pub async fn pace(&self) {
        self.settle();
        if self.bandwidth.is_some() {
            let delay = self.guard.quotas().bandwidth_delay(self.who.user());
            if !delay.is_zero() {
                self.guard.env().sleep(delay).await;
            }
        }

        drop(self.turn().await);
    }

    /// Counts bytes that the cluster copies for the request against the bandwidth limit. They are not billed as traffic.
    pub fn count_copied(&self, bytes: u64) {
        if let Some(limit) = self.bandwidth {
            self.guard.quotas().count(self.who.user(), limit, bytes);
        }
    }

    /// Returns the user's bandwidth limit in bytes per second, if any.
    #[must_use]
    pub fn bandwidth(&self) -> Option<u64> {
        self.bandwidth
    }

    /// Counts further items of a batch as requests. The user's next requests pay for any excess over the rate limit.
    pub fn count_items(&self, items: u64) {
        self.guard.quotas().count_requests(&self.who, items);
        self.unbilled().requests += items;
    }

    /// Counts bytes of the request.
    pub fn count_received(&self, bytes: u64) {
        self.unbilled().bytes_in += bytes;
    }

    /// Counts bytes of the response.
    pub fn count_sent(&self, bytes: u64) {
        if !self.is_for_head {
            self.unbilled().bytes_out += bytes;
        }
    }

    /// Bills the traffic so far.
    pub(crate) fn settle(&self) {
        let Some(scope) = self.scope.get() else { return };
        let traffic = mem::take(&mut *self.unbilled());
        if traffic == Traffic::default() {
            return;
        }

        if let Some(limit) = self.bandwidth {
            self.guard.quotas().count(self.who.user(), limit, traffic.bytes_in + traffic.bytes_out);
        }
        self.guard.ledger().add((self.who.name().cloned(), scope.target.clone()), traffic);
    }

    /// Discards the traffic, because the request is refused or will be repeated.
    pub(crate) fn forget(self) {
        *self.unbilled() = Traffic::default();
    }

    fn charge(&self) -> Result<Option<u64>, LimitError> {
        let admitted = self.guard.quotas().admit(&self.who).map_err(LimitError);
        let bandwidth = admitted.inspect_err(|_| self.guard.metrics().rate_limited.increment(1))?;
        self.unbilled().requests += 1;
        Ok(bandwidth)
    }

    fn unbilled(&self) -> MutexGuard<'_, Traffic> {
        self.unbilled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        self.settle();
    }
}

/// The deadline of work that has none of its own. It exceeds the timeouts of the services, whose errors say more.
const TIMEOUT: Duration = Duration::from_secs(60);
