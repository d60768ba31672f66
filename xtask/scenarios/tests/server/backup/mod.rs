//! Backups of simulated clusters with buckets of different `n_val` and TTL, restored into the same, a new and a linked
//! cluster.

mod consistent;
mod damage;
mod links;
mod locality;
mod oversized;
mod ranges;
mod repeated;
mod search;
mod tables;
mod transactions;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use rondel_core::{
    Cluster,
    node::{Builder, LinkOffer, MemberState, NodeConfig},
    testing::{Shape, Sim, TestCluster},
    vnode::Vnode as _,
};
use rondel_dt::{DtVnode, Key};
use rondel_kv::{
    Bucket, Client, Config, ConsistentObject, Content, DeleteOptions, GetOptions, KvVnode, PropsChange,
    PutOptions, Restored, VnodeConfig,
};
use rondel_server::{
    backup::{Backups, Row, Rows},
    links::CarriesBuckets,
    services::{RestoreOptions, ServiceRegistry},
};
use std::{sync::Arc, time::Duration};

/// Long enough for failure detection, and for linked clusters to compare all their rows.
const SETTLE: Duration = Duration::from_secs(40);

#[test]
fn a_restored_cluster_that_is_linked_to_the_survivor_changes_nothing_there() {
    with_clusters(41, async |[east, new]| {
        let survivor = Node::of(east, 0).await;
        survivor.set_props("newest", "allow_mult", "false").await;
        for bucket in ["deleted", "replaced", "newest"] {
            survivor.set(bucket, "k", "old").await;
        }
        survivor.dt.counter(counter()).add(100).await.unwrap();
        let (rows, settings) = (all(&mut survivor.backups.rows(0)).await, survivor.backups.settings());
        survivor.delete("deleted", "k").await;
        survivor.set("replaced", "k", "new").await;
        survivor.set("newest", "k", "new").await;

        let restored = Node::of(new, 0).await;
        restored.backups.adopt(&settings.sets).await.unwrap();
        // `replace` must not rewrite what the first run has restored.
        for (replace, outcome) in [(false, Restored::Done), (true, Restored::Stays)] {
            assert_eq!(restored.restore(&rows, replace, true).await, [outcome; 4]);
        }
        assert_eq!(restored.values("deleted", "k").await, ["old"]);
        link(east, new).await;
        for node in [&survivor, &restored] {
            assert_eq!(node.dt.counter(counter()).value().await.unwrap(), 100);
            assert_eq!(node.values("deleted", "k").await, [""; 0]);
            assert_eq!(node.values("replaced", "k").await, ["new"]);
            assert_eq!(node.values("newest", "k").await, ["new"]);
        }

        // An explicit restore undoes the delete in both clusters, and with `replace` it undoes the writes too.
        restored.restore(&rows, true, true).await;
        east.control().sleep(SETTLE).await;
        for bucket in ["deleted", "replaced", "newest"] {
            assert_eq!(survivor.values(bucket, "k").await, ["old"], "{bucket}");
        }
        assert_eq!(survivor.dt.counter(counter()).value().await.unwrap(), 100);
    });
}

#[test]
fn a_delete_in_the_backup_reaches_a_cluster_that_has_missed_it() {
    with_clusters(42, async |[lost, stale, new]| {
        let source = Node::of(lost, 0).await;
        source.set("b", "k", "old").await;
        Node::of(stale, 0).await.restore(&all(&mut source.backups.rows(0)).await, false, true).await;
        source.delete("b", "k").await;
        let rows = all(&mut source.backups.rows(0)).await;
        assert_eq!(Node::of(new, 0).await.restore(&rows, false, true).await, [Restored::Nothing]);
        link(stale, new).await;
        assert_eq!(Node::of(stale, 0).await.values("b", "k").await, [""; 0]);
    });
}

#[test]
fn a_restored_value_does_not_get_the_bucket_s_ttl() {
    with_clusters(43, async |[old, new]| {
        let (source, target) = (Node::of(old, 0).await, Node::of(new, 0).await);
        source.set("b", "k", "v").await;
        source.set_props("b", "ttl", "5").await;
        let rows = all(&mut source.backups.rows(0)).await;
        target.backups.adopt(&source.backups.settings().sets).await.unwrap();
        source.delete("b", "k").await;
        source.restore(&rows, false, false).await;
        target.restore(&rows, false, true).await;
        old.control().sleep(SETTLE).await;
        assert_eq!([source.values("b", "k").await, target.values("b", "k").await], [["v"], ["v"]]);
    });
}

#[test]
fn concurrent_restores_through_different_nodes_add_no_sibling() {
    with_clusters(44, async |[old, new]| {
        let source = Node::of(old, 0).await;
        for value in ["a", "b", "c"] {
            source
                .kv
                .put(&bucket("b"), Some(b"k"), Content::text(value), PutOptions::default())
                .await
                .unwrap();
        }
        let rows = all(&mut source.backups.rows(0)).await;
        for (cluster, keep_history) in [(old, false), (new, true)] {
            let [one, other] = [Node::of(cluster, 1).await, Node::of(cluster, 2).await];
            for (replace, is_deleted) in [(false, false), (true, false), (false, true), (true, true)] {
                if is_deleted {
                    one.delete("b", "k").await;
                }
                join(one.restore(&rows, replace, keep_history), other.restore(&rows, replace, keep_history))
                    .await;
                cluster.control().sleep(Duration::from_secs(1)).await;
                let found = one.kv.get(&bucket("b"), b"k", GetOptions::default()).await.unwrap().unwrap();
                assert_eq!(found.siblings.len(), 3, "replace: {replace}, deleted: {is_deleted}");
                assert_eq!(one.values("b", "k").await, ["a", "b", "c"]);
            }
            one.set("b", "k", "later").await;
            assert_eq!(other.restore(&rows, false, keep_history).await, [Restored::Stays]);
            assert_eq!(other.values("b", "k").await, ["later"]);
        }
    });
}

#[test]
fn the_changes_after_a_restore_include_its_objects_with_old_timestamps() {
    with_clusters(45, async |[old, new]| {
        let (source, target) = (Node::of(old, 0).await, Node::of(new, 0).await);
        source.set("b", "k", "v").await;
        let rows = all(&mut source.backups.rows(0)).await;
        old.control().sleep(SETTLE).await;

        let other = Node::of(new, 1).await;
        let cursors = other.backups.take_cursors().await.unwrap();
        assert_eq!(all(&mut other.backups.rows(0).changed_since(cursors.clone())).await, []);
        target.restore(&rows, false, true).await;
        assert_eq!(all(&mut other.backups.rows(0).changed_since(cursors)).await, rows);
    });
}

#[test]
fn a_bucket_with_one_replica_neither_hides_nor_blocks_the_other_buckets() {
    with_clusters(46, async |[cluster]| {
        let node = Node::of(cluster, 0).await;
        node.set_props("cache", "n_val", "1").await;
        node.set_props("empty", "n_val", "1").await;
        let keys = || (0..30).map(|key| key.to_string());
        for key in keys() {
            node.set("cache", &key, "v").await;
        }
        cluster.kill(2);
        cluster.control().sleep(SETTLE).await;
        for key in keys() {
            // Without a fallback, no hint tells the third node of these writes.
            let options = PutOptions { strict: true, ..PutOptions::default() };
            node.kv.put(&bucket("orders"), Some(key.as_bytes()), Content::text("v"), options).await.unwrap();
        }
        let count = |rows: &[Row], bucket: &str| {
            rows.iter().filter(|row| row.names().unwrap()[1] == bucket.as_bytes()).count()
        };
        let down = node
            .cluster
            .status()
            .members
            .into_iter()
            .find(|member| member.state != MemberState::Up)
            .unwrap()
            .name;

        let mut rows = node.backups.rows(0).with_gaps();
        assert_eq!(count(&all(&mut rows).await, "orders"), 30);
        let gaps: Vec<_> =
            rows.gaps().into_iter().map(|gap| (gap.bucket.unwrap(), gap.nodes, gap.has_rows)).collect();
        assert_eq!(
            gaps,
            [("cache".to_owned(), vec![down.clone()], true), ("empty".to_owned(), vec![down.clone()], false)]
        );

        let mut rows = node.backups.rows(0);
        let error = loop {
            if let Err(error) = rows.next().await.expect("a backup that cannot record gaps fails") {
                break rows.explain(&error);
            }
        };
        assert!(error.contains("default/cache") && error.ends_with(&format!("down: {down}")), "{error}");

        cluster.start(2);
        cluster.node(2).await;
        cluster.control().sleep(Duration::from_secs(2)).await;
        let mut rows = node.backups.rows(0).with_gaps();
        let found = all(&mut rows).await;
        assert_eq!((count(&found, "orders"), count(&found, "cache"), rows.gaps().len()), (30, 30, 0));

        cluster.settle().await.unwrap();
        let stored =
            join_all((0..3).map(|node| cluster.rows(node))).await.into_iter().flat_map(Result::unwrap);
        let is_cached = |key: &[u8]| key.windows(5).any(|name| name == b"cache");
        let cached = stored.filter(|row| row.service == KvVnode::NAME && is_cached(&row.key)).count();
        assert_eq!(cached, 30, "the backups have made no further replica of the cache");
    });
}

#[test]
fn a_link_does_not_undo_a_reset_of_bucket_properties() {
    with_clusters(47, async |[east, west]| {
        let [here, there] = [Node::of(east, 0).await, Node::of(west, 0).await];
        let ttl = |node: &Node| node.kv.buckets().props(&bucket("b")).unwrap().ttl;
        here.set_props("b", "ttl", "3").await;
        link(east, west).await;
        assert_eq!(ttl(&there), Some(Duration::from_secs(3)));
        here.kv.buckets().reset_bucket_props(&bucket("b")).await.unwrap();
        east.control().sleep(SETTLE).await;
        assert_eq!(ttl(&here), None);
    });
}

/// One node's clients.
struct Node {
    cluster: Cluster,
    kv: Client,
    dt: rondel_dt::Client,
    backups: Backups,
}

impl Node {
    async fn of(cluster: &TestCluster, index: usize) -> Self {
        Self::on(cluster.node(cluster.nodes()[index]).await)
    }

    fn on(cluster: Cluster) -> Self {
        let kv = Client::new(&cluster, Config::default());
        let dt = rondel_dt::Client::new(&cluster, rondel_dt::Config::default());
        Self { backups: Backups::new(&cluster, kv.clone()), cluster, kv, dt }
    }

    fn keep_links(&self) {
        let registry = ServiceRegistry::new(&self.cluster, self.kv.clone());
        self.cluster.keep_links(Arc::new(CarriesBuckets::from_registry(&registry)));
    }

    async fn set_props(&self, name: &'static str, property: &str, value: &str) {
        let mut change = PropsChange::default();
        change.set_text(property, value).unwrap();
        self.kv.buckets().set_bucket_props(&bucket(name), &change).await.unwrap();
        // The other nodes learn of it a moment later.
        self.cluster.env().sleep(Duration::from_secs(1)).await;
    }

    /// Replaces whatever the key holds.
    async fn set(&self, name: &'static str, key: &str, value: &'static str) {
        let found = self.kv.get(&bucket(name), key.as_bytes(), GetOptions::default()).await.unwrap();
        let options = PutOptions {
            context: found.map(|found| found.context).unwrap_or_default(),
            ..PutOptions::default()
        };
        self.kv.put(&bucket(name), Some(key.as_bytes()), Content::text(value), options).await.unwrap();
    }

    async fn delete(&self, name: &'static str, key: &str) {
        self.kv.delete(&bucket(name), key.as_bytes(), DeleteOptions::default()).await.unwrap();
    }

    /// The values of a key, sorted, without tombstones.
    async fn values(&self, name: &'static str, key: &str) -> Vec<Bytes> {
        let found = self.kv.get(&bucket(name), key.as_bytes(), GetOptions::default()).await.unwrap();
        let siblings =
            found.into_iter().flat_map(|found| found.siblings).filter(|sibling| !sibling.is_deleted());
        let mut values: Vec<Bytes> = siblings.map(|sibling| sibling.content.value.into()).collect();
        values.sort();
        values
    }

    async fn restore(&self, rows: &[Row], replace: bool, keep_history: bool) -> Vec<Restored> {
        let mut options = RestoreOptions::default();
        (options.replace, options.keep_history) = (replace, keep_history);
        self.backups.restore_all(rows, options).await.into_iter().map(Result::unwrap).collect()
    }
}

async fn all(rows: &mut Rows) -> Vec<Row> {
    let mut all = Vec::new();
    while let Some(page) = rows.next().await {
        all.extend(page.unwrap());
    }
    all
}

/// Starts cross-cluster replication on all nodes, and returns the token that `one` offers.
async fn offer(one: &TestCluster, other: &TestCluster) -> String {
    for cluster in [one, other] {
        for index in 0..cluster.nodes().len() {
            Node::of(cluster, index).await.keep_links();
        }
    }
    Node::of(one, 0).await.cluster.operator().offer_link_of("other", &LinkOffer::default()).await.unwrap()
}

/// Links two clusters, and waits until they are equal.
async fn link(one: &TestCluster, other: &TestCluster) {
    let token = offer(one, other).await;
    Node::of(other, 0).await.cluster.operator().accept_link("one", &token).await.unwrap();
    one.control().sleep(SETTLE).await;
}

/// Runs a test on `N` clusters of three nodes in one simulation.
fn with_clusters<const N: usize>(seed: u64, test: impl AsyncFnOnce(&[TestCluster; N])) {
    with_configured_clusters(seed, |_| (), test);
}

fn with_configured_clusters<const N: usize>(
    seed: u64,
    configure: fn(&mut NodeConfig),
    test: impl AsyncFnOnce(&[TestCluster; N]),
) {
    with_clusters_of(3, seed, configure, test);
}

fn with_clusters_of<const N: usize>(
    nodes: u32,
    seed: u64,
    configure: fn(&mut NodeConfig),
    test: impl AsyncFnOnce(&[TestCluster; N]),
) {
    let sim = Sim::new(seed);
    let mut first_numbers = (0..).step_by(100);
    let clusters = [(); N].map(|()| {
        TestCluster::with_config(&sim, Shape::of(nodes), services, move |_, config| configure(config))
            .numbered_from(first_numbers.next().unwrap())
    });
    sim.run_until(async {
        join_all(clusters.iter().map(TestCluster::form)).await;
        test(&clusters).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

fn services(builder: Builder) -> Builder {
    builder
        .service::<KvVnode>(VnodeConfig::default())
        .service::<DtVnode>(())
        .register::<ConsistentObject>()
        .transactions()
}

fn bucket(name: &'static str) -> Bucket {
    Bucket::new(name).unwrap()
}

fn counter() -> Key {
    Key::new("default", "counters", "k").unwrap()
}
