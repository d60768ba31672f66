//! The quorums of vnodes with replicas count as those of tables do, and cover the keys that a command touches.

use super::{
    SECOND,
    series::{DAY_S, NAMES, Series, SeriesCalls as _, add_series, lose_hints, names, repaired_entries},
    simulate,
};
use futures_util::future::join_all;
use rondel_core::{
    node::Builder,
    prelude::*,
    request::Options,
    ring::position_of,
    testing::{Link, TestCluster},
};
use std::time::Duration;

#[test]
fn two_slots_on_one_of_two_members_are_no_quorum() {
    simulate(2, add_series, async |cluster| {
        let series = cluster.node(1).await.service::<Series>();
        cluster.isolate(1);

        let write = |name| series.record(name, 0, 1, DAY_S).deadline(SECOND).into_future();
        let outcomes = join_all(names().map(write)).await;
        assert!(outcomes.iter().all(Result::is_err), "{outcomes:?}");
    });
}

#[test]
fn the_last_member_that_is_up_accepts_writes() {
    simulate(2, add_series, async |cluster| {
        cluster.stop(1).await;
        cluster.control().sleep(30 * SECOND).await;

        let series = cluster.node(0).await.service::<Series>();
        for name in names() {
            assert_eq!(series.record(name, 0, 1, DAY_S).await, Ok(0));
        }
    });
}

#[test]
fn a_read_sees_the_keys_that_a_write_has_touched() {
    simulate(3, add_series, async |cluster| {
        let latency = Duration::from_millis(5);
        let slow = Link { latency_min: latency, latency_max: latency, ..Link::perfect() };
        cluster.control().net().set_link(0, 1, slow);

        let writer = cluster.node(0).await.service::<Series>();
        let reader = cluster.node(1).await.service::<Series>();
        for name in names() {
            writer.record(&name, 0, 1, DAY_S).await.unwrap();
            assert_eq!(reader.points(&name).await, Ok(1), "{name}");
        }
    });
}

#[test]
fn strict_writes_and_listings_see_what_their_vnode_has_missed() {
    for is_listing in [false, true] {
        simulate(3, add_series, async |cluster| {
            lose_hints(cluster, async |node| {
                for name in names() {
                    node.service::<Series>().record(name, 0, 2, DAY_S).strict().await.unwrap();
                }
            })
            .await;
            // The limit stalls anti-entropy after its first page.
            cluster.node(2).await.operator().limit_transfers(1);
            cluster.control().sleep(15 * SECOND).await;
            assert!(repaired_entries(cluster, 2).await < NAMES / 2);

            let series = cluster.node(2).await.service::<Series>();
            if is_listing {
                let points = series.all_points().cover().strict().await.unwrap();
                return assert_eq!(points.iter().sum::<u64>(), 2 * NAMES);
            }
            for name in names() {
                assert_eq!(series.record(&name, 2, 1, DAY_S).strict().await, Ok(2), "{name}");
            }
        });
    }
}

#[test]
fn an_idempotent_write_leaves_an_owner_that_hangs() {
    simulate(3, add_series, async |cluster| {
        let owners = cluster.owners_of(position_of(&[b"name"]));
        let series = cluster.node(owners[1]).await.service::<Series>();
        cluster.pause(owners[0]);

        let options = Options { retry_elsewhere: true, ..Options::default() };
        assert_eq!(series.record("name", 0, 1, DAY_S).options(options).await, Ok(0));
    });
}

#[test]
fn commands_work_beside_an_owner_that_can_compare_only_their_own_key() {
    let release = |node: Builder| {
        let node = add_series(node);
        if node.name() == TestCluster::name_of(2) { node.without_vnode_comparisons() } else { node }
    };
    simulate(3, release, async |cluster| {
        let series = cluster.node(0).await.service::<Series>();
        for name in names() {
            for point in 0..2 {
                let record = series.record(&name, point, 1, DAY_S).strict().need(Need::All);
                assert_eq!(record.await, Ok(point.into()));
            }
            assert_eq!(series.points(&name).need(Need::All).await, Ok(2));
        }

        cluster.control().sleep(30 * SECOND).await;
        let repairs = cluster.node(0).await.operator().repairs().await;
        assert!(repairs.members.values().all(|member| member.waits_for.is_empty()), "{repairs:?}");
    });
}
