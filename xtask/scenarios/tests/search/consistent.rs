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
