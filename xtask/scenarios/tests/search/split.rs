//! Search across splits of the ring.

use super::*;
use futures_util::future::join;
use std::cell::Cell;

const BOOK_COUNT: usize = 40;

#[test]
fn results_scores_and_cursors_survive_a_split_with_a_node_down() {
    simulate(52, 4, async |cluster, nodes| {
        for number in 0..BOOK_COUNT {
            let text = format!("all {}", "word ".repeat(number % 7 + 1));
            nodes[0].put(BOOKS, &format!("k{number:02}"), json!({ "body_t": text })).await;
        }
        cluster.control().sleep(QUIET).await;
        let ranked = async |node: &Node| node.search.query(&request("body_t:word")).await.unwrap();
        let before = ranked(&nodes[0]).await;
        assert_eq!((before.found, before.documents.len()), (BOOK_COUNT as u64, BOOK_COUNT));
        let first = Request { rows: 15, cursor: Some("*".into()), ..request("body_t:word") };
        let first_page = nodes[0].search.query(&first).await.unwrap();

        cluster.kill(3);
        let is_split = Cell::new(false);
        let splitting = async {
            cluster.control().sleep(Duration::from_secs(10)).await;
            cluster.split(256).await.unwrap();
            is_split.set(true);
        };
        let searching = async {
            cluster.control().sleep(Duration::from_millis(9_990)).await;
            while !is_split.get() {
                let during = ranked(&nodes[1]).await;
                assert_eq!((during.found, &during.documents), (before.found, &before.documents));
            }
        };
        join(splitting, searching).await;
        let rest = Request { rows: 100, cursor: first_page.next_cursor.clone(), ..first };
        let rest = nodes[2].search.query(&rest).await.unwrap();
        assert_eq!([first_page.documents, rest.documents].concat(), before.documents);

        // The node has missed the split and a write, and its index is from the old ring.
        nodes[0].put(BOOKS, "late", json!({ "other_t": "late" })).await;
        cluster.start(3);
        let returned = Node::start(cluster, 3).await;
        cluster.settle().await.unwrap();
        cluster.control().sleep(QUIET).await;
        assert_eq!(returned.find("other_t:late").await, ["late"]);
        assert_eq!(ranked(&returned).await.documents, before.documents);

        // In a ring this large, each node sends the sum of its statistics.
        cluster.split(2_048).await.unwrap();
        cluster.control().sleep(QUIET).await;
        assert_eq!(ranked(&returned).await.documents, before.documents);
    });
}
