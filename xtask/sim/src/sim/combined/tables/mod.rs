//! A DynamoDB table whose items change, and which gets a new global index, throughout the faults of each episode.
//!
//! It is no [`Workload`](super::workloads::Workload), since transactions span its keys, and its stream must show every write.
//!
//! After each episode, the backfill must have ended, no outbox may be left, and each index must have exactly the items
//! with its key. A query beside a write may lack no item that has stayed in its range.

mod backup;
mod history;
mod loss;
mod requests;

pub(super) use backup::TableBackup;
pub(super) use history::TableHistory;

use super::{
    Episode,
    client::{Checked, retry},
    site::{CheckResult, DETECTION, Site, eventually, failed},
};
use crate::sim::combined::swarm::DataKind;
use futures_util::future::try_join3;
use history::{Contents, KEYS, contents_of};
use rondel_dynamodb::{
    IndexProjection, IndexScope, ItemQuery, KeyAttribute, KeySchema, KeyType, STREAM_SHARDS, SecondaryIndex,
    StreamPosition, StreamView, Table, TableDefinition, TableError, TableSchema, TableStore,
};
use std::{cell::Cell, sync::Arc, time::Duration};
use xtask_history::transactions::{Condition, Item as Access};

const TABLE: &str = "orders";
/// A global index in which each write moves its item within its collection.
const RANKING: &str = "ranking";
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The table of one cluster.
#[derive(Clone, Copy)]
struct TableClient<'a> {
    site: &'a Site,
    /// The node that gets the clients' requests; `None` for a random one each time.
    entry: Option<u32>,
}

impl Site {
    /// Puts and gets an item through the node `entry`. No background client competes for it.
    pub(super) async fn use_resting_item(&self, entry: u32) -> Checked {
        let client = TableClient { site: self, entry: Some(entry) };
        let key = self.table.lock().resting_key;
        let written = client.write(vec![Access::put(key, Condition::Any, client.new_value())], false).await?;
        let read = client.read(vec![key]).await?;
        Ok(written.and(read.map(drop)))
    }

    /// Writes an item that no background client changes, so that only a salvage can undo its loss.
    pub(super) async fn write_resting_item(&self) -> CheckResult {
        if !self.run.scenario.has(DataKind::Tables) {
            return Ok(());
        }

        let key = self.table.lock().resting_key;
        self.table_client().overwrite([key]).await
    }

    /// Creates and fills the table, in runs that have one.
    pub(super) async fn create_table(&self) -> CheckResult {
        if !self.run.scenario.has(DataKind::Tables) {
            return Ok(());
        }

        let client = self.table_client();
        client.create_if_absent().await?;
        client.overwrite(0..KEYS).await?;
        client.checkpoint(false).await
    }

    /// Performs `procedure` while a client uses the table, and checks it afterwards.
    pub(super) async fn with_table(
        &self,
        episode: Option<Episode>,
        procedure: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        if !self.run.scenario.has(DataKind::Tables)
            || matches!(episode, Some(Episode::RestoreIntoNew | Episode::RestoreAndLink))
        {
            return procedure.await;
        }

        let client = self.table_client();
        let mut rng = self.run.table_rng.lock().fork();
        let is_over = Cell::new(false);
        let losses_before = client.loss_number().await?;
        // The client leaves two items untouched, so that only the backfill can index them.
        let mut keys = Vec::from_iter(0..KEYS);
        rng.shuffle(&mut keys);
        self.table.lock().resting_key = keys[0];
        let load = async {
            let mut rng = self.run.table_rng.lock().fork();
            while !is_over.get() {
                client.step(&keys[2..], &mut rng).await?;
                self.run.control.sleep(rng.between(Duration::ZERO, self.run.pace.heavy(PAUSE_MAX))).await;
            }
            Ok(())
        };

        let scope = if rng.chance(0.3) { IndexScope::GlobalSpread } else { IndexScope::Global };
        let added = index(format!("global-{}", rng.u64()), scope);
        let operator = async {
            loop {
                self.run.control.sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
                if client.add_index(&added).await?.is_ok() || is_over.get() {
                    return Ok(());
                }
            }
        };
        try_join3(async { procedure.await.map(|()| is_over.set(true)) }, load, operator).await?;

        // A recovery that drops a branch ends with an accepted loss too.
        let has_lost_rows = self.ledger().loss.is_some();
        let has_loss = has_lost_rows
            || matches!(episode, Some(Episode::Recover)) && client.loss_number().await? > losses_before;
        Box::pin(client.finish(&added, has_loss))
            .await
            .map_err(|violation| format!("in the table, {violation}"))
    }

    fn table_client(&self) -> TableClient<'_> {
        TableClient { site: self, entry: None }
    }
}

impl TableClient<'_> {
    async fn loss_number(self) -> CheckResult<u64> {
        Ok(self.site.first_node().await?.cluster.operator().register_loss_number())
    }

    async fn create_if_absent(self) -> CheckResult {
        let node = self.site.first_node().await?;
        let schema = TableSchema {
            is_spread: self.site.run.table_rng.lock().chance(0.3),
            indexes: vec![
                index("local".into(), IndexScope::Local),
                index("global".into(), IndexScope::Global),
                SecondaryIndex::new(
                    RANKING.into(),
                    key_schema("group", "value"),
                    IndexScope::Global,
                    IndexProjection::All,
                ),
            ],
            stream: Some(StreamView::NewAndOldImages),
            ..TableSchema::new(key_schema("group", "id"))
        };

        eventually(&self.site.run.control, async || {
            node.tables().enable().await.map_err(failed("enabling tables"))?;
            match node
                .tables()
                .create_table(TableDefinition::new(TABLE.into(), <_>::default(), schema.clone()))
                .await
            {
                Err(TableError::TableExists(_)) => Ok(()),
                created => created.map(drop).map_err(failed("creating the table")),
            }
        })
        .await
    }

    async fn finish(self, added: &SecondaryIndex, has_loss: bool) -> CheckResult {
        if has_loss {
            // The nodes replace the stream in this time, unless the table's own row is lost.
            self.site.run.control.sleep(DETECTION).await;
            self.create_if_absent().await?;
        }
        retry(self.site, "adding an index", async || self.add_index(added).await).await?;
        self.checkpoint(has_loss).await
    }

    /// Checks the table, and begins a new history.
    async fn checkpoint(self, has_loss: bool) -> CheckResult {
        let control = &self.site.run.control;

        // A write supersedes those with unknown outcomes, which could otherwise take effect during the checks.
        let uncertain = self.site.table.lock().uncertain_keys();
        self.overwrite(uncertain).await?;

        // An index stays active during the backfill that follows a loss.
        let contents = match has_loss {
            true => eventually(control, async || self.check_indexes().await).await?,
            false => self.check_indexes().await?,
        };
        self.read_stream().await?;
        let harm = self.harm().await?;

        let mut history = self.site.table.lock();
        if has_loss {
            history.check_after_loss(&contents, control.elapsed(), &harm)?;
        } else {
            history.check(&contents, control.elapsed())?;
        }
        history.restart(contents);
        Ok(())
    }

    async fn overwrite(self, keys: impl IntoIterator<Item = usize>) -> CheckResult {
        for key in keys {
            let put =
                async || self.write(vec![Access::put(key, Condition::Any, self.new_value())], false).await;
            retry(self.site, "a put of an item", put).await?;
        }
        Ok(())
    }

    /// Waits until no backfill or backlog is left, compares each index with the table, and returns the table's items.
    async fn check_indexes(self) -> CheckResult<Contents> {
        let control = &self.site.run.control;
        let table = eventually(control, async || {
            let table = self.require(async |_, table| Ok(table)).await?;
            let is_backfilling = table.schema().indexes.iter().any(|index| table.is_backfilling(index));
            if is_backfilling { Err(format!("the backfill does not end: {table:?}")) } else { Ok(table) }
        })
        .await?;
        eventually(control, async || {
            // One listing can miss an outbox that is being trimmed.
            let backlogs = self
                .require(async |store, _| Ok([store.backlogs().await?, store.backlogs().await?].concat()))
                .await?;
            backlogs.is_empty().then_some(()).ok_or_else(|| format!("a backlog stays: {backlogs:?}"))
        })
        .await?;

        // The newest index comes first, since any other read would add the items that its backfill has missed.
        let mut indexes = Vec::new();
        for index in table.schema().indexes.iter().rev() {
            indexes.push((index, self.scan(Some(&index.name)).await?));
        }
        let contents = self.scan(None).await?;
        for (index, found) in indexes {
            if !contents.values().filter(|item| index.keys.check_item(item).is_ok()).eq(found.values()) {
                return Err(format!("the index `{}` has {found:?}, and the table {contents:?}", index.name));
            }
        }
        Ok(contents)
    }

    async fn scan(self, index: Option<&String>) -> CheckResult<Contents> {
        let query = ItemQuery { index: index.cloned(), ..ItemQuery::scan() };
        contents_of(self.require(async |store, table| store.query(&table, &query).await).await?.items)
    }

    /// Adds the stream's new records to the history.
    async fn read_stream(self) -> CheckResult {
        let table = self.require(async |_, table| Ok(table)).await?;
        let stream = table.stream().ok_or("the stream is disabled")?;
        for shard in 0..STREAM_SHARDS {
            loop {
                let from = *self
                    .site
                    .table
                    .lock()
                    .positions
                    .get(&(stream.id, shard))
                    .unwrap_or(&StreamPosition::OLDEST);
                let page = self
                    .require(async |store, _| store.read_stream(&table, stream, shard, from, 10).await)
                    .await?;
                if page.records.is_empty() {
                    break;
                }

                let mut history = self.site.table.lock();
                history.positions.insert((stream.id, shard), page.next.ok_or("the stream has ended")?);
                history.records.extend(page.records);
            }
        }
        Ok(())
    }

    /// Repeats a read until it succeeds.
    async fn require<T>(
        self,
        read: impl AsyncFn(&TableStore, Arc<Table>) -> Result<T, TableError>,
    ) -> CheckResult<T> {
        eventually(&self.site.run.control, async || {
            let node = self.site.first_node().await?;
            let table = node.tables().table(TABLE).await.map_err(failed("a lookup"))?;
            read(node.tables(), table).await.map_err(failed("a read"))
        })
        .await
    }
}

fn index(name: String, scope: IndexScope) -> SecondaryIndex {
    let keys =
        if scope == IndexScope::Local { key_schema("group", "value") } else { key_schema("color", "group") };
    SecondaryIndex::new(name, keys, scope, IndexProjection::All)
}

fn key_schema(partition: &str, sort: &str) -> KeySchema {
    let [partition, sort] =
        [partition, sort].map(|name| vec![KeyAttribute { name: name.into(), kind: KeyType::Number }]);
    KeySchema { partition, sort }
}
