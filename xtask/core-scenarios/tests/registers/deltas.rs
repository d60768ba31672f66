//! A large register's writes travel and are stored as deltas, and every replica ends up with the whole value.

use super::*;
use rondel_core::testing::{CrashMode, Link};

const VALUE_BYTES: u64 = 100_000;

#[wire]
#[derive(PartialEq, Eq)]
struct Document {
    text: Vec<u8>,
    edits: u64,
}

#[message(id = 1, reply = (), write)]
struct Edit {}

impl Register for Document {
    const NAME: &'static str = "documents";

    fn operations(on: &mut Operations<Self>) {
        on.add::<Edit>();
    }
}

impl Alter<Document> for Edit {
    fn alter(_: &Msg<Self>, draft: &mut Draft<'_, Document>) -> Result<(), Refusal> {
        let edited = draft.value().map(|document| document.to_owned().edited());
        edited.inspect(|document| draft.set(document));
        Ok(())
    }
}

impl Document {
    fn edited(mut self) -> Self {
        self.edits += 1;
        self.text.insert(self.text.len() / 2, self.edits.to_le_bytes()[0]);
        self
    }
}

#[test]
fn edits_cost_their_size_once_the_cluster_is_finalized_and_survive_missed_writes_and_power_cuts() {
    let sim = Sim::new(1);
    let current = |node: Builder| node.register::<Document>();
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| current(node).with_previous_formats());
    let mut rng = sim.rng("text");
    let first = Document { text: (0..VALUE_BYTES).map(|_| rng.u64().to_le_bytes()[0]).collect(), edits: 0 };

    let totals = || {
        let of_node = |node| [sim.net().sent(node).bytes, sim.disk(node).written_bytes()];
        [0, 1].map(|kind| (0..3).map(|node| of_node(node)[kind]).sum::<u64>())
    };
    // Returns the bytes that are sent and written for each edit.
    let edit = async |entry: u32| {
        let documents = cluster.node(entry).await.registers::<Document>();
        let before = totals();
        for _ in 0..40 {
            documents.alter(KEY, &Edit {}).await.unwrap();
        }
        sim.sleep(REPLICATED).await;
        [0, 1].map(|kind| (totals()[kind] - before[kind]) / 40)
    };

    sim.run_until(Box::pin(async {
        cluster.form().await;
        cluster.node(0).await.registers::<Document>().create(KEY, &first).await.unwrap();
        let whole = edit(0).await;
        assert!(whole.iter().all(|bytes| *bytes > 2 * VALUE_BYTES), "{whole:?}");

        for node in 0..3 {
            cluster.upgrade(node, current).await.unwrap();
            cluster.settle().await.unwrap();
        }
        cluster.node(0).await.operator().finalize().await.unwrap();

        // Each node misses edits, and then must be part of the majority for the next ones.
        for node in 0..3 {
            cluster.crash(node, CrashMode::LoseAll);
            sim.sleep(DETECTED).await;
            let deltas = edit((node + 1) % 3).await;
            assert!(deltas.iter().all(|bytes| *bytes < VALUE_BYTES / 3), "{deltas:?}");
            cluster.start(node);
            cluster.settle().await.unwrap();
        }

        (0..3).for_each(|node| cluster.crash(node, CrashMode::LoseAll));
        (0..3).for_each(|node| cluster.start(node));
        cluster.settle().await.unwrap();
        let found = cluster.node(0).await.registers::<Document>().get(KEY).await.unwrap().unwrap();
        assert!(found.value == (0..160).fold(first.clone(), |document, _| document.edited()));
    }));
}

#[test]
fn a_slow_acceptor_gets_a_whole_value_once_although_edits_follow_it() {
    const EDITS: u64 = 200;

    for slow in 0..3 {
        let sim = Sim::new(2);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.register::<Document>());
        let mut rng = sim.rng("text");
        let text = (0..VALUE_BYTES).map(|_| rng.u64().to_le_bytes()[0]).collect();
        let others = [(slow + 1) % 3, (slow + 2) % 3];

        sim.run_until(Box::pin(async {
            cluster.form().await;
            // A whole value takes as long as ten edits.
            let link = Link { bandwidth: Some(10 * VALUE_BYTES), ..Link::perfect() };
            others.iter().for_each(|other| sim.net().set_link(*other, slow, link.clone()));

            let documents = cluster.node(slow).await.registers::<Document>();
            documents.get(KEY).await.unwrap();
            let sent = || (0..3).map(|node| sim.net().sent(node).bytes).sum::<u64>();
            let before = sent();
            documents.create(KEY, &Document { text, edits: 0 }).await.unwrap();
            for _ in 0..EDITS {
                documents.alter(KEY, &Edit {}).await.unwrap();
                sim.sleep(Duration::from_millis(10)).await;
            }

            // The link would carry a hundred values in this time.
            sim.sleep(Duration::from_secs(10)).await;
            let values = (sent() - before) / VALUE_BYTES;
            assert!(values < 25, "the size of {values} values was sent, with node {slow} behind");
        }));
    }
}
