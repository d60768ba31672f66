//! Expiry: expired entries read as absent, start afresh when updated, and are removed from disk.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use bytes::Bytes;
use rondel_core::{
    message,
    proto::{Msg, id::Actor},
    request::{IndexQuery, Need},
    table::{Entry, Keyed, Read, Update},
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::{Ctx, Index, Refusal, Registry, Storage},
    wire,
};
use std::{collections::BTreeMap, time::Duration};

const LASTS: Duration = Duration::from_secs(100);
const REAP_AFTER: Duration = Duration::from_secs(60);

/// A visit count that expires after a period without visits.
#[wire]
#[derive(Default)]
struct Visits {
    by: BTreeMap<Actor, u64>,
    until_ms: u64,
}

#[message(id = 1, write, reply = u64)]
struct Visit {}

struct Count;

impl Entry for Visits {
    const NAME: &'static str = "visits";
    const ENDS: bool = true;
    const ENTRIES: u32 = 1;

    fn merge(&mut self, other: Self) {
        for (actor, count) in other.by {
            let held = self.by.entry(actor).or_default();
            *held = count.max(*held);
        }
        self.until_ms = self.until_ms.max(other.until_ms);
    }

    fn ends_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }

    fn entries(&self, _: &[u8], out: &mut Index) {
        out.add(b"guest", b"yes");
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Visit>();
    }
}

impl Update<Visits> for Visit {
    fn update(_: &Msg<Self>, visits: &mut Visits, ctx: &mut Ctx<'_, Visits>) -> Result<u64, Refusal> {
        *visits.by.entry(ctx.actor()?).or_default() += 1;
        visits.until_ms = ctx.unix_ms() + u64::try_from(LASTS.as_millis()).unwrap();
        Ok(visits.by.values().sum())
    }
}

impl Read<Visits> for Count {
    type Reply = u64;

    fn read(self, visits: &Visits) -> u64 {
        visits.by.values().sum()
    }
}

async fn count(cluster: &TestCluster, node: u32) -> u64 {
    cluster.node(node).await.table::<Visits>().get("ann", Count).need(Need::All).await.unwrap()
}

async fn visit(cluster: &TestCluster, node: u32) -> u64 {
    cluster.node(node).await.table::<Visits>().update("ann", Visit {}).await.unwrap()
}

async fn guests(cluster: &TestCluster) -> usize {
    let query = IndexQuery { field: Bytes::from_static(b"guest"), limit: 10, ..IndexQuery::default() };
    cluster.node(0).await.table::<Visits>().query(&query).await.unwrap().entries.len()
}

#[test]
fn an_entry_that_has_ended_begins_anew_whoever_still_has_the_old_one() {
    let sim = Sim::new(91);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(3),
        |node| node.table::<Visits>(Storage::Durable),
        |_, config| {
            config.exchange_every = Duration::from_secs(10);
            config.reap_after = REAP_AFTER;
            config.deadline_max = Duration::from_secs(10);
        },
    );
    sim.run_until(async {
        cluster.form().await;
        for node in [0, 1, 1] {
            visit(&cluster, node).await;
        }
        assert_eq!((count(&cluster, 2).await, guests(&cluster).await), (3, 1));
        cluster.settle().await.unwrap();
        cluster.kill(2);
        cluster.control().sleep(LASTS).await;
        assert_eq!(visit(&cluster, 0).await, 1, "it is another one");
        assert_eq!(visit(&cluster, 1).await, 2, "and goes on");
        cluster.start(2);
        cluster.node(2).await.serving().await.unwrap();
        cluster.settle().await.unwrap();
        for node in 0..3 {
            assert_eq!(count(&cluster, node).await, 2, "node {node}");
        }
        cluster.control().sleep(LASTS).await;
        assert_eq!((count(&cluster, 1).await, guests(&cluster).await), (0, 0));
        cluster.control().sleep(REAP_AFTER * 3).await;
        for node in 0..3 {
            let rows = cluster.rows(node).await.unwrap();
            let items =
                rows.iter().filter(|row| matches!(row.kind, RowKind::Item { .. }) && row.service == "visits");
            assert_eq!(items.count(), 0, "node {node} has forgotten it");
        }
    });
    assert_eq!(sim.panicked_work(), 0);
}
