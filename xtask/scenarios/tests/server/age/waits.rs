//! Work that waits for long: it continues after restarts, and is not repeated meanwhile.

use super::{counters::*, *};

#[test]
fn a_busy_counter_is_folded_although_no_process_outlasts_the_grace_period() {
    simulate(1, Duration::from_secs(100), async |_, cluster| {
        cluster.node(0).await.write_old_counters().await;
        for _ in 0..7 {
            cluster.restart(0).await.dt.map(key()).update(increment(), None).await.unwrap();
            cluster.wait(70).await;
        }

        let node = cluster.node(0).await;
        assert!(node.counter_bytes().await < 3 * SMALL_BYTES);
        assert_eq!(node.sums().await, [77, 77]);
    });
}

#[test]
fn a_member_that_is_down_is_named_and_then_replaced_although_the_others_restart() {
    simulate(4, GRACE, async |_, cluster| {
        let first = cluster.node(0).await;
        first.cluster.operator().replace_members_after(Some(Duration::from_mins(16))).await.unwrap();
        for number in 0..20 {
            first.put(&bucket("sessions"), &number.to_string(), Some(1)).await;
        }
        cluster.wait(5).await;
        let dead = cluster.node(3).await.cluster.node();
        cluster.nodes.kill(3);
        cluster.wait(300).await;
        assert_eq!(first.cluster.operator().collection_status().blocked_by, [dead]);

        for number in 0..3 {
            cluster.restart(number).await;
            cluster.wait(15).await;
        }
        let node = cluster.node(0).await;
        cluster.wait(500).await;
        assert_eq!(node.cluster.members().borrow().members.len(), 4);
        cluster.wait(200).await;
        assert_eq!(node.cluster.members().borrow().members.len(), 3);
    });
}

#[test]
fn totals_stay_exact_while_expired_values_are_replaced_and_collected() {
    simulate(1, GRACE, async |sim, cluster| {
        let node = cluster.node(0).await;
        let sessions = bucket("sessions");
        let mut rng = sim.rng("sessions");
        let mut expiries = BTreeMap::new();

        for second in (0..120).step_by(2) {
            for key in (0..5).map(|_| rng.below(100)).collect::<Vec<_>>() {
                let ttl_s = 1 + 2 * rng.below(4);
                node.put(&sessions, &key.to_string(), Some(ttl_s)).await;
                let expiry = expiries.entry(key).or_insert(0);
                *expiry = (second + ttl_s).max(*expiry);
            }

            let live = expiries.values().filter(|expiry| **expiry > second).count();
            assert_eq!(
                node.kv.totals(&[sessions.prefix()]).await.unwrap()[0].items,
                live as u64,
                "at {second}"
            );
            cluster.wait(2).await;
        }
    });
}
