//! Which gets take the fast path of a quorum read, according to the coordinator's metrics.

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_kv::{Bucket, Client, Config, Content, GetOptions, KvVnode, PutOptions, VnodeConfig};
use std::{sync::Arc, time::Duration};

const GETS: u64 = 200;
/// Long enough for all replicas to have a write, and for failure detection.
const SETTLED: Duration = Duration::from_secs(30);

/// Returns how many reads have taken the fast and the full path.
fn reads(metrics: &PrometheusHandle) -> [u64; 2] {
    let text = metrics.render();
    ["fast", "full"].map(|path| {
        let name = format!("rondel_core_quorum_reads_total{{path=\"{path}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    })
}

#[test]
fn gets_take_the_fast_path_unless_the_key_is_absent_or_an_owner_is_down() {
    let (sim, recorder) = (Sim::new(1), Arc::new(PrometheusBuilder::new().build_recorder()));
    let metrics = recorder.handle();
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| {
        node.recorder(recorder.clone()).service::<KvVnode>(VnodeConfig::default())
    });
    sim.run_until(async {
        cluster.form().await;
        let (kv, bucket) =
            (Client::new(&cluster.node(0).await, Config::default()), Bucket::new("b").unwrap());
        kv.put(&bucket, Some(b"present"), Content::text("v"), PutOptions::default()).await.unwrap();
        let fast_gets = async |key: &[u8]| {
            sim.sleep(SETTLED).await;
            let before = reads(&metrics);
            for _ in 0..GETS {
                kv.get(&bucket, key, GetOptions::default()).await.unwrap();
            }
            let after = reads(&metrics);
            let [fast, full] = [0, 1].map(|path| after[path] - before[path]);
            assert_eq!(fast + full, GETS);
            fast
        };
        // One read in 32 compares all owners, which needs the full path.
        let fast = fast_gets(b"present").await;
        assert!(fast > GETS * 8 / 10, "{fast}");
        assert_eq!(fast_gets(b"absent").await, 0);
        cluster.kill(2);
        assert_eq!(fast_gets(b"present").await, 0);
    });
}
