//! Malformed requests over both interfaces: the node responds or closes the connection, and never panics.
//!
//! `cargo xtask fuzz node` runs this for a given duration.

use crate::harness::{Client, Http, Node, PATIENCE, rondel};
use bytes::BytesMut;
use rondel_proto::{
    fuzzing::Inputs,
    riak::{Coded, messages::*, pbc},
};
use std::{
    env,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    time::{Duration, Instant},
};

/// Inputs over each interface in the life of one node: it keeps what they write.
const ROUND: usize = 1_000;
/// The node's log is looked at after so many.
const STEP: usize = 100;

#[test]
#[expect(clippy::disallowed_methods, reason = "real processes take real time")]
fn no_bytes_make_a_node_panic_or_fall_silent() {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let end = Instant::now() + Duration::from_secs(number("RONDEL_FUZZ_SECONDS").unwrap_or(0));
    let mut seed = number("RONDEL_FUZZ_SEED").unwrap_or(1);
    loop {
        round(seed);
        if Instant::now() >= end {
            return;
        }
        seed += 1;
    }
}

#[test]
fn a_request_beyond_a_limit_is_refused_and_its_connection_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let mut client = Client::connect(node.pb());
    let mut query = |pattern: String| {
        let (bucket, index, term_regex) = ("b".into(), "$bucket".into(), Some(pattern.into()));
        client.ask::<_, RpbIndexResp>(&RpbIndexReq { bucket, index, term_regex, ..RpbIndexReq::default() })
    };
    assert!(query(r"\w".repeat(500_000)).unwrap_err().contains("at most 4096"));
    assert!(query("(a{1000}){1000}".into()).unwrap_err().contains("more than 2097152 bytes"));
    // The deepest pattern must fit the stack of a background thread.
    query(format!("{}a{}", "(".repeat(64), ")".repeat(64))).unwrap();

    let content = RpbContent { links: vec![RpbLink::default(); 250_000], ..RpbContent::default() };
    let put = RpbPutReq { bucket: "b".into(), key: Some("k".into()), content, ..RpbPutReq::default() };
    assert!(client.ask::<_, RpbPutResp>(&put).unwrap_err().contains("at most 250000 fields"));
    let get = RpbGetReq { bucket: "b".into(), key: "k".into(), ..RpbGetReq::default() };
    assert_eq!(client.get(&get).content, []);
}

fn round(seed: u64) {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    for kind in ["counter", "set", "gset", "map", "hll"] {
        let property = format!("datatype={kind}");
        rondel(["bucket-type", "create", kind, &property, "--activate", "--admin", node.admin()]).ok();
    }
    let (mut texts, mut messages) = (Inputs::new(texts(), seed), Inputs::new(messages(), seed));
    for step in 0..ROUND / STEP {
        let texts: Vec<_> = texts.by_ref().take(STEP).collect();
        let messages: Vec<_> = messages.by_ref().take(STEP).collect();
        texts.iter().for_each(|bytes| tell(node.http(), bytes));
        messages.iter().for_each(|bytes| tell(node.pb(), bytes));
        let log = node.log();
        if log.contains("panicked") || !node.process().runs() {
            let sent: String =
                texts.iter().chain(&messages).map(|bytes| format!("\n{}", bytes.escape_ascii())).collect();
            panic!("seed {seed}, step {step}: {log}\nafter one of these:{sent}");
        }
    }
    assert_eq!(Http::connect(node.http()).get("/ping").text(), "OK");
}

/// Sends it, and waits until the node has nothing more to say.
fn tell(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    // The node may have hung up on the first bytes.
    let _ = stream.write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write));
    let mut told = Vec::new();
    if let Err(error) = stream.read_to_end(&mut told) {
        let is_reset = error.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(is_reset, "the node is silent ({error}) after {}", bytes.escape_ascii());
    }
}

/// Requests over HTTP, of each kind, with numbers at the edges.
fn texts() -> Vec<Vec<u8>> {
    let most = u64::MAX;
    let json = "Content-Type: application/json\r\n";
    let object = "Content-Type: text/plain; charset=utf-8\r\nX-Riak-Meta-Colour: red\r\nX-Riak-Index-age_int: 4, -7\r\n\
                  X-Riak-Index-name_bin: x\r\nLink: </buckets/b/keys/l>; riaktag=\"t\"\r\nIf-None-Match: \"a\", *\r\n";
    let map = r#"{"update":{"n_counter":1,"s_set":{"add_all":["a",{"base64":"/w=="}]},"m_map":{"update":{"f_flag":"enable"}}},
                  "remove":["r_register"],"context":"AQI="}"#;
    let request = |(line, headers, body): (String, &str, &str)| {
        let length = body.len();
        format!("{line} HTTP/1.1\r\nHost: n\r\n{headers}Content-Length: {length}\r\n\r\n{body}").into_bytes()
    };
    let read = |path: &str| (format!("GET {path}"), "", "");
    let requests = [
        ("PUT /buckets/b/keys/k?returnbody=true&w=1&ttl=60".to_owned(), object, "a value"),
        (format!("PUT /buckets/b/keys/l?ttl={most}&timeout={most}&n_val=3&pw=all"), object, "another"),
        ("POST /types/default/buckets/b/keys?dw=quorum".to_owned(), object, "a third"),
        ("PUT /riak/b/k".to_owned(), "Content-Type: a/b\r\nX-Riak-Vclock: AQID\r\nIf-Match: \"x\"\r\n", ""),
        (
            "DELETE /buckets/b/keys/k?rw=1".to_owned(),
            "If-Unmodified-Since: Sun, 06 Nov 1994 08:49:37 GMT\r\n",
            "",
        ),
        ("GET /buckets/b/keys/k?r=1&pr=1&vtag=x".to_owned(), "Accept: multipart/mixed\r\n", ""),
        read("/riak/b/k/b,t,1/_,_,_"),
        read("/buckets/b/keys?keys=stream"),
        read("/buckets?buckets=true"),
        read(&format!(
            "/buckets/b/index/age_int/-9/{most}?max_results={most}&return_terms=true&timeout={most}"
        )),
        read(
            "/buckets/b/index/name_bin/a/z?max_results=1&continuation=AQID&term_regex=%5Ea(b%7Cc)*&stream=true",
        ),
        read("/buckets/b/index/$key/a/z?pagination_sort=true"),
        read("/buckets/b/keys/k/preflist"),
        read("/stats"),
        (
            "PUT /buckets/b/props".to_owned(),
            json,
            r#"{"props":{"n_val":1,"allow_mult":false,"w":"all","precommit":[{"mod":"x"}]}}"#,
        ),
        ("DELETE /buckets/b/props".to_owned(), "", ""),
        (
            "PUT /types/set/props".to_owned(),
            json,
            r#"{"props":{"r":2,"dw":"quorum","ttl":99999999999999999999}}"#,
        ),
        (
            "POST /types/counter/buckets/b/datatypes/k?returnbody=true".to_owned(),
            json,
            "{\"decrement\":-9223372036854775807}",
        ),
        (
            "POST /types/set/buckets/b/datatypes/k".to_owned(),
            json,
            r#"{"add_all":["a","b"],"remove":"c","context":"AQI="}"#,
        ),
        ("POST /types/gset/buckets/b/datatypes/k".to_owned(), json, r#"{"add":"a"}"#),
        ("POST /types/hll/buckets/b/datatypes/k".to_owned(), json, r#"{"add_all":["a","b"]}"#),
        ("POST /types/map/buckets/b/datatypes/k".to_owned(), json, map),
        read("/types/map/buckets/b/datatypes/k?include_context=false"),
        ("POST /buckets/b/counters/k".to_owned(), "", "-5"),
    ];
    let mut seeds: Vec<_> = requests.into_iter().map(request).collect();
    let chunked = "PUT /buckets/b/keys/c HTTP/1.1\r\nHost: n\r\nContent-Type: a/b\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    seeds.push(chunked.into());
    // Several requests over one connection.
    seeds.push(seeds[..6].concat());
    seeds
}

/// Requests over Protocol Buffers.
fn messages() -> Vec<Vec<u8>> {
    fn frame<M: Coded>(message: &M) -> Vec<u8> {
        let mut out = BytesMut::new();
        pbc::put(&mut out, message).unwrap();
        out.to_vec()
    }
    let pair =
        |key: &'static str, value: &'static str| RpbPair { key: key.into(), value: Some(value.into()) };
    let content = RpbContent {
        value: "a value".into(),
        indexes: vec![pair("age_int", "4"), pair("name_bin", "x")],
        usermeta: vec![pair("colour", "red")],
        ..RpbContent::default()
    };
    let [bucket, key] = ["b", "k"].map(bytes::Bytes::from);
    let put = RpbPutReq { bucket: bucket.clone(), key: Some(key.clone()), content, ..RpbPutReq::default() };
    let guarded = RpbPutReq {
        vclock: Some("clock".into()),
        if_not_modified: Some(true),
        return_body: Some(true),
        timeout: Some(u32::MAX),
        ttl_s: Some(u64::MAX),
        ..put.clone()
    };
    let index = RpbIndexReq {
        bucket: bucket.clone(),
        index: "age_int".into(),
        qtype: IndexQueryType::Range.into(),
        range_min: Some("-9".into()),
        range_max: Some("99".into()),
        return_terms: Some(true),
        max_results: Some(u32::MAX),
        continuation: Some("next".into()),
        ..RpbIndexReq::default()
    };
    let set = SetOp { adds: vec!["a".into()], removes: vec!["b".into()] };
    let field = MapField { name: "f".into(), r#type: MapFieldType::Counter.into() };
    let update = MapUpdate {
        field: field.clone(),
        counter_op: Some(CounterOp { increment: Some(i64::MIN) }),
        ..MapUpdate::default()
    };
    let map = MapOp { updates: vec![update], removes: vec![field] };
    let change = |kind: &'static str, op| DtUpdateReq {
        bucket: bucket.clone(),
        key: Some(key.clone()),
        r#type: kind.into(),
        context: Some("seen".into()),
        op,
        return_body: Some(true),
        ..DtUpdateReq::default()
    };
    let props = RpbBucketProps {
        n_val: Some(3),
        allow_mult: Some(true),
        w: Some(u32::MAX),
        ..RpbBucketProps::default()
    };
    let mut seeds = vec![
        frame(&put),
        frame(&guarded),
        frame(&RpbGetReq { bucket: bucket.clone(), key: key.clone(), r: Some(1), ..RpbGetReq::default() }),
        frame(&RpbDelReq { bucket: bucket.clone(), key: key.clone(), ..RpbDelReq::default() }),
        frame(&RpbListKeysReq { bucket: bucket.clone(), ..RpbListKeysReq::default() }),
        frame(&RpbListBucketsReq { stream: Some(true), ..RpbListBucketsReq::default() }),
        frame(&index),
        frame(&RpbIndexReq { continuation: None, stream: Some(true), ..index.clone() }),
        frame(&change("set", DtOp { set_op: Some(set), ..DtOp::default() })),
        frame(&change("map", DtOp { map_op: Some(map), ..DtOp::default() })),
        frame(&RpbSetBucketReq { bucket: bucket.clone(), props, ..RpbSetBucketReq::default() }),
        frame(&RpbGetBucketReq { bucket, ..RpbGetBucketReq::default() }),
    ];
    seeds.push(seeds.concat());
    seeds
}
