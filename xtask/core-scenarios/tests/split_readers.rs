//! Each kind of reader is complete or fails, also if it starts as a network partition begins or ends.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use bytes::Bytes;
use futures_util::future::{join_all, join4};
use rondel_core::{
    local::{Answer, CoverageHandle, CoverageOptions, Responder, Scope},
    message,
    pipe::{Loaded, Stage, Unscanned},
    proto::Msg,
    request::{IndexQuery, Need, RequestError},
    ring::Partition,
    table::{Entry, Keyed, Update},
    testing::{RowKind, Shape, Sim, TestCluster},
    vnode::{Ctx, Index, Refusal, Registry, Scan, Storage},
    wire,
};
use std::{collections::BTreeSet, time::Duration};

const KEYS: usize = 100;
const MAJORITY: &[u32] = &[0, 1, 2];
const MINORITY: &[u32] = &[3, 4];
/// Longer than failure detection takes.
const DETECTED: Duration = Duration::from_secs(20);
/// When readers start, counted from a change of the network.
const DELAYS_MS: [u64; 7] = [0, 50, 200, 500, 1_000, 2_000, 4_000];

#[wire]
#[derive(Default)]
struct Mark {
    is_set: bool,
}

#[message(id = 1, write)]
struct SetMark {}

#[message(id = 2, reply = ())]
struct ListMarks {}

#[message(id = 3, reply = ())]
struct MarkStage {}

#[message(id = 4, reply = u32)]
struct WhichNode {}

struct NodeResponder(u32);

impl Entry for Mark {
    const NAME: &'static str = "marks";
    const ENTRIES: u32 = 1;

    fn merge(&mut self, other: Self) {
        self.is_set |= other.is_set;
    }

    fn entries(&self, _: &[u8], out: &mut Index) {
        out.add(b"all", b"marks");
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<SetMark>().scan::<ListMarks>();
    }
}

impl Update<Mark> for SetMark {
    fn update(_: &Msg<Self>, mark: &mut Mark, _: &mut Ctx<'_, Mark>) -> Result<(), Refusal> {
        mark.is_set = true;
        Ok(())
    }
}

impl Scan<Keyed<Mark>> for ListMarks {
    fn row(_: &Msg<Self>, _: &[u8], _: &Msg<Mark>) -> Option<()> {
        Some(())
    }
}

impl Stage<Keyed<Mark>> for MarkStage {
    fn run(_: &Msg<Self>, _: &Loaded<Mark>) -> Result<(), Refusal> {
        Ok(())
    }
}

impl Responder<Keyed<Mark>> for NodeResponder {
    type Question = WhichNode;

    async fn answer(&self, _: &Msg<WhichNode>, _: &Scope) -> Result<Answer<u32>, Refusal> {
        Ok(Answer::Ready(self.0))
    }
}

/// The readers of one node. Each returns the number of keys that it has found.
struct Readers<'a> {
    cluster: &'a TestCluster,
    node: u32,
    responders: CoverageHandle<Keyed<Mark>, WhichNode>,
}

impl Readers<'_> {
    async fn scan(&self) -> Result<usize, RequestError> {
        let mut rows = self.cluster.node(self.node).await.service::<Keyed<Mark>>().scan(&ListMarks {})?;
        let mut found = 0;
        while let Some(page) = rows.next().await {
            found += page?.len();
        }
        Ok(found)
    }

    async fn query(&self) -> Result<usize, RequestError> {
        let query = IndexQuery { field: Bytes::from_static(b"all"), ..IndexQuery::default() };
        let page = self.cluster.node(self.node).await.table::<Mark>().query(&query).await?;
        Ok(page.entries.len())
    }

    /// Also counts the keys that the scan declares unscanned.
    async fn pipe(&self) -> Result<usize, RequestError> {
        let stage = self.cluster.node(self.node).await.table::<Mark>().stage::<MarkStage>();
        let mut scan = stage.scan(Bytes::new(), 3, &MarkStage {});
        let mut found = 0;
        while let Some(outputs) = scan.next().await? {
            found += outputs.len();
        }

        let count_keys = |unscanned: Unscanned| {
            (0..KEYS).filter(|key| unscanned.contains(format!("key-{key}").as_bytes())).count()
        };
        Ok(found + scan.into_unscanned().map_or(0, count_keys))
    }

    /// Counts the keys that the responding nodes hold in their scopes.
    async fn ask(&self) -> Result<usize, RequestError> {
        let covered = self.responders.ask(&WhichNode {}, &CoverageOptions::default()).await?;
        let mut found = BTreeSet::new();
        for (scope, node) in covered.replies {
            let mut rows = self.cluster.rows(node).await.unwrap();
            rows.retain(|row| row.service == Mark::NAME && matches!(row.kind, RowKind::Item { .. }));
            rows.retain(|row| scope.partitions.contains(&Partition::of(row.position, scope.bits).index()));
            found.extend(rows.into_iter().map(|row| row.key));
        }
        Ok(found.len())
    }

    async fn all(&self) -> [(&'static str, Result<usize, RequestError>); 4] {
        let (scan, query, pipe, ask) = join4(self.scan(), self.query(), self.pipe(), self.ask()).await;
        [("scan", scan), ("query", query), ("pipe", pipe), ("responder", ask)]
    }
}

/// Changes the network, and starts all readers of all nodes at several moments after that.
async fn read_across(readers: &[Readers<'_>], moment: &str, change: impl FnOnce()) {
    change();
    let starts = readers.iter().flat_map(|readers| DELAYS_MS.map(|delay_ms| (readers, delay_ms)));
    join_all(starts.map(async |(readers, delay_ms)| {
        readers.cluster.control().sleep(Duration::from_millis(delay_ms)).await;
        for (kind, found) in readers.all().await {
            let node = readers.node;
            assert_eq!(
                found.unwrap_or(KEYS),
                KEYS,
                "the {kind} of node {node}, {delay_ms} ms after {moment}"
            );
        }
    }))
    .await;
}

#[test]
fn readers_are_complete_or_fail_as_a_partition_ends_and_begins() {
    for seed in 0..2 {
        let sim = Sim::new(seed);
        let cluster = TestCluster::new(&sim, Shape::of(5), |node| node.table::<Mark>(Storage::Durable));
        sim.run_until(async {
            cluster.form().await;
            let mut readers = Vec::new();
            for node in 0..5 {
                let member = cluster.node(node).await;
                member.table::<Mark>().stage::<MarkStage>();
                let responders = member.service::<Keyed<Mark>>().coverage(NodeResponder(node));
                readers.push(Readers { cluster: &cluster, node, responders });
            }

            // Fallbacks acknowledge writes for the owners on the other side.
            cluster.partition(&[MAJORITY, MINORITY]);
            sim.sleep(DETECTED).await;
            let marks = cluster.node(0).await.table::<Mark>();
            for key in 0..KEYS {
                marks.update(format!("key-{key}"), SetMark {}).need(Need::All).await.unwrap();
            }
            read_across(&readers, "the writes", || ()).await;

            read_across(&readers, "the partition's end", || cluster.heal()).await;
            sim.sleep(DETECTED * 3).await;
            for readers in &readers {
                assert_eq!(readers.all().await.map(|(_, found)| found.unwrap()), [KEYS; 4]);
            }
            read_across(&readers, "the next partition's start", || cluster.partition(&[MAJORITY, MINORITY]))
                .await;
        });
    }
}
