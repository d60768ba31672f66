//! Many clients increment one key by compare-and-set. No increment may be lost or applied twice.

use super::BUCKET_TYPE;
use crate::bench::clock;
use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};
use xtask_load::riak::{Connection, Error};

const CLIENTS: usize = 50;
const KEY: &str = "counter";
/// The longest pause between two attempts of a client, in milliseconds.
const PAUSE_MS_MAX: u64 = 100;

/// The outcomes of the attempted increments.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    acknowledged: u64,
    refused: u64,
    unknown: u64,
}

/// Runs the clients for `duration`, prints their counts, and checks the total.
pub(super) async fn check(hosts: &[String], duration: Duration) -> anyhow::Result<()> {
    let mut connection = Connection::when_ready(&hosts[0], BUCKET_TYPE).await?;
    connection.create(KEY, "0".into()).await.context("cannot create the counter")?;
    let end = clock::now() + duration;
    let clients = try_join_all(hosts.iter().cycle().take(CLIENTS).map(|host| increment(host, end))).await?;
    let sum = |count: fn(&Counts) -> u64| clients.iter().map(count).sum::<u64>();
    let (acknowledged, refused, unknown) =
        (sum(|it| it.acknowledged), sum(|it| it.refused), sum(|it| it.unknown));
    let total = parse(&connection.get(KEY).await?.context("the counter has disappeared")?.value)?;
    println!(
        "{CLIENTS} clients incremented one key to {total}: {acknowledged} acknowledged, {refused} refused, {unknown} unknown"
    );
    ensure!(acknowledged > 0, "no increment was acknowledged");
    ensure!(total >= acknowledged, "acknowledged increments were lost");
    ensure!(total <= acknowledged + unknown, "refused increments took effect");
    Ok(())
}

async fn increment(host: &str, end: Instant) -> anyhow::Result<Counts> {
    let mut connection = Connection::open(host, BUCKET_TYPE).await?;
    let mut counts = Counts::default();
    while clock::now() < end {
        clock::sleep(Duration::from_millis(fastrand::u64(..=PAUSE_MS_MAX))).await;
        let object = match connection.get(KEY).await {
            Err(Error::Server(..)) => continue,
            read => read?.context("the counter has disappeared")?,
        };
        let next = parse(&object.value)? + 1;
        match connection.put(KEY, next.to_string().into(), Some(object.context)).await {
            Ok(_) => counts.acknowledged += 1,
            Err(Error::ConditionFailed) => counts.refused += 1,
            Err(Error::Server(..)) => counts.unknown += 1,
            Err(error) => return Err(error).with_context(|| format!("cannot write through {host}")),
        }
    }
    Ok(counts)
}

/// Parses a value that a client has written.
pub(super) fn parse(value: &[u8]) -> anyhow::Result<u64> {
    let text = String::from_utf8_lossy(value);
    text.parse().with_context(|| format!("a read returned {text:?}, which no client has written"))
}
