//! The changes since a backup's cursors include everything that has arrived, whatever its timestamp.

use crate::kv::{
    harness::{FAR, Nodes, with_clusters, with_nodes},
    links::{COMPARED, link, put, set_up, shapes},
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use rondel_core::request::{ChangeCursors, RequestError, ScanPlan};
use rondel_kv::KeyRewind;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

async fn cursors(nodes: &Nodes, by: u32) -> ChangeCursors {
    nodes.node(by).await.operator().take_cursors().await.unwrap()
}

/// Returns the changed keys, and the number of absent members.
async fn changes(
    nodes: &Nodes,
    by: u32,
    since: &ChangeCursors,
) -> Result<(BTreeSet<String>, usize), RequestError> {
    let absent = Arc::new(Mutex::new(BTreeSet::new()));
    let noted = Arc::clone(&absent);
    let plan = ScanPlan::new([2].into(), |_| Some(2)).changed_since(since.clone(), move |node| {
        noted.lock().unwrap().insert(node);
    });

    let rows = nodes.client(by).await.whole_objects_in(plan, 0)?.try_concat().await?;
    let key = |row: &[u8]| String::from_utf8(rondel_buckets::parts(row).unwrap()[2].to_vec()).unwrap();
    let absent = absent.lock().unwrap().len();
    Ok((rows.iter().map(|(row, _)| key(row)).collect(), absent))
}

fn keys<const N: usize>(keys: [&str; N]) -> BTreeSet<String> {
    keys.map(str::to_owned).into()
}

#[test]
fn an_old_object_that_comes_over_a_link_is_a_change_even_after_a_restart() {
    with_clusters(31, shapes(), set_up, |clusters| async move {
        let [east, west] = &clusters;
        put(east, 0, "old", "e").await;
        put(west, FAR, "saved", "w").await;
        east.control().sleep(Duration::from_secs(120)).await;
        let since = cursors(west, FAR).await;
        assert_eq!(changes(west, FAR, &since).await, Ok((keys([]), 0)));

        link([east, west], ["west", "east"]).await;
        east.control().sleep(COMPARED).await;
        assert_eq!(changes(west, FAR, &since).await, Ok((keys(["old"]), 0)));

        west.nodes().into_iter().for_each(|node| west.restart(node));
        west.client(FAR).await;
        west.come_to_rest().await;
        assert!(changes(west, FAR, &since).await.unwrap().0.contains("old"));
    });
}

#[test]
fn what_an_isolated_node_has_written_is_a_change_when_it_returns() {
    with_nodes(33, 3, |nodes| async move {
        nodes.come_to_rest().await;
        let since = cursors(&nodes, 0).await;
        nodes.isolate(2);
        nodes.control().sleep(Duration::from_secs(60)).await;
        put(&nodes, 2, "alone", "v").await;
        nodes.control().sleep(Duration::from_secs(120)).await;

        assert_eq!(cursors(&nodes, 0).await.len(), 2);
        assert_eq!(changes(&nodes, 0, &since).await, Ok((keys([]), 1)));
        nodes.heal();
        nodes.come_to_rest().await;
        assert_eq!(changes(&nodes, 0, &since).await, Ok((keys(["alone"]), 0)));
    });
}

#[test]
fn changes_come_in_pages_and_need_a_cursor_for_every_member_that_is_up() {
    with_nodes(32, 3, |nodes| async move {
        nodes.come_to_rest().await;
        let mut since = cursors(&nodes, 0).await;
        for first in (0..9_000).step_by(100) {
            let names: Vec<String> = (first..first + 100).map(|key| key.to_string()).collect();
            futures_util::future::join_all(names.iter().map(|key| put(&nodes, 0, key, "v"))).await;
        }
        assert_eq!(changes(&nodes, 1, &since).await.unwrap().0.len(), 9_000);

        since.pop_last();
        assert!(
            matches!(changes(&nodes, 1, &since).await, Err(RequestError::Refused(why)) if why.contains("a node has joined"))
        );
    });
}

#[test]
fn a_node_that_is_cut_off_rewinds_no_key() {
    with_nodes(34, 3, |nodes| async move {
        put(&nodes, 0, "junk", "bad").await;
        nodes.come_to_rest().await;
        let client = nodes.client(0).await;
        let plan = ScanPlan::new([2].into(), |_| Some(2));
        let rows = client.whole_objects_in(plan, 0).unwrap().try_concat().await.unwrap();
        let [(row, from)] = &rows[..] else { panic!("{rows:?}") };
        let delete =
            KeyRewind { from: from.clone(), to: Bytes::new(), at_ms: 1, undoes_ms: None, is_first: true };

        nodes.isolate(0);
        nodes.control().sleep(Duration::from_secs(20)).await;
        put(&nodes, 1, "junk", "later").await;
        client.rewind(row, &delete).await.unwrap_err();

        nodes.heal();
        nodes.come_to_rest().await;
        assert!(!client.rewind(row, &delete).await.unwrap(), "the later write is a conflict");
    });
}
