//! The scan of an incremental backup returns everything that arrived since the previous backup.

use crate::kv::{
    harness::{FAR, Nodes, with_clusters, with_nodes},
    links::{COMPARED, link, put, set_up, shapes},
};
use std::{collections::BTreeSet, time::Duration};

/// The keys in an incremental backup since a given time.
async fn copied(nodes: &Nodes, by: u32, since_ms: u64) -> BTreeSet<String> {
    let mut objects = nodes.client(by).await.whole_objects(2, since_ms).unwrap();
    let mut keys = BTreeSet::new();
    while let Some(page) = objects.next().await {
        let key = |row: &[u8]| {
            let [.., key] = rondel_buckets::parts(row).unwrap();
            String::from_utf8(key.to_vec()).unwrap()
        };
        keys.extend(page.unwrap().iter().map(|(row, _)| key(row)));
    }
    keys
}

/// A replicated object keeps its timestamp. A backup of only the writes since the previous one would omit it, and a
/// restore would undo a delete that arrived late.
#[test]
fn what_comes_late_over_a_link_says_how_far_back_a_copy_has_to_go() {
    with_clusters(31, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        let now_ms = async || west.node(FAR).await.env().unix_ms();
        let written_ms = now_ms().await;
        put(east, 0, "old", "e").await;
        east.control().sleep(Duration::from_secs(120)).await;
        let before_ms = now_ms().await;
        put(west, FAR, "new", "w").await;
        assert_eq!(
            west.node(FAR).await.operator().late_writes_since(before_ms).await,
            None,
            "nothing has come"
        );

        link([east, west], ["west", "east"]).await;
        east.control().sleep(COMPARED).await;
        assert_eq!(copied(west, FAR, before_ms).await, BTreeSet::from(["new".to_owned()]));
        for is_restarted in [false, true] {
            if is_restarted {
                west.nodes().into_iter().for_each(|node| west.restart(node));
                west.client(FAR).await;
                west.come_to_rest().await;
            }
            let back_to_ms = west.node(FAR).await.operator().late_writes_since(before_ms).await.unwrap();
            assert!(back_to_ms <= written_ms, "{back_to_ms} {written_ms}");
            let all = BTreeSet::from(["new".to_owned(), "old".to_owned()]);
            assert_eq!(copied(west, FAR, back_to_ms).await, all);
        }
    });
}

/// A returning member does not force a backup to start earlier, since backups include the hints that others held for
/// it.
#[test]
fn a_member_that_was_away_sends_no_copy_back() {
    with_nodes(32, 3, |nodes| async move {
        nodes.kill(2);
        for key in 0..20 {
            put(&nodes, 0, &format!("{key}"), "v").await;
        }
        nodes.control().sleep(Duration::from_secs(120)).await;
        nodes.start(2);
        nodes.client(2).await;
        nodes.come_to_rest().await;
        assert_eq!(nodes.node(0).await.operator().late_writes_since(0).await, None);
    });
}

/// An isolated node accepts writes, which reach the others later with their old timestamps. An incremental backup
/// misses them unless it starts from the last time that all nodes were up.
#[test]
fn what_was_written_alone_is_in_a_copy_that_goes_back_to_when_nobody_was_away() {
    with_nodes(33, 3, |nodes| async move {
        let control = nodes.control();
        let now_ms = async || nodes.node(0).await.env().unix_ms();
        let away = async |time: Duration| nodes.node(0).await.operator().down_within(time).await;
        nodes.come_to_rest().await;
        control.sleep(Duration::from_secs(60)).await;
        assert_eq!(away(Duration::from_secs(30)).await, []);

        let all_there_ms = now_ms().await;
        let lonely = nodes.node(2).await.node();
        nodes.isolate(2);
        control.sleep(Duration::from_secs(60)).await;
        put(&nodes, 2, "alone", "v").await;
        control.sleep(Duration::from_secs(120)).await;
        assert_eq!(away(Duration::ZERO).await, [lonely]);
        let before_ms = now_ms().await;
        nodes.heal();
        nodes.come_to_rest().await;

        assert_eq!(copied(&nodes, 0, before_ms).await, BTreeSet::new());
        assert_eq!(nodes.node(0).await.operator().late_writes_since(before_ms).await, None);
        assert_eq!(away(Duration::ZERO).await, []);
        let passed = Duration::from_millis(now_ms().await - before_ms);
        assert_eq!(away(passed).await, [lonely], "it was not there all the while");
        assert_eq!(copied(&nodes, 0, all_there_ms).await, BTreeSet::from(["alone".to_owned()]));
    });
}
