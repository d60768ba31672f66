//! The requests of the table's clients. Each goes through a random node, and is added to the history.

use super::{
    RANKING, TABLE, TableClient,
    history::{KEYS, contents_of, value_of},
};
use crate::sim::combined::{client::Checked, site::CheckResult, workloads::Failure};
use futures_util::future::try_join;
use rondel_core::env::Rng;
use rondel_dynamodb::{
    CancellationReason, ItemQuery, ItemSelection, ItemWrite, SecondaryIndex, Table, TableError, TableStore,
    WriteAction,
    model::{
        self, AttributePath, AttributeValue, Comparator, Item, Operand, Update, UpdateAction, UpdateOperand,
    },
};
use std::{sync::Arc, time::Duration};
use xtask_history::transactions::{Condition, Effect, Item as Access, Outcome, Transaction};

/// The number of item collections.
const GROUPS: usize = 2;
/// About the time in which a write reaches the global indexes.
const COURIER_LAG: Duration = Duration::from_millis(200);

impl TableClient<'_> {
    pub(super) async fn step(self, keys: &[usize], rng: &mut Rng) -> CheckResult {
        let mut keys = keys.to_vec();
        rng.shuffle(&mut keys);
        keys.truncate(if rng.chance(0.25) { 2 } else { 1 });

        let mut accesses = Vec::from_iter(keys.iter().map(|key| Access::delete(*key, Condition::Any)));
        match rng.below(20) {
            0 => return self.query(keys[0] % GROUPS).await,
            1..10 => accesses = self.read(keys).await?.unwrap_or(accesses),
            _ => {}
        }

        let is_race = rng.chance(0.3);
        let ranking = self.check_ranking(accesses[0].key % GROUPS, rng.between(Duration::ZERO, COURIER_LAG));
        let mut write = || {
            for access in &mut accesses {
                access.effect = if rng.chance(0.2) { Effect::Delete } else { Effect::Put(self.new_value()) };
            }
            self.write(accesses.clone(), rng.chance(0.5))
        };
        let writes = async {
            if is_race { try_join(write(), write()).await.map(drop) } else { write().await.map(drop) }
        };
        try_join(writes, ranking).await.map(drop)
    }

    /// Writes one item, or several in a transaction.
    pub(super) async fn write(self, accesses: Vec<Access>, is_update: bool) -> Checked {
        let invoked = self.site.run.control.elapsed();
        let deleted = accesses.iter().filter(|access| access.effect == Effect::Delete);
        self.site.table.lock().deleted.extend(deleted.map(|access| access.key));
        let writes = Vec::from_iter(accesses.iter().map(|access| to_write(access, is_update)));
        let request = move |store: TableStore, table: Arc<Table>| async move {
            let writes = Vec::from_iter(writes.into_iter().map(|write| (table.clone(), write)));
            let written = match &writes[..] {
                [(table, write)] => store.write_item(table, write).await.map(drop),
                writes => store.transact_write(writes, None).await.map(drop),
            };
            match written {
                Err(TableError::ConditionFailed(_)) => Ok(Outcome::Cancelled(vec![0])),
                Err(TableError::Cancelled(reasons)) => {
                    let is_false = |place: &usize| {
                        matches!(reasons[*place], Some(CancellationReason::ConditionFailed(_)))
                    };
                    Ok(Outcome::Cancelled((0..reasons.len()).filter(is_false).collect()))
                }
                written => written.map(|()| Outcome::Committed),
            }
        };

        let response = self.send(request).await?;
        let outcome = match &response {
            Ok(outcome) => outcome.clone(),
            Err(Failure::Unknown(_)) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        };
        self.record(invoked, accesses, outcome);
        Ok(response.map(drop))
    }

    /// Adds a global index in place of the one that was added before.
    pub(super) async fn add_index(self, index: &SecondaryIndex) -> Checked {
        let index = index.clone();
        self.send(move |store, table| async move {
            let changed = store.update_table(&table, |definition| {
                if definition.schema.index(&index.name).is_none() {
                    definition.schema.indexes.truncate(3);
                    definition.schema.indexes.push(index.clone());
                }
                Ok(())
            });
            changed.await.map(drop)
        })
        .await
    }

    pub(super) fn new_value(self) -> u64 {
        self.site.run.next_version().into()
    }

    /// Reads one item, or several as of one moment.
    pub(super) async fn read(self, keys: Vec<usize>) -> Checked<Vec<Access>> {
        let invoked = self.site.run.control.elapsed();
        let response = self.send(move |store, table| async move {
            let reads = Vec::from_iter(keys.iter().map(|key| (table.clone(), key_item(*key))));
            let items = match &reads[..] {
                [(table, key)] => vec![store.get_item(table, key).await?],
                reads => store.transact_get(reads).await?,
            };
            Ok(Vec::from_iter(
                keys.into_iter()
                    .zip(items)
                    .map(|(key, item)| Access::check(key, item.as_ref().map(value_of))),
            ))
        });
        Ok(response.await?.inspect(|seen| self.record(invoked, seen.clone(), Outcome::Committed)))
    }

    /// Reads a collection through the local index, which counts as a separate read of each item.
    async fn query(self, group: usize) -> CheckResult {
        let invoked = self.site.run.control.elapsed();
        let selection = ItemSelection::Collection { equal: vec![number(group as u64)], range: None };
        let query = ItemQuery { index: Some("local".into()), selection, ..ItemQuery::scan() };
        let response = self.send(move |store, table| async move { store.query(&table, &query).await });
        let Ok(page) = response.await? else { return Ok(()) };
        if !page.items.is_sorted_by_key(value_of) {
            return Err(format!("the table's local index is out of order: {page:?}"));
        }

        let found = contents_of(page.items)?;
        for key in (group..KEYS).step_by(GROUPS) {
            self.record(invoked, vec![Access::check(key, found.get(&key).map(value_of))], Outcome::Committed);
        }
        Ok(())
    }

    /// Notes the items that a global index lacks, although they have been in their collection since the last check.
    async fn check_ranking(self, group: usize, after: Duration) -> CheckResult {
        self.site.run.control.sleep(after).await;
        let selection = ItemSelection::Collection { equal: vec![number(group as u64)], range: None };
        let query = ItemQuery { index: Some(RANKING.into()), selection, ..ItemQuery::scan() };
        let response = self.send(move |store, table| async move { store.query(&table, &query).await });
        let Ok(page) = response.await? else { return Ok(()) };
        let found = contents_of(page.items)?;

        let mut history = self.site.table.lock();
        let mut staying =
            history.base.keys().filter(|key| *key % GROUPS == group && !history.deleted.contains(key));
        if let Some(key) = staying.find(|key| !found.contains_key(key)) {
            let now = self.site.run.control.elapsed();
            history.omission =
                Some(format!("at {now:?} a global index lacked item {key}, which had stayed in its range"));
        }
        Ok(())
    }

    pub(super) fn record(self, invoked: Duration, items: Vec<Access>, outcome: Outcome) {
        let control = &self.site.run.control;
        let request = Transaction { client: 0, invoked, completed: control.elapsed(), items, outcome };
        control.note(&format!("the table: {request}"));
        self.site.table.lock().requests.push(request);
    }

    async fn send<T, F>(
        self,
        request: impl FnOnce(TableStore, Arc<Table>) -> F + Send + 'static,
    ) -> Checked<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, TableError>> + Send + 'static,
    {
        let run = &self.site.run;
        let Some(node) = self.site.entry_node(self.entry, &mut run.table_rng.lock()) else {
            return Ok(Err(Failure::refused("no node serves")));
        };

        let store = node.tables().clone();
        let response = node.call(async move {
            let table = store.table(TABLE).await.map_err(Failure::refused)?;
            Ok(request(store, table).await?)
        });
        let response = response.await;

        run.count_request(response.is_ok());
        match response {
            Err(Failure::Wrong(why)) => {
                Err(format!("a request to the table fails on node {}: {why}", node.number))
            }
            response => Ok(response),
        }
    }
}

impl From<TableError> for Failure {
    fn from(error: TableError) -> Self {
        match error {
            TableError::Key(_) | TableError::Invalid(_) | TableError::Undecodable(_) => Self::wrong(error),
            _ if error.nothing_was_done() => Self::refused(error),
            _ => Self::Unknown(error.to_string()),
        }
    }
}

fn to_write(access: &Access, is_update: bool) -> ItemWrite {
    let key = key_item(access.key);
    let path = AttributePath::new;
    // Few colors, so that items regain their pointers. An item without one is not in the global indexes.
    let color = |value: u64| (!value.is_multiple_of(5)).then(|| number(value % 2));
    let set = |value: AttributeValue| UpdateAction::Set(UpdateOperand::Value(value.into()));

    let action = match access.effect {
        Effect::Keep => WriteAction::Check(key),
        Effect::Delete => WriteAction::Delete(key),
        Effect::Put(value) if is_update => {
            let actions = vec![
                (path("value"), set(number(value))),
                (path("color"), color(value).map_or(UpdateAction::Remove, set)),
                // An update that runs twice makes a second record.
                (path("updates"), UpdateAction::Add(number(1).into())),
            ];
            WriteAction::Update(key, Update { actions })
        }
        Effect::Put(value) => {
            let color = color(value).map(|color| ("color".into(), color));
            WriteAction::Put(key.into_iter().chain([("value".into(), number(value))]).chain(color).collect())
        }
    };
    let condition = match access.condition {
        Condition::Any => None,
        Condition::Absent => Some(model::Condition::NotExists(path("id"))),
        Condition::Present => Some(model::Condition::Exists(path("id"))),
        Condition::Is(value) => Some(model::Condition::Compare(
            Operand::Path(path("value")),
            Comparator::Equal,
            Operand::Value(number(value).into()),
        )),
    };
    ItemWrite { condition, ..action.into() }
}

pub(super) fn key_item(key: usize) -> Item {
    [("group".into(), number((key % GROUPS) as u64)), ("id".into(), number(key as u64))].into()
}

fn number(value: u64) -> AttributeValue {
    AttributeValue::Number(value.cast_signed().into())
}
