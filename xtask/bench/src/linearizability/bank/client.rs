//! A client of the bank. It mixes transfers and audits with single-key requests, and records each in the ledger.

use super::ledger::{ACCOUNTS, Ledger, TOTAL, account_key, balance};
use crate::{
    bench::clock,
    linearizability::{BUCKET_TYPE, counter::parse},
};
use anyhow::ensure;
use bytes::Bytes;
use rondel_proto::riak::transaction::{RondelTransactionItem, TransactionOp, TransactionOutcome};
use std::{io, sync::Arc, time::Duration};
use xtask_history::transactions::{Effect, Item, Outcome, Transaction};
use xtask_load::riak::{Connection, Error, conditional_item};

/// The longest pause before a client's next step, in milliseconds. It limits the load.
const PAUSE_MS_MAX: u64 = 400;
/// The timeouts of even and odd clients. The former wait for a node's verdict; the latter keep up the load meanwhile.
const TIMEOUTS: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(1)];
/// How often a client sends a transaction that has an idempotency key.
const SENDS_MAX: usize = 5;

pub(super) struct Client {
    number: u32,
    hosts: Vec<String>,
    ledger: Arc<Ledger>,
}

/// An account as a read has returned it.
#[derive(Clone, Default)]
struct Account {
    number: usize,
    value: Option<u64>,
    context: Option<Bytes>,
}

impl Client {
    pub(super) fn new(number: u32, hosts: Vec<String>, ledger: Arc<Ledger>) -> Self {
        Self { number, hosts, ledger }
    }

    /// Divides the total among all accounts.
    pub(super) async fn open_accounts(&self) -> anyhow::Result<()> {
        let accounts = (0..ACCOUNTS).map(|number| Account { number, ..Account::default() });
        let writes = Vec::from_iter(accounts.map(|account| (account, self.set(TOTAL / ACCOUNTS as u64))));
        let outcome = self.commit(&writes, Some(fastrand::u128(..))).await;
        ensure!(outcome == Outcome::Committed, "cannot open the accounts: {outcome:?}");
        Ok(())
    }

    /// Runs until the ledger is closed. Fails if an audit finds a wrong total, or a response is malformed.
    pub(super) async fn run(self) -> anyhow::Result<()> {
        while !self.ledger.is_closed() {
            pause().await;
            match fastrand::u32(..10) {
                0 => drop(self.audit().await?),
                1..3 => self.rewrite().await?,
                _ => self.transfer().await?,
            }
        }
        Ok(())
    }

    /// Checks the total, and returns whether the accounts were available.
    pub(super) async fn audit(&self) -> anyhow::Result<bool> {
        let Some(accounts) = self.read("audit", &Vec::from_iter(0..ACCOUNTS)).await? else {
            return Ok(false);
        };
        let total: u64 = accounts.iter().map(|account| balance(account.value)).sum();
        ensure!(total == TOTAL, "an audit at {:.3?} found {total} instead of {TOTAL}", self.ledger.now());
        Ok(true)
    }

    /// Moves some or all of an account's money. Some transfers also check a third account, which exposes write skew.
    async fn transfer(&self) -> anyhow::Result<()> {
        let mut numbers = Vec::from_iter(0..ACCOUNTS);
        fastrand::shuffle(&mut numbers);
        numbers.truncate(fastrand::usize(2..=3));
        let Some(mut accounts) = self.read("multi-key read", &numbers).await? else { return Ok(()) };

        accounts.sort_by_key(|account| account.value.is_none());
        let source = balance(accounts[0].value);
        if source == 0 {
            return Ok(());
        }

        let amount = if fastrand::u32(..5) == 0 { source } else { fastrand::u64(1..=source) };
        let effects =
            [self.set(source - amount), self.set(balance(accounts[1].value) + amount), Effect::Keep];
        let writes = Vec::from_iter(accounts.into_iter().zip(effects));
        self.commit(&writes, fastrand::bool().then(|| fastrand::u128(..))).await;
        Ok(())
    }

    /// Gives an account a new version with the same balance, by single-key requests.
    async fn rewrite(&self) -> anyhow::Result<()> {
        let read = self.read("single-key get", &[fastrand::usize(..ACCOUNTS)]).await?;
        let Some([account @ Account { value: Some(_), .. }]) = read.as_deref() else { return Ok(()) };
        let key = account_key(account.number);
        let value = self.ledger.new_value(balance(account.value));

        let invoked = self.ledger.now();
        let put = async {
            self.connect().await?.put(&key, value.to_string().into(), account.context.clone()).await
        };
        let outcome = match self.send(put).await {
            Ok(_) => Outcome::Committed,
            Err(Error::ConditionFailed) => Outcome::Cancelled(vec![0]),
            Err(error) if error.had_no_effect() => Outcome::Failed,
            Err(_) => Outcome::Unknown,
        };

        self.record("single-key put", invoked, vec![account.history_item(Effect::Put(value))], outcome);
        Ok(())
    }

    /// Reads accounts at one instant. Returns `None` if the request fails.
    async fn read(&self, kind: &str, numbers: &[usize]) -> anyhow::Result<Option<Vec<Account>>> {
        let keys = Vec::from_iter(numbers.iter().copied().map(account_key));
        let invoked = self.ledger.now();
        let get = async {
            let mut connection = self.connect().await?;
            match &keys[..] {
                [key] => Ok(vec![connection.get(key).await?]),
                keys => connection.get_together(keys).await,
            }
        };
        let Ok(objects) = self.send(get).await else { return Ok(None) };
        ensure!(objects.len() == keys.len(), "a read of {keys:?} has {} results", objects.len());

        let mut accounts = Vec::new();
        for (&number, object) in numbers.iter().zip(objects) {
            let value = object.as_ref().map(|object| parse(&object.value)).transpose()?;
            accounts.push(Account { number, value, context: object.map(|object| object.context) });
        }

        let items = accounts.iter().map(|account| account.history_item(Effect::Keep)).collect();
        self.record(kind, invoked, items, Outcome::Committed);
        Ok(Some(accounts))
    }

    /// Commits the effects unless an account has changed. With an idempotency key, resends the request after an error.
    async fn commit(&self, writes: &[(Account, Effect)], idempotency_key: Option<u128>) -> Outcome {
        let invoked = self.ledger.now();
        let mut outcome = Outcome::Failed;

        for _ in 0..idempotency_key.map_or(1, |_| SENDS_MAX) {
            let items = writes.iter().map(|(account, effect)| account.request_item(*effect)).collect();
            match self.send(async { self.connect().await?.transact(items, idempotency_key).await }).await {
                Ok(response) => {
                    if outcome == Outcome::Unknown {
                        self.ledger
                            .count(format!("resent after an unknown outcome: {:?}", response.outcome()));
                    }

                    // A key can become absent again, and let an earlier request commit. A version never returns.
                    let failed = Vec::from_iter(response.failed.iter().map(|item| item.index as usize));
                    let is_final = outcome == Outcome::Failed
                        || failed.iter().any(|&item| writes[item].0.value.is_some());
                    outcome = match response.outcome() {
                        TransactionOutcome::Cancelled if is_final => Outcome::Cancelled(failed),
                        TransactionOutcome::Cancelled => Outcome::Unknown,
                        _ => Outcome::Committed,
                    };
                    break;
                }
                Err(error) if error.had_no_effect() => {}
                Err(_) => outcome = Outcome::Unknown,
            }
            pause().await;
        }

        let items = writes.iter().map(|(account, effect)| account.history_item(*effect)).collect();
        self.record("transfer", invoked, items, outcome.clone());
        outcome
    }

    /// Returns the effect that leaves an account with this balance.
    fn set(&self, balance: u64) -> Effect {
        if balance == 0 { Effect::Delete } else { Effect::Put(self.ledger.new_value(balance)) }
    }

    /// Connects to a random node that is running.
    async fn connect(&self) -> Result<Connection, Error> {
        let mut hosts = Vec::from_iter(&self.hosts);
        fastrand::shuffle(&mut hosts);
        for host in hosts {
            if let Ok(connection) = Connection::open(host, BUCKET_TYPE).await {
                return Ok(connection);
            }
        }
        Err(Error::Io(io::ErrorKind::ConnectionRefused.into()))
    }

    /// Awaits a request until this client's timeout, and counts its error.
    async fn send<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let timeout = TIMEOUTS[self.number as usize % TIMEOUTS.len()];
        let result = tokio::time::timeout(timeout, request).await;
        let result = result.unwrap_or_else(|elapsed| Err(Error::Io(elapsed.into())));
        result.inspect_err(|error| self.ledger.count(format!("error: {error}")))
    }

    fn record(&self, kind: &str, invoked: Duration, items: Vec<Item>, outcome: Outcome) {
        let completed = self.ledger.now();
        self.ledger.record(kind, Transaction { client: self.number, invoked, completed, items, outcome });
    }
}

impl Account {
    fn history_item(&self, effect: Effect) -> Item {
        Item { key: self.number, condition: self.value.into(), effect }
    }

    fn request_item(&self, effect: Effect) -> RondelTransactionItem {
        let (op, value) = match effect {
            Effect::Keep => (TransactionOp::Check, None),
            Effect::Put(value) => (TransactionOp::Put, Some(value.to_string().into())),
            Effect::Delete => (TransactionOp::Delete, None),
        };
        conditional_item(op, &account_key(self.number), value, self.context.clone())
    }
}

async fn pause() {
    clock::sleep(Duration::from_millis(fastrand::u64(..=PAUSE_MS_MAX))).await;
}
