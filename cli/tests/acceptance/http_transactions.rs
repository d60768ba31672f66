//! The JSON, statuses and metrics of `POST /transaction`.

use crate::harness::{Dev, Http, json, rondel};
use serde_json::{Value, json};

#[test]
fn each_outcome_of_a_transaction_has_its_status_and_is_counted() {
    let dev = Dev::start(1);
    for command in [r#"bucket-type create bank {"props":{"consistent":true}}"#, "bucket-type activate bank"] {
        rondel(command.split(' ').chain(["--dir", dev.dir().to_str().unwrap()])).ok();
    }
    let mut http = Http::connect(&dev.address("node1", "http"));
    let mut send = |headers: &[&str], items: &[Value]| {
        let headers = [headers, &["Content-Type: application/json"]].concat();
        http.ask("POST", "/transaction", &headers, json!({ "items": items }).to_string().as_bytes())
    };

    let create = [
        item("put", json!({ "value": "1", "ttl": 3_600 })),
        item("check", json!({ "key": "x", "if": "absent" })),
    ];
    let created = json(&send(&["Idempotency-Key: t"], &create).text());
    assert_eq!(created["repeated"], false);
    assert_eq!(created["results"][1], json!({ "key": "x", "status": 204 }));
    assert_eq!(
        json(&send(&["Idempotency-Key: t"], &create).text()),
        json!({ "repeated": true, "results": [] })
    );
    assert_eq!(send(&["Idempotency-Key: t"], &create[..1]).status, 422);
    assert_eq!(send(&["Idempotency-Key: "], &create).status, 400);
    assert_eq!(send(&["If-Match: *"], &create).status, 400);

    let cancelled = send(&[], &create);
    let failed = json!({ "index": 0, "type": "bank", "bucket": "b", "key": create[0]["key"], "reason": "match_found" });
    assert_eq!((cancelled.status, cancelled.header("x-rondel-error")), (412, "conflict"));
    assert_eq!(json(&cancelled.text())["failed"], json!([failed]));

    for (invalid, status, text) in [
        (item("PUT", json!({})), 400, "items[1]: `op`: expected get, put"),
        (item("delete", json!({ "iff": "any" })), 400, "items[1]: `iff`: unknown field"),
        (item("delete", json!({})), 400, "only once (items[1])"),
        (item("delete", json!({ "type": "default" })), 400, "consistent type (items[1])"),
        (item("delete", json!({ "type": "none" })), 404, "none (items[1])"),
        (item("put", json!({ "key": "x", "value": "x".repeat(4 << 20) })), 413, "at most 4194304"),
    ] {
        let refusal = send(&[], &[item("delete", json!({})), invalid]);
        assert!(refusal.status == status && refusal.text().contains(text), "{}", refusal.text());
    }

    let read = json(&send(&[], &[item("get", json!({})), item("get", json!({ "key": "x" }))]).text());
    let found = &read["results"][0];
    assert_eq!(found["values"][0]["value"], "1");
    assert!(found["values"][0]["expires_at_ms"].is_u64() && found["token"].is_u64(), "{found}");
    assert_eq!(found["vclock"], created["results"][0]["vclock"]);
    assert_eq!(read["results"][1]["status"], 404);
    assert_eq!(send(&[], &[item("put", json!({ "value": "2", "vclock": found["vclock"] }))]).status, 200);

    let add = [item("add", json!({ "by": "3", "max": 5 }))];
    assert_eq!(json(&send(&[], &add).text())["results"][0]["sum"], "5");
    assert_eq!(json(&send(&[], &add).text())["failed"][0]["reason"], "above_max");

    // A turn counts as a long poll, and not as a transaction.
    let turn = json(&send(&[], &[item("turn", json!({}))]).text());
    assert!(turn["granted"] == true && turn["ticket"].as_str().unwrap().len() == 32, "{turn}");
    assert_eq!(http.get("/types/bank/buckets/b/keys/%FF").text(), "5");

    let metrics = Http::connect(&dev.address("node1", "admin")).get("/metrics").text();
    for (outcome, count) in [("ok", 5), ("client_error", 11)] {
        let series = format!(r#"{{api="http",operation="transaction",outcome="{outcome}"}} {count}"#);
        assert!(metrics.lines().any(|line| line.ends_with(&series)), "{series}");
    }
}

/// Returns an item for a key that is not UTF-8, with further or other fields.
fn item(op: &str, mut fields: Value) -> Value {
    let mut item = json!({ "op": op, "type": "bank", "bucket": "b", "key": { "base64": "/w==" } });
    item.as_object_mut().unwrap().append(fields.as_object_mut().unwrap());
    item
}
