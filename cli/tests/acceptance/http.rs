//! The HTTP API, tested with raw requests.

use crate::harness::{Client, Http, Node, rondel};
use bytes::Bytes;
use nix::sys::signal::Signal;
use rondel_proto::riak::messages::*;

const KEY: &str = "/buckets/b/keys/k";

#[test]
fn an_object_is_the_same_over_both_interfaces() {
    with_node(|node| {
        let (mut http, mut pb) = (Http::connect(node.http()), Client::connect(node.pb()));
        let value: Vec<u8> = (0..=255).collect();
        let headers = [
            "Content-Type: application/x-thing; charset=utf-8",
            "Content-Encoding: odd",
            "X-Riak-Meta-Colour: r\u{f6}d",
            "X-Riak-Index-age_int: 42, 7",
            "Link: </riak/c/l%2F1>; riaktag=\"t\"",
        ];
        let path = "/buckets/b%00%FF/keys/k%2F%20+";
        assert_eq!(http.ask("PUT", path, &headers, &value).status, 204);
        let get =
            RpbGetReq { bucket: Bytes::from_static(b"b\0\xff"), key: "k/  ".into(), ..RpbGetReq::default() };
        let mut read = pb.get(&get);
        let content = read.content.remove(0);
        assert_eq!(content.value, value);
        assert_eq!(content.content_type.as_deref(), Some(&b"application/x-thing"[..]));
        assert_eq!(
            (content.charset.unwrap(), content.content_encoding.unwrap()),
            ("utf-8".into(), "odd".into())
        );
        let pair =
            |key: &'static str, value: &'static str| RpbPair { key: key.into(), value: Some(value.into()) };
        assert_eq!(content.usermeta, [pair("colour", "r\u{f6}d")]);
        assert_eq!(content.indexes, [pair("age_int", "42"), pair("age_int", "7")]);
        assert_eq!(content.links[0].key.as_deref(), Some(&b"l/1"[..]));

        let answer = http.get(path);
        assert_eq!((answer.status, &answer.body), (200, &value));
        assert_eq!(answer.header("Content-Type"), "application/x-thing; charset=utf-8");
        assert_eq!(answer.header("X-Riak-Meta-Colour"), "r\u{f6}d");
        assert_eq!(answer.header("X-Riak-Index-age_int"), "42, 7");
        assert_eq!(answer.header("Etag"), format!("\"{}\"", String::from_utf8_lossy(&content.vtag.unwrap())));
        let link = "</buckets/c/keys/l%2F1>; riaktag=\"t\", </buckets/b%00%FF>; rel=\"up\"";
        assert_eq!(answer.header("Link"), link);
        let head = http.ask("HEAD", path, &[], b"");
        assert_eq!((head.header("Content-Length"), head.body.len()), ("256", 0));
    });
}

#[test]
fn a_write_is_only_done_if_its_conditions_hold() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        assert_eq!(http.put(KEY, &["If-Match: *"], "early").status, 412, "there is nothing yet");
        assert_eq!(http.put(KEY, &["If-None-Match: *"], "first").status, 204);
        assert_eq!(http.put(KEY, &["If-None-Match: *"], "again").status, 412);
        let first = http.get(KEY);
        let matches = format!("If-Match: {}", first.header("Etag"));
        assert_eq!(http.put(KEY, &[&matches], "second").status, 204);
        assert_eq!(http.get(KEY).text(), "second", "it replaces what it names, without a vector clock");
        assert_eq!(http.put(KEY, &[&matches], "late").status, 412);
        assert_eq!(http.ask("DELETE", KEY, &[&matches], b"").status, 412);
        let known = format!("X-Riak-If-Not-Modified: {}", first.header("X-Riak-Vclock"));
        assert_eq!(http.put(KEY, &[&known], "late").status, 409);
        let second = http.get(KEY);
        let known = format!("X-Riak-If-Not-Modified: {}", second.header("X-Riak-Vclock"));
        assert_eq!(http.put(KEY, &[&known], "third").status, 204);
        assert_eq!(http.get(KEY).text(), "third");

        let newest = http.get(KEY);
        let unless = format!("If-None-Match: {}", newest.header("Etag"));
        assert_eq!(http.ask("GET", KEY, &[&unless], b"").status, 304);
        let since = format!("If-Modified-Since: {}", newest.header("Last-Modified"));
        assert_eq!(http.ask("GET", KEY, &[&since], b"").status, 304);
        let vclock = format!("X-Riak-Vclock: {}", newest.header("X-Riak-Vclock"));
        assert_eq!(http.ask("DELETE", KEY, &[&vclock], b"").status, 204);
        let gone = http.get(KEY);
        assert_eq!(
            (gone.status, gone.header("X-Riak-Deleted"), gone.text().as_str()),
            (404, "true", "not found\n")
        );
        assert_eq!(http.ask("DELETE", KEY, &[], b"").status, 404);
    });
}

#[test]
fn answers_are_as_riaks_clients_look_at_them() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        let written = http.put(KEY, &["X-Riak-Index-Lucky_int: 7"], "v");
        assert_eq!((written.status, written.header("Content-Type")), (204, "text/plain"));
        let read = http.get(KEY);
        assert!(read.spells("x-riak-index-lucky_int") && read.spells("X-Riak-Vclock"), "{read:?}");
        http.put(KEY, &[], "w");
        let siblings = http.ask("GET", KEY, &["Accept: */*, multipart/mixed"], b"");
        assert!(siblings.header("Content-Type").starts_with("multipart/mixed; boundary="), "{siblings:?}");
        assert!(siblings.text().contains("\r\nx-riak-index-lucky_int: 7\r\n"), "{siblings:?}");
        assert_eq!(http.get("/buckets/b/keys").text(), "{}");
        assert_eq!(http.get("/buckets/b/index/$bucket").text(), r#"{"keys":["k"]}"#);
        let range = http.get("/buckets/b/index/$key/a/z?return_terms=true&timeout=0");
        assert_eq!(range.text(), r#"{"keys":["k"]}"#, "the keys are the terms");
        let deleted = http.ask("DELETE", &format!("{KEY}?timeout=0"), &[], b"");
        assert_eq!((deleted.status, deleted.header("Content-Type")), (204, "text/html"));
    });
}

#[test]
fn a_name_that_is_no_text_hides_no_other() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        for key in ["text", "caf%E9"] {
            assert_eq!(
                http.put(&format!("/buckets/b/keys/{key}"), &["X-Riak-Index-a_bin: x"], "v").status,
                204
            );
        }
        for path in ["/buckets/b/keys?keys=true", "/buckets/b/index/a_bin/x"] {
            let listed = http.get(path).text();
            assert!(listed.contains("\"text\"") && listed.contains(r#"{"base64":"Y2Fm6Q=="}"#), "{listed}");
        }
    });
}

#[test]
fn a_node_that_does_not_serve_tells_balancers_so() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &["--founders", "2"]);
    let refused = Http::connect(node.http()).get("/ping");
    assert!(refused.status == 503 && refused.text().contains("1 of 2 members"), "{refused:?}");
}

#[test]
fn links_lead_from_object_to_object() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        let link = |key: &str, tag: &str| format!("Link: </riak/b/{key}>; riaktag=\"{tag}\"");
        http.put("/riak/b/a", &[&link("b", "friend"), &link("gone", "friend")], "A");
        http.put("/riak/b/b", &[&link("c", "friend"), &link("a", "enemy")], "B");
        http.put("/riak/b/c", &[], "C");
        let walked = http.get("/riak/b/a/_,friend,1/b,friend,_");
        let text = walked.text();
        assert_eq!(walked.status, 200);
        let places = ["\r\n\r\nB\r\n", "Location: /riak/b/c", "\r\n\r\nC\r\n"].map(|part| text.find(part));
        assert!(places.is_sorted() && places[0].is_some() && !text.contains("\r\n\r\nA\r\n"), "{text}");
        assert_eq!(http.get("/riak/b/a/friend").status, 400);
        assert_eq!(http.get("/riak/b/none/_,_,_").status, 404);
    });
}

#[test]
fn large_values_go_both_ways_and_too_large_ones_are_told_so() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        let value: Vec<u8> =
            (0..50_000_000_u32).map(|place| place.to_le_bytes()[place as usize % 3]).collect();
        let text = ["Content-Type: text/plain"];
        assert_eq!(http.ask("PUT", KEY, &text, &value).status, 204);
        let read = http.get(KEY);
        assert!(read.body == value);
        let seen = format!("X-Riak-Vclock: {}", read.header("X-Riak-Vclock"));
        let head = format!("PUT {KEY} HTTP/1.1\r\nHost: n\r\n{}\r\n{seen}", text[0]);
        http.send(format!("{head}\r\nTransfer-Encoding: chunked\r\n\r\n").as_bytes());
        for chunk in value.chunks(7_000_000) {
            http.send(format!("{:x}\r\n", chunk.len()).as_bytes());
            http.send(chunk);
            http.send(b"\r\n");
        }
        http.send(b"0\r\n\r\n");
        assert_eq!(http.answer(false).status, 204);
        let too_large = [&value[..], &value[..]].concat();
        let refused = http.ask("PUT", KEY, &text, &too_large);
        assert_eq!(refused.status, 413, "{}", refused.text());
        let head = format!("PUT {KEY} HTTP/1.1\r\nHost: n\r\n{}\r\nExpect: 100-continue\r\n", text[0]);
        let mut patient = Http::connect(node.http());
        patient.send(format!("{head}Content-Length: 100000000\r\n\r\n").as_bytes());
        assert_eq!(patient.answer(false).status, 413, "before it has sent anything");
        assert!(Http::connect(node.http()).get(KEY).body == value, "nothing was changed");
    });
}

#[test]
fn untidy_clients_get_an_answer_and_trouble_nobody_else() {
    with_node(|node| {
        let mut tidy = Http::connect(node.http());
        assert_eq!(tidy.put(KEY, &[], "v").status, 204);
        let long = "x".repeat(300 << 10);
        let lines = "A: b\r\n".repeat(1001);
        for (what, bytes, status) in [
            ("no HTTP", "\0\0\0\u{1}\u{1}\r\n\r\n".to_owned(), 400),
            ("a line that is none", "GET\r\n\r\n".to_owned(), 400),
            ("a long header", format!("GET / HTTP/1.1\r\nHost: n\r\nX: {long}\r\n\r\n"), 431),
            ("a long path", format!("GET /{} HTTP/1.1\r\nHost: n\r\n\r\n", &long[..100 << 10]), 414),
            ("many headers", format!("GET / HTTP/1.1\r\nHost: n\r\n{lines}\r\n"), 431),
            (
                "two lengths",
                "PUT / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n".to_owned(),
                400,
            ),
        ] {
            let mut untidy = Http::connect(node.http());
            untidy.send(bytes.as_bytes());
            assert_eq!(untidy.answer(false).status, status, "{what}");
            assert!(untidy.is_closed(), "{what}");
        }
        let json = "Content-Type: application/json";
        for (method, path, header, body, status, says) in [
            ("PUT", KEY, "A: b", "v", 400, "Missing Content-Type request header"),
            ("PUT", KEY, "Content-Type: text", "v", 415, "\"text\" is not a valid media type"),
            ("GET", "/buckets/b/keys/k?r=lots", json, "", 400, "r query parameter must be an integer"),
            ("GET", "/buckets/b/keys/k?r=4", json, "", 400, "invalid for bucket n value of 3"),
            ("GET", "/buckets/b/keys/k?timeout=soon", json, "", 400, "Bad timeout value \"soon\""),
            ("GET", "/types/t/buckets/b/keys/k", json, "", 404, "Unknown bucket type: t"),
            ("PATCH", KEY, json, "", 405, "GET, HEAD, POST, PUT, DELETE"),
            ("GET", "/nowhere", json, "", 404, "GET / lists them"),
            ("PUT", "/buckets/b/props", json, "{", 400, "must be a JSON object of the form"),
            ("PUT", "/buckets/b/props", json, r#"{"props":{"r":"most"}}"#, 400, r#"{"r":"#),
            ("PUT", "/buckets/b/props", "Content-Type: text/plain", "{}", 415, "application/json"),
            ("PUT", KEY, "X-Riak-Vclock: abc\r\nContent-Type: a/b", "v", 400, "not a causal context"),
        ] {
            let refused = tidy.ask(method, path, &[header], body.as_bytes());
            assert!(refused.status == status && refused.text().contains(says), "{path}: {refused:?}");
        }
        assert_eq!(tidy.get(KEY).text(), "v", "on the connection that has had all these refusals");
    });
}

#[test]
fn a_page_from_elsewhere_changes_nothing() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        for foreign in ["Origin: https://evil.example", "Origin: null", "Referer: http://evil.example/x"] {
            let refused = http.put(KEY, &[foreign], "theirs");
            assert!(refused.status == 403 && refused.text().contains("another origin"), "{refused:?}");
        }
        assert_eq!(http.get(KEY).status, 404);
        assert_eq!(http.put(KEY, &["Origin: http://node"], "ours").status, 204);
    });
}

#[test]
fn a_node_that_stops_answers_what_is_under_way() {
    let folder = tempfile::tempdir().unwrap();
    let start = || {
        let node = Node::start(folder.path(), &[]);
        node.serves();
        node
    };
    let node = start();
    let (mut idle, mut busy) = (Http::connect(node.http()), Http::connect(node.http()));
    assert_eq!(idle.get("/ping").text(), "OK");
    let head = "PUT /riak/b/k HTTP/1.1\r\nHost: n\r\nContent-Type: text/plain\r\nExpect: 100-continue\r\n";
    busy.send(format!("{head}Content-Length: 4\r\n\r\n").as_bytes());
    assert_eq!(busy.answer(true).status, 100, "the request is being served");
    let process = node.into_process();
    process.signal(Signal::SIGTERM);
    assert!(idle.is_closed());
    busy.send(b"last");
    assert_eq!(busy.answer(false).status, 204);
    process.ended().ok();
    assert_eq!(Http::connect(start().http()).get("/riak/b/k").text(), "last");
}

#[test]
fn a_put_with_replace_needs_no_context_in_any_bucket() {
    with_node(|node| {
        rondel(["bucket-type", "create", "strict", "consistent=true", "--activate", "--admin", node.admin()])
            .ok();
        let mut http = Http::connect(node.http());

        for key in [KEY.to_owned(), format!("/types/strict{KEY}")] {
            let path = format!("{key}?replace=true");
            for value in ["one", "two"] {
                assert_eq!(http.put(&path, &[], value).status, 204, "{key}");
            }
            assert_eq!(http.put(&path, &["If-None-Match: *"], "three").status, 412, "{key}");

            let read = http.get(&key);
            assert_eq!((read.status, read.text().as_str()), (200, "two"), "{key}");
            let vclock = format!("X-Riak-Vclock: {}", read.header("x-riak-vclock"));
            assert_eq!(http.put(&path, &[&vclock], "four").status, 400, "{key}");
        }
    });
}

#[test]
fn a_put_with_a_request_id_is_applied_once() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        let id = format!("X-Rondel-Request-Id: {}", "ab".repeat(16));

        for _ in 0..2 {
            assert_eq!(http.put(KEY, &[&id], "one").status, 204);
        }
        assert_eq!(http.get(KEY).status, 200);
        assert_eq!(http.put(KEY, &["X-Rondel-Request-Id: 7"], "two").status, 400);
    });
}

#[test]
fn escaped_dots_name_a_key_only_on_request() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        assert_eq!(http.put("/buckets/b/keys/~..?dots=escaped", &[], "dots").status, 204);

        assert_eq!(http.get("/buckets/b/keys/%2E%2E").text(), "dots");
        assert_eq!(http.get("/buckets/b/keys/~..").status, 404);
        assert_eq!(http.get("/buckets/b/keys/%7E..?dots=escaped").status, 404);
    });
}

#[test]
fn an_escaped_path_names_the_same_key() {
    with_node(|node| {
        let mut http = Http::connect(node.http());
        assert_eq!(http.put("/escaped/buckets/b/keys/a~2Bb~2F~2E~2E~7E", &[], "escaped").status, 204);

        assert_eq!(http.get("/buckets/b/keys/a%2Bb%2F..~").text(), "escaped");
    });
}

fn with_node(test: impl FnOnce(&Node)) {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    test(&node);
}
