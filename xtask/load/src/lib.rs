//! The closed-loop load of `rondel bench`, for stores with other protocols, and the clients that test and measure
//! conditional writes.
//!
//! This is a separate crate so that it is optimised while `xtask` is not: the client shares the CPUs with the nodes.

#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a load runs in the real world")]

mod etcd;
pub mod owned_keys;
mod redis;
pub mod riak;
pub mod transfers;
mod zipf;

use anyhow::ensure;
use bytes::Bytes;
use futures_util::future::{FutureExt as _, LocalBoxFuture, try_join_all};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use zipf::Zipf;

/// Values are windows into a random buffer that is this much longer than a value, so consecutive values differ.
const NOISE_BYTES: usize = 64 << 10;
/// The places of gets and puts in a pair of results.
const GETS: usize = 0;
const PUTS: usize = 1;

/// A store's client protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// RESP, of Redis.
    Redis,
    /// gRPC, of etcd.
    Etcd,
}

/// The parameters of a load.
#[derive(Debug, Clone)]
pub struct Load {
    /// The protocol of the hosts.
    pub protocol: Protocol,
    /// The addresses over which connections are spread.
    pub hosts: Vec<String>,
    /// How many requests are under way at any time, each on a connection of its own.
    pub connections: u32,
    /// How many keys there are.
    pub keys: u64,
    /// How long a value is.
    pub value_bytes: usize,
    /// The share of gets, 0 to 1. The other requests are puts.
    pub read_share: f64,
    /// Whether keys follow YCSB's Zipfian distribution instead of a uniform one.
    pub is_zipfian: bool,
    /// Whether every key is written first.
    pub preload: bool,
    /// How long the load runs before it is measured.
    pub warmup: Duration,
    /// How long it is measured.
    pub measured: Duration,
    /// Loads with different seeds ask for different keys.
    pub seed: u64,
}

/// The results of a load.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    /// When the measurement began, in Unix milliseconds.
    pub measured_from_unix_ms: u64,
    /// The latencies in ascending order.
    pub latencies: Vec<Duration>,
    /// Counts of failed requests by reason, including those of the warm-up.
    pub errors: BTreeMap<String, u64>,
}

/// Runs the load, and returns the results of its gets and of its puts.
///
/// # Errors
/// A node refuses a connection, or a write of the preload fails.
pub fn run(load: &Load) -> LocalBoxFuture<'_, anyhow::Result<[Answers; 2]>> {
    // Boxing makes this optimised crate compile the future, instead of the caller that polls it.
    drive_all(load).boxed_local()
}

async fn drive_all(load: &Load) -> anyhow::Result<[Answers; 2]> {
    let mut noise = vec![0; load.value_bytes + NOISE_BYTES];
    fastrand::Rng::with_seed(load.seed).fill(&mut noise);
    let noise = Bytes::from(noise);
    let hosts = load.hosts.iter().cycle();
    let drivers =
        (0..load.connections).zip(hosts).map(|(index, host)| Driver::connect(load, &noise, index, host));
    let mut drivers = try_join_all(drivers).await?;
    if load.preload {
        try_join_all(drivers.iter_mut().map(Driver::fill)).await?;
    }
    let zipf = load.is_zipfian.then(|| Zipf::new(load.keys));
    let from = Instant::now() + load.warmup;
    let measured_from = SystemTime::now().duration_since(UNIX_EPOCH)? + load.warmup;
    let measured_from_unix_ms = u64::try_from(measured_from.as_millis())?;
    try_join_all(drivers.iter_mut().map(|driver| driver.drive(from, zipf.as_ref()))).await?;
    Ok([GETS, PUTS].map(|kind| {
        let mut all = Answers { measured_from_unix_ms, ..Answers::default() };
        for Answers { latencies, errors, .. } in drivers.iter().map(|driver| &driver.answers[kind]) {
            all.latencies.extend(latencies);
            for (text, count) in errors {
                *all.errors.entry(text.clone()).or_default() += count;
            }
        }
        all.latencies.sort_unstable();
        all
    }))
}

/// Checks that a node is ready by writing a value.
///
/// # Errors
/// The write fails.
pub async fn try_node(protocol: Protocol, host: &str) -> anyhow::Result<()> {
    Link::connect(protocol, host).await?.ask("ready", Some(Bytes::new())).await.map(drop)
}

/// One connection and its results.
struct Driver<'a> {
    load: &'a Load,
    noise: &'a Bytes,
    index: u32,
    host: &'a str,
    link: Link,
    random: fastrand::Rng,
    answers: [Answers; 2],
}

impl<'a> Driver<'a> {
    async fn connect(load: &'a Load, noise: &'a Bytes, index: u32, host: &'a str) -> anyhow::Result<Self> {
        let link = Link::connect(load.protocol, host).await?;
        let random = fastrand::Rng::with_seed((load.seed << 32) + u64::from(index));
        Ok(Self { load, noise, index, host, link, random, answers: Default::default() })
    }

    /// Writes this connection's part of the keys.
    async fn fill(&mut self) -> anyhow::Result<()> {
        for key in (u64::from(self.index)..self.load.keys).step_by(self.load.connections as usize) {
            self.ask(key, false).await?;
        }
        Ok(())
    }

    async fn drive(&mut self, from: Instant, zipf: Option<&Zipf>) -> anyhow::Result<()> {
        let end = from + self.load.measured;
        loop {
            let begun = Instant::now();
            if begun >= end {
                return Ok(());
            }
            let key = match zipf {
                Some(zipf) => zipf.key_at(self.random.f64()),
                None => self.random.u64(..self.load.keys),
            };
            let reads = self.random.f64() < self.load.read_share;
            let kind = if reads { GETS } else { PUTS };
            match self.ask(key, reads).await {
                Ok(()) if begun >= from => self.answers[kind].latencies.push(begun.elapsed()),
                Ok(()) => {}
                Err(error) => {
                    *self.answers[kind].errors.entry(format!("{error:#}")).or_default() += 1;
                    self.link = Link::connect(self.load.protocol, self.host).await?;
                }
            }
        }
    }

    async fn ask(&mut self, key: u64, reads: bool) -> anyhow::Result<()> {
        let start = self.random.usize(..=NOISE_BYTES);
        let value = (!reads).then(|| self.noise.slice(start..start + self.load.value_bytes));
        let received = self.link.ask(&format!("key-{key:012}"), value).await?;
        ensure!(!reads || received >= self.load.value_bytes, "not found");
        Ok(())
    }
}

/// A connection for one request at a time.
enum Link {
    Redis(redis::Link),
    Etcd(Box<etcd::Link>),
}

impl Link {
    async fn connect(protocol: Protocol, host: &str) -> anyhow::Result<Self> {
        Ok(match protocol {
            Protocol::Redis => Self::Redis(redis::Link::connect(host).await?),
            Protocol::Etcd => Self::Etcd(Box::new(etcd::Link::connect(host).await?)),
        })
    }

    /// Writes the value or reads one, and returns the response's length.
    async fn ask(&mut self, key: &str, value: Option<Bytes>) -> anyhow::Result<usize> {
        match self {
            Self::Redis(link) => link.ask(key, value).await,
            Self::Etcd(link) => link.ask(key, value).await,
        }
    }
}
