//! Staleness measurement across the cluster: collects the members' samples for a prediction, and checks it by a probe.

use super::{Cluster, Node};
use crate::{
    quorum::{Quorum, ReadRule},
    reply::{Failure, FailureCode},
    request::{
        RequestError,
        read::{self, ReadSpec},
    },
    staleness::{DELAYS, Prediction, Selection, Summary, pairs},
    vnode::{Vnode, service_code},
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{frame::KEY_BYTES_MAX, message};
use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

/// The number of trials that a probe runs at once. More would cause the queueing that it is meant to observe.
const PROBE_WORKERS: usize = 8;
/// The most keys that one probe writes.
const PROBE_TRIALS_MAX: usize = 50_000;
/// The timeout of a probe's read.
const PROBE_READ_WITHIN: Duration = Duration::from_secs(2);

/// Asks a member to replay its sampled writes.
#[message(id = 70, reply = Summary, crate = rondel_proto, released = none)]
pub(super) struct AskStaleness {
    selection: Selection,
}

/// Asks an owner to coordinate a strict quorum read. The reply says whether it found the key.
#[message(id = 71, reply = bool, crate = rondel_proto, released = none)]
pub(super) struct ProbeRead {
    service: u32,
    key: Vec<u8>,
    n: u8,
    r: u8,
}

/// The result of [`Cluster::probe_staleness`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Probe {
    /// The results for each R, W and delay, ordered by W, then R, then delay.
    pub observations: Vec<Observation>,
    /// The number of trials whose write or read failed. They are not among the observations.
    pub failed: u64,
    /// The error of one failed trial.
    pub error: Option<String>,
}

/// The reads of a probe for one R, W and delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Observation {
    /// The read quorum.
    pub r: u8,
    /// The write quorum.
    pub w: u8,
    /// The time between the write's acknowledgement and the read.
    pub delay: Duration,
    /// The number of reads.
    pub reads: u64,
    /// The number of reads that missed their write.
    pub stale: u64,
}

impl Cluster {
    /// Starts sampling the writes to the named services that this node coordinates: all of them at low rates, and about
    /// ten a second under load. Writes that wait for no disk are not sampled.
    ///
    /// Only the first call has an effect. Unknown names are ignored.
    pub fn sample_writes(&self, services: &[&str]) {
        let shared = &self.0.shared;
        let named = shared.master.services.iter().filter(|service| services.contains(&service.name));
        shared.requests.write_samples.enable(shared.env.now(), named.map(|service| service.home).collect());
    }

    /// Predicts write latency and staleness for each R and W, from the writes that all members have
    /// [sampled](Cluster::sample_writes) within [`WINDOW`](crate::staleness::WINDOW).
    ///
    /// # Errors
    /// [`RequestError::NotServing`], or [`RequestError::TooFewReplicas`] for an impossible replication factor.
    pub async fn predict_staleness(&self, selection: Selection) -> Result<Prediction, RequestError> {
        let ask = AskStaleness { selection };
        let mut summary = self.0.replay_writes(&ask)?;
        let (others, silent) = self.0.poll_others(&ask).await;
        others.iter().for_each(|(_, other)| summary.merge(other));
        Ok(summary.predict(ask.selection.n, silent))
    }

    /// Observes staleness for `duration`: writes new keys, and reads each once through a random owner after one of
    /// [`DELAYS`]. Quorums that overlap are read without delay only.
    ///
    /// `write` gets the trial's number and W. It must write a key that does not exist yet, with a strict quorum of `n`
    /// replicas, and return that key. The caller removes the keys, for example by letting them expire.
    ///
    /// # Errors
    /// As [`Cluster::predict_staleness`].
    pub async fn probe_staleness<V: Vnode, F: Future<Output = Result<Bytes, RequestError>>>(
        &self,
        n: u8,
        duration: Duration,
        write: impl Fn(usize, u8) -> F,
    ) -> Result<Probe, RequestError> {
        self.0.check_replicas(n)?;
        let cases: Vec<Observation> = pairs(n)
            .flat_map(|(r, w)| DELAYS.map(|delay| Observation { r, w, delay, reads: 0, stale: 0 }))
            .filter(|case| case.delay.is_zero() || case.r + case.w <= n)
            .collect();
        let (env, trials) = (self.env(), AtomicUsize::new(0));
        let began = env.now();
        let worker = || async {
            let mut outcomes = Vec::new();
            loop {
                let trial = trials.fetch_add(1, Ordering::Relaxed);
                if trial >= PROBE_TRIALS_MAX || env.now().saturating_duration_since(began) >= duration {
                    return outcomes;
                }
                let case = trial % cases.len();
                let found = match write(trial, cases[case].w).await {
                    Ok(key) => self.read_through_an_owner::<V>(&key, n, cases[case]).await,
                    Err(error) => Err(error.to_string()),
                };
                outcomes.push((case, found));
            }
        };
        let outcomes = join_all(std::iter::repeat_with(worker).take(PROBE_WORKERS)).await;
        let mut probe = Probe { observations: cases, failed: 0, error: None };
        for (case, found) in outcomes.into_iter().flatten() {
            match found {
                Ok(found) => {
                    probe.observations[case].reads += 1;
                    probe.observations[case].stale += u64::from(!found);
                }
                Err(error) => (probe.failed, probe.error) = (probe.failed + 1, Some(error)),
            }
        }
        Ok(probe)
    }

    /// Waits for the case's delay, and returns whether a read that a random owner coordinates finds the key.
    async fn read_through_an_owner<V: Vnode>(
        &self,
        key: &[u8],
        n: u8,
        case: Observation,
    ) -> Result<bool, String> {
        if !case.delay.is_zero() {
            self.env().sleep(case.delay).await;
        }
        let mut owners = self.serves_key::<V>(key, n);
        owners.retain(|slot| slot.is_owner);
        let chosen = usize::try_from(self.0.shared.random_below(owners.len().max(1) as u64));
        let owner = chosen.ok().and_then(|chosen| owners.get(chosen)).ok_or("no owner of the key is up")?;
        let read = ProbeRead { service: service_code(V::NAME), key: key.to_vec(), n, r: case.r };
        let found = match owner.node == self.node() {
            true => self.0.probe_read(read).await,
            false => self.0.ask_within(owner.node, &read, PROBE_READ_WITHIN).await,
        };
        found.map_err(|failure| format!("the read through {} failed: {failure}", owner.name))
    }
}

impl Node {
    fn check_replicas(&self, n: u8) -> Result<(), RequestError> {
        let replicas = self.shared.topology_for_requests().map_err(RequestError::NotServing)?.replicas();
        if n == 0 || n > replicas { Err(RequestError::TooFewReplicas { n, replicas }) } else { Ok(()) }
    }

    pub(super) fn replay_writes(
        &self,
        AskStaleness { selection }: &AskStaleness,
    ) -> Result<Summary, RequestError> {
        self.check_replicas(selection.n)?;
        Ok(self.shared.requests.write_samples.summary(selection, self.shared.env.now()))
    }

    pub(super) async fn probe_read(
        &self,
        ProbeRead { service, key, n, r }: ProbeRead,
    ) -> Result<bool, Failure> {
        let shared = &self.shared;
        let topology =
            shared.topology_for_requests().map_err(|why| Failure::because(FailureCode::NotServing, why))?;
        let service = shared.master.service(service);
        let service = service.filter(|service| !shared.master.services[*service].holds_registers());
        let service = service.ok_or_else(|| Failure::new(FailureCode::Unsupported))?;
        if r == 0 || r > n || n > topology.replicas() || key.len() > KEY_BYTES_MAX {
            return Err(Failure::new(FailureCode::BadRequest));
        }
        let position = (shared.master.services[service].position)(&key);
        let spec = ReadSpec {
            service,
            at: shared.master.row(service, position, key.into()),
            quorum: Quorum { strict: true, ..Quorum::of(r, n) },
            rule: ReadRule { notfound_ok: true, basic_quorum: false },
            deadline: shared.env.now() + PROBE_READ_WITHIN,
        };
        let found = read::read_without_repair(shared, &topology, spec).await;
        Ok(found.map_err(RequestError::into_failure)?.item.is_some())
    }
}
