//! Search on simulated clusters.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod availability;
mod consistent;
mod indexing;
mod queries;
mod split;

use metrics::NoopRecorder;
use rondel_buckets::{Buckets, Props, PropsChange};
use rondel_core::{
    Cluster,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Client, ConsistentObject, Content, DeleteOptions, KvVnode, PutOptions, VnodeConfig};
use rondel_search::{Config, Error, IndexStatus, QueryText, Request, Response, Search};
use serde_json::{Value, json};
use std::{path::Path, sync::Arc, time::Duration};

const INDEX: &str = "library";
/// The bucket that is attached to the index.
const BOOKS: &str = "books";
/// Long enough for every owner to be trusted on its own, and for every index to be saved.
const QUIET: Duration = Duration::from_secs(40);

#[derive(Clone)]
struct Node {
    cluster: Cluster,
    client: Client,
    buckets: Buckets,
    search: Search,
}

impl Node {
    /// Starts search on a node. It must be called once after each start.
    async fn start(cluster: &TestCluster, number: u32) -> Self {
        Self::start_with_reserve(cluster, number, 0).await
    }

    async fn start_with_reserve(cluster: &TestCluster, number: u32, disk_reserve_bytes: u64) -> Self {
        let cluster = cluster.node(number).await;
        Self {
            client: Client::new(&cluster, rondel_kv::Config::default()),
            buckets: Buckets::new(&cluster, Props::default(), |_, _| Vec::new()),
            search: Search::start(&cluster, Config { recorder: Arc::new(NoopRecorder), disk_reserve_bytes }),
            cluster,
        }
    }

    async fn set_props(&self, name: &'static str, props: Value) {
        self.buckets.set_bucket_props(&bucket(name), &PropsChange::from_json(&props).unwrap()).await.unwrap();
    }

    /// Returns whether the write was acknowledged.
    async fn try_put(&self, bucket: &Bucket, key: &str, value: &Value) -> bool {
        self.client
            .put(bucket, Some(key.as_bytes()), json_content(value), PutOptions::default())
            .await
            .is_ok()
    }

    async fn put(&self, name: &'static str, key: &str, value: Value) {
        assert!(self.try_put(&bucket(name), key, &value).await);
    }

    /// Returns the keys of all matches, sorted.
    async fn find(&self, query: &str) -> Vec<String> {
        let mut keys = keys_of(&self.search.query(&request(query)).await.unwrap());
        keys.sort();
        keys
    }

    fn status(&self) -> IndexStatus {
        self.search.status().into_iter().find(|status| status.name == INDEX).unwrap()
    }
}

fn bucket(name: &'static str) -> Bucket {
    Bucket::new(name).unwrap()
}

fn json_content(value: &Value) -> Content {
    Content { content_type: Some(b"application/json".to_vec()), ..Content::text(value.to_string()) }
}

/// Returns a request for the keys and scores of all matches.
fn request(query: &str) -> Request {
    let (text, fields) =
        (QueryText { q: query.into(), ..QueryText::default() }, vec!["_yz_rk".into(), "score".into()]);
    Request { index: INDEX.into(), text, fields, rows: rondel_search::WINDOW_MAX, ..Request::default() }
}

fn keys_of(response: &Response) -> Vec<String> {
    let key = |fields: &Vec<(String, Value)>| {
        fields.iter().find(|(name, _)| name == "_yz_rk").unwrap().1.as_str().unwrap().to_owned()
    };
    response.documents.iter().map(key).collect()
}

fn is_index_file(path: &Path) -> bool {
    path.parent().is_some_and(|parent| parent.ends_with("search"))
}

fn is_segment_file(path: &Path) -> bool {
    is_index_file(path) && path.extension().is_some_and(|extension| extension == "seg")
}

/// Runs a scenario on a formed cluster whose index has the bucket [`BOOKS`].
fn simulate<T>(seed: u64, count: u32, scenario: impl AsyncFnOnce(&TestCluster, Vec<Node>) -> T) -> T {
    let sim = Sim::new(seed);
    let cluster = TestCluster::new(&sim, Shape::of(count), |node| {
        node.service::<KvVnode>(VnodeConfig::default()).register::<ConsistentObject>().service::<DtVnode>(())
    });
    let result = sim.run_until(async {
        cluster.form().await;
        let mut nodes = Vec::new();
        for number in 0..count {
            nodes.push(Node::start(&cluster, number).await);
        }
        nodes[0].search.definitions().create_index(INDEX, None, None).await.unwrap();
        nodes[0].set_props(BOOKS, json!({ "search_index": INDEX, "allow_mult": false })).await;
        sim.sleep(QUIET).await;
        scenario(&cluster, nodes).await
    });
    assert_eq!(sim.panicked_work(), 0);
    result
}
