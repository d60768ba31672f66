//! `rondel top --keys` and `--partitions` with a real node. The simulator checks containment.

use crate::harness::{Http, Node, eventually, json, rondel};

#[test]
fn top_shows_a_hot_binary_key_safely_and_metrics_do_not_name_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let top =
        |words: &[&str]| rondel(["top", "--count", "1", "--admin", node.admin()].iter().chain(words)).ok();
    assert!(top(&["--keys"]).contains("no key stands out"));

    let mut http = Http::connect(node.http());
    let told = eventually("the key is reported", || {
        (0..500).for_each(|_| assert_eq!(http.get("/buckets/carts/keys/popular%1B%5B2J%0A%FF").status, 404));
        Some(json(&top(&["--keys", "--partitions", "--format", "json"])))
            .filter(|told| told["keys"][0].is_object())
    });
    let key = &told["keys"][0];
    assert!(key["type"] == "default" && key["bucket"] == "carts" && key["writes_per_s"] == 0.0, "{told}");
    assert_eq!(key["key_base64"], "cG9wdWxhchtbMkoK/w==");
    assert_eq!(key["partition"], told["partitions"][0]["partition"]);
    eventually("the key is in the table", || {
        (0..500).for_each(|_| drop(http.get("/buckets/carts/keys/popular%1B%5B2J%0A%FF")));
        top(&["--keys"]).contains(r"popular\u{1b}[2J\n\xff").then_some(())
    });
    let metrics = node.metrics();
    assert!(metrics.contains("\nrondel_core_replica_operations_total ") && !metrics.contains("popular"));
}
