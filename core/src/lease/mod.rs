//! Leases: locks that expire unless their holder renews them, with fencing tokens (docs/internals/consensus.md).
//!
//! ```
//! use rondel_core::{lease::LeaseError, prelude::*};
//!
//! async fn report(node: &Cluster) -> Result<(), LeaseError> {
//!     let lease = node.lease("report").acquire().await?;
//!     lease.hold(async |token| println!("writing the report with token {token}")).await
//! }
//! ```
//!
//! Every node needs [`Builder::leases`], or a [`Builder::singleton`]. A paused holder can overlap its successor, so the
//! protected resource must refuse tokens below the highest that it has seen. A register or an outside system can do
//! that. A table can't, because two nodes may run its updates.

pub(crate) mod holder;
pub(crate) mod renewal;
mod singleton;

use crate::{
    Cluster,
    node::Builder,
    register::{Register as _, RegisterError, Registers},
    request::RequestError,
};
use holder::{Acquire, Holder, Release, Renew};
use renewal::{RETRY_PAUSE, Term, is_worth_waiting_out, retry};
use std::{ops::RangeInclusive, time::Duration};

/// The name of the service that holds all leases.
pub(crate) const LEASES: &str = "rondel-leases";

pub(crate) const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// A shorter lease would not survive one slow request.
pub(crate) const TTL_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

/// A named lease that this node may acquire: see [`Cluster::lease`].
#[derive(Debug, Clone)]
#[must_use]
pub struct LeaseRequest {
    node: Cluster,
    name: String,
    ttl: Duration,
}

/// A lease that this node has acquired. Only [`Lease::hold`] renews it. If it is dropped, it expires.
#[doc(alias = "lock")]
#[derive(Debug)]
#[must_use]
pub struct Lease {
    holders: Registers<Holder>,
    name: String,
    token: u64,
    term: Term,
}

/// Why a lease was not acquired or kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The lease could not be renewed in time, and its work was cancelled.
    #[error("the lease could not be renewed, and may have another holder")]
    Lost,
    /// The time to live is out of range.
    #[error("a lease's time to live must be between 1 s and 24 h, not {0:?}")]
    InvalidTtl(Duration),
    /// The node was built without [`Builder::leases`].
    #[error("this node has no leases: add `.leases()` to the builder of every node")]
    NotAdded,
    /// A request for the lease's register has failed.
    #[error(transparent)]
    Register(#[from] RegisterError),
}

impl Builder {
    /// Adds the registers behind [`Cluster::lease`].
    #[must_use]
    pub fn leases(self) -> Self {
        if self.has_service(Holder::NAME) { self } else { self.register::<Holder>() }
    }
}

impl Cluster {
    /// Names a [lease](crate::lease). The first acquisition in a cluster [enables registers](Self::enable_registers).
    pub fn lease(&self, name: impl Into<String>) -> LeaseRequest {
        LeaseRequest { node: self.clone(), name: name.into(), ttl: TTL_DEFAULT }
    }

    /// Returns the fencing token of a lease's current holder.
    pub(crate) async fn lease_token(&self, name: &str) -> Result<Option<u64>, RegisterError> {
        Ok(self.registers::<Holder>().timeout(TTL_DEFAULT).get(name).await?.map(|found| found.value.token))
    }
}

impl LeaseRequest {
    /// Sets how long the lease outlives its last renewal, from 1 s to 24 h. Default: 10 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Waits until the lease is free and acquires it, also across outages. Waiters are served in no order.
    ///
    /// # Errors
    /// Only those that waiting does not fix, such as a node that has stopped.
    pub async fn acquire(&self) -> Result<Lease, LeaseError> {
        let env = self.node.env();
        let holders = self.holders()?;
        let acquisition = env.random_u64();
        loop {
            self.node.serving().await.map_err(|why| RegisterError::from(RequestError::NotServing(why)))?;
            match self.request(&holders, acquisition).await {
                Ok(Some(lease)) => return Ok(lease),
                Ok(None) => {
                    let mut holder = holders.watch(&self.name);
                    while let Ok(Some(Some(_))) = env.timeout(self.ttl, holder.next()).await {}
                }
                Err(error) if is_worth_waiting_out(&error) => {
                    tracing::warn!(lease = self.name, %error, "cannot acquire a lease; retrying");
                }
                Err(error) => return Err(error.into()),
            }
            env.sleep(env.rng().between(Duration::ZERO, RETRY_PAUSE)).await;
        }
    }

    /// Acquires the lease, or returns `None` if it has a holder, even one on this node.
    ///
    /// # Errors
    /// [`LeaseError::Register`] after 10 s without a majority. The lease may then be taken until it expires.
    pub async fn try_acquire(&self) -> Result<Option<Lease>, LeaseError> {
        Ok(self.request(&self.holders()?, self.node.env().random_u64()).await?)
    }

    /// Returns the name of the node that holds the lease. A holder that has died is reported until its lease expires.
    ///
    /// # Errors
    /// [`LeaseError::Register`] without a majority.
    pub async fn holder(&self) -> Result<Option<String>, LeaseError> {
        Ok(self.holders()?.get(&self.name).await?.map(|found| found.value.node))
    }

    fn holders(&self) -> Result<Registers<Holder>, LeaseError> {
        if !self.node.has_registers::<Holder>() {
            return Err(LeaseError::NotAdded);
        }
        if !TTL_RANGE.contains(&self.ttl) {
            return Err(LeaseError::InvalidTtl(self.ttl));
        }
        Ok(self.node.registers().timeout(Term::request_timeout(self.ttl)))
    }

    async fn request(
        &self,
        holders: &Registers<Holder>,
        acquisition: u64,
    ) -> Result<Option<Lease>, RegisterError> {
        let ttl_ms = u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX);
        let acquire = Acquire { node: self.node.name().into(), acquisition, ttl_ms };

        let (term, token) =
            Term::begin(self.node.env(), self.ttl, || holders.alter(&self.name, &acquire)).await?;
        Ok(token.map(|token| Lease { holders: holders.clone(), name: self.name.clone(), token, term }))
    }
}

impl Lease {
    /// Returns the fencing token, which is higher for each new holder of the name.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Runs `work` with the fencing token, renews the lease meanwhile, and then releases it.
    ///
    /// # Errors
    /// [`LeaseError::Lost`] if the lease can't be renewed. The future of `work` is then dropped before the lease
    /// expires, unless it blocks its thread or the process is paused.
    pub async fn hold<Fut: Future>(self, work: impl FnOnce(u64) -> Fut) -> Result<Fut::Output, LeaseError> {
        let renew = Renew { token: self.token };
        let work = async { work(self.token).await };
        let output = self.term.hold(|| self.holders.alter(&self.name, &renew), work).await;
        let output = output.ok_or(LeaseError::Lost)?;

        self.release().await;
        Ok(output)
    }

    /// Ends the lease. Without a majority, it expires instead.
    pub async fn release(self) {
        let holders = self.holders.frees_room();
        let release = Release { token: self.token };
        if let Err(error) = retry(&self.term.env, || holders.alter(&self.name, &release)).await {
            tracing::debug!(lease = self.name, %error, "cannot release a lease; it will expire");
        }
    }
}
