//! The bank's requests. Each goes through a random node, and is recorded in the history.

use super::{
    Bank,
    books::{Accounts, check_total, checks},
};
use crate::sim::combined::{
    client::{Checked, Client, Contract},
    ledger::{Key, Version},
    node::Node,
    site::CheckResult,
    workloads::{
        Failure, KEYS, Objects, Quorum, Reading, Receipt, Update, VERSION_INDEX, Workload, parse_key,
    },
};
use futures_util::future::try_join_all;
use rondel_core::{
    register::RegisterError,
    transaction::{TransactionError, TurnTicket},
};
use rondel_kv::{
    ConsistentObject, Context, KeyCondition, QueryOptions, Terms, TransactError, TransactionItem,
    TransactionOptions,
};
use std::{fmt::Debug, sync::Arc, time::Duration};
use xtask_history::transactions::{Item, Outcome, Transaction};

/// The pause between the reads of a snapshot, in which transfers can commit.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(25);
/// Longer than a rival's abandoned turn lasts.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a joint read of all accounts.
#[derive(Default)]
pub(in crate::sim::combined) struct Statement {
    pub(super) accounts: Accounts,
    contexts: [Option<Context>; KEYS as usize],
}

/// What a transaction does to an account, on the condition that the account is as in a [`Statement`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    Check,
    Put(Version),
    Delete,
}

/// How a client sends a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) enum Delivery {
    /// Without an idempotency token.
    Once,
    /// With a token and this timeout, and then again whatever the response.
    Repeated(Option<Duration>),
    /// With a token, twice at once.
    Duplicated,
    /// With a token, after a turn at its keys. If it does not commit, the turn is left to expire.
    InTurn,
}

/// The response to one request for a transaction. Of several with the same token, the least decides the outcome.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Response {
    Committed,
    Repeated,
    Unknown(String),
    Cancelled(Vec<usize>),
    Failed(String),
}

impl Bank<'_> {
    /// Reads all accounts jointly, and checks their total.
    pub(in crate::sim::combined) async fn read_all(&self) -> Checked<Statement> {
        let began = self.now();
        let response = self.read_unchecked().await?;
        let Ok(Statement { accounts, .. }) = &response else { return Ok(response) };

        if self.site.ledger().bank.has_accepted_loss {
            for (key, account) in (0..).zip(accounts) {
                self.site.ledger().bank.observe(key, &account.iter().copied().collect(), self.now());
            }
        } else {
            self.record(began, checks(accounts), Outcome::Committed);
            check_total(accounts).map_err(|problem| format!("in a joint read at {began:.3?}, {problem}"))?;
        }
        Ok(response)
    }

    pub(super) async fn read_unchecked(&self) -> Checked<Statement> {
        self.send("a joint read", async |objects, node| {
            let keys: Vec<_> =
                (0..KEYS).map(|key| (objects.bucket.clone(), key.to_string().into())).collect();
            let found = node.kv.read_together(&keys, None).await.map_err(Failure::refused)?;

            let mut statement = Statement::default();
            for (key, found) in found.into_iter().enumerate() {
                let Some(found) = found else { continue };
                statement.accounts[key] = objects.versions(&found.siblings)?.pop_first();
                statement.contexts[key] = Some(found.context);
            }
            Ok(statement)
        })
        .await
    }

    /// Reads one account without a transaction.
    pub(super) async fn read_one(&self, key: Key) -> CheckResult {
        let began = self.now();
        let read = async move |objects: Arc<Objects>, node: Arc<Node>| {
            objects.read(&node, key, Quorum::Default).await
        };

        if let Ok(mut found) = self.send(&format!("a read of key {key}"), read).await? {
            let item = Item::check(key as usize, found.versions.pop_first().map(u64::from));
            self.record(began, vec![item], Outcome::Committed);
        }
        Ok(())
    }

    /// Puts `version` into one account, or deletes the account, without a transaction.
    pub(super) async fn write_one(
        &self,
        statement: &Statement,
        key: Key,
        version: Option<Version>,
    ) -> CheckResult {
        let context = statement.contexts[key as usize].as_ref().map(Context::to_bytes);
        let update = Update {
            key,
            version,
            read: Some(Reading { context, ..Reading::default() }),
            is_conditional: false,
            request_id: None,
        };
        let write = async |objects: Arc<Objects>, node: Arc<Node>| {
            objects.write(&node, update, Quorum::Default).await
        };

        let began = self.now();
        let outcome = match self.send(&format!("a write of {version:?} to key {key}"), write).await? {
            Ok(Receipt::Absent) => {
                self.record(began, vec![Item::check(key as usize, None)], Outcome::Committed);
                return Ok(());
            }
            Ok(_) => Outcome::Committed,
            Err(Failure::Unknown(_)) => Outcome::Unknown,
            Err(Failure::Conflict) => Outcome::Cancelled(vec![0]),
            Err(_) => Outcome::Failed,
        };
        self.record(
            began,
            vec![statement.history_item(key, version.map_or(Change::Delete, Change::Put))],
            outcome,
        );
        Ok(())
    }

    /// Sends a transaction. A cancellation is a [`Failure::Conflict`].
    pub(super) async fn transact(
        &self,
        statement: &Statement,
        changes: &[(Key, Change)],
        delivery: Delivery,
    ) -> Checked {
        let what = format!("the transaction {changes:?}, {delivery:?},");
        let token = self.site.run.next_version().to_string().into_bytes();
        let ticket = match delivery {
            Delivery::InTurn => self.take_turn(changes).await?.ok(),
            _ => None,
        };
        let request = |timeout| {
            let items =
                changes.iter().map(|(key, change)| statement.request_item(self.objects, *key, *change));
            let mut options = TransactionOptions::default();
            options.idempotency_token = (!matches!(delivery, Delivery::Once)).then(|| token.clone());
            options.timeout = timeout;
            options.ticket = ticket;
            self.request_transaction(&what, items.collect(), options)
        };

        let began = self.now();
        let mut responses = match delivery {
            Delivery::Once | Delivery::InTurn => vec![request(None).await?],
            Delivery::Repeated(timeout) => vec![request(timeout).await?, request(None).await?],
            Delivery::Duplicated => try_join_all([request(None), request(None)]).await?,
        };
        if let (Delivery::Repeated(_), [Response::Committed, Response::Cancelled(_)])
        | (_, [Response::Committed, Response::Committed]) = (delivery, &responses[..])
        {
            return Err(format!("at {began:.3?}, {what} runs twice despite its token: {responses:?}"));
        }

        responses.sort();
        let (outcome, result) = match responses.remove(0) {
            Response::Committed | Response::Repeated => (Outcome::Committed, Ok(())),
            Response::Unknown(why) => (Outcome::Unknown, Err(Failure::Unknown(why))),
            Response::Cancelled(failed) => (Outcome::Cancelled(failed), Err(Failure::Conflict)),
            Response::Failed(why) => (Outcome::Failed, Err(Failure::Refused(why))),
        };
        self.record(
            began,
            changes.iter().map(|(key, change)| statement.history_item(*key, *change)).collect(),
            outcome,
        );
        Ok(result)
    }

    async fn take_turn(&self, changes: &[(Key, Change)]) -> Checked<TurnTicket> {
        let keys: Vec<_> =
            changes.iter().map(|(key, _)| (self.objects.bucket.clone(), key.to_string().into())).collect();
        self.send("a turn", move |_, node| async move {
            let ticket = node.kv.turn_ticket();
            let turn = node.kv.turn(&keys, ticket).map_err(Failure::refused)?.timeout(TURN_TIMEOUT);
            turn.take(Duration::ZERO).await.map_err(Failure::refused)?;
            Ok(ticket)
        })
        .await
    }

    async fn request_transaction(
        &self,
        what: &str,
        items: Vec<TransactionItem>,
        options: TransactionOptions,
    ) -> CheckResult<Response> {
        let response = self.send(what, async |_, node| match node.kv.transact(items, options).await {
            Ok(transacted) if transacted.is_repeated => Ok(Response::Repeated),
            Ok(_) => Ok(Response::Committed),
            Err(TransactError::Cancelled(failed)) => {
                Ok(Response::Cancelled(failed.iter().map(|it| it.0).collect()))
            }
            Err(TransactError::Transaction(error)) if !error.nothing_was_done() => {
                Err(Failure::Unknown(error.to_string()))
            }
            Err(TransactError::Transaction(
                error @ (TransactionError::TokenMismatch
                | TransactionError::Register(RegisterError::Refused(_))),
            )) => Err(Failure::wrong(error)),
            Err(error) => Err(Failure::refused(error)),
        });

        Ok(response.await?.unwrap_or_else(|failure| match failure {
            Failure::Refused(why) => Response::Failed(why),
            other => Response::Unknown(format!("{other:?}")),
        }))
    }

    /// Returns the entries of the index of versions, in the order of the keys. None may be uncommitted or stale.
    pub(super) async fn query(&self) -> Checked<Vec<(Key, Version)>> {
        let began = self.now();
        let response = self.send("a query for versions", async |objects, node| {
            let all = Terms::Between("0".into(), Version::MAX.to_string().into());
            let page = node.kv.query(&objects.bucket, VERSION_INDEX, &all, QueryOptions::default()).await;

            let mut entries: Vec<(Key, Version)> = Vec::new();
            for found in page.map_err(Failure::refused)?.matches {
                entries.push((
                    parse_key(&found.key)?,
                    serde_json::from_slice(&found.term).map_err(Failure::wrong)?,
                ));
            }
            entries.sort_unstable();
            Ok(entries)
        });
        let response = response.await?;

        let books = &mut self.site.ledger().bank;
        for &(key, version) in response.iter().flatten() {
            if books.was_replaced(version, began) {
                return Err(format!("at {began:.3?}, the bank's index has the replaced version {version}"));
            }
            books.observe(key, &[version].into(), self.now());
        }
        Ok(response)
    }

    /// Reads a snapshot slowly, as the backup of a large bank would, and checks it.
    pub(super) async fn read_snapshot(&self) -> CheckResult {
        let began = self.now();
        let response = self.send("a snapshot", async |objects, node| {
            let snapshot = node.cluster.snapshot().await.map_err(Failure::refused)?;
            let registers = node.cluster.registers::<ConsistentObject>();

            let mut accounts = Accounts::default();
            for (key, account) in accounts.iter_mut().enumerate() {
                let row = node
                    .kv
                    .buckets()
                    .row(&objects.bucket, key.to_string().as_bytes())
                    .map_err(Failure::refused)?;
                let found = snapshot.get(&registers, row).await.map_err(Failure::refused)?;
                *account = found.map(|found| objects.version(found.value.content())).transpose()?;
                node.cluster.env().sleep(SNAPSHOT_PAUSE).await;
            }
            snapshot.finish().await.map_err(Failure::refused)?;
            Ok(accounts)
        });

        let Ok(accounts) = response.await? else { return Ok(()) };
        let checked = self.site.ledger().bank.check_snapshot(&accounts, began, self.now());
        checked.map_err(|problem| format!("in a snapshot at {began:.3?}, {problem}"))
    }

    pub(super) async fn send<T, F>(
        &self,
        what: &str,
        request: impl FnOnce(Arc<Objects>, Arc<Node>) -> F,
    ) -> Checked<T>
    where
        T: Debug + Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let mut serving = self.nodes.map_or_else(|| self.site.cluster.nodes(), <[u32]>::to_vec);
        serving.retain(|number| self.site.cluster.is_serving(*number));
        let Some(node) = self.rng().choose(&serving).and_then(|number| self.site.running(*number)) else {
            return Ok(Err(Failure::refused("no node serves")));
        };

        let client =
            Client { site: self.site, workload: &self.workload(), node: &node, contract: Contract::DEFAULT };
        client.send(what, |_, node| request(self.objects.clone(), node)).await
    }

    fn record(&self, invoked: Duration, items: Vec<Item>, outcome: Outcome) {
        let transaction = Transaction { client: 0, invoked, completed: self.now(), items, outcome };
        self.site.ledger().bank.history.push(transaction);
    }
}

impl Statement {
    fn request_item(&self, objects: &Objects, key: Key, change: Change) -> TransactionItem {
        let condition =
            self.contexts[key as usize].clone().map_or(KeyCondition::Absent, KeyCondition::Version);
        let name = key.to_string();
        match change {
            Change::Check => TransactionItem::check(&objects.bucket, name, condition),
            Change::Put(version) => {
                TransactionItem::put(&objects.bucket, name, objects.content(version), condition)
            }
            Change::Delete => TransactionItem::delete(&objects.bucket, name, condition),
        }
    }

    fn history_item(&self, key: Key, change: Change) -> Item {
        let key = key as usize;
        let held = self.accounts[key].map(u64::from);
        match change {
            Change::Check => Item::check(key, held),
            Change::Put(version) => Item::put(key, held.into(), version.into()),
            Change::Delete => Item::delete(key, held.into()),
        }
    }
}

impl Debug for Statement {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.accounts.fmt(out)
    }
}
