//! Changes of `n_val` in buckets with data.

use rondel_core::{
    consensus::Wish,
    node::{Builder, MovePhase, MoveStep, NodeConfig, UnsafeStopError},
    proto::Msg,
    store::row::{Body, Row},
    testing::{RowKind, Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{
    Bucket, Client, Config, Content, DeleteOptions, GetOptions, KvVnode, PropsChange, PutOptions, VnodeConfig,
};
use rondel_server::{copies, services::ServiceRegistry};
use serde_json::{Value, json};
use std::time::Duration;

const KEYS: u32 = 24;
const NODES: u32 = 5;
/// The deadline of earlier requests, and two rounds of anti-entropy.
const MOVED: Duration = Duration::from_secs(60);
/// The time to remove the surplus replicas.
const TRIMMED: Duration = Duration::from_secs(120);

struct Fixture {
    cluster: TestCluster,
    bucket: Bucket,
}

fn run(seed: u64, n_val: u8, test: impl AsyncFnOnce(&Fixture)) {
    let sim = Sim::new(seed);
    let application = |node: Builder| node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
    let short_deadlines = |_, config: &mut NodeConfig| config.deadline_max = Duration::from_secs(10);
    let cluster = TestCluster::with_config(&sim, Shape::of(NODES), application, short_deadlines);
    let fixture = Fixture { cluster, bucket: Bucket::typed("orders", "b").unwrap() };

    sim.run_until(Box::pin(async {
        fixture.cluster.form().await;
        let client = fixture.client(0).await;
        client.buckets().create_type(b"orders", &change(json!({ "n_val": n_val }))).await.unwrap();
        client.buckets().activate_type(b"orders").await.unwrap();
        test(&fixture).await;
    }));
}

fn change(props: Value) -> PropsChange {
    PropsChange::from_json(&props).unwrap()
}

impl Fixture {
    async fn client(&self, node: u32) -> Client {
        Client::new(&self.cluster.node(node).await, Config::default())
    }

    async fn start_movers(&self, nodes: impl IntoIterator<Item = u32>) {
        for node in nodes {
            let cluster = self.cluster.node(node).await;
            let registry = ServiceRegistry::new(&cluster, self.client(node).await);
            cluster.env().spawn("n-val-change", copies::run_with_registry(registry));
        }
        self.sleep(Duration::from_secs(1)).await;
    }

    async fn sleep(&self, time: Duration) {
        self.cluster.control().sleep(time).await;
    }

    async fn set_type(&self, n_val: u8) {
        let client = self.client(0).await;
        client.buckets().set_type_props(b"orders", &change(json!({ "n_val": n_val }))).await.unwrap();
    }

    /// Replaces the even keys and deletes the odd ones, each through another node than the one that has read it.
    async fn write(&self, text: &str) {
        for key in 0..KEYS {
            let name = key.to_string();
            let reader = self.client(key % NODES).await;
            let read = reader.get(&self.bucket, name.as_bytes(), GetOptions::default()).await.unwrap();
            let options = PutOptions {
                context: read.map(|it| it.context).unwrap_or_default(),
                ..PutOptions::default()
            };

            let writer = self.client((key + 1) % NODES).await;
            writer.put(&self.bucket, Some(name.as_bytes()), Content::text(text), options).await.unwrap();
            if key % 2 == 1 {
                reader.delete(&self.bucket, name.as_bytes(), DeleteOptions::default()).await.unwrap();
            }
        }
    }

    async fn assert_reads(&self, text: &str) {
        for (node, key) in (0..NODES).flat_map(|node| (0..KEYS).map(move |key| (node, key))) {
            let client = self.client(node).await;
            let read =
                client.get(&self.bucket, key.to_string().as_bytes(), GetOptions::default()).await.unwrap();
            let live = read.iter().flat_map(|it| &it.siblings).filter(|sibling| !sibling.is_deleted());
            let values = Vec::from_iter(live.map(|sibling| &sibling.content.value[..]));
            let expected = Vec::from_iter((key % 2 == 0).then_some(text.as_bytes()));
            assert_eq!(values, expected, "key {key} through node {node}");
        }
    }

    /// Returns the number of rows, including tombstones, that owners hold with this N.
    async fn rows_with(&self, n_val: u8) -> u32 {
        let mut count = 0;
        for node in 0..NODES {
            for stored in self.cluster.rows(node).await.unwrap() {
                let RowKind::Item { owned: true, row } = stored.kind else { continue };
                count += u32::from(row.is_ok_and(|row| row.n_val == n_val));
            }
        }
        count
    }

    async fn assert_settled(&self) {
        assert_eq!(self.cluster.node(0).await.operator().replica_moves(), None);
    }
}

#[test]
fn every_read_is_right_while_the_operator_changes_their_mind() {
    run(1, 1, async |it| {
        it.start_movers(0..NODES).await;
        it.write("first").await;

        let mut last = "first".to_owned();
        for (n_val, pause_s) in [(3, 0), (5, 14), (1, 60), (3, 5), (2, 20), (5, 60)] {
            it.set_type(n_val).await;
            it.assert_reads(&last).await;
            last = format!("with {n_val}");
            it.write(&last).await;
            it.sleep(Duration::from_secs(pause_s)).await;
            it.assert_reads(&last).await;
        }

        it.sleep(MOVED).await;
        it.assert_settled().await;
        assert_eq!(it.rows_with(5).await, 5 * KEYS);
    });
}

#[test]
fn a_move_waits_for_a_member_that_is_down_and_says_so() {
    run(2, 1, async |it| {
        it.start_movers(0..NODES).await;
        it.write("first").await;
        let [first, last] = [it.cluster.node(0).await, it.cluster.node(4).await];
        it.set_type(3).await;
        let refusal = first.operator().may_stop(last.node()).await;
        let is_named =
            |causes: &[String]| causes.iter().any(|it| it == "the n_val of bucket type orders is changing");
        assert!(matches!(&refusal, Err(UnsafeStopError::NotYet(causes)) if is_named(causes)), "{refusal:?}");

        it.cluster.kill(4);
        it.sleep(MOVED).await;
        let progress = first.operator().replica_moves().unwrap();
        assert_eq!((progress.step, progress.members), (MoveStep::Return, vec![last.node()]));
        assert_eq!((progress.moves[0].from, progress.moves[0].to), (1, 3));

        it.cluster.start(4);
        it.start_movers([4]).await;
        it.sleep(MOVED).await;
        it.assert_settled().await;
        assert_eq!(it.rows_with(3).await, 3 * KEYS);
        it.assert_reads("first").await;
    });
}

#[test]
fn a_bucket_leaves_its_type_and_returns_while_the_type_moves() {
    run(3, 1, async |it| {
        it.start_movers(0..NODES).await;
        let client = it.client(1).await;
        client
            .buckets()
            .set_bucket_props(&it.bucket, &change(json!({ "basic_quorum": true })))
            .await
            .unwrap();
        it.write("first").await;

        it.set_type(3).await;
        client.buckets().set_bucket_props(&it.bucket, &change(json!({ "n_val": 3 }))).await.unwrap();
        it.assert_reads("first").await;
        it.set_type(2).await;
        it.sleep(MOVED).await;
        it.write("second").await;

        it.set_type(1).await;
        client.buckets().reset_bucket_props(&it.bucket).await.unwrap();
        it.assert_reads("second").await;
        it.sleep(MOVED + TRIMMED).await;
        it.assert_settled().await;
        it.assert_reads("second").await;
        assert_eq!(
            it.rows_with(1).await,
            KEYS / 2,
            "tombstones keep their replicas until they are collected"
        );
    });
}

#[test]
fn rows_that_an_earlier_release_has_left_with_their_old_n_are_raised() {
    run(4, 2, async |it| {
        it.write("first").await;
        it.set_type(3).await;
        let client = it.client(0).await;
        client.note_copies(&client.short_of_copies()[0]).await.unwrap();
        assert_eq!(it.rows_with(2).await, 2 * KEYS);

        it.start_movers(0..NODES).await;
        let progress = it.cluster.node(0).await.operator().replica_moves().unwrap();
        assert_eq!(progress.moves[0].phase, MovePhase::Repair);
        it.sleep(MOVED).await;
        it.assert_settled().await;
        assert_eq!(it.rows_with(3).await, 3 * KEYS);
    });
}

#[test]
fn a_forced_removal_loses_sole_replicas_only_until_their_n_val_has_been_raised() {
    for is_raised in [false, true] {
        run(5, 1, async |it| {
            it.start_movers(0..NODES).await;
            it.write("first").await;
            if is_raised {
                it.set_type(3).await;
            }
            it.sleep(MOVED).await;

            let removed = it.cluster.node(4).await.node();
            it.cluster.kill(4);
            it.sleep(Duration::from_secs(15)).await;
            it.cluster.stage(Wish::Leave { node: removed, forced: true }).await.unwrap();
            it.cluster.commit().await.unwrap();
            assert_eq!(it.cluster.node(0).await.operator().missing_data().is_empty(), is_raised);
        });
    }
}

#[test]
fn a_surplus_replica_does_not_answer_for_an_owner_that_is_down() {
    run(8, 3, async |it| {
        it.start_movers(0..NODES).await;
        it.write("first").await;
        it.set_type(1).await;
        while it.cluster.node(0).await.operator().replica_moves().is_some() {
            it.sleep(Duration::from_secs(1)).await;
        }
        it.write("second").await;

        assert!(it.rows_with(3).await > 0, "the surplus replicas are gone");
        it.cluster.kill(4);
        it.sleep(Duration::from_secs(10)).await;

        let client = it.client(0).await;
        let mut refused = 0;
        for key in (0..KEYS).step_by(2) {
            match client.get(&it.bucket, key.to_string().as_bytes(), GetOptions::default()).await {
                Ok(found) => {
                    assert_eq!(&found.unwrap().siblings[0].content.value[..], b"second", "key {key}")
                }
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 0, "node 4 owns none of the keys");
    });
}

#[test]
fn an_increment_during_a_move_gives_the_new_owners_the_whole_counter() {
    run(9, 1, async |it| {
        it.start_movers(0..NODES).await;
        let client =
            async |node| rondel_dt::Client::new(&it.cluster.node(node).await, rondel_dt::Config::default());
        let key = |key: u32| rondel_dt::Key::new("orders", "b", key.to_string()).unwrap();
        let add = async |number: u32, by| {
            let props = it.client(number % NODES).await.buckets().props(&it.bucket).unwrap();
            let options = rondel_kv::Writes::default().of_core(&props).unwrap();
            let asked = rondel_dt::UpdateOptions { options, ..rondel_dt::UpdateOptions::default() };
            client(number % NODES)
                .await
                .update(&key(number), &rondel_dt::Change::Counter(by), asked)
                .await
                .unwrap();
        };

        for number in 0..KEYS {
            add(number, 100).await;
        }
        it.set_type(3).await;

        for number in 0..KEYS {
            add(number, 1).await;
        }

        // If a member goes back to an earlier release, the move is abandoned, and reads ask any two of the three owners.
        let mut sums = Vec::new();
        for node in 0..NODES {
            for stored in it.cluster.rows(node).await.unwrap() {
                let RowKind::Item { row: Ok(Row { body: Body::Item(item), .. }), .. } = stored.kind else {
                    continue;
                };
                let facts = Msg::<rondel_dt::Facts>::from_bytes(item).unwrap();
                sums.push(Msg::to_owned(&facts).value(rondel_dt::Kind::Counter));
            }
        }
        assert!(sums.len() >= 3 * KEYS as usize, "only {} replicas", sums.len());
        sums.retain(|sum| *sum != Some(rondel_dt::Value::Counter(101)));
        assert_eq!(sums, []);
    });
}
