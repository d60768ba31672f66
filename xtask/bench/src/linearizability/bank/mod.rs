//! A bank of multi-key transactions under faults, a join and a ring split.
//!
//! The history must be strictly serializable, every audit and every restored backup must find the same total, and the
//! nodes must remove all intents by themselves.
//!
//! Half of the transfers have an idempotency key, and are resent after an error. A backup starts every 30 s, and must
//! have values that the accounts held while it ran.

mod backups;
mod client;
mod ledger;

use super::{
    cluster::{Cluster, name},
    faults::{self, Fault},
};
use crate::bench::clock;
use anyhow::ensure;
use backups::Backups;
use client::Client;
use futures_util::future::try_join_all;
use ledger::Ledger;
use std::{sync::Arc, time::Duration};

const CLIENTS: u32 = 6;
/// How long after the load the nodes may keep the state of transactions. It covers the 15 s for which the snapshot of an
/// interrupted backup lives, the sweep that cleans up, and the sweep that reports it.
const CLEAN_WITHIN: Duration = Duration::from_secs(30);

/// Runs the bank for at least `duration` on a cluster that lacks its last node, and checks it.
pub(super) async fn check(cluster: Cluster, duration: Duration, seed: u64) -> anyhow::Result<()> {
    let dir = cluster.dir.clone();
    let ledger = Arc::new(Ledger::new());

    // An aborted run also has a history, which may show the cause.
    let completed = run(cluster, &ledger, duration, seed).await;
    let completed = completed.inspect_err(|error| println!("the run was aborted: {error:#}"));
    ledger.check(&dir)?;
    completed
}

async fn run(
    mut cluster: Cluster,
    ledger: &Arc<Ledger>,
    duration: Duration,
    seed: u64,
) -> anyhow::Result<()> {
    let auditor = Client::new(CLIENTS, cluster.hosts(), ledger.clone());
    let backups = Backups::prepare(&cluster, duration).await?;
    auditor.open_accounts().await?;

    let clients = (0..CLIENTS).map(|number| Client::new(number, cluster.hosts(), ledger.clone()));
    let clients = Vec::from_iter(clients.map(|client| tokio::spawn(client.run())));
    backups.take_base(ledger).await?;

    let faults = faults::inject(&mut cluster, duration, seed, &[Fault::Join, Fault::Split], async || {
        backups.catch_up().await
    });
    let injected = tokio::try_join!(faults, backups.take_all(ledger));
    ledger.close();
    try_join_all(clients).await?.into_iter().collect::<anyhow::Result<()>>()?;
    println!("{} faults were injected", injected?.0);

    // The last audit comes second, since its reads would resolve intents.
    check_clean(&cluster).await?;
    ensure!(auditor.audit().await?, "the accounts are unavailable after the faults");
    cluster.kill(&Vec::from_iter(0..cluster.members))?;

    backups.restore_all(ledger).await
}

async fn check_clean(cluster: &Cluster) -> anyhow::Result<()> {
    clock::sleep(CLEAN_WITHIN).await;
    for node in 0..cluster.members {
        let status = &cluster.status(node)?["node"]["registers"]["transactions"];
        let is_clean =
            ["intents", "before_images", "committed_records"].iter().all(|count| status[count] == 0);
        ensure!(is_clean, "{} reports {status} {CLEAN_WITHIN:?} after the load", name(node));
    }

    println!("no intent, before-image or committed record is left");
    Ok(())
}
