//! The background clients of the ledger's workloads, and the pace of all clients.

use super::{
    client::{Client, Contract},
    ledger::{Freshness, Key},
    site::{CheckResult, Site},
    swarm::{Evidence, Knob},
    workloads::{Failure, KEYS, Quorum, Workload},
};
use crate::sim::plan::small;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::FuturesUnordered};
use rondel_core::env::Rng;
use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

/// The longest pause between the requests of a background client at the slowest pace.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Transactions and requests to tables or entities cost about as much to simulate as this many puts.
const HEAVY_COST: u32 = 5;

/// How many times faster than in a script the clients work.
pub(super) struct Pace(AtomicU32);

impl Default for Pace {
    fn default() -> Self {
        Self(AtomicU32::new(1))
    }
}

impl Pace {
    pub(super) fn set(&self, factor: u32) {
        self.0.store(factor.max(1), Ordering::Relaxed);
    }

    /// Shortens the pause of a client whose requests are costly to simulate.
    pub(super) fn heavy(&self, pause: Duration) -> Duration {
        pause / self.factor().div_ceil(HEAVY_COST)
    }

    pub(super) fn is_fast(&self) -> bool {
        self.factor() > 1
    }

    fn factor(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Sends random requests until `is_over`. Unless the seed has only one client, two often race on one key.
pub(super) async fn keep_busy(
    site: &Site,
    workload: &Arc<dyn Workload>,
    contract: Contract,
    mut rng: Rng,
    is_over: &Cell<bool>,
) -> CheckResult {
    let run = &site.run;
    let knobs = &run.scenario.swarm.knobs;
    let requests_max = knobs.get(Knob::Clients) as usize;
    // Two keys stay untouched, so that later writes do not mask a loss.
    let first_key = small(&mut rng, 3);
    let mut hot_key = first_key;
    let mut cools_at = Duration::ZERO;

    // A request that waits for a paused or isolated node must not hold up the next ones.
    let mut running = FuturesUnordered::new();
    while !is_over.get() {
        // The other keys rest meanwhile, so that no request repairs what a fault or a command has done to them.
        if run.control.elapsed() >= cools_at {
            hot_key = first_key + small(&mut rng, KEYS - 2);
            cools_at = run.control.elapsed() + rng.between(Duration::ZERO, 2 * knobs.seconds(Knob::HeatS));
        }
        let racers = if requests_max > 1 && rng.chance(0.3) { 2 } else { 1 };
        if running.len() < requests_max {
            running.extend((0..racers).map(|_| step(site, workload, contract, hot_key, rng.fork())));
        }

        let mut pause = run.control.sleep(rng.between(Duration::ZERO, PAUSE_MAX / run.pace.factor()));
        loop {
            tokio::select! {
                biased;
                Some(checked) = running.next() => checked?,
                () = &mut pause => break,
            }
        }
    }
    running.try_collect().await
}

async fn step(
    site: &Site,
    workload: &Arc<dyn Workload>,
    contract: Contract,
    key: Key,
    mut rng: Rng,
) -> CheckResult {
    let Some(node) = site.any_serving(&mut rng) else { return Ok(()) };
    let abandons_attempts = site.run.scenario.swarm.knobs.is_on(Knob::Retries) && rng.chance(0.5);
    let mut client =
        Client { site, workload, node: &node, contract: Contract { abandons_attempts, ..contract } };

    // Other quorums leave the guarantees of the seed's own intact: only reads take less, and writes take more.
    let is_fast = site.run.pace.is_fast();
    if is_fast && rng.chance(0.08) {
        client.contract = Contract { quorum: Quorum::One, freshness: Freshness::Sloppy, ..contract };
        return client.read(key).await.map(drop);
    }
    if is_fast && contract.quorum == Quorum::Owners && rng.chance(0.08) {
        client.contract.quorum = Quorum::AllOwners;
        return client.step(key, &mut rng).await.map(drop);
    }

    if is_fast && rng.chance(0.2) {
        return change_across_nodes(client, key, &mut rng).await;
    }

    let touches = is_fast && workload.allows_touches(key) && rng.chance(0.3);
    let response = if touches { client.touch(key).await? } else { client.step(key, &mut rng).await? };
    // A node that has left the cluster meanwhile owes no answer.
    let has_left = matches!(&response, Err(Failure::Refused(why)) if why.contains("has left its cluster"));
    let is_shed = matches!(&response, Err(Failure::Refused(why)) if why.contains("is overloaded"))
        && site.run.scenario.swarm.may_fill_stores();
    let must_succeed = contract.is_faultless && !has_left && !is_shed && site.cluster.is_serving(node.number);
    let Err(violation) = client.require("a request", response) else { return Ok(()) };
    let evidence = Evidence { bucket: workload.profile().name, key, since: client.now() };
    if must_succeed { site.excuse_if_known(violation, evidence) } else { Ok(()) }
}

/// Reads a key, deletes it and writes it anew, each through another node, as behind a load balancer. Some clients think first.
async fn change_across_nodes(client: Client<'_>, key: Key, rng: &mut Rng) -> CheckResult {
    let site = client.site;
    let Ok(read) = client.read(key).await? else { return Ok(()) };
    if rng.chance(0.1) {
        site.run.control.sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }

    let Some(node) = site.any_serving(rng) else { return Ok(()) };
    if !read.versions.is_empty() && (Client { node: &node, ..client }).delete(key, read).await?.is_err() {
        return Ok(());
    }

    // A key that stays deleted for a while lets other requests and commands meet it so.
    let Some(node) = site.any_serving(rng).filter(|_| rng.chance(0.6)) else { return Ok(()) };
    Client { node: &node, ..client }.create(key).await.map(drop)
}
