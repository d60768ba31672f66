//! Links to a restored cluster that would corrupt the survivor's data, and links that outlive their nodes.

use super::{Node, SETTLE, all, bucket, counter, link, offer, with_clusters, with_configured_clusters};
use rondel_core::{
    node::{LinkChange, NodeConfig},
    testing::TestCluster,
};

/// Links two clusters, or returns the reason for the refusal.
async fn try_link(offering: &TestCluster, accepting: &TestCluster) -> Result<(), String> {
    let token = offer(offering, accepting).await;
    let accepted = Node::of(accepting, 0).await.cluster.operator().accept_link("one", &token).await;
    offering.control().sleep(SETTLE).await;
    accepted.map_err(|error| error.to_string())
}

#[test]
fn a_link_is_refused_if_the_survivor_has_collected_tombstones_since_the_backup() {
    for is_survivor_offering in [true, false] {
        let short_grace = |config: &mut NodeConfig| config.reap_after = SETTLE;
        with_configured_clusters(50, short_grace, async |[east, new, empty]| {
            let (survivor, restored) = (Node::of(east, 0).await, Node::of(new, 0).await);
            survivor.set("b", "deleted", "v").await;
            survivor.set("b", "kept", "v").await;
            let (settings, rows) = (survivor.backups.settings(), all(&mut survivor.backups.rows(0)).await);
            survivor.delete("b", "deleted").await;
            east.control().sleep(10 * SETTLE).await;
            restored.backups.record_origin(&settings.lineage, settings.now_ms).await.unwrap();
            restored.restore(&rows, false, true).await;

            let [offering, accepting] = if is_survivor_offering { [east, new] } else { [new, east] };
            let why = try_link(offering, accepting).await.unwrap_err();
            assert!(why.contains("deleted keys would come back") && why.contains("empty cluster"), "{why}");
            assert_eq!(survivor.values("b", "deleted").await, [""; 0]);

            // The way that the error names.
            if is_survivor_offering {
                survivor.cluster.operator().remove_link("other").await.unwrap();
            }
            link(east, empty).await;
            let rebuilt = Node::of(empty, 0).await;
            assert_eq!(rebuilt.values("b", "kept").await, ["v"]);
            assert_eq!(rebuilt.values("b", "deleted").await, [""; 0]);
        });
    }
}

#[test]
fn a_link_is_refused_if_a_restore_has_written_the_data_under_new_dots() {
    for has_counter in [false, true] {
        with_clusters(51, async |[east, new]| {
            let (survivor, restored) = (Node::of(east, 0).await, Node::of(new, 0).await);
            match has_counter {
                true => drop(survivor.dt.counter(counter()).add(100).await.unwrap()),
                false => survivor.set("b", "k", "v").await,
            }
            restored.restore(&all(&mut survivor.backups.rows(0)).await, false, false).await;
            let why = try_link(east, new).await.unwrap_err();
            assert!(why.contains("restored by an earlier release") && why.contains("empty cluster"), "{why}");
        });
    }
}

#[test]
fn a_restored_cluster_does_not_bring_back_a_ttl_that_was_reset() {
    with_clusters(52, async |[east, new]| {
        let (survivor, restored) = (Node::of(east, 0).await, Node::of(new, 0).await);
        survivor.set_props("b", "ttl", "3").await;
        restored.backups.adopt(&survivor.backups.settings().sets).await.unwrap();
        survivor.kv.buckets().reset_bucket_props(&bucket("b")).await.unwrap();
        link(east, new).await;
        assert_eq!(survivor.kv.buckets().props(&bucket("b")).unwrap().ttl, None);
    });
}

#[test]
fn a_link_resumes_after_all_nodes_of_one_side_were_replaced_during_a_pause() {
    with_clusters(53, async |[east, west]| {
        link(east, west).await;
        let here = Node::of(east, 0).await;
        here.cluster.operator().change_link("other", LinkChange::Pause).await.unwrap();
        for old in west.nodes() {
            west.join(old + 10).await;
            Node::on(west.node(old + 10).await).keep_links();
            west.leave(old).await.unwrap();
            west.left(old).await;
            west.settle().await.unwrap();
        }
        here.cluster.operator().change_link("other", LinkChange::Resume).await.unwrap();
        let there = Node::of(west, 0).await;
        here.set("b", "east", "v").await;
        there.set("b", "west", "v").await;
        east.control().sleep(2 * SETTLE).await;
        assert_eq!([here.values("b", "west").await, there.values("b", "east").await], [["v"], ["v"]]);
    });
}
