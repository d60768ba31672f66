//! Quota enforcement: refuses writes to full buckets, and requests beyond a user's rate limit.
//!
//! Usage is polled every few seconds for targets with recent writes or a new quota, and every minute for the others. So a quota can be
//! exceeded by the writes between two polls. Deletes, and writes that only shrink a value, are always allowed.
//!
//! In a cluster of more than [`OWN_POLLS_MEMBERS_MAX`] members, one node polls for all, and the others fetch its results.
//! These may be twice as old.
//!
//! Deleted S3 objects count until their chunks are collected, so a poll that finds a quota full expedites that.

use crate::{
    ledger::GUEST,
    rates::{Beyond, Limits, Rates},
    usage::{Measurement, Usage},
};
use parking_lot::Mutex;
use rondel_access::{Access, Limited, On, Principal, Quota, QuotaUsage, Quotas as All, Target};
use rondel_core::{env::Env, node::Properties, request::Total};
use rondel_kv::Bucket;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

const WORKER: &str = "quotas";
/// The polling interval for targets with recent writes.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// While polls are slow, they take at most 1/`SHARE_OF_TIME` of the time.
const SHARE_OF_TIME: u32 = 20;
/// The polling interval for all targets with a quota, and how long a write counts as recent.
const ASK_ALL_EVERY: Duration = Duration::from_secs(60);

/// Up to this many members, each polls for itself.
const OWN_POLLS_MEMBERS_MAX: usize = 8;

/// The quota or rate limit that a request exceeds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QuotaError {
    /// A storage quota is full.
    #[error(
        "the quota of {on} is used up: it holds {used} of {limit} {what}; delete some, or have an administrator raise it"
    )]
    Full { on: String, what: &'static str, used: u64, limit: u64 },
    /// The user's request rate limit is exceeded.
    #[error("overload: {user} may send {limit} requests a second; try again later")]
    TooOften { user: String, limit: u64 },
    /// The user's bandwidth limit is exceeded.
    #[error("overload: {user} may send and be sent {limit} bytes a second; try again later")]
    TooMuch { user: String, limit: u64 },
}

/// Enforces the cluster's quotas on one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Quotas(Arc<Inner>);

struct Inner {
    env: Env,
    access: Option<Access>,
    usage: OnceLock<Usage>,
    kept: Mutex<BTreeMap<Limited, CachedUsage>>,
    rates: Rates,
    is_written_to: Notify,
}

/// The last known usage of a target with a quota.
#[derive(Debug, Clone, Copy, Default)]
struct CachedUsage {
    written: Option<Instant>,
    total: Option<Total>,
}

impl CachedUsage {
    fn was_written_lately(&self, now: Instant) -> bool {
        self.written.is_some_and(|written| now.saturating_duration_since(written) < ASK_ALL_EVERY)
    }
}

impl Quotas {
    pub(crate) fn new(env: &Env, access: Option<Access>) -> Self {
        Self(Arc::new(Inner {
            env: env.clone(),
            access,
            usage: OnceLock::new(),
            kept: Mutex::default(),
            rates: Rates::new(env),
            is_written_to: Notify::new(),
        }))
    }

    /// Starts the task that polls usage.
    pub(crate) fn watch(&self, usage: Usage) {
        if self.0.usage.set(usage.clone()).is_err() {
            return;
        }
        if let Some(access) = &self.0.access {
            self.0.rates.share(access.demands());
        }
        let context = (Arc::downgrade(&self.0), self.0.env.clone(), usage);
        self.0.env.worker(WORKER).spawn(context, |(watched, env, usage)| async move {
            let (mut ask_all_at, mut took_before) = (env.now(), Duration::ZERO);
            let mut changes =
                watched.upgrade().and_then(|quotas| quotas.access.as_ref().map(Access::changes));
            while let Some(quotas) = watched.upgrade().map(Self) {
                let began = env.now();
                let is_for_all = began >= ask_all_at;
                let all = quotas.0.access.as_ref().map(Access::quotas).unwrap_or_default();
                let targets = quotas.due(&all, began, is_for_all);
                let is_idle = targets.is_empty();
                let is_complete =
                    is_idle || env.worker(WORKER).watch(quotas.poll(&usage, &all, targets)).await;
                if is_complete && is_for_all {
                    ask_all_at = began + ASK_ALL_EVERY;
                }
                if is_idle {
                    // The task ends when the last listener drops its reference.
                    let _ = env.timeout_at(ask_all_at, quotas.until_needed(changes.as_mut())).await;
                    continue;
                }
                drop(quotas);
                let took = env.now().saturating_duration_since(began);
                // One slow poll has probably waited for a member that failed, which is no reason to poll less.
                let usual = took.min(std::mem::replace(&mut took_before, took));
                env.sleep(ASK_EVERY.max(usual * SHARE_OF_TIME)).await;
            }
        });
    }

    /// Waits for a write that needs a poll, or for a change that may have added a quota.
    async fn until_needed(&self, changes: Option<&mut Properties>) {
        let changed = async { changes?.changed().await.then_some(()) };
        tokio::select! {
            biased;
            () = self.0.is_written_to.notified() => {}
            Some(()) = changed => {}
        }
    }

    /// Updates the usage of these targets, and returns whether all of it was available.
    async fn poll(&self, usage: &Usage, all: &All, targets: Vec<Limited>) -> bool {
        let mut known = match self.fetch_shared(usage, &targets).await {
            Some(shared) => shared,
            None => self.measure(usage, &targets).await,
        };
        let (is_complete, now) = (targets.iter().all(|of| known.contains_key(of)), self.0.env.now());
        for of in &targets {
            let Some(QuotaUsage { total, s3_buckets, .. }) = known.remove(of) else { continue };
            let is_wanted = self.learn(of, total).is_some_and(|known| known.was_written_lately(now));
            let is_full = all.get(of).is_some_and(|quota| room(of, *quota, total).is_err());
            if let Some(store) = usage.s3().filter(|_| is_wanted && is_full) {
                s3_buckets.into_iter().for_each(|bucket| store.expedite(bucket));
            }
        }
        is_complete
    }

    /// Asks all members, and returns the usage that is available.
    async fn measure(&self, usage: &Usage, targets: &[Limited]) -> BTreeMap<Limited, QuotaUsage> {
        let measurements = targets.iter().zip(usage.measure(targets, self.0.access.as_ref()).await);
        let available = measurements.filter_map(|(of, measured)| {
            let Measurement { total, s3_buckets } = measured.ok()?;
            Some((of.clone(), QuotaUsage::new(total, s3_buckets)))
        });
        available.collect()
    }

    /// Fetches the usage that any node has measured, and measures for all nodes if it is this one's turn. Returns `None`
    /// if this node must poll for itself.
    async fn fetch_shared(
        &self,
        usage: &Usage,
        targets: &[Limited],
    ) -> Option<BTreeMap<Limited, QuotaUsage>> {
        let demands = self.0.access.as_ref().filter(|_| usage.members() > OWN_POLLS_MEMBERS_MAX)?.demands();
        let now = self.0.env.now();
        let with_age_max = |of: &Limited| {
            let is_busy = self.0.kept.lock().get(of).is_some_and(|known| known.was_written_lately(now));
            (of.clone(), if is_busy { ASK_EVERY } else { ASK_ALL_EVERY })
        };
        let wanted: Vec<_> = targets.iter().map(with_age_max).collect();
        let mut shared = demands.share_usage(&BTreeMap::new(), &wanted).await.ok()?;
        if !shared.to_measure.is_empty() {
            let measured = self.measure(usage, &shared.to_measure).await;
            // If the results are lost, the aggregator assigns the work again.
            let _ = demands.share_usage(&measured, &[]).await;
            shared.known.extend(measured);
        }
        Some(shared.known)
    }

    /// Returns the targets to poll: those with recent writes or unknown usage, or all. Forgets targets that no longer have a quota.
    fn due(&self, all: &All, now: Instant, is_for_all: bool) -> Vec<Limited> {
        let limited = all.iter().filter(|(_, quota)| limits_storage(quota)).map(|(of, _)| of);
        let mut kept = self.0.kept.lock();
        let known = std::mem::take(&mut *kept);
        *kept = limited.map(|it| (it.clone(), known.get(it).copied().unwrap_or_default())).collect();
        let due = kept
            .iter()
            .filter(|(_, kept)| is_for_all || kept.total.is_none() || kept.was_written_lately(now));
        due.map(|(target, _)| target.clone()).collect()
    }

    /// Caches a target's usage, and returns the entry, unless the target has lost its quota.
    fn learn(&self, of: &Limited, total: Total) -> Option<CachedUsage> {
        let mut kept = self.0.kept.lock();
        let known = kept.get_mut(of)?;
        known.total = Some(total);
        Some(*known)
    }

    /// Returns the used share of the fullest storage quota of each scope, from the last polls.
    pub(crate) fn fullest(&self) -> BTreeMap<&'static str, f64> {
        let all = self.0.access.as_ref().map(Access::quotas).unwrap_or_default();
        let mut fullest = BTreeMap::from(["cluster", "type", "bucket", "user"].map(|scope| (scope, 0.0_f64)));

        for (of, known) in self.0.kept.lock().iter() {
            let Some((quota, total)) = all.get(of).zip(known.total) else { continue };
            let scope = match of {
                Limited::On(Target::Any) => "cluster",
                Limited::On(Target::Type(_)) => "type",
                Limited::On(Target::Bucket(_)) => "bucket",
                Limited::User(_) => "user",
            };
            fullest.entry(scope).and_modify(|share| *share = share.max(used_share(*quota, total)));
        }
        fullest
    }

    /// Counts a request against its user's rate limit. Returns the user's bandwidth limit in bytes per second, if any: the
    /// caller must then [count](Self::count) the bytes.
    pub(crate) fn admit(&self, who: &Principal) -> Result<Option<u64>, QuotaError> {
        self.with_quotas(|quotas| self.pace(quotas, who))
    }

    /// Fails if a request would exceed its user's rate limits now. It counts nothing.
    pub(crate) fn check_rate(&self, who: &Principal) -> Result<(), QuotaError> {
        if !self.is_rate_limited(who) {
            return Ok(());
        }
        let user = who.user().unwrap_or(GUEST);
        self.0.rates.check(user, self.rate_limits(who)).map_err(|beyond| exceeded(user, beyond))
    }

    /// As [`Self::check_rate`], for a request that has been counted against the limit on requests.
    pub(crate) fn check_bandwidth(&self, who: &Principal, bandwidth: u64) -> Result<(), QuotaError> {
        let user = who.user().unwrap_or(GUEST);
        let limits = Limits { requests: None, bytes: Some(bandwidth) };
        self.0.rates.check(user, limits).map_err(|beyond| exceeded(user, beyond))
    }

    /// Whether a client's user has a limit on its request rate or its bandwidth.
    pub(crate) fn is_rate_limited(&self, who: &Principal) -> bool {
        let limits = self.rate_limits(who);
        limits.requests.is_some() || limits.bytes.is_some()
    }

    pub(crate) fn rate_limits(&self, who: &Principal) -> Limits {
        let Some(quotas) = self.0.access.as_ref().map(Access::quotas) else { return Limits::default() };
        let quota = quotas.get(&Limited::User(who.user().unwrap_or(GUEST).to_owned()));
        quota.map(|quota| Limits { requests: quota.requests, bytes: quota.bandwidth }).unwrap_or_default()
    }

    /// Whether background work can be charged to a user now, and still leave room for the user's own requests.
    pub(crate) fn has_spare_rate(&self, who: &Principal) -> bool {
        self.0.rates.has_spare(who.user().unwrap_or(GUEST))
    }

    /// Fails if a quota that covers this bucket or bucket type is full.
    pub(crate) fn check_room(&self, on: On<'_>) -> Result<(), QuotaError> {
        self.with_quotas(|quotas| self.has_room(quotas, on))
    }

    /// Fails if a quota that covers an S3 bucket or a table is full: its own, or that of its type, the cluster or the owner.
    pub(crate) fn check_owned_room(
        &self,
        kind: &'static [u8],
        name: &str,
        owner: &str,
        owner_id: u64,
    ) -> Result<(), QuotaError> {
        self.with_quotas(|quotas| {
            let typed = Bucket::typed(kind, name.to_owned());
            self.has_room(quotas, typed.as_ref().map_or(On::Type(kind), On::Bucket))?;
            // A later user of the same name does not own the bucket.
            let user = self.0.access.as_ref().and_then(|access| access.user_id(owner));
            if user != Some(owner_id) {
                return Ok(());
            }
            self.has_room_in(quotas, &Limited::User(owner.to_owned()))
        })
    }

    fn with_quotas<T: Default>(
        &self,
        check: impl FnOnce(&All) -> Result<T, QuotaError>,
    ) -> Result<T, QuotaError> {
        let quotas = self.0.access.as_ref().map(Access::quotas).filter(|all| !all.is_empty());
        quotas.map_or_else(|| Ok(T::default()), |quotas| check(&quotas))
    }

    fn pace(&self, quotas: &All, who: &Principal) -> Result<Option<u64>, QuotaError> {
        let user = who.user().unwrap_or(GUEST);
        let Some(quota) = quotas.get(&Limited::User(user.to_owned())) else { return Ok(None) };
        let limits = Limits { requests: quota.requests, bytes: quota.bandwidth };
        self.0.rates.admit(user, limits).map_err(|beyond| exceeded(user, beyond))?;
        Ok(quota.bandwidth)
    }

    /// Counts the bytes of a request and its response against a bandwidth limit. `user` is `None` for guests.
    pub(crate) fn count(&self, user: Option<&str>, bandwidth: u64, bytes: u64) {
        self.0.rates.count(user.unwrap_or(GUEST), bandwidth, bytes);
    }

    /// Counts requests that have been admitted as part of another against a user's rate limit.
    pub(crate) fn count_requests(&self, who: &Principal, requests: u64) {
        let Some(quotas) = self.0.access.as_ref().map(Access::quotas) else { return };
        let user = who.user().unwrap_or(GUEST);
        if let Some(limit) = quotas.get(&Limited::User(user.to_owned())).and_then(|quota| quota.requests) {
            self.0.rates.count_requests(user, limit, requests);
        }
    }

    /// Returns how long a stream must pause to keep its user within the bandwidth limit. `user` is `None` for guests.
    pub(crate) fn bandwidth_delay(&self, user: Option<&str>) -> Duration {
        self.0.rates.delay(user.unwrap_or(GUEST))
    }

    fn has_room(&self, quotas: &All, on: On<'_>) -> Result<(), QuotaError> {
        let (kind, bucket) = match on {
            On::Bucket(bucket) => (&bucket.kind()[..], Some(Target::Bucket(bucket.clone()))),
            On::Type(kind) => (kind, None),
            On::Cluster => return Ok(()),
        };
        let around = [Some(Target::Any), Some(Target::Type(kind.to_vec().into())), bucket];
        around.into_iter().flatten().try_for_each(|target| self.has_room_in(quotas, &Limited::On(target)))
    }

    /// Checks one quota against its cached usage, and has that polled for the next minute.
    fn has_room_in(&self, quotas: &All, of: &Limited) -> Result<(), QuotaError> {
        // The key of `quotas` is cached instead of `of`, whose slices would pin the whole request in memory.
        let Some((of, quota)) = quotas.get_key_value(of).filter(|(_, quota)| limits_storage(quota)) else {
            return Ok(());
        };
        let now = self.0.env.now();
        let mut kept = self.0.kept.lock();
        let known = kept.entry(of.clone()).or_default();
        let is_asked_for = known.total.is_some() && known.was_written_lately(now);
        known.written = Some(now);
        let total = known.total;
        drop(kept);
        if !is_asked_for {
            self.0.is_written_to.notify_one();
        }
        total.map_or(Ok(()), |total| room(of, *quota, total))
    }
}

fn exceeded(user: &str, beyond: Beyond) -> QuotaError {
    match beyond {
        Beyond::Requests(limit) => QuotaError::TooOften { user: user.to_owned(), limit },
        Beyond::Bytes(limit) => QuotaError::TooMuch { user: user.to_owned(), limit },
    }
}

fn limits_storage(quota: &Quota) -> bool {
    quota.bytes.or(quota.objects).is_some()
}

/// Returns the used share of a quota's fuller limit. A limit of 0 forbids writes on purpose, and does not count.
fn used_share(quota: Quota, total: Total) -> f64 {
    let limits = [(quota.bytes, total.bytes), (quota.objects, total.items)];
    let share =
        |(limit, used): (Option<u64>, u64)| Some(used as f64 / limit.filter(|limit| *limit > 0)? as f64);
    limits.into_iter().filter_map(share).fold(0.0, f64::max)
}

fn room(of: &Limited, quota: Quota, total: Total) -> Result<(), QuotaError> {
    let limits = [("bytes", quota.bytes, total.bytes), ("objects", quota.objects, total.items)];
    let full = limits.into_iter().find_map(|(what, limit, used)| {
        let limit = limit.filter(|limit| used >= *limit)?;
        Some(QuotaError::Full { on: of.to_string(), what, used, limit })
    });
    full.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use rondel_core::testing::Sim;

    #[test]
    fn whoever_asks_too_often_is_told_how_often_he_may() {
        let sim = Sim::new(1);
        let quotas = Quotas::new(&sim.node_env(0), None);
        let limit = Quota { requests: Some(10), ..Quota::default() };
        let all = All::from([(Limited::User(GUEST.to_owned()), limit)]);
        let served = (0..100).filter(|_| quotas.pace(&all, &Principal::default()).is_ok()).count();
        assert_eq!(served, 10);
        let error = quotas.pace(&all, &Principal::default()).unwrap_err().to_string();
        assert!(error.contains("guest may send 10 requests a second"), "{error}");
    }

    #[test]
    fn what_is_known_of_a_bucket_does_not_keep_a_request() {
        let sim = Sim::new(1);
        let quotas = Quotas::new(&sim.node_env(0), None);
        let request = Bytes::from(vec![b'x'; 1 << 20]);
        let bucket = Bucket::typed(request.slice(..1), request.slice(1..3)).unwrap();
        let quota = Quota { objects: Some(1), ..Quota::default() };
        let all = All::from([(Limited::On(Target::Bucket(bucket.detached())), quota)]);
        assert_eq!(quotas.has_room(&all, On::Bucket(&bucket)), Ok(()));
        assert_eq!(quotas.0.kept.lock().len(), 1);
        drop(bucket);
        assert!(request.is_unique());
    }

    #[test]
    fn what_is_full_stays_so_for_who_writes_every_ten_minutes() {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        let quotas = Quotas::new(&env, None);
        let bucket = Bucket::new("carts").unwrap();
        let limit = Quota { objects: Some(3), ..Quota::default() };
        let all = All::from([(Limited::On(Target::Bucket(bucket.clone())), limit)]);
        let put = || quotas.has_room(&all, On::Bucket(&bucket));
        sim.run_until(async {
            let ask = |is_for_all, items| {
                for of in quotas.due(&all, env.now(), is_for_all) {
                    quotas.learn(&of, Total { items, bytes: 0 });
                }
            };
            ask(true, 3);
            assert!(put().is_err(), "also the first one");
            for _ in 0..3 {
                env.sleep(Duration::from_secs(600)).await;
                ask(false, 0);
                assert!(put().is_err());
            }
            ask(false, 2);
            assert_eq!(put(), Ok(()), "once it was written to, it is asked for");
            quotas.due(&All::new(), env.now(), true);
            assert!(quotas.0.kept.lock().is_empty(), "it has no quota any more");
        });
    }

    #[test]
    fn what_is_full_says_of_what() {
        let (target, quota) =
            (Limited::On(Target::Any), Quota { bytes: Some(100), objects: Some(3), ..Quota::default() });
        assert_eq!(room(&target, quota, Total { items: 2, bytes: 99 }), Ok(()));
        let full = |items, bytes| room(&target, quota, Total { items, bytes }).unwrap_err().to_string();
        assert!(full(2, 100).contains("100 of 100 bytes"), "{}", full(2, 100));
        assert!(full(3, 7).contains("3 of 3 objects"), "{}", full(3, 7));
    }

    #[test]
    fn the_used_share_is_that_of_the_fuller_limit_and_ignores_a_limit_of_zero() {
        let total = Total { items: 9, bytes: 50 };
        let share = |bytes, objects| used_share(Quota { bytes, objects, ..Quota::default() }, total);

        let shares = [share(Some(100), Some(10)), share(Some(100), Some(0)), share(None, None)];
        assert_eq!(shares, [0.9, 0.5, 0.0]);
    }
}
