//! Anti-entropy between the replicas of a vnode.

use super::{
    SECOND,
    series::{
        DAY_S, NAMES, Series, SeriesCalls as _, add_series, lose_hints, names, points_alone, repaired_entries,
    },
    simulate,
};

#[test]
fn a_replica_fetches_exactly_the_entries_whose_hints_were_lost() {
    const POINTS: u32 = 3_000;

    simulate(3, add_series, async |cluster| {
        cluster.node(0).await.service::<Series>().record("large", 0, POINTS, DAY_S).strict().await.unwrap();
        cluster.control().sleep(15 * SECOND).await;

        lose_hints(cluster, async |node| {
            let series = node.service::<Series>();
            series.record("large", POINTS / 2, 1, DAY_S).strict().await.unwrap();
            for name in names() {
                series.record(name, 0, 1, DAY_S).strict().await.unwrap();
            }
        })
        .await;
        cluster.control().sleep(45 * SECOND).await;

        assert_eq!(repaired_entries(cluster, 2).await, NAMES + 1);
        assert_eq!(points_alone(cluster, 2).await, u64::from(POINTS) + NAMES);
    });
}

#[test]
fn replicas_that_tick_at_different_times_do_not_revive_expired_keys() {
    simulate(3, add_series, async |cluster| {
        for node in [1, 2] {
            cluster.control().sleep(20 * SECOND).await;
            cluster.stop(node).await;
            cluster.start(node);
            cluster.settle().await.unwrap();
        }

        let series = cluster.node(0).await.service::<Series>();
        for name in names() {
            series.record(name, 0, 1, 5).await.unwrap();
        }
        cluster.control().sleep(70 * SECOND).await;

        for _ in 0..30 {
            assert_eq!(series.all_points().cover().await.unwrap().iter().sum::<u64>(), 0);
            cluster.control().sleep(5 * SECOND).await;
        }
    });
}
