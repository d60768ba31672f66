//! A bank whose accounts are consistent keys, and whose transfers are transactions. It is the data `transactions`.
//!
//! Its history must be strictly serializable, and every joint read, snapshot and backup must have the same total. Only an
//! accepted loss, or a restore over existing accounts, may change the total. The accounts are then reset.
//!
//! A cancellation may name only conditions that were false, and a committed transaction must not run again under its
//! idempotency key. The index and a feed show only committed values. An idle cluster keeps no intent, before-image or
//! committed record. In the history of a failing seed, the last three digits of a value are the balance.

mod adds;
mod books;
mod load;
mod requests;

pub(super) use books::Books;

use super::{
    backup::Backup,
    client::retry,
    site::{CheckResult, Site, eventually},
    workloads::{KEYS, Objects, Workload},
};
use books::{Accounts, TOTAL, check_total};
use requests::{Change, Delivery};
use rondel_core::env::Rng;
use std::{array, sync::Arc, time::Duration};

/// Longer than the period of the sweeps that update a node's transaction status.
const SWEEP: Duration = Duration::from_secs(6);

/// The bank of one cluster.
#[derive(Clone, Copy)]
pub(super) struct Bank<'a> {
    site: &'a Site,
    objects: &'a Arc<Objects>,
    /// The nodes that get the requests; `None` for all members.
    nodes: Option<&'a [u32]>,
}

impl Site {
    pub(super) fn bank(&self) -> Option<Bank<'_>> {
        self.run.accounts.as_ref().map(|objects| Bank { site: self, objects, nodes: None })
    }

    /// Runs `work` if the run has a bank.
    pub(super) async fn with_bank<'a>(
        &'a self,
        work: impl AsyncFnOnce(Bank<'a>) -> CheckResult,
    ) -> CheckResult {
        let Some(bank) = self.bank() else { return Ok(()) };
        Box::pin(work(bank)).await
    }

    /// Kills `nodes`. In a run with a bank, one of them is coordinating a transfer at that moment.
    pub(super) async fn kill_during_transfer(&self, nodes: &[u32]) -> CheckResult {
        match self.bank() {
            Some(bank) => Box::pin(bank.kill_coordinator(nodes)).await?,
            None => self.kill(nodes),
        }
        Ok(())
    }
}

impl<'a> Bank<'a> {
    pub(super) fn through(self, nodes: &'a [u32]) -> Self {
        Self { nodes: Some(nodes), ..self }
    }

    pub(super) fn workload(&self) -> Arc<dyn Workload> {
        self.objects.clone()
    }

    /// Gives all accounts equal balances, and sets a checkpoint. This supersedes the writes with unknown outcomes.
    pub(super) async fn reset(self) -> CheckResult {
        let accounts = retry(self.site, "resetting the bank", async || {
            let versions = array::from_fn(|_| self.new_version(TOTAL / KEYS));
            let changes: Vec<_> = (0..).zip(versions.map(Change::Put)).collect();
            let response = match self.read_unchecked().await? {
                Ok(statement) => self.transact(&statement, &changes, Delivery::Once).await?,
                Err(failure) => Err(failure),
            };
            Ok(response.map(|()| versions.map(Some)))
        });
        self.set_checkpoint(&accounts.await?);
        Ok(())
    }

    /// Checks the accounts and the history, and sets a checkpoint. All nodes must be up, and no other client may run.
    pub(super) async fn checkpoint(self) -> CheckResult {
        let is_uncertain = self.site.ledger().bank.is_uncertain();
        if is_uncertain {
            // The read would resolve the intents of dead coordinators, and hide a failure of the sweeper.
            self.expect_cleanup().await?;
        }

        let statement = retry(self.site, "a joint read", async || self.read_all().await).await?;
        self.site.ledger().bank.check_history()?;
        self.set_checkpoint(&statement.accounts);
        if is_uncertain { self.reset().await } else { Ok(()) }
    }

    /// Checks the accounts in a backup that `began` at that time and has just ended.
    pub(super) fn check_backup(self, backup: &Backup, began: Duration) -> CheckResult {
        let checked = self.site.ledger().bank.check_snapshot(&self.backed_up(backup)?, began, self.now());
        checked.map_err(|problem| format!("in a backup at {began:.3?}, {problem}"))
    }

    /// Returns the accounts that a restore of `backup` must leave. In a new cluster, they are those of the backup.
    async fn expected_after_restore(self, backup: &Backup, replace: bool) -> CheckResult<Accounts> {
        let saved = self.backed_up(backup)?;
        if self.site.ledger().bank.history.is_empty() {
            return Ok(saved);
        }

        // After a loss, a checkpoint would reset the accounts that the restore is to bring back.
        if !self.site.ledger().bank.has_accepted_loss {
            self.checkpoint().await?;
        }
        let held = retry(self.site, "a joint read", async || self.read_all().await).await?.accounts;
        self.site.ledger().bank.check_history()?;
        Ok(array::from_fn(|key| if replace { saved[key].or(held[key]) } else { held[key].or(saved[key]) }))
    }

    /// Runs the `restore` of a backup's rows, checks the accounts that it leaves, and sets a checkpoint.
    pub(super) async fn check_restore(
        self,
        backup: &Backup,
        replace: bool,
        restore: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        let expected = self.expected_after_restore(backup, replace).await?;
        restore.await?;

        let found = retry(self.site, "a joint read", async || self.read_unchecked().await).await?.accounts;
        if found != expected {
            return Err(format!("a restore leaves the bank's accounts as {found:?}, not {expected:?}"));
        }

        let needs_reset = self.site.ledger().bank.is_uncertain() || check_total(&found).is_err();
        self.set_checkpoint(&found);
        if needs_reset { self.reset().await } else { Ok(()) }
    }

    /// Checks that an idle cluster keeps nothing of its transactions, and that the index has exactly the accounts.
    pub(super) async fn audit(self) -> CheckResult {
        self.site.run.control.sleep(SWEEP).await;
        self.expect_cleanup().await?;

        let entries = retry(self.site, "a query for versions", async || self.query().await).await?;
        let accounts = retry(self.site, "a joint read", async || self.read_all().await).await?.accounts;
        let open: Vec<_> = (0..).zip(accounts).filter_map(|(key, account)| Some((key, account?))).collect();
        if entries != open {
            return Err(format!("the bank's index has {entries:?}, not {open:?}"));
        }
        self.site.ledger().bank.check_history()
    }

    /// Waits until no node reports an intent, a before-image or a committed record.
    async fn expect_cleanup(&self) -> CheckResult {
        eventually(&self.site.run.control, async || {
            for number in self.site.cluster.nodes() {
                let status = self.site.node(number).await?.cluster.operator().transaction_status();
                if status.intents + status.before_images + status.committed_records > 0 {
                    return Err(format!("node {number} does not clean up after transactions: {status:?}"));
                }
            }
            Ok(())
        })
        .await
    }

    fn backed_up(&self, backup: &Backup) -> CheckResult<Accounts> {
        let mut accounts = Accounts::default();
        for (key, account) in (0..).zip(&mut accounts) {
            let versions = self.objects.backed_up(backup, key);
            *account =
                versions.map_err(|failure| format!("in the backup, account {key}: {failure:?}"))?.pop_first();
        }
        Ok(accounts)
    }

    fn set_checkpoint(&self, accounts: &Accounts) {
        self.site.ledger().bank.set_checkpoint(accounts);
        // The mirror of the bank's feed is compared with these records.
        for (key, account) in (0..).zip(accounts) {
            self.site.record(&self.workload(), key, |record| {
                record.set_checkpoint(account.iter().copied().collect())
            });
        }
    }

    fn rng(&self) -> Rng {
        self.site.run.bank_rng.lock().fork()
    }

    fn now(&self) -> Duration {
        self.site.run.control.elapsed()
    }
}
