//! Error codes, as clients of both protocols receive them from a real node.

use crate::{
    dynamodb::TableClient,
    harness::{Dev, Http, json, rondel},
    s3_client::S3,
};
use rondel_client::{Client, ErrorCode, messages::*};

#[test]
fn both_protocols_say_whether_a_retry_helps() {
    let dev = Dev::start(1);
    over_http(&mut Http::connect(&dev.address("node1", "http")));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(over_protocol_buffers(dev.address("node1", "pb")));
}

#[test]
fn an_unmet_quorum_names_the_member_that_is_down() {
    let dev = Dev::start(3);
    dev.steer("stop", "node3").ok();

    let mut http = Http::connect(&dev.address("node1", "http"));
    let response = http.ask("GET", "/buckets/b/keys/k?pr=3", &[], b"");
    assert!(response.header("X-Rondel-Cause").starts_with("node3 is down"));

    let put = rondel(["kv", "set", "b", "k", "v", "--pw", "3", "--dir", dev.dir().to_str().unwrap()]);
    put.fails(5, &["{pw_val_unsatisfied,3,2} (node3 is down"]);
}

#[test]
fn errors_of_s3_and_dynamodb_name_the_members_that_are_down() {
    let dev = Dev::with_flags(3, &["--s3", "--dynamodb"], &[], Vec::new());
    let (key_id, secret) = dev.s3_key();
    let s3 = S3::new(&dev.address("node1", "s3"), (key_id.clone(), secret.clone()));
    let tables = TableClient { address: dev.address("node1", "dynamodb"), key_id, secret };
    dev.steer("stop", "node2").ok();
    dev.steer("stop", "node3").ok();

    for answer in [s3.put("/files", b""), tables.send("DescribeTable", r#"{"TableName":"items"}"#)] {
        assert_eq!(answer.status, 503, "{}", answer.text());
        assert!(answer.text().contains("(node2 is down, node3 is down"), "{}", answer.text());
    }
}

fn over_http(http: &mut Http) {
    let is_json = ["Content-Type: application/json"];
    for (method, path, expected) in [
        ("GET", "/buckets/b/keys/absent", ["not_found", "false", "false"]),
        ("GET", "/types/absent/buckets/b/keys/k", ["unknown_bucket_type", "false", "false"]),
        ("GET", "/buckets/b/index/a_bin/x?max_results=0", ["invalid_request", "false", "false"]),
        ("PUT", "/buckets/b/keys/k?node_confirms=2", ["quorum_unmet", "true", "true"]),
    ] {
        let response = http.ask(method, path, &is_json, b"");
        let headers = ["X-Rondel-Error", "X-Rondel-Outcome-Unknown", "X-Rondel-Retryable"];
        assert_eq!(headers.map(|name| response.header(name)), expected, "{path}");
    }

    let batch = http.ask("POST", "/buckets/b/batch/get", &is_json, br#"{"keys":["k",""]}"#);
    let results = json(str::from_utf8(&batch.body).unwrap());
    assert_eq!(results["results"][1]["code"], "invalid_request", "{results}");
}

async fn over_protocol_buffers(address: String) {
    let client = Client::new([address]);

    let query = RpbIndexReq {
        bucket: "b".into(),
        index: "$bucket".into(),
        max_results: Some(0),
        ..RpbIndexReq::default()
    };
    let error = client.call::<RpbIndexResp>(&query).await.unwrap_err();
    assert_eq!((error.code(), error.attempts), (Some(ErrorCode::InvalidRequest), 1));
    assert_eq!(error.cause.to_string(), "max_results must be at least 1");

    let errors = client.typed_bucket("absent", "b").get_many(["a", "b"]).await;
    assert_eq!(errors[1].as_ref().unwrap_err().code(), Some(ErrorCode::UnknownBucketType));
}
