//! Staleness measurement across the cluster: collects the members' samples for a prediction, and checks it by a probe.

use crate::{
    node::{Cluster, Node, Operator},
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
pub(crate) struct AskStaleness {
    selection: Selection,
}

/// Asks an owner to coordinate a strict quorum read. The reply says whether it found the key.
#[message(id = 71, reply = bool, crate = rondel_proto, released = none)]
pub(crate) struct ProbeRead {
    service: u32,
    key: Vec<u8>,
    n: u8,
    r: u8,
}

/// The result of [`Cluster::probe_staleness`].
#[derive(Debug, Clone, PartialEq)]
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
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Observation {
    /// The read quorum.
    pub r: u8,
    /// The write quorum.
    pub w: u8,
    /// The intended time between the write's acknowledgement and the read.
    pub delay: Duration,
    /// The mean of the real times, which timers and the scheduler lengthen. Zero without reads.
    pub real_delay: Duration,
    /// The number of reads.
    pub reads: u64,
    /// The number of reads that missed their write.
    pub stale: u64,
    /// The share of stale reads that the writes sampled during the probe predict, at each read's real delay. `None`
    /// without reads or samples.
    pub predicted: Option<f64>,
}

/// A probe's trials of one R, W and delay.
struct Case {
    r: u8,
    w: u8,
    delay: Duration,
    /// The real delay of each read.
    delays: Vec<Duration>,
    stale: u64,
}

impl Case {
    fn observation(self, prediction: &Prediction) -> Observation {
        let Self { r, w, delay, delays, stale } = self;
        let reads = u32::try_from(delays.len()).unwrap_or(u32::MAX);
        let real_delay = delays.iter().sum::<Duration>().checked_div(reads).unwrap_or_default();
        let predicted = prediction.quorum(r, w).filter(|_| reads > 0).map(|quorum| {
            delays.iter().map(|delay| quorum.stale_after(*delay)).sum::<f64>() / f64::from(reads)
        });
        Observation { r, w, delay, real_delay, reads: reads.into(), stale, predicted }
    }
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

    /// Observes staleness for `duration`: writes new keys, and reads each once through a random owner after one of
    /// [`DELAYS`]. Quorums that overlap are read without delay only.
    ///
    /// `write` gets the trial's number and W. It must write a key that does not exist yet, with a strict quorum of the
    /// selection's N replicas, and return that key. This node should own the key: the reply of another coordinator adds
    /// a delay that the probe can't measure. The caller removes the keys, for example by letting them expire.
    ///
    /// # Errors
    /// As [`Operator::predict_staleness`].
    pub async fn probe_staleness<V: Vnode, F: Future<Output = Result<Bytes, RequestError>>>(
        &self,
        selection: Selection,
        duration: Duration,
        write: impl Fn(usize, u8) -> F,
    ) -> Result<Probe, RequestError> {
        let n = selection.n;
        self.0.check_replicas(n)?;
        let mut cases: Vec<Case> = pairs(n)
            .flat_map(|(r, w)| DELAYS.map(|delay| Case { r, w, delay, delays: Vec::new(), stale: 0 }))
            .filter(|case| case.delay.is_zero() || case.r + case.w <= n)
            .collect();
        let (env, trials) = (self.env(), AtomicUsize::new(0));
        let began = env.now();
        let elapsed = || env.now().saturating_duration_since(began);
        let worker = || async {
            let mut outcomes = Vec::new();
            loop {
                let trial = trials.fetch_add(1, Ordering::Relaxed);
                if trial >= PROBE_TRIALS_MAX || elapsed() >= duration {
                    return outcomes;
                }
                // In a fixed order, each case would always meet the load of the same neighbours.
                let case = self.random_index(cases.len());
                let read = match write(trial, cases[case].w).await {
                    Ok(key) => self.read_through_an_owner::<V>(&key, n, &cases[case]).await,
                    Err(error) => Err(error.to_string()),
                };
                outcomes.push((case, read));
            }
        };
        let outcomes = join_all(std::iter::repeat_with(worker).take(PROBE_WORKERS)).await;
        let prediction = self.operator().predict_staleness(selection.within(elapsed())).await?;
        let (mut failed, mut error) = (0, None);
        for (case, read) in outcomes.into_iter().flatten() {
            match read {
                Ok((delay, found)) => {
                    cases[case].delays.push(delay);
                    cases[case].stale += u64::from(!found);
                }
                Err(why) => (failed, error) = (failed + 1, Some(why)),
            }
        }
        let observations = cases.into_iter().map(|case| case.observation(&prediction)).collect();
        Ok(Probe { observations, failed, error })
    }

    fn random_index(&self, len: usize) -> usize {
        usize::try_from(self.0.shared.random_below(len.max(1) as u64)).unwrap_or_default()
    }

    /// Waits for the case's delay, and has a random owner coordinate a read. Returns the real delay, and whether the
    /// read found the key.
    async fn read_through_an_owner<V: Vnode>(
        &self,
        key: &[u8],
        n: u8,
        case: &Case,
    ) -> Result<(Duration, bool), String> {
        let acknowledged = self.env().now();
        if !case.delay.is_zero() {
            self.env().sleep(case.delay).await;
        }
        let mut owners = self.serves_key::<V>(key, n);
        owners.retain(|slot| slot.is_owner);
        let owner = owners.get(self.random_index(owners.len())).ok_or("no owner of the key is up")?;
        let read = ProbeRead { service: service_code(V::NAME), key: key.to_vec(), n, r: case.r };
        let delay = self.env().now().saturating_duration_since(acknowledged);
        let found = match owner.node == self.node() {
            true => self.0.probe_read(read).await,
            false => self.0.ask_within(owner.node, &read, PROBE_READ_WITHIN).await,
        };
        let found = found.map_err(|failure| format!("the read through {} failed: {failure}", owner.name))?;
        Ok((delay, found))
    }
}

impl Operator<'_> {
    /// Predicts write latency and staleness for each R and W, from the writes that all members have
    /// [sampled](Cluster::sample_writes) within [`WINDOW`](crate::staleness::WINDOW).
    ///
    /// # Errors
    /// [`RequestError::NotServing`], or [`RequestError::TooFewReplicas`] for an impossible replication factor.
    pub async fn predict_staleness(self, selection: Selection) -> Result<Prediction, RequestError> {
        let ask = AskStaleness { selection };
        let mut summary = self.0.replay_writes(&ask)?;
        let (others, silent) = self.0.poll_others(&ask).await;
        others.iter().for_each(|(_, other)| summary.merge(other));
        Ok(summary.predict(ask.selection.n, silent))
    }
}

impl Node {
    fn check_replicas(&self, n: u8) -> Result<(), RequestError> {
        let replicas = self.shared.topology_for_requests().map_err(RequestError::not_serving)?.replicas();
        if n == 0 || n > replicas { Err(RequestError::TooFewReplicas { n, replicas }) } else { Ok(()) }
    }

    pub(crate) fn replay_writes(
        &self,
        AskStaleness { selection }: &AskStaleness,
    ) -> Result<Summary, RequestError> {
        self.check_replicas(selection.n)?;
        Ok(self.shared.requests.write_samples.summary(selection, self.shared.env.now()))
    }

    pub(crate) async fn probe_read(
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
