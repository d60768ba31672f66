//! `rondel kv migrate`, against a stand-in that answers as Riak KV does.

use crate::{
    harness::{Client, Ended, Http, Node, rondel},
    manual,
};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{Code, Coded, QuorumArg, messages::*, pbc};
use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};
use tempfile::TempDir;

/// The stand-in has one bucket in the type `default`, and one in `maps`.
#[derive(Default)]
struct RiakData {
    /// Empty if Riak lists no bucket.
    bucket_names: Vec<&'static str>,
    /// Whether the default type has siblings, and its bucket a hook and a property of its own.
    is_customised: bool,
    node_name: &'static str,
    objects: BTreeMap<Bytes, Vec<RpbContent>>,
    counters: BTreeMap<Bytes, i64>,
    maps: BTreeMap<Bytes, Vec<MapEntry>>,
}

impl RiakData {
    fn answer(&self, request: pbc::Frame, out: &mut BytesMut) {
        fn put(out: &mut BytesMut, response: &impl Coded) {
            pbc::put(out, response).unwrap();
        }
        let is_maps = |kind: Option<&Bytes>| kind.is_some_and(|name| name == "maps");
        let props = |of_maps: bool| RpbBucketProps {
            n_val: Some(3),
            allow_mult: Some(of_maps || self.is_customised),
            datatype: of_maps.then(|| "map".into()),
            ..RpbBucketProps::default()
        };

        match Code::from_number(request.code).unwrap() {
            Code::RpbPingReq => pbc::put_empty(out, Code::RpbPingResp),
            Code::RpbGetServerInfoReq => {
                put(out, &RpbGetServerInfoResp { node: Some(self.node_name.into()), server_version: None })
            }
            Code::RpbListBucketsReq => {
                let asked: RpbListBucketsReq = pbc::decode(request.payload).unwrap();
                let name = self.bucket_names.get(usize::from(is_maps(asked.r#type.as_ref())));
                put(
                    out,
                    &RpbListBucketsResp {
                        buckets: Vec::from_iter(name.map(|name| (*name).into())),
                        done: Some(true),
                    },
                );
            }
            Code::RpbGetBucketTypeReq => {
                let asked: RpbGetBucketTypeReq = pbc::decode(request.payload).unwrap();
                put(out, &RpbGetBucketResp { props: props(is_maps(Some(&asked.r#type))) });
            }
            Code::RpbGetBucketReq => {
                let asked: RpbGetBucketReq = pbc::decode(request.payload).unwrap();
                let hook = RpbCommitHook { name: Some("validate".into()), modfun: None };
                let inherited = props(is_maps(asked.r#type.as_ref()));
                let own =
                    RpbBucketProps { notfound_ok: Some(false), precommit: vec![hook], ..inherited.clone() };
                put(out, &RpbGetBucketResp { props: if self.is_customised { own } else { inherited } });
            }
            Code::RpbListKeysReq => {
                let asked: RpbListKeysReq = pbc::decode(request.payload).unwrap();
                let keys = match is_maps(asked.r#type.as_ref()) {
                    true => self.maps.keys().cloned().collect(),
                    false => self.objects.keys().chain(self.counters.keys()).cloned().collect(),
                };
                put(out, &RpbListKeysResp { keys, done: Some(true) });
            }
            Code::RpbGetReq => {
                let asked: RpbGetReq = pbc::decode(request.payload).unwrap();
                let counter = RpbContent {
                    content_type: Some("application/riak_counter".into()),
                    ..value("opaque", 1)
                };
                let content = match self.objects.get(&asked.key) {
                    // A node that has just returned holds two replicas.
                    _ if asked.r != Some(QuorumArg::All.to_wire()) => vec![value("stale", 1)],
                    Some(siblings) => siblings.clone(),
                    None => Vec::from_iter(self.counters.get(&asked.key).map(|_| counter)),
                };
                put(out, &RpbGetResp { content, ..RpbGetResp::default() });
            }
            Code::RpbCounterGetReq => {
                let asked: RpbCounterGetReq = pbc::decode(request.payload).unwrap();
                put(out, &RpbCounterGetResp { value: self.counters.get(&asked.key).copied() });
            }
            Code::DtFetchReq => {
                let asked: DtFetchReq = pbc::decode(request.payload).unwrap();
                let value = self
                    .maps
                    .get(&asked.key)
                    .map(|it| DtValue { map_value: it.clone(), ..DtValue::default() });
                put(out, &DtFetchResp { r#type: DataType::Map.into(), value, ..DtFetchResp::default() });
            }
            other => panic!("the stand-in got {other:?}"),
        }
    }
}

/// A stand-in for Riak, and an empty node of Rondel.
struct Clusters {
    riak: Arc<Mutex<RiakData>>,
    riak_address: String,
    node: Node,
    folder: TempDir,
}

impl Clusters {
    #[expect(clippy::disallowed_methods, reason = "the stand-in is no part of a node")]
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let riak_address = listener.local_addr().unwrap().to_string();
        let data = RiakData {
            bucket_names: vec!["b", "b"],
            is_customised: true,
            node_name: "riak@one",
            ..RiakData::default()
        };
        let riak = Arc::new(Mutex::new(data));
        let served = riak.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let served = served.clone();
                thread::spawn(move || serve(stream.unwrap(), &served));
            }
        });

        let folder = tempfile::tempdir().unwrap();
        let node = Node::start(&folder.path().join("data"), &[]);
        node.serves();
        Self { riak, riak_address, node, folder }
    }

    fn change_riak(&self, change: impl FnOnce(&mut RiakData)) {
        change(&mut self.riak.lock().unwrap());
    }

    fn migrate(&self, flags: &[&str]) -> Ended {
        let state = self.folder.path().join("state.json");
        let words = [
            "kv",
            "migrate",
            "--type",
            "maps",
            "--from",
            &self.riak_address,
            "--state",
            state.to_str().unwrap(),
        ];
        let target = ["--hosts", self.node.pb(), "--admin", self.node.admin()];
        rondel([&words[..], &target, flags].concat())
    }

    fn kv(&self, words: &[&str]) -> Ended {
        rondel([&["kv"], words, &["--hosts", self.node.pb()]].concat())
    }

    fn read(&self, path: &str) -> String {
        Http::connect(self.node.http()).get(path).text()
    }

    fn siblings(&self, key: &'static str) -> Vec<RpbContent> {
        let get = RpbGetReq { bucket: "b".into(), key: key.into(), ..RpbGetReq::default() };
        Client::connect(self.node.pb()).get(&get).content
    }
}

fn serve(mut stream: TcpStream, data: &Mutex<RiakData>) {
    let mut received = BytesMut::new();
    let mut chunk = [0; 4096];
    while let Ok(length @ 1..) = stream.read(&mut chunk) {
        received.extend_from_slice(&chunk[..length]);
        let mut out = BytesMut::new();
        while let Some(request) = pbc::take_frame(&mut received, pbc::FRAME_BYTES_MAX).unwrap() {
            data.lock().unwrap().answer(request, &mut out);
        }
        if stream.write_all(&out).is_err() {
            return;
        }
    }
}

fn value(text: &'static str, written_s: u32) -> RpbContent {
    RpbContent { value: text.into(), last_mod: Some(written_s), ..RpbContent::default() }
}

/// Returns a field with the value that it has before any update.
fn empty_field(name: &'static str, kind: MapFieldType) -> MapEntry {
    MapEntry { field: MapField { name: name.into(), r#type: kind.into() }, ..MapEntry::default() }
}

#[test]
fn a_migration_copies_what_clients_read_and_a_second_run_the_changes() {
    let clusters = Clusters::start();
    clusters.change_riak(|riak| {
        riak.objects
            .insert("siblings".into(), vec![value("middle", 2), value("newest", 3), value("oldest", 1)]);
        riak.objects.insert("tombstone".into(), Vec::new());
        riak.objects.insert("doomed".into(), vec![value("x", 1)]);
        riak.counters.insert("hits".into(), 7);
        let fields = [("n", MapFieldType::Counter), ("f", MapFieldType::Flag), ("s", MapFieldType::Set)];
        riak.maps.insert("empty".into(), fields.map(|(name, kind)| empty_field(name, kind)).into());
        riak.maps.insert(Bytes::from_static(b"\xff\x00"), vec![empty_field("n", MapFieldType::Counter)]);
    });

    let report = clusters.migrate(&["--dry-run"]).ok();
    for line in [
        "create the type maps datatype=map",
        "copy the bucket default/b notfound_ok=false",
        "the hook validate",
    ] {
        assert!(report.contains(line), "{report}");
    }
    assert_eq!(clusters.siblings("doomed"), []);

    assert!(clusters.migrate(&[]).ok().contains("copied 5 keys, and deleted 0"));
    let siblings = clusters.siblings("siblings");
    assert_eq!(Vec::from_iter(siblings.iter().map(|it| &it.value)), ["newest", "middle", "oldest"]);
    assert_eq!(siblings[0].content_type, None);
    assert_eq!(clusters.siblings("tombstone"), []);
    assert_eq!(clusters.read("/buckets/b/counters/hits"), "7");
    let map = clusters.read("/types/maps/buckets/b/datatypes/empty");
    assert!(map.contains(r#"{"f_flag":false,"n_counter":0,"s_set":[]}"#), "{map}");
    assert_eq!(clusters.migrate(&["--verify"]).ok(), "verified 5 keys; 0 differ\n");

    clusters.change_riak(|riak| {
        riak.objects
            .insert("siblings".into(), vec![value("middle", 4), value("newest", 3), value("oldest", 1)]);
        riak.objects.remove("doomed".as_bytes());
        riak.counters.extend([("hits".into(), 5), ("new".into(), 0)]);
        riak.maps.get_mut("empty".as_bytes()).unwrap().pop();
    });
    clusters.migrate(&["--verify"]).fails(1, &["differ in 5 places"]);
    assert!(clusters.migrate(&[]).ok().contains("copied 4 keys, and deleted 1; 1 unchanged"));
    assert_eq!(clusters.read("/buckets/b/counters/hits"), "5");
    assert_eq!(clusters.siblings("doomed"), []);
    assert_eq!(clusters.migrate(&["--verify"]).ok(), "verified 5 keys; 0 differ\n");
}

#[test]
fn a_migration_leaves_the_keys_of_applications_alone() {
    let clusters = Clusters::start();
    clusters.change_riak(|riak| _ = riak.objects.insert("k".into(), vec![value("from Riak", 1)]));
    clusters.kv(&["set", "b", "own", "1"]).ok();
    clusters.migrate(&[]).fails(1, &["default/b has keys in Rondel"]);
    clusters.kv(&["delete", "b", "own"]).ok();
    clusters.migrate(&[]).ok();

    clusters.kv(&["set", "b", "k", "from the application"]).ok();
    for _ in 0..2 {
        clusters.migrate(&[]).fails(1, &["left out 1 key"]);
        assert_eq!(clusters.siblings("k")[0].value, "from the application");
    }
}

#[test]
fn a_wrong_source_deletes_nothing_and_what_rondel_cannot_hold_fails() {
    let clusters = Clusters::start();
    clusters.change_riak(|riak| _ = riak.counters.insert("hits".into(), i64::MAX));
    clusters.migrate(&[]).ok();
    clusters.change_riak(|riak| _ = riak.counters.insert("hits".into(), -9));
    clusters.migrate(&[]).ok();

    clusters.migrate(&["--from", clusters.node.pb()]).fails(1, &["a node of Rondel"]);
    clusters.change_riak(|riak| riak.node_name = "riak@other");
    clusters.migrate(&[]).fails(1, &["riak@one"]);
    clusters.change_riak(|riak| *riak = RiakData { node_name: "riak@one", ..RiakData::default() });
    clusters.migrate(&[]).fails(1, &["none of the buckets"]);
    assert_eq!(clusters.read("/buckets/b/counters/hits"), "-9");

    clusters.change_riak(|riak| {
        riak.bucket_names = vec!["b"];
        riak.objects.insert("k".into(), vec![value("newest", 2), value("oldest", 1)]);
    });
    let ended = clusters.migrate(&[]);
    assert!(ended.out.contains("no longer allows them"), "{ended:?}");
    ended.fails(1, &["left out 1 key"]);
    assert_eq!(clusters.siblings("k")[0].value, "newest");
}

#[test]
fn the_examples_for_moving_from_riak_are_true() {
    let clusters = Clusters::start();
    clusters.change_riak(|riak| {
        *riak = RiakData { bucket_names: vec!["cities", "people"], ..RiakData::default() };
        riak.objects.extend(
            [("ghent", "Gent"), ("bruges", "Brugge")].map(|(key, name)| (key.into(), vec![value(name, 1)])),
        );
        riak.maps.insert("ada".into(), vec![empty_field("visits", MapFieldType::Counter)]);
    });
    manual::are_true_with_python(&manual::MIGRATION_PAGE.replace("riak1:8087", &clusters.riak_address));
}

#[test]
fn an_export_from_riak_imports_with_its_counters() {
    let clusters = Clusters::start();
    clusters.change_riak(|riak| {
        riak.objects.insert("k".into(), vec![value("newest", 2), value("oldest", 1)]);
        riak.counters.insert("hits".into(), 7);
    });
    let file = clusters.folder.path().join("b.jsonl");
    let file = file.to_str().unwrap();
    rondel(["kv", "export", "b", "--hosts", &clusters.riak_address, "--output", file]).ok();

    clusters.kv(&["import", file, "--verify"]).fails(1, &[]);
    for _ in 0..2 {
        clusters.kv(&["import", file]).ok();
        assert_eq!(clusters.read("/buckets/b/counters/hits"), "7");
        assert_eq!(clusters.siblings("k")[0].value, "newest");
    }
    clusters.kv(&["import", file, "--verify"]).ok();
}

#[test]
fn http_checks_a_digest_serves_a_range_and_warns_of_a_backend() {
    let clusters = Clusters::start();
    let mut http = Http::connect(clusters.node.http());
    let path = "/buckets/b/keys/k";
    let headers = ["Content-Type: text/plain", "Content-MD5: XUFAKrxLKna5cZ2REBfFkg=="];
    assert_eq!(http.ask("PUT", path, &headers, b"hallo").status, 400);
    assert_eq!(http.get(path).status, 404);
    assert_eq!(http.ask("PUT", path, &headers, b"hello").status, 204);

    let part = http.ask("GET", path, &["Range: bytes=1-3"], b"");
    assert_eq!(
        (part.status, part.header("Content-Range"), part.text().as_str()),
        (206, "bytes 1-3/5", "ell")
    );
    assert_eq!(http.ask("GET", path, &["Range: bytes=5-"], b"").status, 416);
    assert_eq!(http.ask("GET", path, &["Range: bytes=1-3", "If-Range: \"other\""], b"").text(), "hello");

    let props = br#"{"props":{"backend":"expiring"}}"#;
    let set = http.ask("PUT", "/buckets/b/props", &["Content-Type: application/json"], props);
    assert!(set.status == 204 && set.header("Warning").contains("backend"), "{set:?}");
}
