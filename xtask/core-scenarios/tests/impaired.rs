//! Every kind of request that succeeds while one node is down also succeeds, exactly, while that node is impaired.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use rondel_core::{
    Cluster,
    local::{Answer, CoverageOptions, Responder, Scope},
    message,
    pipe::{self, Loaded, Stage},
    proto::Msg,
    register::Register,
    request::IndexQuery,
    ring::Bits,
    table::{Entry, Keyed, Update},
    testing::{Link, Shape, Sim, Spoil, TestCluster},
    vnode::{Ctx, Index, Refusal, Registry, Scan, Storage},
    wire,
};
use std::{path::Path, time::Duration};

const KEYS: usize = 40;
const IMPAIRED: u32 = 2;
/// Long enough for failure detection, gossip and the abort of moves.
const DETECTED: Duration = Duration::from_secs(20);

/// A value that is listed in an index, both as a table entry and as a register.
#[wire]
#[derive(Default)]
struct Note {
    text: Vec<u8>,
}

impl Entry for Note {
    const NAME: &'static str = "notes";
    const ENTRIES: u32 = 1;

    fn merge(&mut self, other: Self) {
        self.text = other.text.max(std::mem::take(&mut self.text));
    }

    fn entries(&self, _: &[u8], out: &mut Index) {
        out.add(b"all", b"notes");
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Write>().scan::<Exists>();
    }
}

impl Register for Note {
    const NAME: &'static str = "consistent-notes";
    const INDEX_VERSION: u32 = 1;

    fn index(_: &[u8], _: &Msg<Self>, out: &mut Index) {
        out.add(b"all", b"notes");
    }
}

#[message(id = 1, write)]
struct Write {}

impl Update<Note> for Write {
    fn update(_: &Msg<Self>, note: &mut Note, _: &mut Ctx<'_, Note>) -> Result<(), Refusal> {
        note.text.extend([7; 500]);
        Ok(())
    }
}

#[message(id = 2, reply = bool)]
struct Exists {}

impl Scan<Keyed<Note>> for Exists {
    fn row(_: &Msg<Self>, _: &[u8], _: &Msg<Note>) -> Option<bool> {
        Some(true)
    }
}

impl Stage<Keyed<Note>> for Exists {
    fn run(_: &Msg<Self>, input: &Loaded<Note>) -> Result<bool, Refusal> {
        Ok(input.item.is_some())
    }
}

impl Responder<Keyed<Note>> for Exists {
    type Question = Self;

    async fn answer(&self, _: &Msg<Self>, _: &Scope) -> Result<Answer<bool>, Refusal> {
        Ok(Answer::Ready(true))
    }
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("key-{number:03}")).collect()
}

fn all_notes() -> IndexQuery {
    IndexQuery { field: Bytes::from_static(b"all"), ..IndexQuery::default() }
}

fn is_data_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "redb" || extension == "run")
}

/// Runs a scenario on three nodes whose rebuilds never end, and whose reads go to the disk.
fn run(partitions: u32, scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let cluster = TestCluster::with_config(
        &sim,
        Shape { bits: Bits::of_count(partitions).unwrap(), ..Shape::of(3) },
        |node| node.table::<Note>(Storage::Durable).register::<Note>(),
        |_, config| {
            config.store.refill_bytes_per_s = 1;
            config.store.cache_bytes = 0;
            config.store.page_cache_bytes = 0;
        },
    );
    sim.run_until(async {
        cluster.form().await;
        scenario(&cluster).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

async fn write(node: &Cluster, keys: &[String]) {
    for key in keys {
        node.table::<Note>().update(key, Write {}).await.unwrap();
        node.registers().set(key, &Note::default()).await.unwrap();
    }
}

async fn load(cluster: &TestCluster) {
    write(&cluster.node(0).await, &keys(KEYS)).await;
    cluster.control().sleep(DETECTED).await;
}

async fn stop(cluster: &TestCluster, node: u32) {
    cluster.node(node).await.shutdown().await;
    cluster.kill(node);
}

async fn load_and_roll_back(cluster: &TestCluster) {
    let disk = cluster.control().disk(IMPAIRED);
    let image = disk.snapshot();
    load(cluster).await;
    cluster.kill(IMPAIRED);
    disk.restore(&image);
    cluster.start(IMPAIRED);
    cluster.control().sleep(DETECTED).await;
}

async fn assert_rebuilding(cluster: &TestCluster) {
    assert!(cluster.node(IMPAIRED).await.status().store.stats.gap_ppm > 0, "the rebuild has ended too early");
}

/// Checks a scan, index queries, a pipe and a coverage query, each of which must find the first `count` keys.
async fn assert_exact(node: &Cluster, count: usize) {
    let notes = node.table::<Note>();
    let expected = keys(count);

    let mut rows = notes.scan(&Exists {}).unwrap();
    let mut scanned = Vec::new();
    while let Some(page) = rows.next().await {
        scanned.extend(page.unwrap().into_iter().map(|(key, _)| key));
    }
    scanned.sort();
    assert_eq!(scanned, expected);

    let of_table = notes.query(&all_notes()).await.unwrap();
    let of_registers = node.registers::<Note>().query(&all_notes()).await.unwrap();
    for page in [of_table, of_registers] {
        assert_eq!(page.entries.into_iter().map(|entry| entry.key).collect::<Vec<_>>(), expected);
    }

    let stage = notes.stage::<Exists>();
    let found: Vec<bool> = stage.pipe(pipe::keys(keys(count + 5)), &Exists {}).try_concat().await.unwrap();
    assert_eq!(found, [vec![true; count], vec![false; 5]].concat());

    notes.coverage(Exists {}).ask(&Exists {}, &CoverageOptions::default()).await.unwrap();
}

/// Checks all kinds of requests through an intact node, before and after further writes.
async fn assert_available(cluster: &TestCluster) {
    for node in cluster.nodes().into_iter().filter_map(|node| cluster.running(node)) {
        node.table::<Note>().stage::<Exists>();
        node.table::<Note>().coverage(Exists {});
    }

    let node = cluster.node(0).await;
    assert_exact(&node, KEYS).await;
    write(&node, &keys(KEYS + 10)[KEYS - 10..]).await;
    assert_exact(&node, KEYS + 10).await;
}

#[test]
fn requests_succeed_while_a_node_rebuilds_a_file_after_all_have_restarted() {
    run(16, async |cluster| {
        load(cluster).await;
        for node in 0..3 {
            stop(cluster, node).await;
        }
        let lost =
            cluster.control().disk(IMPAIRED).spoil(Spoil::Remove, |path| path.ends_with("rows-001.redb"));
        assert_eq!(lost.len(), 1);
        (0..3).for_each(|node| cluster.start(node));
        cluster.control().sleep(DETECTED).await;

        assert_available(cluster).await;
        assert_rebuilding(cluster).await;
    });
}

#[test]
fn requests_succeed_while_a_rolled_back_node_rebuilds() {
    run(16, async |cluster| {
        load_and_roll_back(cluster).await;
        assert_available(cluster).await;
        assert_exact(&cluster.node(IMPAIRED).await, KEYS + 10).await;
        assert_rebuilding(cluster).await;
    });
}

/// One round trip for each refused partition would exceed the query's deadline.
#[test]
fn a_query_succeeds_while_a_distant_node_rebuilds_many_partitions() {
    run(512, async |cluster| {
        load_and_roll_back(cluster).await;
        let latency = Duration::from_millis(40);
        cluster.control().net().set_links(Link {
            latency_min: latency,
            latency_max: latency,
            ..Link::perfect()
        });

        let page = cluster.node(0).await.table::<Note>().query(&all_notes()).await.unwrap();
        assert_eq!(page.entries.len(), KEYS);
        assert_rebuilding(cluster).await;
    });
}

#[test]
fn requests_succeed_while_a_disk_is_full() {
    run(16, async |cluster| {
        load(cluster).await;
        cluster.control().disk(IMPAIRED).set_capacity(0);
        cluster.control().sleep(DETECTED).await;
        assert_available(cluster).await;
    });
}

#[test]
fn requests_succeed_while_a_node_is_out_of_service() {
    run(16, async |cluster| {
        load(cluster).await;
        cluster.control().disk(IMPAIRED).set_write_error_chance(1.0);
        cluster.control().sleep(DETECTED * 4).await;
        assert!(cluster.refusal(IMPAIRED).is_some());
        assert_available(cluster).await;
    });
}

/// Writes the keys, and restarts the impaired node, which then has them only on its disk.
async fn load_and_flush(cluster: &TestCluster) {
    load(cluster).await;
    stop(cluster, IMPAIRED).await;
    cluster.start(IMPAIRED);
    cluster.control().sleep(DETECTED).await;
}

#[test]
fn requests_succeed_while_a_disk_fails_its_reads() {
    run(16, async |cluster| {
        load_and_flush(cluster).await;
        assert!(!cluster.control().disk(IMPAIRED).wear_out(is_data_file).is_empty());
        assert_available(cluster).await;
    });
}

#[test]
fn requests_succeed_while_a_disk_hangs() {
    run(16, async |cluster| {
        load_and_flush(cluster).await;
        cluster.control().disk(IMPAIRED).set_slowness(1e7);
        assert_available(cluster).await;
    });
}

#[test]
fn requests_succeed_during_a_join_with_one_node_down() {
    run(16, async |cluster| {
        load(cluster).await;
        cluster.join(3).await;
        let newcomer = cluster.node(3).await;
        newcomer.operator().limit_transfers(1);
        cluster.commit().await.unwrap();
        cluster.kill(IMPAIRED);
        cluster.control().sleep(DETECTED).await;

        assert_available(cluster).await;
        assert_exact(&newcomer, KEYS + 10).await;
        assert!(!newcomer.operator().transfers().await.running.is_empty(), "the join has ended too early");
    });
}
