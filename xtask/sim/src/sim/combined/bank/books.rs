//! The bank's part of the ledger: its history since the last checkpoint.

use crate::sim::combined::{
    ledger::{Key, SEARCH_MAX, Version, Versions},
    site::CheckResult,
    workloads::KEYS,
};
use std::{collections::BTreeSet, time::Duration};
use xtask_history::transactions::{
    Condition, Effect, Item, Outcome, Transaction, check_strictly_serializable,
};

/// The sum of all balances.
pub(super) const TOTAL: u32 = 100 * KEYS;
/// An account's version is a unique multiple of this, plus its balance.
pub(super) const BALANCE_LIMIT: u32 = 1_000;

/// The version of each account, or `None` if it is closed.
pub(super) type Accounts = [Option<Version>; KEYS as usize];

#[derive(Debug, Clone, Default)]
pub(in crate::sim::combined) struct Books {
    /// Begins with a transaction that writes the checkpoint. Empty until the bank is opened or restored.
    pub(super) history: Vec<Transaction>,
    /// The versions from before the checkpoint that may have been committed. A feed may deliver them late.
    earlier: BTreeSet<u64>,
    /// Whether the operator has given up registers since the checkpoint, which can leave half a transaction.
    pub(in crate::sim::combined) has_accepted_loss: bool,
}

impl Books {
    /// Records that a feed or an index has shown `versions`, which must have been committed by `now`.
    pub(in crate::sim::combined) fn observe(&mut self, key: Key, versions: &Versions, now: Duration) {
        for version in versions.iter().map(|it| u64::from(*it)).filter(|it| !self.earlier.contains(it)) {
            self.history.push(committed(Duration::ZERO, now, vec![Item::check(key as usize, Some(version))]));
        }
    }

    /// Checks the total of a backup or snapshot, and records that it has read each account between `began` and `now`.
    pub(super) fn check_snapshot(
        &mut self,
        accounts: &Accounts,
        began: Duration,
        now: Duration,
    ) -> CheckResult {
        self.history.extend(checks(accounts).into_iter().map(|item| committed(began, now, vec![item])));
        check_total(accounts)
    }

    /// Whether a write that replaces `version` was acknowledged before `time`.
    pub(super) fn was_replaced(&self, version: Version, time: Duration) -> bool {
        let acknowledged =
            self.history.iter().filter(|it| it.outcome == Outcome::Committed && it.completed < time);
        let mut items = acknowledged.flat_map(|transaction| &transaction.items);
        items.any(|item| item.condition == Condition::Is(version.into()) && item.effect != Effect::Keep)
    }

    /// Whether a write may still take effect.
    pub(super) fn is_uncertain(&self) -> bool {
        self.has_accepted_loss || self.history.iter().any(|it| it.outcome == Outcome::Unknown)
    }

    pub(super) fn check_history(&self) -> CheckResult {
        check_strictly_serializable(&self.history, SEARCH_MAX).map_err(|anomaly| {
            let headline = format!("in the bank, {anomaly}");
            self.history.iter().fold(headline, |text, transaction| format!("{text}\n    {transaction}"))
        })
    }

    /// Begins a new history in which the bank holds `accounts`.
    pub(super) fn set_checkpoint(&mut self, accounts: &Accounts) {
        let put = |(key, version): (usize, &Option<Version>)| {
            Some(Item::put(key, Condition::Any, (*version)?.into()))
        };
        let opening =
            committed(Duration::ZERO, Duration::ZERO, accounts.iter().enumerate().filter_map(put).collect());

        let possible =
            self.history.iter().filter(|it| matches!(it.outcome, Outcome::Committed | Outcome::Unknown));
        for item in possible.flat_map(|transaction| &transaction.items) {
            if let Effect::Put(version) = item.effect {
                self.earlier.insert(version);
            }
        }
        self.history = vec![opening];
        self.has_accepted_loss = false;
    }
}

pub(super) fn balance(account: Option<Version>) -> u32 {
    account.map_or(0, |version| version % BALANCE_LIMIT)
}

pub(super) fn check_total(accounts: &Accounts) -> CheckResult {
    match accounts.iter().copied().map(balance).sum() {
        TOTAL => Ok(()),
        total => Err(format!("the bank's total is {total}, not {TOTAL}: {accounts:?}")),
    }
}

/// Returns the items of a read that has found `accounts`.
pub(super) fn checks(accounts: &Accounts) -> Vec<Item> {
    accounts.iter().enumerate().map(|(key, version)| Item::check(key, version.map(u64::from))).collect()
}

fn committed(invoked: Duration, completed: Duration, items: Vec<Item>) -> Transaction {
    Transaction { client: 0, invoked, completed, items, outcome: Outcome::Committed }
}
