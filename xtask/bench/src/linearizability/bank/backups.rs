//! Takes backups while the bank runs, and afterwards restores each into an empty cluster.

use super::{
    CLIENTS,
    ledger::{ACCOUNTS, Ledger, TOTAL, account_key, balance},
};
use crate::{
    bench::{
        clock,
        cluster::{self, Plan, administer, with_cluster},
    },
    linearizability::{
        BUCKET_TYPE,
        cluster::{Cluster, retry},
        counter::parse,
    },
};
use anyhow::{Context, ensure};
use serde::Deserialize;
use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};
use xtask::ends::Ends;
use xtask_history::transactions::{Item, Outcome, Transaction};
use xtask_load::riak::Connection;

/// The interval between backups, which gives 20 in ten minutes.
const INTERVAL: Duration = Duration::from_secs(30);
/// One backup in this many is requested as a full one.
const FULL_EVERY: usize = 4;
/// The number of idle keys after each account. They stretch a backup's scan, so that transfers commit during it.
const PADDING_KEYS: usize = 24;
/// How long faults may follow each other during one backup. A scan starts over when a partition loses its majority, so
/// on a slow machine it would never finish between two faults.
const DISTURB_FOR: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);

pub(super) struct Backups {
    /// The cluster into which a backup is restored. It takes the ports of the bank's cluster.
    plan: Plan,
    admins: Vec<String>,
    dir: String,
    /// The number of backups during the faults.
    count: usize,
    running_since: Cell<Option<Instant>>,
    taken: RefCell<Vec<Backup>>,
}

struct Backup {
    name: String,
    is_incremental: bool,
    invoked: Duration,
    completed: Duration,
    /// The number of transfers that were acknowledged while the backup ran.
    transfers: usize,
}

/// The output of `rondel backup create`.
#[derive(Deserialize)]
struct CreateReport {
    name: String,
    after: Option<String>,
}

impl Backups {
    /// Writes the padding keys, and plans the backups of a run of this duration.
    pub(super) async fn prepare(cluster: &Cluster, duration: Duration) -> anyhow::Result<Self> {
        let mut connection = Connection::open(&cluster.hosts()[0], BUCKET_TYPE).await?;
        for number in 0..ACCOUNTS * PADDING_KEYS {
            let key = format!("{}-padding-{number}", account_key(number % ACCOUNTS));
            connection.create(&key, "0".into()).await.context(key)?;
        }

        Ok(Self {
            plan: Plan {
                program: cluster.program.clone(),
                parent: cluster.dir.clone(),
                nodes: 1,
                base_port: cluster.first_ports[0],
                settings: Vec::new(),
            },
            admins: (0..cluster.members).map(|node| cluster.admin(node)).collect(),
            dir: cluster
                .dir
                .join("backups")
                .to_str()
                .context("the directory's name is not UTF-8")?
                .to_owned(),
            count: usize::try_from(duration.as_secs() / INTERVAL.as_secs())?.max(1),
            running_since: Cell::default(),
            taken: RefCell::default(),
        })
    }

    /// Takes a backup before the faults, so that incremental ones have a base.
    pub(super) async fn take_base(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let backup = self.take(true, ledger).await?;
        self.taken.borrow_mut().push(backup);
        Ok(())
    }

    /// Takes the other backups at their interval, and repeats those that a fault fails.
    pub(super) async fn take_all(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let mut ticks = tokio::time::interval_at((clock::now() + INTERVAL / 2).into(), INTERVAL);
        for number in 1..=self.count {
            ticks.tick().await;
            self.running_since.set(Some(clock::now()));
            let backup = retry(async || self.take(number % FULL_EVERY == 0, ledger).await).await?;
            self.running_since.set(None);
            self.taken.borrow_mut().push(backup);
        }
        Ok(())
    }

    /// Waits for a backup that has used up [`DISTURB_FOR`], and returns whether all backups are taken.
    pub(super) async fn catch_up(&self) -> bool {
        while self.running_since.get().is_some_and(|since| since.elapsed() > DISTURB_FOR) {
            clock::sleep(POLL_EVERY).await;
        }
        self.taken.borrow().len() > self.count
    }

    /// Restores each backup and checks its total. The bank's cluster must have stopped.
    pub(super) async fn restore_all(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let backups = self.taken.take();
        let mut ends = Ends::listen()?;
        for backup in &backups {
            let restore = async |cluster| self.restore(backup, &cluster, ledger).await;
            with_cluster(&self.plan, &mut ends, restore)
                .await
                .with_context(|| format!("backup {}", backup.name))?;
        }

        let incremental = backups.iter().filter(|backup| backup.is_incremental).count();
        let concurrent = backups.iter().filter(|backup| backup.transfers > 0).count();
        println!(
            "{} backups restore to {TOTAL}: {incremental} are incremental, and {concurrent} overlap transfers",
            backups.len()
        );
        ensure!(incremental > 0, "no backup was incremental");
        ensure!(concurrent > 0, "no transfer has committed during a backup");
        Ok(())
    }

    async fn take(&self, is_full: bool, ledger: &Ledger) -> anyhow::Result<Backup> {
        let mut admins = self.admins.clone();
        fastrand::shuffle(&mut admins);
        let mut words = vec!["backup", "create", &self.dir];
        words.extend(is_full.then_some("--full"));

        let invoked = ledger.now();
        let output = administer(&self.plan.program, &admins.join(","), &words).await?;
        let completed = ledger.now();

        let CreateReport { name, after } = serde_json::from_str(&output)?;
        let transfers = ledger.transfers_since(invoked);
        let kind = if after.is_some() { "incremental" } else { "full" };
        println!(
            "          {kind} backup {name} in {:.1?}, during {transfers} transfers",
            completed - invoked
        );
        Ok(Backup { name, is_incremental: after.is_some(), invoked, completed, transfers })
    }

    /// Checks the total, and records each account as a read during the backup, so that a stale value fails the history.
    /// The reads are separate, because a backup is no point in time for single-key writes.
    async fn restore(
        &self,
        backup: &Backup,
        cluster: &cluster::Cluster,
        ledger: &Ledger,
    ) -> anyhow::Result<()> {
        let Backup { ref name, invoked, completed, .. } = *backup;
        administer(&self.plan.program, &cluster.admin, &["backup", "restore", &self.dir, "--at", name])
            .await?;
        let mut connection = Connection::when_ready(&cluster.hosts[0], BUCKET_TYPE).await?;

        let mut total = 0;
        for account in 0..ACCOUNTS {
            let object = connection.get(&account_key(account)).await?;
            let value = object.map(|object| parse(&object.value)).transpose()?;
            total += balance(value);

            let items = vec![Item::check(account, value)];
            let read =
                Transaction { client: CLIENTS, invoked, completed, items, outcome: Outcome::Committed };
            ledger.record("restored account", read);
        }

        ensure!(total == TOTAL, "the restored total is {total} instead of {TOTAL}");
        Ok(())
    }
}
