//! Loads in which each connection has its own keys, so that conditional writes never conflict.

use crate::{Answers, NOISE_BYTES, etcd, riak};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::future::{FutureExt as _, LocalBoxFuture, try_join_all};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How many keys each connection reads or overwrites.
pub const KEYS_PER_CONNECTION: usize = 64;
/// How long a probe waits for a response before it reconnects.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// The pause between two writes of a probe.
const PROBE_EVERY: Duration = Duration::from_millis(20);
/// The longest time for which a probe retries.
const PROBE_GAP_MAX: Duration = Duration::from_secs(20);

/// Where the keys are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// In the Rondel bucket type of this name. An overwrite sends the previous write's context.
    BucketType(&'static str),
    /// In etcd. Writes are unconditional.
    Etcd,
}

/// The request that a load repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Reads an existing key.
    Read,
    /// Replaces an existing key's value.
    Overwrite,
    /// Writes a new key.
    Create,
}

/// The parameters of a closed-loop load.
#[derive(Debug, Clone)]
pub struct Load<'a> {
    /// Where the keys are stored.
    pub target: Target,
    /// The addresses over which connections are spread.
    pub hosts: &'a [String],
    /// The number of connections, each with one request in flight.
    pub connections: usize,
    /// The request to repeat.
    pub operation: Operation,
    /// The length of a value.
    pub value_bytes: usize,
    /// How long the load runs before it is measured.
    pub warmup: Duration,
    /// How long it is measured.
    pub measured: Duration,
}

/// Runs the load. Its keys are named after its operation and connections, so a target can run each load once.
///
/// # Errors
/// Any request fails.
pub fn run<'a>(load: &'a Load<'a>) -> LocalBoxFuture<'a, anyhow::Result<Answers>> {
    // Boxing makes this optimised crate compile the future, instead of the caller that polls it.
    drive_all(load).boxed_local()
}

/// Overwrites `keys` keys for at least `duration`, and returns the longest gap between two successful writes of a key.
///
/// # Errors
/// A key stays unavailable for 20 s.
pub fn longest_gap(
    target: Target,
    hosts: &[String],
    keys: usize,
    duration: Duration,
) -> LocalBoxFuture<'_, anyhow::Result<Duration>> {
    let end = Instant::now() + duration;
    let probes = hosts.iter().cycle().take(keys).enumerate();
    let probes = probes.map(move |(index, host)| probe(target, host, format!("probe-{index}"), end));
    try_join_all(probes).map(|gaps| Ok(gaps?.into_iter().max().unwrap_or_default())).boxed_local()
}

async fn drive_all(load: &Load<'_>) -> anyhow::Result<Answers> {
    let mut noise = vec![0; load.value_bytes + NOISE_BYTES];
    fastrand::fill(&mut noise);
    let noise = Bytes::from(noise);
    let hosts = load.hosts.iter().cycle().take(load.connections).enumerate();
    let mut drivers =
        try_join_all(hosts.map(|(index, host)| Driver::prepare(load, &noise, index, host))).await?;
    let from = Instant::now() + load.warmup;
    let measured_from = SystemTime::now().duration_since(UNIX_EPOCH)? + load.warmup;
    let measured_from_unix_ms = u64::try_from(measured_from.as_millis())?;
    let mut latencies = try_join_all(drivers.iter_mut().map(|driver| driver.drive(from))).await?.concat();
    latencies.sort_unstable();
    Ok(Answers { measured_from_unix_ms, latencies, ..Answers::default() })
}

/// One connection and its keys.
struct Driver<'a> {
    load: &'a Load<'a>,
    noise: &'a Bytes,
    link: Link,
    prefix: String,
    /// The context of each key's last write.
    contexts: Vec<Option<Bytes>>,
}

impl<'a> Driver<'a> {
    /// Connects, and writes the keys that the load needs.
    async fn prepare(load: &'a Load<'a>, noise: &'a Bytes, index: usize, host: &str) -> anyhow::Result<Self> {
        let link = Link::connect(load.target, host).await?;
        let prefix = format!("{:?}-{}-{index}", load.operation, load.connections);
        let mut driver = Self { load, noise, link, prefix, contexts: vec![None; KEYS_PER_CONNECTION] };
        if load.operation != Operation::Create {
            for number in 0..KEYS_PER_CONNECTION {
                driver.overwrite(number).await?;
            }
        }
        Ok(driver)
    }

    /// Returns the latencies of the requests that began at or after `from`.
    async fn drive(&mut self, from: Instant) -> anyhow::Result<Vec<Duration>> {
        let (end, mut latencies) = (from + self.load.measured, Vec::new());
        for number in 0.. {
            let began = Instant::now();
            if began >= end {
                break;
            }
            match self.load.operation {
                Operation::Read => {
                    let received = self.link.read(&self.key(number % KEYS_PER_CONNECTION)).await?;
                    ensure!(received >= self.load.value_bytes, "a written key was not found");
                }
                Operation::Overwrite => self.overwrite(number % KEYS_PER_CONNECTION).await?,
                Operation::Create => self.link.create(&self.key(number), self.value()).await?,
            }
            if began >= from {
                latencies.push(began.elapsed());
            }
        }
        Ok(latencies)
    }

    async fn overwrite(&mut self, number: usize) -> anyhow::Result<()> {
        let context = self.contexts[number].take();
        self.contexts[number] = self.link.overwrite(&self.key(number), self.value(), context).await?;
        Ok(())
    }

    fn key(&self, number: usize) -> String {
        format!("{}-{number:09}", self.prefix)
    }

    fn value(&self) -> Bytes {
        let start = fastrand::usize(..=NOISE_BYTES);
        self.noise.slice(start..start + self.load.value_bytes)
    }
}

/// Writes one key until a write succeeds after `end`, and returns the longest gap between successes.
pub(crate) async fn probe(target: Target, host: &str, key: String, end: Instant) -> anyhow::Result<Duration> {
    let (mut succeeded, mut longest) = (Instant::now(), Duration::ZERO);
    let mut idle = None;
    while succeeded < end {
        let attempt = async {
            // A failed write may have taken effect, so a new connection begins with a read.
            let (mut link, context) = match idle.take() {
                Some(idle) => idle,
                None => {
                    let mut link = Link::connect(target, host).await?;
                    let context = link.context(&key).await?;
                    (link, context)
                }
            };
            let context = link.overwrite(&key, Bytes::from_static(b"probe"), context).await?;
            anyhow::Ok((link, context))
        };
        let result = tokio::time::timeout(PROBE_TIMEOUT, attempt).await.context("no response");
        match result.flatten() {
            Ok(connected) => {
                longest = longest.max(succeeded.elapsed());
                (succeeded, idle) = (Instant::now(), Some(connected));
            }
            Err(error) => ensure!(succeeded.elapsed() < PROBE_GAP_MAX, "{key} stays unavailable: {error:#}"),
        }
        tokio::time::sleep(PROBE_EVERY).await;
    }
    Ok(longest)
}

/// A connection to either store. etcd has no contexts.
pub(crate) enum Link {
    Rondel(riak::Connection),
    Etcd(Box<etcd::Link>),
}

impl Link {
    pub(crate) async fn connect(target: Target, host: &str) -> anyhow::Result<Self> {
        Ok(match target {
            Target::BucketType(name) => Self::Rondel(riak::Connection::open(host, name).await?),
            Target::Etcd => Self::Etcd(Box::new(etcd::Link::connect(host).await?)),
        })
    }

    /// Returns the number of bytes received.
    async fn read(&mut self, key: &str) -> anyhow::Result<usize> {
        match self {
            Self::Rondel(link) => Ok(link.get(key).await?.map_or(0, |object| object.value.len())),
            Self::Etcd(link) => link.ask(key, None).await,
        }
    }

    async fn context(&mut self, key: &str) -> anyhow::Result<Option<Bytes>> {
        match self {
            Self::Rondel(link) => Ok(link.context(key).await?),
            Self::Etcd(_) => Ok(None),
        }
    }

    /// Returns the context for the next write.
    async fn overwrite(
        &mut self,
        key: &str,
        value: Bytes,
        context: Option<Bytes>,
    ) -> anyhow::Result<Option<Bytes>> {
        match self {
            Self::Rondel(link) => Ok(Some(link.put(key, value, context).await?)),
            Self::Etcd(link) => link.ask(key, Some(value)).await.map(|_| None),
        }
    }

    async fn create(&mut self, key: &str, value: Bytes) -> anyhow::Result<()> {
        match self {
            Self::Rondel(link) => Ok(link.create(key, value).await?),
            Self::Etcd(link) => link.ask(key, Some(value)).await.map(drop),
        }
    }
}
