//! Backups that read the ring in ranges, and in one pass for all `n_val`s.

use super::{Node, SETTLE, all, with_clusters};
use metrics_exporter_prometheus::PrometheusBuilder;
use rondel_core::{
    env::Rng,
    testing::{Shape, Sim, TestCluster},
};
use rondel_dt::{DtVnode, Key};
use rondel_kv::{KvVnode, VnodeConfig};
use rondel_server::backup::RingRange;
use serde_json::json;
use std::{sync::Arc, time::Duration};

const KEYS: usize = 30;

#[test]
fn ranges_that_resume_at_any_row_and_node_have_each_row_once() {
    with_clusters(93, async |[cluster]| {
        let node = Node::of(cluster, 0).await;
        fill(&node).await;
        let mut expected = all(&mut node.backups.rows(0)).await;
        assert_eq!(expected.len(), 4 * KEYS);

        let mut rng = Rng::from_seed(93);
        let mut found = all(&mut node.backups.rows(0).outside_ranges()).await;
        for (index, mut range) in RingRange::all().enumerate() {
            // After a restart, no owner answers alone.
            if index == 5 {
                cluster.restart(0);
                cluster.node(0).await.serving().await.unwrap();
                cluster.control().sleep(Duration::from_secs(2)).await;
            }

            for coordinator in (0..3).cycle().take(expected.len()) {
                let node = Node::of(cluster, coordinator).await;
                let mut rows = all(&mut node.backups.rows(0).in_range(range.clone())).await;
                rows.truncate(usize::try_from(1 + rng.below(3)).unwrap());
                let Some(last) = rows.last() else { break };
                range.advance(last);
                found.extend(rows);
            }
        }

        found.sort_by_key(|row| row.row.clone());
        expected.sort_by_key(|row| row.row.clone());
        assert_eq!(found, expected);
    });
}

#[test]
fn only_the_range_of_a_key_resumes_after_it() {
    with_clusters(94, async |[cluster]| {
        let node = Node::of(cluster, 0).await;
        let mut refused = 0;
        for index in 0..10 {
            let range = serde_json::from_value(json!({ "index": index, "after": [1] })).unwrap();
            refused += usize::from(matches!(node.backups.rows(0).in_range(range).next().await, Some(Err(_))));
        }
        assert_eq!(refused, 9);
    });
}

#[test]
fn further_n_vals_add_no_page_to_a_backup() {
    let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
    let metrics = recorder.handle();
    let pages = || -> u64 {
        let text = metrics.render();
        let counts = text.lines().filter(|line| {
            line.starts_with("rondel_core_request_seconds_count") && line.contains("\"scan\"")
        });
        counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };

    let sim = Sim::new(95);
    let cluster = &TestCluster::new(&sim, Shape::of(3), move |node| {
        node.recorder(recorder.clone()).service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(())
    });
    sim.run_until(async {
        cluster.form().await;
        let node = Node::of(cluster, 0).await;
        let pages_of_backup = async || {
            cluster.control().sleep(SETTLE).await;
            let before = pages();
            all(&mut node.backups.rows(0)).await;
            pages() - before
        };

        let alone = pages_of_backup().await;
        assert_ne!(alone, 0);
        fill(&node).await;
        assert_eq!(pages_of_backup().await, alone);
    });
}

/// Writes objects with three different `n_val`s, and counters.
async fn fill(node: &Node) {
    node.set_props("one", "n_val", "1").await;
    node.set_props("two", "n_val", "2").await;
    for key in (0..KEYS).map(|key| key.to_string()) {
        for bucket in ["one", "two", "three"] {
            node.set(bucket, &key, "v").await;
        }
        node.dt.counter(Key::new("default", "counters", key).unwrap()).add(1).await.unwrap();
    }
}
