//! Ring-aware routing: sends each request for one key to a node that owns the key [Dynamo §6.4].
//!
//! The server still coordinates the request, so a stale ring costs a hop and is never wrong. No request waits for the
//! ring, or for a connection to an owner: both are fetched in the background, and the seeds serve until then.

mod pool;
mod ring;
#[cfg(test)]
mod tests;

pub(crate) use pool::{Dialer, Route};

use crate::{
    error::{ConnectionError, Error},
    runtime,
    servers::{Host, Servers},
};
use bytes::Bytes;
use parking_lot::Mutex;
use ring::Ring;
use rondel_proto::riak::ring::{RondelRingReq, RondelRingResp, RoutingKey};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// The longest pause between two refreshes of the ring. Jitter takes off up to a fifth.
const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// The shortest pause between two refreshes, which applies after failures.
const REFRESH_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause after all seeds have refused the request with a final error. An upgrade or a grant may change that.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// How many members one refresh asks if no seed answers.
const MEMBERS_ASKED_MAX: usize = 3;

/// Which servers a client sends its requests to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Routing {
    /// Only the addresses that the client was created with: its seeds.
    #[default]
    Seeds,
    /// A request for one key goes to an owner of the key, at the address that the owner advertises. Other requests, and
    /// those for which no owner is reachable, go to the seeds.
    Owners,
    /// Like [`Routing::Owners`], and reads prefer the owners in this zone.
    OwnersInZone(String),
}

/// What a ring-aware client knows of the ring, and where its requests have gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoutingStatus {
    /// The version of the cluster state that the client's ring is from; `None` if it has no ring.
    pub epoch: Option<u64>,
    /// The number of partitions in that ring.
    pub partitions: usize,
    /// The number of members in that ring.
    pub members: usize,
    /// The available members to which the client has a connection.
    pub connected: usize,
    /// Requests for one key that were first sent to an owner, according to the client's ring.
    pub to_owners: u64,
    /// Requests for one key that were first sent to a seed, which may also be an owner.
    pub to_seeds: u64,
}

/// A client's ring, and the task that refreshes it.
#[derive(Debug)]
pub(crate) struct Router {
    seeds: Arc<Servers>,
    dialer: Arc<Dialer>,
    zone: Option<String>,
    state: Mutex<State>,
    /// Rotates reads over the owners.
    turn: AtomicUsize,
    to_owners: AtomicU64,
    to_seeds: AtomicU64,
}

#[derive(Debug)]
struct State {
    ring: Option<Arc<Ring>>,
    /// When the last refresh ended.
    refreshed_at: Instant,
    /// The first request after this time starts a refresh. So an idle client sends nothing.
    refresh_at: Instant,
    task: Option<JoinHandle<()>>,
}

/// Where a ring has come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Seed,
    Member,
}

impl Router {
    /// Returns the router for `routing`, or `None` if it needs none.
    pub(crate) fn new(routing: Routing, seeds: &Arc<Servers>) -> Option<Arc<Self>> {
        let zone = match routing {
            Routing::Seeds => return None,
            Routing::Owners => None,
            Routing::OwnersInZone(zone) => Some(zone),
        };
        let now = runtime::now();
        Some(Arc::new(Self {
            seeds: seeds.clone(),
            dialer: seeds.dialer().clone(),
            zone,
            state: Mutex::new(State { ring: None, refreshed_at: now, refresh_at: now, task: None }),
            turn: AtomicUsize::new(0),
            to_owners: AtomicU64::new(0),
            to_seeds: AtomicU64::new(0),
        }))
    }

    /// Returns the owners of a key to which the client is connected, best first.
    pub(crate) fn routes(self: &Arc<Self>, key: &RoutingKey<'_>) -> Vec<Route> {
        let turn = self.turn.fetch_add(1, Relaxed);
        let routes = self.ring_in_use().map(|ring| ring.routes(key, self.zone.as_deref(), turn));
        let routes = routes.unwrap_or_default();
        if routes.is_empty() { &self.to_seeds } else { &self.to_owners }.fetch_add(1, Relaxed);
        routes
    }

    /// Brings the next refresh forward, because an owner has failed.
    pub(crate) fn refresh_soon(&self) {
        let mut state = self.state.lock();
        state.refresh_at = state.refresh_at.min(state.refreshed_at + REFRESH_PAUSE_MIN);
    }

    pub(crate) fn status(&self) -> RoutingStatus {
        let counts = RoutingStatus {
            to_owners: self.to_owners.load(Relaxed),
            to_seeds: self.to_seeds.load(Relaxed),
            ..RoutingStatus::default()
        };
        self.ring().map_or(counts, |ring| RoutingStatus {
            epoch: Some(ring.epoch),
            partitions: ring.partitions(),
            members: ring.members(),
            connected: ring.pools().filter(|pool| pool.is_connected()).count(),
            ..counts
        })
    }

    /// Fetches the ring, and tries once to connect to each available member.
    pub(crate) async fn connect(&self) -> Result<(), Error> {
        self.refresh().await?;
        let Some(ring) = self.ring() else { return Ok(()) };
        let connecting: Vec<_> =
            ring.pools().map(|pool| runtime::spawn(pool.clone().connect_if_none())).collect();
        for task in connecting {
            // A member that can't be reached shows in the status.
            let _ = task.await;
        }
        Ok(())
    }

    fn ring(&self) -> Option<Arc<Ring>> {
        self.state.lock().ring.clone()
    }

    /// Returns the ring, and starts a refresh if one is due.
    fn ring_in_use(self: &Arc<Self>) -> Option<Arc<Ring>> {
        let mut state = self.state.lock();
        if runtime::now() >= state.refresh_at && state.task.as_ref().is_none_or(JoinHandle::is_finished) {
            let router = self.clone();
            // After a failure the requests go on as before, and `refresh` has scheduled the next attempt.
            state.task = Some(runtime::spawn(async move { drop(router.refresh().await) }));
        }
        state.ring.clone()
    }

    /// Fetches the ring, and schedules the next refresh.
    async fn refresh(&self) -> Result<(), Error> {
        let outcome = self.fetch().await;
        let mut state = self.state.lock();
        let pause = match &outcome {
            Ok(()) => REFRESH_EVERY - runtime::jitter(REFRESH_EVERY / 5),
            Err(error) if error.cause.is_final() => {
                state.ring = None;
                REFUSED_PAUSE
            }
            Err(_) => REFRESH_PAUSE_MIN + runtime::jitter(REFRESH_PAUSE_MIN),
        };
        state.refreshed_at = runtime::now();
        state.refresh_at = state.refreshed_at + pause;
        outcome
    }

    /// Asks the seeds in turn, and then a few members. The error is final only if that of every seed is.
    async fn fetch(&self) -> Result<(), Error> {
        let (hosts, first) = (self.seeds.hosts(), self.seeds.choose());
        let mut failure: Option<Error> = None;
        for (attempts, host) in (1..).zip(hosts.iter().cycle().skip(first).take(hosts.len())) {
            let Err(cause) = self.fetch_from_seed(host).await else { return Ok(()) };
            if failure.as_ref().is_none_or(|earlier| earlier.cause.is_final()) {
                failure = Some(Error { attempts, host: host.address.clone(), cause });
            }
        }
        let Some(failure) = failure else { return Ok(()) };
        let known = self.ring().filter(|_| !failure.cause.is_final());
        let pools = known.iter().flat_map(|ring| ring.pools()).filter(|pool| pool.is_connected());
        let pools: Vec<_> = pools.take(MEMBERS_ASKED_MAX).cloned().collect();
        for pool in pools {
            let response = async { self.dialer.connect(pool.address()).await?.ring(&self.request()).await };
            if response.await.and_then(|response| self.adopt(&response, Source::Member)).is_ok() {
                return Ok(());
            }
        }
        Err(failure)
    }

    async fn fetch_from_seed(&self, host: &Host) -> Result<(), ConnectionError> {
        let mut connection = host.connection().await?;
        let response = connection.ring(&self.request()).await;
        host.put_back(connection);
        self.adopt(&response?, Source::Seed)
    }

    fn request(&self) -> RondelRingReq {
        let mut request = RondelRingReq::default();
        request.known_hash = self.ring().map_or_else(Bytes::new, |ring| ring.hash.clone());
        request
    }

    /// Replaces the ring, unless the response is unchanged or older. Only a seed may name another lineage: a member's
    /// address may have passed to a node of another cluster.
    fn adopt(&self, response: &RondelRingResp, source: Source) -> Result<(), ConnectionError> {
        let mut state = self.state.lock();
        let known = state.ring.as_deref().filter(|known| known.lineage == response.lineage);
        match known {
            Some(known) if response.hash == known.hash || response.epoch < known.epoch => return Ok(()),
            None if source == Source::Member => return Err(invalid("the server belongs to another cluster")),
            _ => {}
        }
        state.ring = Some(Arc::new(Ring::new(response, known, &self.dialer).map_err(invalid)?));
        self.record_listing(response);
        Ok(())
    }

    /// Avoids the seeds that the cluster calls unavailable. A server that is cut off calls all the others so.
    fn record_listing(&self, response: &RondelRingResp) {
        let unavailable: Vec<_> = response.members.iter().filter(|member| !member.available).collect();
        let is_trusted = 2 * unavailable.len() < response.members.len();
        for seed in self.seeds.hosts() {
            let is_listed = unavailable.iter().any(|member| member.address == seed.address);
            seed.monitor.health().record_listing(!(is_trusted && is_listed));
        }
    }
}

/// Returns the error for a ring response that can't be used.
pub(crate) fn invalid(why: impl ToString) -> ConnectionError {
    std::io::Error::new(std::io::ErrorKind::InvalidData, why.to_string()).into()
}
