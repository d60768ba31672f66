//! The engine on simulated clusters. No worker runs unless a test starts it, so each test decides the order of the steps.

mod busy;
mod formats;
mod indexes;
mod queries;
mod retries;
mod streams;
mod upkeep;

use crate::{
    item_row::ItemRow,
    model::{AttributeValue, Item},
    *,
};
use ::metrics::NoopRecorder;
use bytes::Bytes;
use rondel_core::{
    register::{Register, Versioned},
    request::IndexRange,
    ring::Bits,
    testing::{Shape, Sim, TestCluster},
};
use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};

/// Long enough for the failure detector, and for every request to time out.
const OUTAGE: Duration = Duration::from_secs(25);

/// Three nodes, and a table that is used through node 0.
struct Fixture {
    cluster: TestCluster,
    store: TableStore,
    table: Arc<Table>,
}

fn simulate(schema: TableSchema, test: impl AsyncFnOnce(Fixture)) {
    let sim = Sim::new(1);
    let shape = Shape { bits: Bits::of_count(8).unwrap(), ..Shape::of(3) };
    let fixture = sim.run_until(Fixture::form(TestCluster::new(&sim.control(), shape, add_services), schema));
    sim.run_until(Box::pin(test(fixture)));
}

impl Fixture {
    async fn form(cluster: TestCluster, schema: TableSchema) -> Self {
        cluster.form().await;
        let store = TableStore::without_workers(&cluster.node(0).await, &NoopRecorder);
        store.enable().await.unwrap();
        cluster.settle().await.unwrap();

        let table =
            store.create_table(TableDefinition::new("t".into(), <_>::default(), schema)).await.unwrap();
        Self { cluster, store, table }
    }

    async fn use_node(&mut self, node: u32) {
        self.store = TableStore::without_workers(&self.cluster.node(node).await, &NoopRecorder);
    }

    async fn sleep(&self, duration: Duration) {
        self.cluster.control().sleep(duration).await;
    }

    async fn skip_hours(&self, hours: u64) {
        self.cluster.control().skip_time(Duration::from_hours(hours));
        self.sleep(OUTAGE).await;
    }

    async fn redefine(&mut self, change: fn(&mut TableSchema)) {
        let changed = self.store.update_table(&self.table, |definition| {
            change(&mut definition.schema);
            Ok::<_, TableError>(())
        });
        self.table = changed.await.unwrap();
    }

    async fn write(&self, action: WriteAction) -> Result<WrittenItem, TableError> {
        self.store.write_item(&self.table, &action.into()).await
    }

    async fn put(&self, id: i64, value: i64) {
        self.write(WriteAction::Put(item(id, value))).await.unwrap();
    }

    async fn delete(&self, id: i64) {
        self.write(WriteAction::Delete(key(id))).await.unwrap();
    }

    fn row_key(&self, id: i64) -> Bytes {
        self.table.item_key(&key(id)).unwrap().into()
    }

    async fn row(&self, id: i64) -> Versioned<ItemRow> {
        self.store.rows().unwrap().get(self.row_key(id)).await.unwrap().unwrap()
    }

    async fn count<R: Register>(&self) -> u64 {
        self.store.rows::<R>().unwrap().range_count(&IndexRange::new(keys::BY_KEY)).await.unwrap()
    }

    /// Does the couriers' work.
    async fn deliver(&self) {
        let keys =
            Vec::from_iter(self.store.pending_entries().await.unwrap().into_iter().map(|entry| entry.key));
        self.store.deliver(&keys).await.unwrap();
        assert!(self.store.backlogs().await.unwrap().is_empty());
    }

    /// Does the upkeep that is due for the current version of each table.
    async fn upkeep(&mut self) {
        let loss_number = self.store.cluster().operator().register_loss_number();
        let tables = self.store.rows::<Table>().unwrap().range(&IndexRange::new(table::BY_ID)).await.unwrap();
        for entry in tables.entries {
            while self.store.pass(&entry, loss_number).await.unwrap().is_zero() {}
        }
        self.table = self.store.reload(&self.table).await.unwrap_or(self.table.clone());
    }

    async fn scan(&self, index: Option<&str>) -> Vec<Item> {
        let query = ItemQuery { index: index.map(Into::into), ..ItemQuery::scan() };
        self.store.query(&self.table, &query).await.unwrap().items
    }

    /// Reads the shard of all [`item`]s in one of the table's streams.
    async fn read(&self, stream: usize, from: StreamPosition) -> Result<StreamPage, TableError> {
        let shard = keys::shard_of(&self.row_key(0));
        // A handle that has written nothing publishes nothing.
        let reader = TableStore::without_workers(self.store.cluster(), &NoopRecorder);
        reader.read_stream(&self.table, &self.table.streams[stream], shard, from, usize::MAX).await
    }

    /// Lets `work` wake `steps` times, and then suspends it. Returns whether it has ended instead.
    async fn advance(&self, mut work: Pin<&mut impl Future>, mut steps: i64) -> bool {
        let has_ended = poll_fn(|cx| {
            steps -= 1;
            let has_ended = work.as_mut().poll(cx).is_ready();
            if has_ended || steps == 0 { Poll::Ready(has_ended) } else { Poll::Pending }
        })
        .await;

        // Its last request takes effect.
        self.sleep(Duration::from_millis(50)).await;
        has_ended
    }
}

/// The first letter of a name gives its type: `s` for a string, `b` for binary data, and otherwise a number.
fn key_schema(partition: &[&str], sort: &[&str]) -> KeySchema {
    let attribute = |name: &&str| {
        let kind = match &name[..1] {
            "s" => KeyType::String,
            "b" => KeyType::Binary,
            _ => KeyType::Number,
        };
        KeyAttribute { name: (*name).into(), kind }
    };
    KeySchema {
        partition: partition.iter().map(attribute).collect(),
        sort: sort.iter().map(attribute).collect(),
    }
}

fn index(name: &str, scope: IndexScope, partition: &[&str], sort: &[&str]) -> SecondaryIndex {
    SecondaryIndex::new(name.into(), key_schema(partition, sort), scope, IndexProjection::All)
}

fn streamed() -> TableSchema {
    TableSchema {
        stream: Some(StreamView::NewAndOldImages),
        ..TableSchema::new(key_schema(&["group"], &["id"]))
    }
}

fn indexed() -> TableSchema {
    TableSchema { indexes: vec![index("global", IndexScope::Global, &["group"], &["value"])], ..streamed() }
}

fn number(value: i64) -> AttributeValue {
    AttributeValue::Number(value.into())
}

fn key(id: i64) -> Item {
    [("group".into(), number(0)), ("id".into(), number(id))].into()
}

fn item(id: i64, value: i64) -> Item {
    key(id).into_iter().chain([("value".into(), number(value))]).collect()
}

fn new_images(page: &StreamPage) -> Vec<Option<Item>> {
    page.records.iter().map(|record| record.new.clone()).collect()
}
