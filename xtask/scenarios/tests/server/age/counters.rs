//! The folding of counters on whole clusters. `dt/src/facts/folding/model.rs` has its races.

use super::*;
use rondel_core::{
    causal::{Actor, Dot, Incarnation},
    proto::Wire as _,
    request::Options,
};
use rondel_dt::{Change, Facts, Key, Kind, MapChange, Value as DtValue};

const RESTARTS: u64 = 70;
/// The size of two counters without history.
pub(super) const SMALL_BYTES: u64 = 700;

pub(super) fn key() -> Key {
    Key::new("default", "scores", "k").unwrap()
}

pub(super) fn increment() -> MapChange {
    MapChange::new().count("a", 1).count("b", 1)
}

impl AgeingNode {
    /// Writes a map of two counters that were incremented after each of many restarts.
    pub(super) async fn write_old_counters(&self) {
        let mut facts = Facts::default();
        for restart in 0..RESTARTS {
            let actor = Actor { incarnation: Incarnation(restart), birth: 1 };
            facts.change_as(Dot { actor, counter: 1 }, &Change::Map(increment()));
        }

        let quorums = (Options::default(), Options::default());
        self.dt.restore_with_history(&key(), facts.encode(), (false, false), quorums).await.unwrap();
    }

    pub(super) async fn sums(&self) -> Vec<i128> {
        let (fields, _) = self.dt.map(key()).fields().await.unwrap();
        fields
            .into_values()
            .map(|value| if let DtValue::Counter(sum) = value { sum } else { panic!("{value:?}") })
            .collect()
    }

    pub(super) async fn counter_bytes(&self) -> u64 {
        self.dt.totals(&[bucket("scores").prefix()]).await.unwrap()[0].bytes
    }
}

#[test]
fn a_context_removes_a_folded_counter_unless_it_predates_the_plan() {
    simulate(3, GRACE, async |_, cluster| {
        let node = cluster.node(0).await;
        let map = node.dt.map(key());
        node.write_old_counters().await;
        let (_, before_plan) = map.fields().await.unwrap();
        cluster.wait(5).await;
        let (_, before_fold) = map.fields().await.unwrap();
        assert!(node.counter_bytes().await > 10 * SMALL_BYTES);

        cluster.wait(100).await;
        assert!(node.counter_bytes().await < SMALL_BYTES);
        let removal = MapChange::new().remove("a", Kind::Counter);
        let refusal = map.update(removal.clone(), Some(&before_plan)).await.unwrap_err();
        assert!(refusal.to_string().contains("the context is too old"), "{refusal}");
        assert_eq!(node.sums().await, [70, 70]);

        map.update(removal, Some(&before_fold)).await.unwrap();
        assert_eq!(node.sums().await, [70]);
    });
}

#[test]
fn a_value_that_is_deleted_before_its_fold_is_collected() {
    simulate(1, GRACE, async |_, cluster| {
        let node = cluster.node(0).await;
        node.write_old_counters().await;
        cluster.wait(5).await;
        assert!(node.counter_bytes().await > 10 * SMALL_BYTES, "the fold has already happened");
        node.dt.delete(&key(), rondel_dt::UpdateOptions::default()).await.unwrap();

        cluster.wait(120).await;
        assert_eq!(node.dt.version_vector(&key(), Options::default()).await.unwrap(), None);
    });
}

#[test]
fn a_disk_from_before_the_fold_counts_nothing_twice() {
    simulate(3, GRACE, async |sim, cluster| {
        let node = cluster.node(1).await;
        node.write_old_counters().await;
        cluster.wait(3).await;
        let image = sim.disk(0).snapshot();
        cluster.wait(100).await;
        assert!(node.counter_bytes().await < SMALL_BYTES);

        cluster.nodes.kill(0);
        sim.disk(0).restore(&image);
        cluster.nodes.start(0);
        cluster.wait(20).await;
        let rolled_back = cluster.node(0).await;
        assert_eq!(rolled_back.cluster.operator().quarantined().await.values().sum::<u64>(), 1);
        rolled_back.cluster.operator().restore_quarantined().await;
        cluster.wait(60).await;
        assert_eq!([node.sums().await, rolled_back.sums().await], [[70, 70]; 2]);
    });
}

#[test]
fn linked_clusters_name_the_value_and_fold_it_a_month_after_the_link() {
    simulate(1, GRACE, async |sim, cluster| {
        let other = AgeingCluster::form(sim, 10..11, GRACE).await;
        let [east, west] = [cluster.node(0).await, other.node(10).await];
        east.link_to(&west).await;
        east.write_old_counters().await;
        cluster.wait(100).await;

        east.cluster.operator().remove_link("other").await.unwrap();
        cluster.wait(100).await;
        let status = west.cluster.operator().collection_status();
        assert_eq!((status.is_linked, status.longest_history.unwrap().actors), (true, 70));

        sim.skip_time(MONTH);
        cluster.wait(100).await;
        assert!(west.counter_bytes().await < SMALL_BYTES);
        assert_eq!(
            (west.sums().await, west.cluster.operator().collection_status().longest_history),
            (vec![70, 70], None)
        );
    });
}
