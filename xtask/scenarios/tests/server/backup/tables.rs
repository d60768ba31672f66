//! Backups of DynamoDB tables.

use super::{Node, SETTLE, all, damage::noise};
use futures_util::future::join_all;
use metrics::NoopRecorder;
use rondel_core::{
    node::Builder,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_dynamodb::{
    IndexProjection, IndexScope, KeyAttribute, KeySchema, KeyType, SecondaryIndex, Table, TableDefinition,
    TableError, TableOwner, TableSchema, TableStore, WriteAction,
    model::{AttributeValue, Item},
};
use rondel_kv::{KvVnode, Restored, VnodeConfig};
use rondel_server::{
    backup::{Backups, Row, TableRecord, s3::BucketOutcome},
    services::{RestoreOptions, ServiceRegistry},
};
use std::sync::Arc;

/// More items than a scan reads ahead, so that it stays in the first table while its client does not read.
const ACCOUNTS: i64 = 24;

#[test]
fn a_backup_has_no_part_of_a_later_transaction_and_no_table_that_was_deleted_meanwhile() {
    with_table_nodes(async |[old, new]| {
        let checking = old.create("checking", "id", ACCOUNTS).await;
        let dropped = old.create("dropped", "id", 1).await;
        let savings = old.create("savings", "id", 2).await;
        let (_, before) = split(all(&mut old.backups.rows(0)).await);
        let mut scan = old.backups.rows(0).outside_ranges();
        let mut rows = scan.next().await.unwrap().unwrap();

        let writes = [
            (checking, WriteAction::Put(account(0, 50)).into()),
            (savings.clone(), WriteAction::Put(account(0, 150)).into()),
            (savings.clone(), WriteAction::Delete(key(1)).into()),
            (savings, WriteAction::Put(account(2, 100)).into()),
        ];
        old.store.transact_write(&writes, None).await.unwrap();
        old.store.delete_table(&dropped).await.unwrap();
        rows.extend(all(&mut scan).await);

        let (records, items) = split(rows);
        assert_eq!(Vec::from_iter(records.iter().map(|record| &record.name)), ["checking", "savings"]);
        for record in &records {
            new.backups.restore_table(record, options(false, false), false).await.unwrap();
        }
        new.restore(&items, options(false, false)).await;

        let expected = Vec::from_iter(before.into_iter().filter(|row| row.table_name() != Some("dropped")));
        assert_eq!(split(all(&mut new.backups.rows(0)).await).1, expected);
        assert_eq!(new.store.account().unwrap(), old.store.account().unwrap());
    });
}

#[test]
fn a_restore_can_be_repeated_and_keeps_items_that_do_not_fit_a_later_index() {
    with_table_nodes(async |[old, new]| {
        let table = old.create("accounts", "id", 1).await;
        let add_index = |definition: &mut TableDefinition| {
            let keys = key_schema("balance", KeyType::String);
            definition.schema.indexes =
                vec![SecondaryIndex::new("late".into(), keys, IndexScope::Global, IndexProjection::All)];
            Ok::<_, TableError>(())
        };
        old.store.update_table(&table, add_index).await.unwrap();
        old.store.cluster().env().sleep(SETTLE).await;
        let (records, items) = split(all(&mut old.backups.rows(0)).await);

        for (dry_run, of_table, of_item) in [
            (true, BucketOutcome::Created, Restored::Done),
            (false, BucketOutcome::Created, Restored::Done),
            (true, BucketOutcome::Equal, Restored::Stays),
            (false, BucketOutcome::Equal, Restored::Stays),
        ] {
            assert_eq!(new.store.is_enabled(), of_table == BucketOutcome::Equal);
            assert_eq!(
                new.backups.restore_table(&records[0], options(false, dry_run), false).await.unwrap(),
                of_table
            );
            assert_eq!(new.restore(&items, options(false, dry_run)).await, [of_item]);
        }

        let table = new.store.table("accounts").await.unwrap();
        new.store.write_item(&table, &WriteAction::Put(key(0)).into()).await.unwrap();
        for (replace, expected) in [(false, key(0)), (true, account(0, 100))] {
            new.restore(&items, options(replace, false)).await;
            assert_eq!(new.store.get_item(&table, &key(0)).await.unwrap(), Some(expected));
        }
    });
}

#[test]
fn a_table_with_another_key_is_refused_and_one_of_another_owner_must_be_named() {
    with_table_nodes(async |[node]| {
        let mut table = node.create("accounts", "id", 0).await;
        let mut record = split(all(&mut node.backups.rows(0)).await).0.remove(0);
        record.owner_id += 1;

        for (key_name, replace, has_named, is_refused) in [
            ("id", false, true, true),
            ("id", true, false, true),
            ("id", true, true, false),
            ("other", true, true, true),
        ] {
            node.store.delete_table(&table).await.unwrap();
            table = node.create("accounts", key_name, 0).await;
            let outcome =
                node.backups.restore_table(&record, options(replace, false), has_named).await.unwrap();
            assert_eq!(matches!(outcome, BucketOutcome::Refused(_)), is_refused, "{outcome:?}");
        }
    });
}

#[test]
fn a_backup_skips_a_damaged_item_and_saves_the_rest_of_its_table() {
    with_table_nodes(async |[node]| {
        let table = node.create("accounts", "id", ACCOUNTS).await;
        let mut item = key(7);
        item.insert("photo".into(), AttributeValue::Binary(noise(7)));
        node.store.write_item(&table, &WriteAction::Put(item).into()).await.unwrap();

        // The first restart flushes the rows, and the second empties the caches.
        let cluster = &node.cluster;
        for _ in 0..2 {
            cluster.restart(0);
            cluster.node(0).await;
        }
        assert!(cluster.control().disk(0).flip_bits_of(&noise(7)[500..532], |_| true) > 0);
        cluster.control().sleep(SETTLE).await;

        let mut rows = TableNode::of(cluster).await.backups.rows(0).skipping_damaged();
        let (records, items) = split(all(&mut rows).await);
        assert_eq!((records.len(), items.len().try_into()), (1, Ok(ACCOUNTS - 1)));
        let skipped = Vec::from_iter(rows.take_skipped().iter().map(ToString::to_string));
        assert!(matches!(&skipped[..], [name] if name.starts_with("dynamodb/accounts/")), "{skipped:?}");
    });
}

struct TableNode {
    cluster: TestCluster,
    store: TableStore,
    backups: Backups,
}

impl TableNode {
    async fn start(cluster: &TestCluster) -> Self {
        cluster.form().await;
        Self::of(cluster).await
    }

    async fn of(nodes: &TestCluster) -> Self {
        let Node { cluster, kv, .. } = Node::of(nodes, 0).await;
        let store = TableStore::start(&cluster, &NoopRecorder);
        Self {
            cluster: nodes.clone(),
            backups: Backups::from_registry(&ServiceRegistry::new(&cluster, kv).with_tables(store.clone())),
            store,
        }
    }

    async fn create(&self, name: &str, key_name: &str, accounts: i64) -> Arc<Table> {
        self.store.enable().await.unwrap();
        let schema = TableSchema::new(key_schema(key_name, KeyType::Number));
        let table = self
            .store
            .create_table(TableDefinition::new(name.into(), TableOwner::default(), schema))
            .await
            .unwrap();
        for id in 0..accounts {
            self.store.write_item(&table, &WriteAction::Put(account(id, 100)).into()).await.unwrap();
        }
        table
    }

    async fn restore(&self, items: &[Row], options: RestoreOptions) -> Vec<Restored> {
        self.backups.restore_all(items, options).await.into_iter().map(Result::unwrap).collect()
    }
}

/// Runs `test` on clusters of one node each.
fn with_table_nodes<const N: usize>(test: impl AsyncFnOnce(&[TableNode; N])) {
    let sim = Sim::new(98);
    let services = |builder: Builder| {
        rondel_dynamodb::add_services(
            builder.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(()),
        )
    };
    let mut first_numbers = (0..).step_by(100);
    let clusters = [(); N].map(|()| {
        TestCluster::new(&sim, Shape::of(1), services).numbered_from(first_numbers.next().unwrap())
    });

    sim.run_until(async {
        let nodes = join_all(clusters.iter().map(TableNode::start)).await;
        test(nodes.first_chunk().unwrap()).await;
    });
}

fn split(rows: Vec<Row>) -> (Vec<TableRecord>, Vec<Row>) {
    let records = rows.iter().filter_map(Row::table_record).map(Result::unwrap).collect();
    (records, rows.into_iter().filter(|row| row.table_record().is_none()).collect())
}

fn options(replace: bool, dry_run: bool) -> RestoreOptions {
    let mut options = RestoreOptions::default();
    options.replace = replace;
    options.dry_run = dry_run;
    options
}

fn key_schema(name: &str, kind: KeyType) -> KeySchema {
    KeySchema { partition: vec![KeyAttribute { name: name.into(), kind }], sort: Vec::new() }
}

fn key(id: i64) -> Item {
    [("id".into(), AttributeValue::Number(id.into()))].into()
}

fn account(id: i64, balance: i64) -> Item {
    key(id).into_iter().chain([("balance".into(), AttributeValue::Number(balance.into()))]).collect()
}
