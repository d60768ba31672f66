//! Rewinds, undoes and restores a plain counter or a table, which the ledger has no workload for, while a client writes.

use super::overwrite::is_exact;
use crate::sim::combined::{
    node::Node,
    site::{CheckResult, eventually, failed, within},
    swarm::{DataKind, operator::Operator, oracles::Oracle, plan::Step},
    workloads::Failure,
};
use futures_util::future::join;
use rondel_backup::{Directory, Moment, RestoreOptions, RewindError, RewindRequest, Selection};
use rondel_core::request::{Need, Options};
use rondel_dt::{Change, Kind, UpdateOptions, Value};
use rondel_dynamodb::{
    KeyAttribute, KeySchema, KeyType, TableDefinition, TableError, TableSchema, WriteAction,
    model::{AttributeValue, Item},
};
use std::{cell::Cell, sync::Arc, time::Duration};

/// The client's writes stay below these amounts, so a number shows which of the three it has.
const GOOD: i64 = 1 << 20;
const BAD: i64 = 1 << 40;
const QUIET_KEY: &str = "quiet";
const BUSY_KEY: &str = "busy";
const PAUSE_MAX: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(5);

/// A bucket of counters, or a table, with two keys.
#[derive(Clone)]
struct Numbers {
    name: String,
    is_table: bool,
}

struct BusyRewind<'a> {
    operator: &'a Operator<'a>,
    numbers: Numbers,
    /// The client's writes to the busy key.
    attempted: Cell<i64>,
    acknowledged: Cell<i64>,
}

pub(crate) async fn rewind(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    if !is_exact(operator) {
        return Ok(false);
    }
    let mut rng = step.rng();
    let is_table = operator.site.run.scenario.has(DataKind::Tables) && rng.chance(0.6);
    let numbers = Numbers { name: format!("busy-{}", operator.rng().u64()), is_table };
    let busy = BusyRewind { operator, numbers, attempted: Cell::new(0), acknowledged: Cell::new(0) };

    busy.insist(|numbers, node| async move { numbers.create(&node).await }).await?;
    let outcome = Box::pin(busy.run()).await;
    // The scripts expect one table.
    busy.insist(|numbers, node| async move { numbers.remove(&node).await }).await?;
    outcome
}

impl BusyRewind<'_> {
    async fn run(&self) -> CheckResult<bool> {
        let operator = self.operator;
        let mut backups = Vec::new();
        for amount in [GOOD, BAD] {
            if !self.write(QUIET_KEY, amount).await || !self.write(BUSY_KEY, amount).await {
                return Ok(false);
            }
            backups.push(operator.take_backup(false).await?.name.clone());
        }

        let damaged = if self.numbers.is_table { BAD } else { GOOD + BAD };
        let Some(plan) = self.beside_client(self.plan(&backups[0], &backups[1])).await? else {
            return Ok(false);
        };
        for (undo, oracle, base) in [(false, Oracle::Rewind, GOOD), (true, Oracle::Undo, damaged)] {
            if !self.beside_client(self.apply(&plan, undo)).await? {
                return Ok(false);
            }
            self.check(base).await.map_err(|problem| format!("with undo = {undo}, {problem}"))?;
            operator.judged(oracle);
        }

        if self.beside_client(self.restore(&backups[0])).await {
            // A restore that replaces the counter takes the increments that it has seen.
            self.acknowledged.set(if self.numbers.is_table { self.acknowledged.get() } else { 0 });
            let base = if self.numbers.is_table { damaged } else { GOOD };
            self.check(base).await.map_err(|problem| format!("after a restore, {problem}"))?;
            operator.judged(Oracle::Restore);
        }
        Ok(true)
    }

    async fn plan(&self, target: &str, present: &str) -> CheckResult<Option<Directory>> {
        let Operator { shelf, site, .. } = self.operator;
        let plan = shelf.new_plan()?;
        let mut selection = Selection::default();
        selection.bucket = Some(self.numbers.bucket().into());
        let request = RewindRequest {
            selection,
            to: Moment::Named(target.into()),
            present: present.into(),
            until_ms: None,
        };

        let _in_use = shelf.in_use.lock().await;
        shelf.targets.borrow_mut().insert(target.into());
        let cluster = site.for_backup_command(&mut self.operator.rng());
        let report =
            Box::pin(rondel_backup::plan_rewind(&shelf.directory, &cluster, &request, &plan, |_, _| {}))
                .await;
        self.operator.note_of_shelf(&format!("the operator plans {request:?}: {report:?}"));
        Ok(report.is_ok().then_some(plan))
    }

    /// Returns false if the plan has expired.
    async fn apply(&self, plan: &Directory, undo: bool) -> CheckResult<bool> {
        let attempt = async || {
            let cluster = self.operator.site.for_backup_command(&mut self.operator.rng());
            let report = Box::pin(rondel_backup::apply_rewind(plan, &cluster, undo, |_| {})).await;
            self.operator
                .note_of_shelf(&format!("the operator applies a plan with undo = {undo}: {report:?}"));
            match report {
                Err(RewindError::Expired) => Ok(false),
                report => report.map(|_| true).map_err(failed("a rewind")),
            }
        };
        eventually(self.operator.control, attempt).await
    }

    /// Returns whether the restore is complete. It replaces a counter, and keeps the items of a table.
    async fn restore(&self, backup: &str) -> bool {
        let Operator { shelf, site, .. } = self.operator;
        let mut options = RestoreOptions::default();
        options.at = Some(backup.into());
        options.bucket = Some(self.numbers.bucket().into());
        options.replace = !self.numbers.is_table;

        let _in_use = shelf.in_use.lock().await;
        let cluster = site.for_backup_command(&mut self.operator.rng());
        let report = Box::pin(rondel_backup::restore(&shelf.directory, &cluster, &options, |_| {})).await;
        report.is_ok_and(|report| report.name == backup && report.refused == 0)
    }

    /// Runs a command while the client writes to the busy key.
    async fn beside_client<T>(&self, command: impl Future<Output = T>) -> T {
        let is_over = Cell::new(false);
        let client = async {
            let mut rng = self.operator.rng();
            while !is_over.get() {
                self.attempted.update(|count| count + 1);
                let amount = if self.numbers.is_table { self.attempted.get() } else { 1 };
                let is_acknowledged = self.write(BUSY_KEY, amount).await;
                self.acknowledged.update(|count| count + i64::from(is_acknowledged));
                self.operator.control.sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
            }
        };
        let command = async {
            let outcome = command.await;
            is_over.set(true);
            outcome
        };
        join(Box::pin(command), Box::pin(client)).await.0
    }

    /// Waits until the quiet key has `base`, and the busy one has that with the client's writes.
    async fn check(&self, base: i64) -> CheckResult {
        let [least, most] = [&self.acknowledged, &self.attempted].map(Cell::get);
        let is_right = |busy: i64| match self.numbers.is_table {
            true => (1..=most).contains(&busy) || least == 0 && busy == base,
            false => (least..=most).contains(&(busy - base)),
        };

        let attempt = async || {
            let quiet =
                self.insist(|numbers, node| async move { numbers.read(&node, QUIET_KEY).await }).await?;
            let busy =
                self.insist(|numbers, node| async move { numbers.read(&node, BUSY_KEY).await }).await?;
            match quiet == base && is_right(busy) {
                true => Ok(()),
                false => Err(format!(
                    "{} has {quiet:#x} and {busy:#x}, from {base:#x} and {least} to {most} writes",
                    self.numbers.bucket()
                )),
            }
        };
        eventually(self.operator.control, attempt).await
    }

    /// Returns whether the write was acknowledged.
    async fn write(&self, key: &'static str, amount: i64) -> bool {
        self.ask(|numbers, node| async move { numbers.write(&node, key, amount).await }).await.is_ok()
    }

    async fn insist<T: Send + 'static, F: Future<Output = Result<T, Failure>> + Send + 'static>(
        &self,
        request: impl Fn(Numbers, Arc<Node>) -> F,
    ) -> CheckResult<T> {
        eventually(self.operator.control, async || self.ask(&request).await).await
    }

    async fn ask<T: Send + 'static, F: Future<Output = Result<T, Failure>> + Send + 'static>(
        &self,
        request: impl Fn(Numbers, Arc<Node>) -> F,
    ) -> CheckResult<T> {
        let node = self.operator.site.any_serving(&mut self.operator.rng()).ok_or("no node serves")?;
        let response = node.call(request(self.numbers.clone(), node.clone()));
        let response =
            within(self.operator.control, PATIENCE, response).await.ok_or("a request gets no response")?;
        response.map_err(|failure| format!("a request fails: {failure:?}"))
    }
}

impl Numbers {
    fn bucket(&self) -> String {
        format!("{}/{}", if self.is_table { "dynamodb" } else { "default" }, self.name)
    }

    async fn create(&self, node: &Node) -> Result<(), Failure> {
        if !self.is_table {
            return Ok(());
        }
        let partition = vec![KeyAttribute { name: "id".into(), kind: KeyType::String }];
        let schema = TableSchema::new(KeySchema { partition, sort: Vec::new() });
        match node
            .tables()
            .create_table(TableDefinition::new(self.name.clone(), <_>::default(), schema))
            .await
        {
            Ok(_) | Err(TableError::TableExists(_)) => Ok(()),
            Err(error) => Err(Failure::refused(error)),
        }
    }

    async fn remove(&self, node: &Node) -> Result<(), Failure> {
        if !self.is_table {
            return Ok(());
        }
        let store = node.tables();
        match async { store.delete_table(&*store.table(&self.name).await?).await }.await {
            Ok(()) | Err(TableError::NoSuchTable(_)) => Ok(()),
            Err(error) => Err(Failure::refused(error)),
        }
    }

    /// Adds to a counter, or replaces an item.
    async fn write(&self, node: &Node, key: &str, amount: i64) -> Result<(), Failure> {
        if !self.is_table {
            let options = UpdateOptions { options: of_majority(), ..UpdateOptions::default() };
            let written = node.dt.update(&self.counter(key), &Change::Counter(amount), options).await;
            return written.map(drop).map_err(Failure::refused);
        }

        let table = node.tables().table(&self.name).await.map_err(Failure::refused)?;
        let mut item = item_key(key);
        item.insert("amount".into(), AttributeValue::String(amount.to_string()));
        node.tables()
            .write_item(&table, &WriteAction::Put(item).into())
            .await
            .map(drop)
            .map_err(Failure::refused)
    }

    async fn read(&self, node: &Node, key: &str) -> Result<i64, Failure> {
        if !self.is_table {
            let found = node.dt.fetch(&self.counter(key), Kind::Counter, of_majority()).await?;
            return match found.map(|found| found.value) {
                Some(Value::Counter(count)) => i64::try_from(count).map_err(Failure::wrong),
                other => Err(Failure::Wrong(format!("the counter is {other:?}"))),
            };
        }

        let table = node.tables().table(&self.name).await.map_err(Failure::refused)?;
        let item = node.tables().get_item(&table, &item_key(key)).await.map_err(Failure::refused)?;
        match item.as_ref().and_then(|item| item.get("amount")) {
            Some(AttributeValue::String(amount)) => amount.parse().map_err(Failure::wrong),
            _ => Err(Failure::Wrong(format!("the item is {item:?}"))),
        }
    }

    fn counter(&self, key: &str) -> rondel_dt::Key {
        rondel_dt::Key::new("default", &self.name, key).expect("the names are short")
    }
}

fn item_key(key: &str) -> Item {
    Item::from_iter([("id".to_owned(), AttributeValue::String(key.into()))])
}

fn of_majority() -> Options {
    Options { need: Need::Quorum, owners: Need::Quorum, ..Options::default() }
}
