//! An admitted request: its principal, rights, deadline and bill.

use super::{AdmissionError, client_number, row_gate::BandwidthGate};
use crate::{
    Guard,
    gateway::{LimitError, Turn},
};
use futures_util::future::{BoxFuture, pending};
use parking_lot::Mutex;
use rondel_access::{Access, Denied, On, Permission, Principal, Target, Traffic};
use rondel_core::request::{measure_rows_for, with_row_gate};
use std::{
    mem,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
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
    /// Set by [`Self::charge_rows_in_advance`].
    gate: OnceLock<Arc<BandwidthGate>>,
    unbilled: Mutex<Traffic>,
    /// The stored bytes that the request has read or written, and how many of them its traffic covers.
    touched: AtomicU64,
    covered: AtomicU64,
    copied: AtomicU64,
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
            gate: OnceLock::new(),
            unbilled: Mutex::default(),
            touched: AtomicU64::new(0),
            copied: AtomicU64::new(0),
            covered: AtomicU64::new(ROW_BYTES_PER_REQUEST),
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

    /// Makes a step count against the bandwidth limit of its request.
    pub(crate) fn with_limits_of(mut self, request: &Self) -> Self {
        self.bandwidth = request.bandwidth;
        self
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

    /// Bills the request under a narrower resource than it was admitted for, once it is known to be authorized for that.
    pub fn bill_under(&mut self, on: On<'_>) {
        if let Some(scope) = self.scope.get_mut() {
            scope.target = on.into();
        }
    }

    /// Runs work, and charges the stored bytes that it reads and writes. [`Self::run`] and [`Self::while_permitted`] do so too.
    pub fn charge_rows<F: Future + Unpin>(&self, work: F) -> impl Future<Output = F::Output> {
        measure_rows_for(client_number(&self.who), work, |bytes| self.count_touched(bytes))
    }

    /// As [`Self::charge_rows`], but the work reads a large row only within the user's bandwidth limit. Otherwise that read
    /// fails as overloaded, and the limit's error comes with the result.
    pub(crate) async fn charge_rows_in_advance<F: Future + Unpin>(
        &self,
        work: F,
    ) -> (F::Output, Option<LimitError>) {
        let Some(limit) = self.bandwidth else { return (self.charge_rows(work).await, None) };
        let gate = self.gate.get_or_init(|| Arc::new(BandwidthGate::new(&self.guard, &self.who, limit)));

        let outcome = Box::pin(with_row_gate(gate.clone(), self.charge_rows(work))).await;
        (outcome, gate.take_refusal())
    }

    /// As [`Self::charge_rows`], for the items of a transaction. The first pays for what their traffic does not cover.
    pub(crate) fn charge_rows_together<F: Future + Unpin>(
        items: &[Self],
        work: F,
    ) -> impl Future<Output = F::Output> {
        if let Some((first, others)) = items.split_first() {
            first.covered.fetch_add(others.iter().map(Self::covered_bytes).sum(), Relaxed);
        }
        let client = items.first().map_or(0, |first| client_number(&first.who));
        measure_rows_for(client, work, |bytes| {
            items.iter().take(1).for_each(|first| first.count_touched(bytes))
        })
    }

    /// Counts stored bytes that the request has read or written. Those beyond its traffic are charged when it ends.
    pub fn count_touched(&self, bytes: u64) {
        self.touched.fetch_add(bytes, Relaxed);
    }

    /// Returns the stored bytes that the request has read and written so far.
    #[must_use]
    pub fn touched_bytes(&self) -> u64 {
        self.touched.load(Relaxed)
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
        let work = pin!(work);
        tokio::select! {
            biased;
            denied = self.revocation() => Err(denied),
            outcome = self.charge_rows(work) => Ok(outcome),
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

    /// Counts bytes that the cluster copies for the request against the rate limits. They are billed as requests, and not as traffic.
    pub fn count_copied(&self, bytes: u64) {
        // A copy reads and writes them.
        self.covered.fetch_add(2 * bytes, Relaxed);
        self.copied.fetch_add(bytes, Relaxed);
        if let Some(limit) = self.bandwidth {
            self.guard.quotas().count(self.who.user(), limit, bytes);
        }
    }

    /// Returns the user's bandwidth limit in bytes per second, if any.
    #[must_use]
    pub fn bandwidth(&self) -> Option<u64> {
        self.bandwidth
    }

    /// Returns how many items a page may have, so that it takes its user's request limit for only a few seconds.
    #[must_use]
    pub fn page_items_max(&self) -> usize {
        let limit = self.guard.quotas().rate_limits(&self.who).requests;
        limit
            .and_then(|limit| usize::try_from(limit.saturating_mul(PAGE_SECONDS)).ok())
            .unwrap_or(usize::MAX)
            .max(1)
    }

    /// Counts further items of a batch as requests. The user's next requests pay for any excess over the rate limit.
    pub fn count_items(&self, items: u64) {
        self.guard.quotas().count_requests(&self.who, items);
        self.unbilled.lock().requests += items;
        self.covered.fetch_add(items * ROW_BYTES_PER_ITEM, Relaxed);
    }

    /// Counts bytes of the request.
    pub fn count_received(&self, bytes: u64) {
        self.unbilled.lock().bytes_in += bytes;
    }

    /// Counts bytes of the response.
    pub fn count_sent(&self, bytes: u64) {
        if !self.is_for_head {
            self.unbilled.lock().bytes_out += bytes;
        }
    }

    /// Bills the traffic so far.
    pub(crate) fn settle(&self) {
        let Some(scope) = self.scope.get() else { return };
        let traffic = mem::take(&mut *self.unbilled.lock());
        if traffic == Traffic::default() {
            return;
        }

        self.covered.fetch_add(traffic.bytes_in + traffic.bytes_out, Relaxed);
        self.count_bandwidth(traffic.bytes_in + traffic.bytes_out);
        let is_miss = traffic.bytes_in == 0 && traffic.bytes_out == 0;
        self.guard.ledger().add((self.who.name().cloned(), scope.target.clone()), traffic, is_miss);
    }

    /// Discards the traffic, because the request is refused or will be repeated.
    pub(crate) fn forget(self) {
        *self.unbilled.lock() = Traffic::default();
        self.touched.store(0, Relaxed);
    }

    /// Charges a small request on large values for the stored bytes that its traffic does not cover.
    fn charge_excess(&self) {
        let copied = self.copied.load(Relaxed);
        if self.touched_bytes() + copied <= ROW_BYTES_PER_REQUEST {
            return;
        }

        let excess = self.touched_bytes().saturating_sub(self.covered_bytes());
        if excess > 0 {
            self.count_bandwidth(excess);
        }
        if excess + copied >= EXCESS_BYTES_PER_REQUEST {
            self.count_items((excess + copied) / EXCESS_BYTES_PER_REQUEST);
        }
    }

    fn count_bandwidth(&self, bytes: u64) {
        if let Some(limit) = self.bandwidth {
            let unpaid = self.gate.get().map_or(bytes, |gate| gate.unpaid(bytes));
            self.guard.quotas().count(self.who.user(), limit, unpaid);
        }
    }

    fn covered_bytes(&self) -> u64 {
        let traffic = *self.unbilled.lock();
        self.covered.load(Relaxed) + traffic.bytes_in + traffic.bytes_out
    }

    fn charge(&self) -> Result<Option<u64>, LimitError> {
        let admitted = self.guard.quotas().admit(&self.who).map_err(LimitError);
        let bandwidth = admitted.inspect_err(|_| self.guard.metrics().rate_limited.increment(1))?;
        self.unbilled.lock().requests += 1;
        Ok(bandwidth)
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        self.charge_excess();
        self.settle();
    }
}

/// The deadline of work that has none of its own. It exceeds the timeouts of the services, whose errors say more.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The stored bytes that a request covers, for metadata and bookkeeping rows, and those that each further item covers.
const ROW_BYTES_PER_REQUEST: u64 = 4 << 10;
const ROW_BYTES_PER_ITEM: u64 = 200;
/// This many stored bytes that a request does not cover count as a further request.
const EXCESS_BYTES_PER_REQUEST: u64 = 64 << 10;
const PAGE_SECONDS: u64 = 5;
