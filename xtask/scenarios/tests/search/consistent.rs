//! Search over a consistent bucket type.

use super::*;

#[test]
fn consistent_keys_are_found_and_counted_exactly_with_a_node_down() {
    simulate(1, 3, async |cluster, nodes| {
        let node = &nodes[0];
        let props = PropsChange::from_json(&json!({ "consistent": true, "search_index": INDEX })).unwrap();
        node.client.create_type(b"strict", &props).await.unwrap();
        node.cluster.env().sleep(QUIET).await;
        node.client.activate_type(b"strict").await.unwrap();
        node.cluster.env().sleep(QUIET).await;

        let accounts = Bucket::typed("strict", "accounts").unwrap();
        for (key, balance) in [("ann", 10), ("bob", 20), ("cat", 30)] {
            assert!(node.try_put(&accounts, key, &json!({ "balance_i": balance })).await);
        }
        node.put(BOOKS, "ledger", json!({ "balance_i": 40 })).await;
        assert_eq!(nodes[1].find("balance_i:>10").await, ["bob", "cat", "ledger"]);

        node.cluster.env().sleep(QUIET).await;
        let count = node.search.query(&Request { rows: 0, ..request("*:*") }).await.unwrap();
        assert_eq!((count.found, count.is_exact), (4, true));

        cluster.kill(2);
        node.cluster.env().sleep(QUIET).await;
        node.client.delete(&accounts, b"bob", DeleteOptions::default()).await.unwrap();
        assert_eq!(nodes[1].find("balance_i:>10").await, ["cat", "ledger"]);
    });
}

#[test]
fn a_node_that_has_missed_deletes_of_consistent_keys_is_outvoted() {
    simulate(1, 3, async |cluster, nodes| {
        let node = &nodes[0];
        let props = PropsChange::from_json(&json!({ "consistent": true, "search_index": INDEX })).unwrap();
        node.set_props(BOOKS, json!({ "search_index": "_dont_index_" })).await;
        node.client.create_type(b"strict", &props).await.unwrap();
        node.client.activate_type(b"strict").await.unwrap();
        node.cluster.env().sleep(QUIET).await;

        let accounts = Bucket::typed("strict", "accounts").unwrap();
        for key in 0..40 {
            assert!(node.try_put(&accounts, &key.to_string(), &json!({ "balance_i": key })).await);
        }
        node.cluster.env().sleep(QUIET).await;

        cluster.kill(2);
        node.cluster.env().sleep(QUIET).await;
        for key in 10..40 {
            node.client
                .delete(&accounts, key.to_string().as_bytes(), DeleteOptions::default())
                .await
                .unwrap();
        }
        cluster.start(2);
        let _returned = Node::start(cluster, 2).await;

        for _ in 0..50 {
            let count = node.search.query(&Request { rows: 0, ..request("balance_i:*") }).await.unwrap();
            assert_eq!((count.found, count.is_exact), (10, true));
            node.cluster.env().sleep(Duration::from_millis(100)).await;
        }
    });
}
