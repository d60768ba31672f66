//! Costs follow the live data: counters, expired values and removed definitions leave nothing behind.

mod counters;
mod definitions;
mod waits;
mod years;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use rondel_access::Access;
use rondel_core::{
    Cluster,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Content, KvVnode, PropsChange, PutOptions, VnodeConfig};
use rondel_server::{cleanup, links::CarriesBuckets, services::ServiceRegistry};
use serde_json::{Value, json};
use std::{cell::RefCell, collections::BTreeMap, sync::Arc, time::Duration};

const GRACE: Duration = Duration::from_secs(12);
const MONTH: Duration = Duration::from_hours(31 * 24);

/// A cluster whose nodes share one recorder.
struct AgeingCluster {
    nodes: TestCluster,
    metrics: PrometheusHandle,
    /// The process of each node whose workers have been started.
    started: RefCell<BTreeMap<u32, u64>>,
}

/// The services of one node.
struct AgeingNode {
    cluster: Cluster,
    kv: rondel_kv::Client,
    dt: rondel_dt::Client,
    access: Access,
    registry: ServiceRegistry,
}

fn simulate(nodes: u32, grace: Duration, test: impl AsyncFnOnce(&Sim, AgeingCluster)) {
    let sim = Sim::new(1);
    sim.set_time_max(MONTH);
    sim.run_until(async { test(&sim, AgeingCluster::form(&sim, 0..nodes, grace).await).await });
}

impl AgeingCluster {
    async fn form(sim: &Sim, numbers: std::ops::Range<u32>, grace: Duration) -> Self {
        let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
        let metrics = recorder.handle();
        let nodes = TestCluster::with_config(
            sim,
            Shape::of(numbers.end - numbers.start),
            move |node| {
                node.recorder(recorder.clone())
                    .service::<KvVnode>(VnodeConfig::default())
                    .service::<DtVnode>(())
            },
            move |_, config| {
                config.reap_after = grace;
                config.exchange_every = Duration::from_secs(30);
                config.deadline_max = Duration::from_secs(10);
                config.store.log.segment_bytes = 256 << 10;
            },
        );

        let cluster =
            Self { nodes: nodes.numbered_from(numbers.start), metrics, started: RefCell::default() };
        cluster.nodes.form().await;
        for number in numbers {
            cluster.node(number).await;
        }
        cluster
    }

    async fn node(&self, number: u32) -> AgeingNode {
        let cluster = self.nodes.node(number).await;
        let kv = rondel_kv::Client::new(&cluster, rondel_kv::Config::default());
        let registry = ServiceRegistry::new(&cluster, kv.clone());
        let access = Access::new(&cluster, false);

        let process = self.nodes.control().starts(number);
        if self.started.borrow_mut().insert(number, process) != Some(process) {
            cluster.keep_links(Arc::new(CarriesBuckets::from_registry(&registry)));
            cleanup::start(&registry, access.clone());
        }
        AgeingNode {
            dt: rondel_dt::Client::new(&cluster, rondel_dt::Config::default()),
            cluster,
            kv,
            access,
            registry,
        }
    }

    async fn restart(&self, number: u32) -> AgeingNode {
        self.nodes.node(number).await.shutdown().await;
        self.nodes.restart(number);
        self.node(number).await
    }

    async fn wait(&self, seconds: u64) {
        self.nodes.control().sleep(Duration::from_secs(seconds)).await;
    }
}

impl AgeingNode {
    async fn create_type(&self, name: &str) {
        self.kv.create_type(name.as_bytes(), &PropsChange::default()).await.unwrap();
        self.kv.activate_type(name.as_bytes()).await.unwrap();
    }

    async fn put(&self, bucket: &Bucket, key: &str, ttl_s: Option<u64>) {
        let options = PutOptions { ttl: ttl_s.map(Duration::from_secs), ..PutOptions::default() };
        self.kv.put(bucket, Some(key.as_bytes()), Content::text("value"), options).await.unwrap();
    }

    async fn set_and_reset_ttl(&self, name: &str) {
        self.kv.set_bucket_props(&bucket(name), &props(&json!({ "ttl": 3_600 }))).await.unwrap();
        self.kv.buckets().reset_bucket_props(&bucket(name)).await.unwrap();
    }

    async fn link_to(&self, other: &Self) {
        let token = self.cluster.operator().offer_link("other").await.unwrap();
        other.cluster.operator().accept_link("other", &token).await.unwrap();
    }

    fn set_names(&self, service: &'static str) -> Vec<String> {
        self.cluster.properties_of(service).current().iter().map(|(name, _)| name.to_owned()).collect()
    }
}

fn bucket(name: &str) -> Bucket {
    Bucket::new(name.to_owned()).unwrap()
}

fn props(json: &Value) -> PropsChange {
    PropsChange::from_json(json).unwrap()
}
