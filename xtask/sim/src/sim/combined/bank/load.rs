//! The bank's clients. Transactions are costly to simulate, so there are few, and each is timed to meet a rival
//! request, a snapshot or the death of its coordinator.

use super::{
    Bank,
    books::{BALANCE_LIMIT, balance},
    requests::{Change, Delivery, Statement},
};
use crate::sim::{
    combined::{
        client::Checked,
        ledger::{Key, Version},
        site::CheckResult,
        workloads::{Failure, KEYS},
    },
    plan::small,
};
use futures_util::future::{join, try_join, try_join3};
use rondel_core::env::Rng;
use std::{cell::Cell, time::Duration};

/// About the duration of a transaction in a healthy cluster.
const TRANSACTION_TIME: Duration = Duration::from_millis(50);
/// The chance that an idle background client starts a race in a given second.
const RACE_CHANCE: f64 = 0.12;
/// The most transfers that overlap one backup or snapshot.
const OVERLAPPING_MAX: usize = 8;
/// Background clients can't cancel this many transfers in a row.
const CANCELLATIONS_MAX: usize = 30;

impl Bank<'_> {
    /// Runs two background clients until `is_over`, so that one goes on while the other waits for a faulty node.
    pub(in crate::sim::combined) async fn keep_busy(self, is_over: &Cell<bool>) -> CheckResult {
        let client = async |mut rng: Rng| {
            while !is_over.get() {
                if rng.chance(RACE_CHANCE) {
                    match rng.below(12) {
                        0 => self.transfer_during(self.read_snapshot()).await??,
                        1 | 2 => Box::pin(self.race_adds()).await?,
                        _ => self.race().await?,
                    }
                }
                self.site.run.control.sleep(self.site.run.pace.heavy(Duration::from_secs(1))).await;
            }
            CheckResult::Ok(())
        };
        try_join(client(self.rng()), client(self.rng())).await.map(drop)
    }

    /// Commits a transfer. Only a cancellation is retried.
    pub(in crate::sim::combined) async fn expect_progress(self) -> CheckResult {
        for _ in 0..CANCELLATIONS_MAX {
            match self.transfer().await? {
                Ok(()) => return Ok(()),
                Err(Failure::Conflict) => {}
                Err(failure) => {
                    return Err(format!(
                        "at {:.3?}, a transfer must succeed, and gives {failure:?}",
                        self.now()
                    ));
                }
            }
        }
        Err(format!("at {:.3?}, {CANCELLATIONS_MAX} transfers in a row were cancelled", self.now()))
    }

    /// Sends transfers without a pause while `work` runs.
    pub(in crate::sim::combined) async fn transfer_during<T>(
        self,
        work: impl Future<Output = T>,
    ) -> CheckResult<T> {
        let is_over = Cell::new(false);
        let work = async {
            let output = work.await;
            is_over.set(true);
            Ok(output)
        };
        let transfers = async {
            for _ in (0..OVERLAPPING_MAX).take_while(|_| !is_over.get()) {
                _ = self.transfer().await?;
            }
            CheckResult::Ok(())
        };
        Ok(try_join(work, transfers).await?.0)
    }

    /// Kills `nodes` while one of them coordinates a transfer.
    pub(super) async fn kill_coordinator(self, nodes: &[u32]) -> CheckResult {
        let Ok(statement) = self.read_all().await? else {
            self.site.kill(nodes);
            return Ok(());
        };
        let changes = self.draw_transfer(&statement);
        let kill = async {
            self.pause().await;
            self.site.kill(nodes);
        };
        join(self.through(nodes).transact(&statement, &changes, Delivery::Once), kill).await.0.map(drop)
    }

    /// Sends a transfer that also checks a third account, against a writer and a reader of the same accounts.
    pub(in crate::sim::combined) async fn race(self) -> CheckResult {
        let Ok(statement) = self.read_all().await? else { return Ok(()) };
        let changes = self.draw_transfer(&statement);
        let keys = changes.map(|(key, _)| key);

        let transfer = self.transact(&statement, &changes, self.draw_delivery());
        try_join3(transfer, self.write_against(&statement, keys), self.read_against(keys)).await.map(drop)
    }

    async fn write_against(&self, statement: &Statement, keys: [Key; 3]) -> CheckResult {
        let mut rng = self.rng();
        let [payer, _, checked] = keys;
        let rewritten = |key: Key| self.new_version(balance(statement.accounts[key as usize]));

        match rng.below(4) {
            0 => {
                self.transact(statement, &self.draw_transfer(statement), self.draw_delivery()).await.map(drop)
            }
            1 => {
                // If both transactions committed, that would be write skew.
                let changes = [(payer, Change::Check), (checked, Change::Put(rewritten(checked)))];
                self.transact(statement, &changes, Delivery::Once).await.map(drop)
            }
            _ => {
                let key = keys[rng.index(keys.len())];
                let account = statement.accounts[key as usize];
                let closes = account.is_some() && balance(account) == 0;
                self.pause().await;
                self.write_one(statement, key, (!closes).then(|| rewritten(key))).await
            }
        }
    }

    async fn read_against(&self, [payer, payee, _]: [Key; 3]) -> CheckResult {
        self.pause().await;
        match self.rng().below(5) {
            0 => _ = self.query().await?,
            1 | 2 => _ = self.read_all().await?,
            _ => {
                for key in [payer, payee].repeat(3) {
                    self.read_one(key).await?;
                }
            }
        }
        Ok(())
    }

    pub(in crate::sim::combined) async fn transfer(&self) -> Checked {
        match self.read_all().await? {
            Ok(statement) => {
                self.transact(&statement, &self.draw_transfer(&statement)[..2], Delivery::Once).await
            }
            Err(failure) => Ok(Err(failure)),
        }
    }

    /// Returns a debit that may close its account, a credit that may open one, and a check of a third account.
    fn draw_transfer(&self, statement: &Statement) -> [(Key, Change); 3] {
        let mut rng = self.rng();
        let held = |key: Key| balance(statement.accounts[key as usize]);
        let mut keys: Vec<Key> = (0..KEYS).collect();
        rng.shuffle(&mut keys);
        let payer = keys.remove(keys.iter().position(|key| held(*key) > 0).expect("the total was checked"));

        let closes = rng.chance(0.3);
        let amount = if closes { held(payer) } else { 1 + small(&mut rng, held(payer)) };
        let debit = if closes { Change::Delete } else { Change::Put(self.new_version(held(payer) - amount)) };
        let credit = Change::Put(self.new_version(held(keys[0]) + amount));
        [(payer, debit), (keys[0], credit), (keys[1], Change::Check)]
    }

    fn draw_delivery(&self) -> Delivery {
        let mut rng = self.rng();
        match rng.below(6) {
            0 => Delivery::Duplicated,
            1 => Delivery::Repeated(None),
            2 => Delivery::Repeated(Some(rng.between(Duration::ZERO, TRANSACTION_TIME))),
            3 => Delivery::InTurn,
            _ => Delivery::Once,
        }
    }

    pub(super) fn new_version(&self, balance: u32) -> Version {
        self.site.run.next_version() * BALANCE_LIMIT + balance
    }

    /// Sleeps until a random step of a transaction that begins now.
    pub(super) async fn pause(&self) {
        self.site.run.control.sleep(self.rng().between(Duration::ZERO, TRANSACTION_TIME)).await;
    }
}
