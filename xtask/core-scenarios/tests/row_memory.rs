//! Requests for large rows on nodes that have the memory for one such row in each role.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use futures_util::{FutureExt as _, future::join_all};
use rondel_core::{
    node::Builder,
    prelude::*,
    register::{Register, RegisterError},
    request::{Options, RequestError, keep_row_memory, measure_rows_for},
    ring::position_of,
    testing::{Shape, Sim, TestCluster},
};
use std::{future::pending, pin::pin, time::Duration};

const LARGE: u32 = 150 << 10;
/// A client's share of a role holds one large row, and the role holds one more for another client.
const MEMORY_BYTES: usize = 3 * 1_024 * 1_024;
const KEYS: [&str; 3] = ["a", "b", "c"];

#[wire]
#[derive(Default, Mergeable)]
struct Document {
    text: Latest<Vec<u8>>,
    edits: Items<Latest<u32>>,
}

#[table("documents")]
impl Document {
    #[update(1)]
    fn fill(&mut self, bytes: u32, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.text.set(vec![7; bytes as usize], ctx)
    }

    #[update(2)]
    fn edit(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.edits.add(Latest::default(), ctx).map(drop)
    }

    #[read]
    fn edit_count(&self) -> u32 {
        u32::try_from(self.edits.iter().count()).unwrap()
    }
}

#[wire]
struct Sheet(Vec<u8>);

impl Register for Sheet {
    const NAME: &'static str = "sheets";
}

fn run(scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let application =
        |node: Builder| node.row_memory_bytes(MEMORY_BYTES).table::<Document>(Durable).register::<Sheet>();
    let cluster = TestCluster::new(&sim, Shape::of(4), application);
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        for key in KEYS {
            node.table::<Document>().fill(key, LARGE).await.unwrap();
            node.registers().set(key, &Sheet(vec![7; LARGE as usize])).await.unwrap();
        }
        node.table::<Document>().fill("small", 10).await.unwrap();
        cluster.control().sleep(Duration::from_secs(2)).await;

        scenario(&cluster).await;
    });
}

#[test]
fn reads_and_updates_through_all_nodes_finish_when_rows_come_from_disk() {
    run(async |cluster| {
        for node in cluster.nodes() {
            cluster.restart(node);
            cluster.settle().await.unwrap();
        }

        let requests = (0..48).map(async |number: u32| {
            let node = cluster.node(number % 4).await;
            let key = KEYS[number as usize % KEYS.len()];
            node.table::<Document>().edit(key).await.unwrap();
            assert_ne!(node.table::<Document>().edit_count(key).await.unwrap(), 0);
            assert!(node.registers::<Sheet>().get(key).await.unwrap().is_some());
        });
        join_all(requests).await;

        let documents = cluster.node(0).await.table::<Document>();
        for key in KEYS {
            assert_eq!(documents.edit_count(key).await.unwrap(), 16);
        }
    });
}

#[test]
fn a_client_whose_share_is_full_is_refused_and_delays_no_other_request() {
    run(async |cluster| {
        let node = cluster.node(0).await;
        let documents = node.table::<Document>();
        let mut holder = Box::pin(keep_row_memory(async {
            documents.edit_count("a").await.unwrap();
            pending::<()>().await;
        }));
        node.env().timeout(Duration::from_secs(1), &mut holder).await.unwrap_err();

        let options = Options { deadline: Duration::from_secs(2), ..Options::default() };
        assert_eq!(documents.edit_count("b").options(options).await, Err(RequestError::Overloaded));
        let refusal = node.registers::<Sheet>().get("b").await.err();
        assert_eq!(refusal, Some(RegisterError::Request(RequestError::Overloaded)));

        let mut waiting = pin!(documents.edit_count("b").into_future());
        node.env().timeout(Duration::from_secs(1), &mut waiting).await.unwrap_err();
        documents.edit_count("small").await.unwrap();
        documents.edit("b").await.unwrap();
        let of_other_client = pin!(documents.edit_count("b").into_future());
        assert_eq!(measure_rows_for(7, of_other_client, drop).await, Ok(1));
        assert!((&mut waiting).now_or_never().is_none());

        drop(holder);
        assert_eq!(waiting.await, Ok(1));
    });
}

#[test]
fn a_silent_replica_does_not_hold_up_the_updates_of_large_rows() {
    run(async |cluster| {
        let owners = cluster.owners_of(position_of(&[b"a"]));
        let node = cluster.node(owners[0]).await;
        cluster.pause(owners[2]);

        for _ in 0..5 {
            let edit = node.table::<Document>().edit("a").into_future();
            node.env().timeout(Duration::from_millis(300), edit).await.unwrap().unwrap();
        }
    });
}
