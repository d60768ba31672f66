//! The network traffic of large chunks, and its effect on small requests.

use super::*;
use futures_util::future::join;
use rondel_core::testing::Link;

const MIB: usize = 1 << 20;

/// Limits the links to 100 Mbit/s, and gives the first node its bulk connections and a history of fast, small requests.
async fn warm_up(cluster: &TestCluster, client: &Client) {
    let link = Link { bandwidth: Some(12_500_000), queue_max: Duration::from_millis(5), ..Link::perfect() };
    cluster.control().net().set_links(link);

    client.put("first", &data(0, 100_000)).await.unwrap();
    for _ in 0..20 {
        client.put("small", b"value").await.unwrap();
    }
}

/// Returns the bytes that all nodes have sent on their connections for small requests.
fn request_bytes(cluster: &TestCluster) -> u64 {
    let nodes = cluster.nodes().into_iter().filter_map(|node| cluster.running(node));
    nodes.flat_map(|node| node.status().connections).map(|peer| peer.sent_bytes).sum()
}

fn sent_mib(cluster: &TestCluster, node: u32) -> u64 {
    cluster.control().net().sent(node).bytes / MIB as u64
}

#[test]
fn an_upload_sends_each_replica_one_copy_and_lets_small_puts_pass() {
    simulate(1, 3, &Config::default(), async |cluster, clients| {
        warm_up(cluster, &clients[0]).await;
        let bytes = data(1, 4 * MIB);

        let mut small_puts = 0;
        let put_small = async {
            while clients[0].put("small", b"value").await.is_ok() {
                small_puts += 1;
            }
        };
        tokio::select! {
            biased;
            uploaded = clients[0].put("large", &bytes) => drop(uploaded.unwrap()),
            () = put_small => panic!("a small put has failed"),
        }
        cluster.settle().await.unwrap();

        assert!(small_puts >= 20, "{small_puts}");
        assert!(sent_mib(cluster, 0) < 10, "{}", sent_mib(cluster, 0));
    });
}

#[test]
fn chunks_are_forwarded_replicated_and_read_on_the_bulk_connections() {
    let config = Config { chunk_bytes: 100_000, ..Config::default() };
    simulate(2, 4, &config, async |cluster, clients| {
        let bytes = data(2, 1_000_000);
        for client in &clients {
            client.put("opens the connections", &bytes).await.unwrap();
        }

        let before = request_bytes(cluster);
        clients[0].put("key", &bytes).await.unwrap();
        for client in &clients {
            assert!(client.get("key").await.unwrap() == bytes);
        }

        let sent = request_bytes(cluster) - before;
        assert!(sent < config.chunk_bytes.into(), "{sent}");
    });
}

#[test]
fn the_coordinator_keeps_the_hints_for_a_hung_replica_and_sends_no_chunk_twice() {
    let config = Config { chunk_bytes: 256 << 10, ..Config::default() };
    simulate(3, 3, &config, async |cluster, clients| {
        warm_up(cluster, &clients[0]).await;
        let Client { store, bucket } = &clients[0];
        let env = cluster.control().node_env(0);

        let mut body = body(&data(3, 2 * MIB));
        let stage = store.stage(bucket, "key", 2 << 20, &mut body, WriteOptions::default());
        let hang = async {
            // The upload is open by then, and its first chunks are in flight.
            env.sleep(Duration::from_millis(40)).await;
            cluster.pause(2);
        };
        let (staged, ()) = join(env.timeout(Duration::from_millis(500), stage), hang).await;
        let _staged = staged.expect("the upload does not wait for the hung replica").unwrap();
        env.sleep(Duration::from_secs(2)).await;

        let hints =
            |node| cluster.running(node).unwrap().status().hints.iter().map(|(_, count)| count).sum::<u64>();
        // The first of the eight chunks has arrived before the pause.
        assert_eq!([hints(0), hints(1)], [7, 0]);

        cluster.resume(2);
        cluster.settle().await.unwrap();
    });
}
