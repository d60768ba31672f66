//! Every operation of every API pays for the values that it touches, and stops at its user's rate limit.

use crate::{
    harness::{Dev, Http, eventually, json},
    operation_table::{BYTES_PER_REQUEST, Clients, ITEM_BYTES, ROWS, VALUE},
    s3::admin,
};
use rondel_server::sigv4;
use serde_json::json;

#[test]
fn every_operation_pays_for_what_it_touches_and_stops_at_the_rate_limit() {
    let dev = Dev::with_flags(1, &["--s3", "--dynamodb"], &["node.memory_bytes=256MiB"], Vec::new());
    let clients = Clients::prepare(&dev, ITEM_BYTES);

    for (name, bytes, request) in ROWS {
        if *bytes == VALUE {
            clients.store_values(name);
        }
        let before = billed(&dev);
        request(&clients).unwrap_or_else(|error| panic!("{name}: {error:.300}"));
        eventually(&format!("the bill of {name}"), || (billed(&dev) >= before + bytes).then_some(()));
    }

    // One count of a large item uses up a minute of this limit.
    clients.store_values("Scan");
    admin(&dev, "quota set --user dev bandwidth=4KiB");
    let scan = || clients.table("Scan", json!({ "TableName": "tab", "Select": "COUNT" }));
    eventually("a throttled scan", || scan().err().filter(|error| error.contains("4096 bytes a second")));

    for user in ["guest", "dev"] {
        admin(&dev, &format!("quota set --user {user} requests=0"));
    }
    for (name, _, request) in ROWS {
        let refusal = request(&clients).expect_err(name);
        assert!(
            ["0 requests a second", "429", "503"].iter().any(|sign| refusal.contains(sign)),
            "{name}: {refusal:.300}"
        );
    }
}

#[test]
fn concurrent_touches_of_large_values_stop_at_the_bandwidth_limit() {
    let dev = Dev::start(1);
    let http = || Http::connect(&dev.address("node1", "http"));
    let keys: Vec<String> = (0..16).map(|number| number.to_string()).collect();
    for key in &keys {
        let put = http().ask(
            "PUT",
            &format!("/buckets/b/keys/{key}"),
            &["content-type: text/plain"],
            &vec![b'x'; ITEM_BYTES],
        );
        assert_eq!(put.status, 204);
    }

    admin(&dev, "quota set --user guest bandwidth=1KiB");
    let body = json!({ "keys": keys }).to_string();
    let touched = http().ask(
        "POST",
        "/buckets/b/batch/touch?ttl=600",
        &["content-type: application/json"],
        body.as_bytes(),
    );

    let results = json(&touched.text())["results"].take();
    let count = |status: u64| results.as_array().unwrap().iter().filter(|it| it["status"] == status).count();
    assert_eq!((count(204), count(429)), (1, 15), "{results}");
}

/// Returns this month's usage of all users, in bytes.
fn billed(dev: &Dev) -> u64 {
    let now = sigv4::timestamp(time::OffsetDateTime::now_utc().unix_timestamp().cast_unsigned() * 1_000);
    let usage = admin(dev, &format!("usage --month {}-{}", &now[..4], &now[4..6]));
    let sum = |field: &str| {
        usage["lines"].as_array().unwrap().iter().filter_map(|line| line[field].as_u64()).sum::<u64>()
    };
    sum("requests") * BYTES_PER_REQUEST + sum("bytes_in") + sum("bytes_out")
}
