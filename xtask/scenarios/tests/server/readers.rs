//! Every reader sees the same values, whichever way another value of the key has lost.
//!
//! Each race has one write on each side of a partition, so all replicas end up storing both.

use futures_util::TryStreamExt as _;
use metrics::NoopRecorder;
use rondel_access::{Access, Denied, Permission};
use rondel_core::{
    Cluster,
    proto::id::RequestId,
    request::Direction,
    testing::{RowKind, Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{
    Bucket, Client, Config, ConsistentObject, Content, DeleteOptions, GetOptions, KvVnode, ListOptions,
    PropsChange, PutOptions, RangeSpec, VnodeConfig, Writes,
};
use rondel_mapreduce::{Event, Job, MapReduce, Requester, Scripts};
use rondel_proto::riak::feed::{FeedAction, RondelFeedDefinition, RondelFeedReq, RondelPollReq};
use rondel_search::{QueryText, Request, Search};
use rondel_server::{
    Guard, Principal, cleanup,
    pbc::{KvService, PbService as _},
    services::ServiceRegistry,
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// The TTL of each key's original value. It has passed when the readers look.
const SHORT: Duration = Duration::from_mins(3);
const LONG: Duration = Duration::from_hours(24);
const GRACE_PERIOD: Duration = Duration::from_mins(2);
const INDEX: &str = "values";
const BUCKETS: [&str; 3] = ["siblings", "no-siblings", "last-write-wins"];

#[derive(Debug, Clone, Copy)]
enum RaceWrite {
    Put(Duration),
    /// A put with the expiry time that it has read.
    Update,
    /// A put whose request id is the same on both sides.
    Attempt,
    Delete,
    Touch(Duration),
}

/// The earlier write, the later write, and the values that remain with and without siblings, newest first.
type Race = (RaceWrite, RaceWrite, &'static [&'static str], &'static [&'static str]);

const RACES: [Race; 13] = {
    use RaceWrite::*;
    [
        (Put(LONG), Put(LONG), &["later", "earlier"], &["later"]),
        (Put(LONG), Delete, &["earlier"], &[]),
        (Delete, Put(LONG), &["later"], &["later"]),
        (Put(LONG), Put(SHORT), &["earlier"], &[]),
        (Put(SHORT), Put(LONG), &["later"], &["later"]),
        (Attempt, Attempt, &["later"], &["later"]),
        (Touch(LONG), Put(LONG), &["later"], &["later"]),
        (Touch(LONG), Put(SHORT), &[], &[]),
        (Delete, Touch(LONG), &[], &[]),
        (Touch(LONG), Touch(SHORT), &[], &[]),
        (Touch(SHORT), Touch(LONG), &["original"], &["original"]),
        (Touch(LONG), Update, &["later"], &["later"]),
        (Update, Touch(LONG), &["earlier"], &["earlier"]),
    ]
};

/// Keys with one of their values.
type Seen = BTreeSet<(String, String)>;

#[test]
fn all_readers_agree_on_the_values_that_have_won() {
    after_races(async |cluster, node| {
        for name in BUCKETS {
            node.check_readers(name).await;

            // A feed keeps the rows that it has not delivered.
            let delete = RondelFeedReq::new(FeedAction::Delete, name);
            node.pb.manage_feed(&Principal::owner_of_the_machine(), delete).await.unwrap();
        }
        assert_eq!(node.counted("siblings").await, keys_of(&expected("siblings")).len());

        start_cleanup(cluster).await;
        cluster.control().sleep(Duration::from_mins(5) + 3 * GRACE_PERIOD).await;

        for name in BUCKETS {
            let live = keys_of(&expected(name));
            assert_eq!(node.get(name).await, expected(name), "{name} after the cleanup");
            assert_eq!(node.counted(name).await, live.len(), "the quota of {name}");
            for number in cluster.nodes() {
                assert_eq!(stored_keys(cluster, number, name).await, live, "uncollected rows of {name}");
            }
        }
    });
}

#[test]
fn a_value_that_has_lost_stays_gone_when_siblings_are_turned_on() {
    after_races(async |_, node| {
        node.set_props("no-siblings", json!({ "allow_mult": true })).await;
        node.kv.reset_bucket_props(&bucket("last-write-wins")).await.unwrap();

        for name in ["no-siblings", "last-write-wins"] {
            assert!(node.kv.bucket_props(&bucket(name)).unwrap().keeps_siblings());
            assert_eq!(node.get(name).await, expected(name), "{name}");
            assert_eq!(node.listed(name).await, keys_of(&expected(name)), "{name}");
        }
    });
}

#[test]
fn indexes_hide_older_siblings_as_soon_as_siblings_are_turned_off() {
    after_races(async |_, node| {
        node.set_props("siblings", json!({ "allow_mult": false })).await;
        assert_eq!(node.indexed("siblings", Direction::Ascending).await, expected("no-siblings"));
        assert_eq!(node.listed("siblings").await, keys_of(&expected("no-siblings")));
    });
}

#[test]
fn a_bucket_whose_values_have_all_lost_is_not_listed() {
    after_races(async |_, node| {
        for key in keys_of(&expected("no-siblings")) {
            node.write(&bucket("no-siblings"), &key, "", RaceWrite::Delete).await;
        }
        let listed = node.kv.list_buckets(b"default", ListOptions::default()).try_concat().await.unwrap();
        assert_eq!(listed, ["siblings", "last-write-wins"]);
    });
}

#[test]
fn a_value_that_has_lost_does_not_outlive_its_bucket_type() {
    after_races(async |cluster, node| {
        let bucket = Bucket::typed("doomed", "b").unwrap();
        node.kv.create_type(b"doomed", &PropsChange::default()).await.unwrap();
        node.kv.activate_type(b"doomed").await.unwrap();

        node.write(&bucket, "k", "original", RaceWrite::Put(LONG)).await;
        let stale = node.kv.get(&bucket, b"k", GetOptions::default()).await.unwrap().unwrap().context;
        node.write(&bucket, "k", "loser", RaceWrite::Attempt).await;
        let delete = DeleteOptions { context: Some(stale), ..DeleteOptions::default() };
        node.kv.delete(&bucket, b"k", delete).await.unwrap();
        let no_siblings = PropsChange::from_json(&json!({ "allow_mult": false })).unwrap();
        node.kv.set_type_props(b"doomed", &no_siblings).await.unwrap();

        let registries = start_cleanup(cluster).await;
        cleanup::delete_type(&registries[0], b"doomed").await.unwrap();
        cluster.control().sleep(3 * GRACE_PERIOD).await;

        node.kv.create_type(b"doomed", &PropsChange::default()).await.unwrap();
        node.kv.activate_type(b"doomed").await.unwrap();
        assert_eq!(node.kv.get(&bucket, b"k", GetOptions::default()).await.unwrap(), None);
    });
}

async fn start_cleanup(cluster: &TestCluster) -> Vec<ServiceRegistry> {
    let mut registries = Vec::new();
    for number in cluster.nodes() {
        let node = cluster.node(number).await;
        let registry = ServiceRegistry::new(&node, Client::new(&node, Config::default()));
        cleanup::start(&registry, Access::new(&node, false));
        registries.push(registry);
    }
    registries
}

/// Runs all races in all buckets, and then the test.
fn after_races(test: impl AsyncFnOnce(&TestCluster, &ReaderNode)) {
    let sim = Sim::new(111);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(3),
        |node| {
            node.service::<KvVnode>(VnodeConfig::default())
                .register::<ConsistentObject>()
                .service::<DtVnode>(())
        },
        |_, config| {
            config.reap_after = GRACE_PERIOD;
            config.exchange_every = Duration::from_secs(30);
            config.deadline_max = Duration::from_secs(10);
        },
    );
    sim.run_until(async {
        cluster.form().await;
        let mut nodes = Vec::new();
        for number in cluster.nodes() {
            nodes.push(ReaderNode::start(&cluster.node(number).await));
        }

        let node = &nodes[0];
        node.search.definitions().create_index(INDEX, None, None).await.unwrap();
        node.set_props("no-siblings", json!({ "allow_mult": false })).await;
        node.set_props("last-write-wins", json!({ "last_write_wins": true })).await;
        for name in BUCKETS {
            node.set_props(name, json!({ "search_index": INDEX })).await;
            node.create_feed(name).await;
        }
        node.write_all("original", |_| RaceWrite::Put(SHORT)).await;
        cluster.settle().await.unwrap();

        cluster.isolate(2);
        sim.sleep(Duration::from_secs(15)).await;
        nodes[2].write_all("earlier", |race| race.0).await;
        sim.sleep(Duration::from_secs(1)).await;
        node.write_all("later", |race| race.1).await;

        cluster.heal();
        cluster.settle().await.unwrap();
        sim.sleep(SHORT + Duration::from_secs(30)).await;
        test(&cluster, node).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

struct ReaderNode {
    kv: Client,
    search: Search,
    jobs: MapReduce,
    pb: KvService,
}

impl ReaderNode {
    fn start(node: &Cluster) -> Self {
        let kv = Client::new(node, Config::default());
        let config = rondel_search::Config { recorder: Arc::new(NoopRecorder), disk_reserve_bytes: 0 };
        Self {
            search: Search::start(node, config),
            jobs: MapReduce::new(node, kv.clone(), Scripts::new(node.env(), None, 1, &NoopRecorder)),
            pb: KvService::new(node, kv.clone(), Guard::open(node.env())),
            kv,
        }
    }

    async fn set_props(&self, name: &str, props: Value) {
        self.kv.set_bucket_props(&bucket(name), &PropsChange::from_json(&props).unwrap()).await.unwrap();
    }

    async fn create_feed(&self, name: &'static str) {
        let mut request = RondelFeedReq::new(FeedAction::Create, name);
        request.definition.insert(RondelFeedDefinition::default()).bucket = name.into();
        self.pb.manage_feed(&Principal::owner_of_the_machine(), request).await.unwrap();
    }

    async fn write_all(&self, value: &str, write_of: impl Fn(&Race) -> RaceWrite) {
        for name in BUCKETS {
            for race in &RACES {
                self.write(&bucket(name), &key_of(race), value, write_of(race)).await;
            }
        }
    }

    async fn write(&self, bucket: &Bucket, key: &str, value: &str, write: RaceWrite) {
        let key = key.as_bytes();
        let read = self.kv.get(bucket, key, GetOptions::default()).await.unwrap();
        let mut content = Content {
            content_type: Some(b"application/json".to_vec()),
            indexes: vec![(b"value_bin".to_vec(), Some(value.into()))],
            ..Content::text(json!({ "value_s": value }).to_string())
        };
        let mut options = PutOptions {
            context: read.as_ref().map(|read| read.context.clone()).unwrap_or_default(),
            ..PutOptions::default()
        };

        match write {
            RaceWrite::Put(ttl) => options.ttl = Some(ttl),
            RaceWrite::Update => {
                content.expires_at_ms = read.unwrap().siblings[0].content.expires_at_ms;
                options.request_id = Some(request_id(bucket, key));
            }
            RaceWrite::Attempt => options.request_id = Some(request_id(bucket, key)),
            RaceWrite::Delete => {
                self.kv.delete(bucket, key, DeleteOptions::default()).await.unwrap();
                return;
            }
            RaceWrite::Touch(ttl) => {
                assert!(self.kv.touch(bucket, key, ttl, Writes::default()).await.unwrap());
                return;
            }
        }
        self.kv.put(bucket, Some(key), content, options).await.unwrap();
    }

    async fn check_readers(&self, name: &'static str) {
        let expected = expected(name);
        assert_eq!(self.listed(name).await, keys_of(&expected), "the listing of {name}");

        let readers = [
            ("index", self.indexed(name, Direction::Ascending).await),
            ("reversed index", self.indexed(name, Direction::Descending).await),
            ("search", self.searched(name).await),
            ("MapReduce", self.mapped(name).await),
            ("feed", self.fed(name).await),
            ("backup", self.restored(name).await),
            ("get", self.get(name).await),
        ];
        for (reader, seen) in readers {
            assert_eq!(seen, expected, "{reader} of {name}");
        }
    }

    async fn get(&self, name: &str) -> Seen {
        let mut seen = Seen::new();
        for key in RACES.iter().map(key_of) {
            let found = self.kv.get(&bucket(name), key.as_bytes(), GetOptions::default()).await.unwrap();
            let values = found.iter().flat_map(|found| &found.siblings).filter(|it| !it.is_deleted());
            seen.extend(values.map(|sibling| (key.clone(), value_of(&sibling.content.value))));
        }
        seen
    }

    async fn listed(&self, name: &str) -> BTreeSet<String> {
        let keys = self.kv.list_keys(&bucket(name), ListOptions::default()).try_concat().await.unwrap();
        keys.iter().map(|key| text(key)).collect()
    }

    /// Reads in short pages, so that some of them start or end at a value that has lost.
    async fn indexed(&self, name: &str, direction: Direction) -> Seen {
        let mut spec = RangeSpec::default();
        spec.index = Some("value_bin".into());
        spec.direction = direction;

        let mut scan = self.kv.range(&bucket(name), &spec).unwrap();
        let mut seen = Seen::new();
        loop {
            let page = scan.next_page(&self.kv, 2).await.unwrap();
            seen.extend(page.matches.iter().map(|found| (text(&found.key), text(&found.term))));
            if !page.more {
                return seen;
            }
        }
    }

    async fn searched(&self, name: &str) -> Seen {
        let mut seen = Seen::new();
        for value in ["original", "earlier", "later"] {
            let request = Request {
                index: INDEX.into(),
                text: QueryText {
                    q: format!("_yz_rb:\"{name}\" AND value_s:{value}"),
                    ..QueryText::default()
                },
                fields: vec!["_yz_rk".into()],
                rows: 100,
                ..Request::default()
            };
            let found = self.search.query(&request).await.unwrap().documents;
            seen.extend(
                found.iter().map(|fields| (fields[0].1.as_str().unwrap().to_owned(), value.to_owned())),
            );
        }
        seen
    }

    async fn mapped(&self, name: &str) -> Seen {
        let map = json!({ "language": "erlang", "module": "riak_kv_mapreduce", "function": "map_identity" });
        let job = json!({ "inputs": name, "query": [{ "map": map }] }).to_string();
        let events = self.jobs.start(Job::parse(job.as_bytes()).unwrap(), Arc::new(Administrator)).unwrap();

        let mut seen = Seen::new();
        for event in events.try_collect::<Vec<_>>().await.unwrap() {
            let Event::Results { values, .. } = event else { continue };
            for object in serde_json::from_slice::<Vec<Value>>(&values).unwrap() {
                for sibling in object["values"].as_array().unwrap() {
                    let value = value_of(sibling["data"].as_str().unwrap().as_bytes());
                    seen.insert((object["key"].as_str().unwrap().to_owned(), value));
                }
            }
        }
        seen
    }

    async fn fed(&self, name: &str) -> Seen {
        let mut request = RondelPollReq::default();
        request.name = name.into();
        request.wait_ms = 5_000;

        let mut seen = Seen::new();
        loop {
            let page = self.pb.poll_feed(&Principal::owner_of_the_machine(), request.clone()).await.unwrap();
            if page.changes.is_empty() {
                return seen;
            }
            for change in &page.changes {
                let values = change.object.iter().flat_map(|object| &object.content);
                let values = values.filter(|content| content.deleted != Some(true));
                seen.extend(values.map(|content| (text(&change.key), value_of(&content.value))));
            }
            request.ack = page.changes.iter().map(|change| change.receipt.clone()).collect();
        }
    }

    /// Restores a backup of a bucket into another, whose properties are the same, and reads that.
    async fn restored(&self, name: &str) -> Seen {
        let copy = format!("copy of {name}");
        self.set_props(&copy, json!({ "allow_mult": name == "siblings" })).await;

        let mut backup = self.kv.whole_objects(3, 0).unwrap();
        while let Some(page) = backup.next().await {
            for (row, object) in page.unwrap() {
                let Some(key) = row.strip_prefix(&bucket(name).prefix()[..]) else { continue };
                self.kv.restore(&bucket(&copy).row(key).unwrap(), object, true, false).await.unwrap();
            }
        }
        self.get(&copy).await
    }

    /// Returns the number of objects that count towards a quota.
    async fn counted(&self, name: &str) -> usize {
        let prefixes = [bucket(name).prefix()];
        self.kv.totals(&prefixes).await.unwrap()[0].items.try_into().unwrap()
    }
}

struct Administrator;

impl Requester for Administrator {
    fn user(&self) -> Option<&str> {
        None
    }

    fn client(&self) -> String {
        "test".into()
    }

    fn may(&self, _: &[Permission], _: &Bucket) -> Result<(), Denied> {
        Ok(())
    }

    fn turn(&self) -> rondel_core::env::BoxFuture {
        Box::pin(async {})
    }
}

fn expected(name: &str) -> Seen {
    let values = |race: &Race| {
        let key = key_of(race);
        let values = if name == "siblings" { race.2 } else { race.3 };
        values.iter().map(move |value| (key.clone(), (*value).to_owned()))
    };
    RACES.iter().flat_map(values).collect()
}

fn keys_of(seen: &Seen) -> BTreeSet<String> {
    seen.iter().map(|(key, _)| key.clone()).collect()
}

async fn stored_keys(cluster: &TestCluster, node: u32, name: &str) -> BTreeSet<String> {
    let rows = cluster.rows(node).await.unwrap();
    let items = rows.iter().filter(|row| matches!(row.kind, RowKind::Item { .. }));
    items.filter_map(|row| row.key.strip_prefix(&bucket(name).prefix()[..]).map(text)).collect()
}

fn key_of((earlier, later, ..): &Race) -> String {
    format!("{earlier:?}, then {later:?}")
}

fn request_id(bucket: &Bucket, key: &[u8]) -> RequestId {
    let hash = blake3::hash(&bucket.row(key).unwrap());
    RequestId(u128::from_le_bytes(*hash.as_bytes().first_chunk().unwrap()))
}

fn bucket(name: &str) -> Bucket {
    Bucket::new(name.to_owned()).unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn value_of(json: &[u8]) -> String {
    serde_json::from_slice::<Value>(json).unwrap()["value_s"].as_str().unwrap().to_owned()
}
