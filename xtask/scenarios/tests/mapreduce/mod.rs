//! Jobs and hooks on simulated clusters, with engines that run in the test's process.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod faults;
mod hooks;
mod jobs;
mod owners;
mod scans;

use futures_util::{TryStreamExt as _, future::BoxFuture};
use metrics::NoopRecorder;
use rondel_access::{Denied, Permission};
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_kv::{Bucket, Client, Config, ConsistentObject, Content, Hooks, KvVnode, PutOptions, VnodeConfig};
use rondel_mapreduce::{Event, Job, JobError, Launcher, MapReduce, Requester, Scripts, Worker};
use rondel_script::{Engine, Request, Response};
use serde_json::{Value, json};
use std::{io, sync::Arc, time::Duration};

/// Long enough for every owner to be trusted on its own.
const QUIET: Duration = Duration::from_secs(30);

/// Starts workers that compile their function for each request, and that die if a call mentions "fatal".
struct StandIn(Option<rondel_script::Function>);

impl Launcher for StandIn {
    fn launch(&self, _: bool) -> io::Result<Box<dyn Worker>> {
        Ok(Box::new(Self(None)))
    }
}

impl Worker for StandIn {
    fn exchange(&mut self, request: Request) -> BoxFuture<'_, io::Result<Response>> {
        self.0 = request.function.clone().or(self.0.take());
        let is_fatal = request.calls.iter().any(|call| String::from_utf8_lossy(call).contains("fatal"));
        let response = Engine::default().answer(Request { function: self.0.clone(), ..request });
        Box::pin(async move { if is_fatal { Err(io::Error::other("a crash")) } else { Ok(response) } })
    }
}

/// A user that may do everything, except in the bucket `secret`.
struct User(&'static str);

impl Requester for User {
    fn user(&self) -> Option<&str> {
        Some(self.0)
    }

    fn client(&self) -> String {
        self.0.into()
    }

    fn may(&self, _: &[Permission], bucket: &Bucket) -> Result<(), Denied> {
        if bucket.name() == "secret" { Err(Denied::NeedsLogin) } else { Ok(()) }
    }

    fn turn(&self) -> rondel_core::env::BoxFuture {
        Box::pin(async {})
    }
}

struct Node {
    client: Client,
    scripts: Scripts,
    engine: MapReduce,
}

impl Node {
    async fn of(cluster: &TestCluster, number: u32) -> Self {
        let node = cluster.node(number).await;
        let scripts = Scripts::new(node.env(), Some(Arc::new(StandIn(None))), 1, &NoopRecorder);
        let client = Client::new(
            &node,
            Config { hooks: Hooks::default().script_runner(scripts.hook_runner()), ..Config::default() },
        );
        Self { engine: MapReduce::new(&node, client.clone(), scripts.clone()), client, scripts }
    }

    async fn put(&self, bucket: &Bucket, key: &str, content: Content) {
        self.client.put(bucket, Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
    }

    /// Returns the results of all kept phases, in the order of their arrival.
    async fn run(&self, job: &Value) -> Result<Value, JobError> {
        let events = self.engine.start(Job::parse(job.to_string().as_bytes())?, Arc::new(User("ada")))?;
        let values = |event| match event {
            Event::Results { values, .. } => serde_json::from_slice::<Vec<Value>>(&values).unwrap(),
            _ => Vec::new(),
        };
        events.map_ok(values).try_concat().await.map(Value::from)
    }

    async fn failure(&self, job: &Value) -> String {
        self.run(job).await.unwrap_err().to_string()
    }
}

fn bucket(name: &'static str) -> Bucket {
    Bucket::new(name).unwrap()
}

fn built_in(phase: &str, function: &str) -> Value {
    json!({ phase: { "language": "erlang", "module": "riak_kv_mapreduce", "function": function } })
}

/// Runs a scenario with the first node of a formed cluster.
fn simulate(seed: u64, nodes: u32, scenario: impl AsyncFnOnce(&TestCluster, Node)) {
    let sim = Sim::new(seed);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| {
        node.service::<KvVnode>(VnodeConfig::default()).register::<ConsistentObject>()
    });
    sim.run_until(async {
        cluster.form().await;
        for number in 1..nodes {
            Node::of(&cluster, number).await;
        }
        sim.sleep(QUIET).await;
        scenario(&cluster, Node::of(&cluster, 0).await).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}
