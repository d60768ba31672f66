//! Batches through the Rust client, HTTP and `rondel kv import`.

use crate::harness::{Dev, Http, json, rondel};
use rondel_client::{Client, Context, Routing};
use rondel_proto::riak::{RiakError, batch::REQUEST_CODE, pbc};
use serde_json::{Value, json};
use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

#[test]
fn batches_work_through_every_interface() {
    let dev = Dev::start(3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(the_client_has_a_result_for_each_key(&dev));
    assert_eq!(bulk_writes(&dev, "node1"), 0);
    http_has_a_result_for_each_key(&dev);
    assert_eq!(bulk_writes(&dev, "node2"), 3);
    an_import_keeps_the_order_of_duplicate_keys(&dev);
    assert!(bulk_writes(&dev, "node1") > 500);
}

/// Returns how many bulk writes a node has coordinated.
fn bulk_writes(dev: &Dev, node: &str) -> u64 {
    let metrics = Http::connect(&dev.address(node, "admin")).ask("GET", "/metrics", &[], b"").text();
    let series = metrics.lines().filter(|line| line.starts_with("rondel_core_bulk_writes_total"));
    series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
}

/// What a proxy does with a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// It answers as a server of an older release does.
    UnknownCode,
    /// It forwards the batch, and closes the connection instead of responding.
    LostResponse,
}

/// Starts a proxy to a node. Returns its address, and its counts of batches and of other requests.
#[expect(clippy::disallowed_methods, reason = "the proxy is no part of a node")]
fn proxy(node: String, fault: Fault) -> (String, Arc<[AtomicUsize; 2]>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, counts) = (listener.local_addr().unwrap().to_string(), Arc::<[AtomicUsize; 2]>::default());
    let shared = counts.clone();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (node, counts) = (TcpStream::connect(&node).unwrap(), shared.clone());
            std::thread::spawn(move || relay(client?, node, fault, &counts));
        }
    });
    (address, counts)
}

fn relay(
    mut client: TcpStream,
    mut node: TcpStream,
    fault: Fault,
    counts: &[AtomicUsize; 2],
) -> io::Result<()> {
    let frame = |stream: &mut TcpStream| {
        let mut frame = vec![0; 4];
        stream.read_exact(&mut frame)?;
        frame.resize(4 + pbc::claimed_bytes(&frame).unwrap(), 0);
        stream.read_exact(&mut frame[4..]).map(|()| frame)
    };
    client.set_nodelay(true)?;
    loop {
        let request = frame(&mut client)?;
        let is_batch = request[4] == REQUEST_CODE;
        counts[usize::from(!is_batch)].fetch_add(1, Relaxed);
        if is_batch && fault == Fault::UnknownCode {
            let mut refusal = bytes::BytesMut::new();
            pbc::put_error(&mut refusal, &RiakError::UnknownCode(REQUEST_CODE));
            client.write_all(&refusal)?;
            continue;
        }
        node.write_all(&request)?;
        let response = frame(&mut node)?;
        if is_batch && fault == Fault::LostResponse {
            return Ok(());
        }
        client.write_all(&response)?;
    }
}

async fn the_client_has_a_result_for_each_key(dev: &Dev) {
    let node = dev.address("node1", "pb");
    let routed = Client::new([&node]).with_routing(Routing::Owners);
    routed.connect_to_owners().await.unwrap();
    write_and_read(&routed, "routed", 300).await;
    assert_eq!(routed.routing_status().to_seeds, 0);
    for (fault, singles) in [(Fault::None, 0), (Fault::UnknownCode, 42), (Fault::LostResponse, 42)] {
        let (address, counts) = proxy(node.clone(), fault);
        write_and_read(&Client::new([address]), &format!("{fault:?}"), 20).await;
        assert_eq!(counts.each_ref().map(|count| count.load(Relaxed)), [2, singles], "{fault:?}");
    }

    // Only two of the values fit into one response.
    let bucket = routed.with_routing(Routing::Seeds).bucket("large");
    bucket.put("k", vec![7; 3 << 20], &Context::default()).await.unwrap();
    let lengths =
        bucket.get_many(["k"; 3]).await.into_iter().map(|found| found.unwrap().unwrap().value().bytes.len());
    assert_eq!(lengths.collect::<Vec<_>>(), [3 << 20; 3]);
}

/// Writes `count` keys and an invalid one, and checks that each key has exactly its value.
async fn write_and_read(client: &Client, bucket: &str, count: usize) {
    let bucket = client.bucket(bucket.to_owned());
    let keys: Vec<_> = (0..count).map(|number| number.to_string()).chain([String::new()]).collect();
    let written = bucket.put_many(keys.iter().map(|key| (key, key.clone(), Context::default()))).await;
    let found = bucket.get_many(&keys).await;
    assert_eq!((written.len(), found.len()), (keys.len(), keys.len()));
    for ((key, written), found) in keys.iter().zip(written).zip(found) {
        if key.is_empty() {
            assert!(written.is_err() && found.unwrap_err().to_string().contains("zero-length"));
            continue;
        }
        written.unwrap();
        let values = found.unwrap().unwrap().values;
        assert_eq!(values.iter().map(|value| value.text()).collect::<Vec<_>>(), [Some(&**key)]);
    }
}

fn http_has_a_result_for_each_key(dev: &Dev) {
    let mut http = Http::connect(&dev.address("node2", "http"));
    let mut post = |path: &str, body: &Value| {
        let path = format!("/types/default/buckets/web/batch/{path}");
        let answer =
            http.ask("POST", &path, &["Content-Type: application/json"], body.to_string().as_bytes());
        (answer.status, answer.text())
    };
    let statuses = |text: &str| -> Vec<Value> {
        json(text)["results"].as_array().unwrap().iter().map(|result| result["status"].clone()).collect()
    };
    let (binary, id) = (json!({ "base64": "/wA=" }), "0123456789abcdef0123456789abcdef");
    let items = json!({ "items": [
        { "key": binary, "value": binary, "indexes": [["age_int", "7"]], "request_id": id },
        { "key": "", "value": "no key" },
        { "key": "a/b", "value": "one" },
        { "key": "a/b", "value": "two" },
    ] });
    assert_eq!(statuses(&post("put?w=all&bulk=true", &items).1), [204, 400, 204, 204]);
    assert_eq!(statuses(&post("put", &json!({ "items": [items["items"][0]] })).1), [204]);
    let (_, found) = post("get", &json!({ "keys": [binary, "absent", "a/b"] }));
    assert_eq!(statuses(&found), [200, 404, 300]);
    let found = &json(&found)["results"];
    assert_eq!(found[0]["key"], binary);
    assert_eq!(found[0]["values"], json!([{ "value": binary, "indexes": [["age_int", "7"]] }]));
    post("put", &json!({ "items": [{ "key": "a/b", "value": "both", "vclock": found[2]["vclock"] }] }));
    assert_eq!(
        json(&post("get", &json!({ "keys": ["a/b"] })).1)["results"][0]["values"],
        json!([{ "value": "both" }])
    );

    let valid = json!({ "key": "never", "value": "v" });
    for (path, body, error) in [
        ("get", json!({ "keys": vec!["k"; 257] }), "257 keys; at most 256"),
        ("get", json!(["k"]), "only the list `keys`"),
        ("put", json!({ "items": [valid, { "key": "k" }] }), "items[1]: `value` is missing"),
        ("put", json!({ "items": [valid, { "key": "k", "valu": "v" }] }), "`valu`: unknown field"),
        ("put", json!({ "items": [valid, { "key": { "base64": "%" } }] }), "not Base64"),
        ("put?bulk=yes", json!({ "items": [valid] }), "bulk query parameter must be true or false"),
        ("put?returnbody=true", json!({ "items": [valid] }), "returnbody is not supported"),
    ] {
        let (status, text) = post(path, &body);
        assert!(status == 400 && text.contains(error), "{status} {text}");
    }
    assert_eq!(statuses(&post("get", &json!({ "keys": ["never"] })).1), [404]);
}

fn an_import_keeps_the_order_of_duplicate_keys(dev: &Dev) {
    let file = dev.scratch("rows.csv");
    let rows: String = (0..500).map(|number| format!("{number},v\n")).collect();
    fs::write(&file, format!("key,value\nk,first\n{rows}k,last\n")).unwrap();
    let (address, counts) = proxy(dev.address("node1", "pb"), Fault::None);
    let import = |flags: &[&str]| {
        let words = ["kv", "import", file.to_str().unwrap(), "--format", "json", "--hosts", &address];
        let report = json(&rondel([&words[..], flags].concat()).ok());
        (report["records"].clone(), report["siblings"].clone())
    };
    assert_eq!(import(&["--bucket", "added"]), (json!(502), json!(1)));
    assert!(counts[0].load(Relaxed) > 0 && counts[1].load(Relaxed) < 250, "{counts:?}");
    import(&["--bucket", "added", "--verify"]);
    assert_eq!(import(&["--bucket", "added", "--replace"]), (json!(502), json!(0)));
    assert_eq!(dev.kv(&["get", "added", "k"]).ok(), "last");

    let mut http = Http::connect(&dev.address("node1", "http"));
    let last_wins = br#"{"props":{"allow_mult":false}}"#;
    let changed = http.ask("PUT", "/buckets/last/props", &["Content-Type: application/json"], last_wins);
    assert_eq!(changed.status, 204);
    assert_eq!(import(&["--bucket", "last"]), (json!(502), json!(0)));
    assert_eq!(dev.kv(&["get", "last", "k"]).ok(), "last");
}
