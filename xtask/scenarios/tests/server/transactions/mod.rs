//! Transactions on consistent buckets, through a node's Protocol Buffers service.

mod adds;
mod admission;
mod hooks;
mod items;
mod turns;
mod visibility;

use crate::server::guard_of;
use futures_util::future::join;
use rondel_access::Access;
use rondel_core::{
    Cluster,
    testing::{
        Shape, Sim, TestCluster,
        breakpoints::{Interruption, Stage},
    },
};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Client, Config, ConsistentObject, Hooks, KvVnode, PropsChange, VnodeConfig};
use rondel_proto::riak::{ErrorCode, RiakError, messages::*, transaction::*};
use rondel_server::{
    Guard, Principal,
    pbc::{KvService, PbService as _},
};
use serde_json::{Value, json};
use std::{fmt::Debug, time::Duration};

type Item = RondelTransactionItem;
type Response = Result<RondelTransactionResp, RiakError>;

/// Runs a test on the first node of a cluster that has the consistent type `bank`.
fn run(nodes: u32, hooks: Hooks, test: impl AsyncFnOnce(&TestCluster, Node)) {
    let sim = Sim::new(73);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), |node| {
        let node = node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        rondel_access::counting(node.register::<ConsistentObject>().transactions())
    });

    sim.run_until(async {
        cluster.form().await;
        let node = Node::new(cluster.node(0).await, hooks);
        node.add_type("bank", json!({ "consistent": true })).await;
        test(&cluster, node).await;
    });
}

struct Node {
    cluster: Cluster,
    access: Access,
    guard: Guard,
    kv: Client,
    pb: KvService,
}

impl Node {
    fn new(cluster: Cluster, hooks: Hooks) -> Self {
        let access = Access::new(&cluster, false);
        let kv = Client::new(&cluster, Config { hooks, ..Config::default() });
        let guard = guard_of(&cluster, &access);
        Self { pb: KvService::new(&cluster, kv.clone(), guard.clone()), cluster, access, guard, kv }
    }

    async fn add_type(&self, name: &str, props: Value) {
        self.kv.create_type(name.as_bytes(), &PropsChange::from_json(&props).unwrap()).await.unwrap();
        self.kv.activate_type(name.as_bytes()).await.unwrap();
    }

    async fn set_props(&self, props: Value) {
        self.kv
            .buckets()
            .set_bucket_props(&bucket(), &PropsChange::from_json(&props).unwrap())
            .await
            .unwrap();
    }

    async fn send_as(
        &self,
        who: &Principal,
        idempotency_key: Option<&'static str>,
        items: &[Item],
    ) -> Response {
        let mut request = RondelTransactionReq::default();
        request.items = items.to_vec();
        request.idempotency_key = idempotency_key.map(Into::into);
        self.pb.transact(who, request).await
    }

    async fn send(&self, items: &[Item]) -> Response {
        self.send_as(&root(), None, items).await
    }

    async fn commit(&self, items: &[Item]) -> Vec<RondelTransactionResult> {
        let response = self.send(items).await.unwrap();
        assert_eq!(response.outcome(), TransactionOutcome::Committed, "{response:?}");
        response.results
    }

    /// Commits a transaction, and runs `work` while it holds all its locks.
    async fn commit_after(&self, items: &[Item], work: impl Future<Output = ()>) {
        let mut breakpoint = self.cluster.breakpoint(Stage::Commit, "", Interruption::Pause);
        let paused = async move {
            breakpoint.reached().await;
            work.await;
        };
        join(self.commit(items), paused).await;
    }

    /// Reads keys together. An absent key has the empty value.
    async fn values(&self, keys: &[&str]) -> Vec<String> {
        let gets: Vec<_> = keys.iter().map(|key| item(TransactionOp::Get, key)).collect();
        let contents = self.commit(&gets).await.into_iter().map(|result| result.content.unwrap_or_default());
        contents.map(|content| String::from_utf8(content.value.into()).unwrap()).collect()
    }

    /// Lets virtual time pass.
    async fn advance(&self, seconds: u64) {
        self.cluster.env().sleep(Duration::from_secs(seconds)).await;
    }
}

fn root() -> Principal {
    Principal::owner_of_the_machine()
}

fn bucket() -> Bucket {
    Bucket::typed("bank", "b").unwrap()
}

fn item(op: TransactionOp, key: &str) -> Item {
    let mut item = Item::default();
    item.set_op(op);
    item.r#type = "bank".into();
    item.bucket = "b".into();
    item.key = key.to_owned().into();
    item
}

/// Returns an unconditional put.
fn put(key: &str, value: &str) -> Item {
    let mut put = item(TransactionOp::Put, key);
    put.content = Some(RpbContent { value: value.to_owned().into(), ..RpbContent::default() });
    put.set_condition(TransactionCondition::Any);
    put
}

fn delete(key: &str) -> Item {
    item(TransactionOp::Delete, key)
}

fn check(key: &str, condition: TransactionCondition) -> Item {
    with(item(TransactionOp::Check, key), |item| item.set_condition(condition))
}

fn add(key: &str, by: i64) -> Item {
    with(item(TransactionOp::Add, key), |item| item.by = Some(by))
}

fn failures(response: Response) -> Vec<(u32, TransactionFailureReason)> {
    response.unwrap().failed.iter().map(|failed| (failed.index, failed.reason())).collect()
}

fn with(mut item: Item, change: impl FnOnce(&mut Item)) -> Item {
    change(&mut item);
    item
}

#[track_caller]
fn assert_refused(response: Result<impl Debug, RiakError>, code: ErrorCode, text: &str) {
    let error = response.unwrap_err();
    assert_eq!(error.code(), Some(code), "{error}");
    assert!(error.to_string().contains(text), "{error}");
}
