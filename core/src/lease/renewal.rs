//! The holder's side of a lease or of a task's claim: when to renew it, and when to stop relying on it.
//!
//! A holder counts from when it *sent* its last successful request, renews after a third of the time to live, and stops
//! after nine tenths. If it counted from a delayed reply, it would still work after its successor had acquired the
//! lease. A renewal with an unknown outcome does not count.

use crate::{env::Env, register::RegisterError, request::RequestError};
use std::{
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    task::Poll,
    time::{Duration, Instant},
};

/// The pause before a request is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a request is repeated. Longer than the failure detector takes to replace a coordinator.
const RETRY_FOR: Duration = Duration::from_secs(10);

/// The period for which a grant is valid.
#[derive(Debug)]
pub(crate) struct Term {
    pub(super) env: Env,
    /// When the successful request was sent. The cluster's time to live began no earlier.
    sent_at: Instant,
    /// The same for the latest renewal, by the boot clock. Unlike timers, that runs while the machine is suspended.
    renewed_at_boot_ms: AtomicI64,
    ttl: Duration,
}

impl Term {
    /// Returns a request timeout that leaves time for three attempts at each renewal.
    pub(crate) fn request_timeout(ttl: Duration) -> Duration {
        ttl / 5
    }

    /// Sends an idempotent request for a grant, and returns its reply. The term counts only if that is a grant.
    pub(crate) async fn begin<T, Fut>(
        env: &Env,
        ttl: Duration,
        request: impl Fn() -> Fut,
    ) -> Result<(Self, T), RegisterError>
    where
        Fut: Future<Output = Result<T, RegisterError>>,
    {
        let attempt = || async {
            let sent_at = env.now();
            let renewed_at_boot_ms = AtomicI64::new(env.boot_ms());
            let reply = request().await?;
            if env.now() > sent_at + ttl / 3 {
                // Too little of the term is left to renew it.
                return Err(RegisterError::Unknown);
            }
            Ok((Self { env: env.clone(), sent_at, renewed_at_boot_ms, ttl }, reply))
        };
        retry(env, attempt).await
    }

    /// Runs `work` while `renew` extends the term. Drops it and returns `None` once the term can't be relied on.
    pub(crate) async fn hold<T, Fut>(
        &self,
        renew: impl Fn() -> Fut,
        work: impl Future<Output = T>,
    ) -> Option<T>
    where
        Fut: Future<Output = Result<bool, RegisterError>>,
    {
        let mut keep_alive = pin!(self.keep_alive(renew));
        let mut work = pin!(work);
        poll_fn(|context| {
            // After a suspension, the work must not take one more step.
            let age_ms = self.env.boot_ms().abs_diff(self.renewed_at_boot_ms.load(Relaxed));
            if Duration::from_millis(age_ms) > self.valid_for()
                || keep_alive.as_mut().poll(context).is_ready()
            {
                return Poll::Ready(None);
            }
            work.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// The margin covers clocks that run at different rates.
    fn valid_for(&self) -> Duration {
        self.ttl * 9 / 10
    }

    async fn keep_alive<Fut>(&self, renew: impl Fn() -> Fut)
    where
        Fut: Future<Output = Result<bool, RegisterError>>,
    {
        let valid_for = self.valid_for();
        let mut valid_until = self.sent_at + valid_for;
        let mut renew_at = self.sent_at + self.ttl / 3;

        loop {
            let now = self.env.now();
            if now >= valid_until {
                return;
            }
            if now < renew_at {
                self.env.sleep_until(renew_at.min(valid_until)).await;
                continue;
            }

            let boot_ms = self.env.boot_ms();
            match self.env.timeout_at(valid_until, renew()).await {
                Ok(Ok(true)) => {
                    self.renewed_at_boot_ms.store(boot_ms, Relaxed);
                    valid_until = now + valid_for;
                    renew_at = now + self.ttl / 3;
                }
                // A renewal with an unknown outcome does not count.
                Ok(Err(_)) => renew_at = now + RETRY_PAUSE,
                Ok(Ok(false)) | Err(_) => return,
            }
        }
    }
}

/// Repeats an idempotent request while its errors are transient, for at most [`RETRY_FOR`].
pub(crate) async fn retry<T, Fut>(env: &Env, request: impl Fn() -> Fut) -> Result<T, RegisterError>
where
    Fut: Future<Output = Result<T, RegisterError>>,
{
    let give_up_at = env.now() + RETRY_FOR;
    loop {
        match request().await {
            Err(error) if is_worth_waiting_out(&error) && env.now() < give_up_at => {}
            outcome => return outcome,
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

/// Unlike a transaction, whose client can try another node, a lease also waits until its node serves and registers are
/// enabled.
pub(super) fn is_worth_waiting_out(error: &RegisterError) -> bool {
    matches!(
        error,
        RegisterError::Unknown
            | RegisterError::Unavailable
            | RegisterError::NotEnabled(_)
            | RegisterError::NotUpgraded(_)
            | RegisterError::Request(RequestError::Overloaded | RequestError::NotServing(_))
    )
}
