//! The bank's accounts, and the history that its clients share.

use crate::bench::clock;
use anyhow::{Context, ensure};
use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use xtask_history::transactions::{
    Condition, Effect, Item, Outcome, Transaction, check_strictly_serializable,
};

/// The number of accounts. An account without money has no key.
pub(super) const ACCOUNTS: usize = 10;
/// The sum of all balances.
pub(super) const TOTAL: u64 = 100_000;
/// A stored value is a balance plus a multiple of this number, which makes the value unique.
const SERIAL_UNIT: u64 = 10 * TOTAL;
/// The time limit of the checker for one window of the history.
const CHECK_WITHIN: Duration = Duration::from_secs(120);

pub(super) struct Ledger {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    history: Vec<Transaction>,
    /// The number of outcomes and errors by description.
    counts: BTreeMap<String, usize>,
    last_serial: u64,
    is_closed: bool,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self { began: clock::now(), state: Mutex::default() }
    }

    /// The time on the history's clock.
    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns a value with this balance that no client has written before.
    pub(super) fn new_value(&self, balance: u64) -> u64 {
        let mut state = self.state();
        state.last_serial += 1;
        state.last_serial * SERIAL_UNIT + balance
    }

    pub(super) fn record(&self, kind: &str, transaction: Transaction) {
        let outcome = match transaction.outcome {
            Outcome::Committed => "succeeded",
            Outcome::Cancelled(_) => "cancelled",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        };
        self.count(format!("{kind}: {outcome}"));
        self.state().history.push(transaction);
    }

    pub(super) fn count(&self, description: String) {
        *self.state().counts.entry(description).or_default() += 1;
    }

    /// Returns the number of transfers that were acknowledged after `time`.
    pub(super) fn transfers_since(&self, time: Duration) -> usize {
        let state = self.state();
        let committed =
            state.history.iter().filter(|it| it.outcome == Outcome::Committed && it.completed > time);
        committed.filter(|it| it.items.len() > 1 && it.items[0].effect != Effect::Keep).count()
    }

    /// Lets the clients exit after their current requests.
    pub(super) fn close(&self) {
        self.state().is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    /// Prints the counts, saves the history in `dir`, and checks it.
    pub(super) fn check(&self, dir: &Path) -> anyhow::Result<()> {
        let State { history, counts, .. } = &*self.state();
        counts.iter().for_each(|(description, count)| println!("{count:>7} x {description}"));

        let file = dir.join("history.txt");
        fs::write(&file, history.iter().map(|it| it.to_string() + "\n").collect::<String>())?;
        check_strictly_serializable(history, CHECK_WITHIN).with_context(|| file.display().to_string())?;

        let committed = history.iter().filter(|it| it.outcome == Outcome::Committed).flat_map(|it| &it.items);
        let is_insert = |item: &&Item| item.condition == Condition::Absent && item.effect != Effect::Keep;
        let inserts = committed.clone().filter(is_insert).count();
        let deletes = committed.filter(|item| item.effect == Effect::Delete).count();
        ensure!(inserts > ACCOUNTS && deletes > 0, "the history lacks inserts or deletes");

        println!(
            "{} operations with {inserts} inserts and {deletes} deletes are strictly serializable",
            history.len()
        );
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn balance(value: Option<u64>) -> u64 {
    value.map_or(0, |value| value % SERIAL_UNIT)
}

pub(super) fn account_key(account: usize) -> String {
    format!("account-{account}")
}
