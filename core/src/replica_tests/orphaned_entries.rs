//! The search for index entries that have no item.

use super::placed::{self, LEAF, Placed, spread};
use crate::{
    reindex::{
        Indexing,
        suspects::{PORTION_BYTES_MAX, Suspects},
    },
    store::{RowKey, Write},
    testing::{Shape, Sim, TestCluster},
    vnode::{Index, service::entries_table},
};
use rondel_proto::id::Position;

#[test]
fn only_orphaned_entries_are_looked_up_whatever_the_size_of_a_portion() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.service::<Placed>(()));
    sim.run_until(async {
        cluster.form().await;
        cluster.settle().await.unwrap();
        placed::write(&cluster, 0, &spread(1_000), 1).await;
        let node = cluster.node(0).await;
        let shard = Indexing::new(node.shared(), 0, 63);

        // Orphans of the items at the ends of pages, and of absent items before, among and after them.
        let rows = node.stored_rows().await.unwrap();
        let present = [0, 255, 256, 511, 512, 999].map(|at| (rows[at].position, rows[at].key.clone()));
        let absent = [LEAF - 1, LEAF + (1 << 47), u64::MAX].map(|at| (Position(at), at.to_string().into()));
        let mut orphans = Vec::new();
        for (position, key) in present.into_iter().chain(absent) {
            let mut index = Index::default();
            index.add(b"length", b"outdated");
            let (key, value) = index.into_rows(&node.shared().master.row(0, position, key), 3).remove(0);
            let at = RowKey { table: entries_table(shard.of().code), position: shard.range.0, key };
            shard.store().apply(vec![Write { at: at.clone(), value: Some(value) }]).unwrap();
            orphans.push(at);
        }
        orphans.sort();

        for portion_bytes_max in [1, 3_000, PORTION_BYTES_MAX] {
            let mut suspects = Suspects::new(&shard, portion_bytes_max);
            let mut found = Vec::new();
            while let Some(entries) = suspects.next().await.unwrap() {
                found.extend(entries.into_iter().map(|(at, _)| at));
            }
            found.sort();
            assert_eq!(found, orphans, "{portion_bytes_max}");
        }

        assert_eq!(shard.compare().await.unwrap(), 9);
        assert_eq!(cluster.index_entries(0, "placed", 2_000).await.len(), 1_000);
    });
}
