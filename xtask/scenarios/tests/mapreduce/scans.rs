//! Jobs that read their bucket in storage order give the results of lookups.

use super::*;
use futures_util::future::join_all;
use metrics_exporter_prometheus::PrometheusBuilder;
use rondel_core::testing::Link;
use rondel_kv::DeleteOptions;

/// Enough for a scan of 16 partitions on up to five nodes.
const KEYS: u64 = 480;

/// Stores a bucket whose keys are numbers, and returns their count.
pub(super) async fn fill(node: &Node, name: &'static str) -> u64 {
    let put = async |number: u64| {
        node.put(&bucket(name), &number.to_string(), Content::text(format!("{number}.1"))).await;
    };
    join_all((0..KEYS).map(put)).await;
    KEYS
}

#[test]
fn a_job_scans_only_if_that_is_cheaper_and_leaves_its_results_unchanged() {
    simulate(1, 3, async |cluster, mut node| {
        let first = cluster.node(0).await;
        let recorder = PrometheusBuilder::new().build_recorder();
        let scripts = Scripts::new(first.env(), Some(Arc::new(StandIn(None))), 1, &recorder);
        node.engine = MapReduce::new(&first, node.client.clone(), scripts);
        let scanned = || {
            let text = recorder.handle().render();
            let count =
                text.lines().find_map(|line| line.strip_prefix("rondel_mapreduce_scanned_keys_total "));
            count.unwrap().parse::<u64>().unwrap()
        };
        let run = async |job: Value| {
            let before = scanned();
            (node.run(&job).await.unwrap(), scanned() - before)
        };

        fill(&node, "b").await;
        let expires_at_ms = Some(first.env().unix_ms() + 1_000);
        node.put(&bucket("b"), "expired", Content { expires_at_ms, ..Content::text("7") }).await;
        node.put(&bucket("bb"), "1", Content::text("7")).await;
        node.put(&bucket("b"), "deleted", Content::text("7")).await;
        cluster.control().sleep(Duration::from_secs(2)).await;
        node.client.delete(&bucket("b"), b"deleted", DeleteOptions::default()).await.unwrap();

        let map = built_in("map", "map_object_value");
        for reduce in ["reduce_sum", "reduce_sort", "reduce_count_inputs"] {
            let query = json!([map, built_in("reduce", reduce)]);
            let (expected, scanned) = run(json!({ "inputs": "b", "query": query, "ordered": true })).await;
            assert_eq!(scanned, 0);
            assert_eq!(run(json!({ "inputs": "b", "query": query })).await, (expected, KEYS), "{reduce}");
        }
        assert_eq!(run(json!({ "inputs": "b", "query": [map], "ordered": false })).await.1, KEYS);

        let sum = built_in("reduce", "reduce_sum");
        for job in [
            json!({ "inputs": "b", "query": [map] }),
            json!({ "inputs": "b", "query": [{ "map": { "name": "Riak.mapValues", "keep": true } }, sum] }),
            json!({ "inputs": "b", "query": [map, { "reduce": { "name": "Riak.reduceLimit", "arg": 3 } }, sum] }),
            json!({ "inputs": { "bucket": "b", "key_filters": [["eq", "1"]] }, "query": [map, sum] }),
            json!({ "inputs": "bb", "query": [map, sum] }),
        ] {
            assert_eq!(run(job.clone()).await.1, 0, "{job}");
        }
        let failing =
            json!({ "inputs": "b", "query": [{ "map": { "source": "() => { throw 'oops' }" } }, sum] });
        assert!(node.failure(&failing).await.contains("oops"));

        // A node dies during the scan, and lookups finish the job.
        let job = json!({ "inputs": "b", "query": [map, sum] });
        let latency = Duration::from_millis(5);
        cluster.control().net().set_links(Link {
            latency_min: latency,
            latency_max: latency,
            ..Link::perfect()
        });
        let kill = async {
            cluster.control().sleep(latency * 7).await;
            cluster.kill(2);
        };
        let ((total, scanned), ()) = tokio::join!(run(job.clone()), kill);
        assert_eq!(total, json!([115_008.0]));
        assert!((1..KEYS).contains(&scanned), "{scanned}");

        // Another bucket now has most of the bytes.
        cluster.start(2);
        Node::of(cluster, 2).await;
        cluster.control().sleep(4 * QUIET).await;
        assert_eq!(run(job.clone()).await.1, KEYS);
        node.put(&bucket("bb"), "large", Content::text("x".repeat(600_000))).await;
        cluster.control().sleep(QUIET).await;
        assert_eq!(run(job).await, (total, 0));
    });
}
