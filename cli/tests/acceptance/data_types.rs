//! CRDTs over HTTP, and their equivalence with those over Protocol Buffers.

use crate::harness::{Answer, Client, Http, Node, rondel};
use rondel_proto::riak::messages::*;

const JSON: &str = "Content-Type: application/json";

#[test]
fn a_data_type_is_the_same_over_both_interfaces() {
    with_types(|node| {
        let (mut http, mut pb) = (Http::connect(node.http()), Client::connect(node.pb()));
        let path = "/types/maps/buckets/b%20b/datatypes/k%2F1";
        let change = r#"{"update":{"n_counter":2,"s_set":{"add_all":["x","y"]},"t_register":"a","f_flag":"enable",
                        "m_map":{"update":{"u_register":{"assign":"b"}}}}}"#;
        assert_eq!(post(&mut http, path, change).status, 204);
        let fetch = DtFetchReq {
            r#type: "maps".into(),
            bucket: "b b".into(),
            key: "k/1".into(),
            ..DtFetchReq::default()
        };
        let fetched: DtFetchResp = pb.ask(&fetch).unwrap();
        assert_eq!(fetched.value.unwrap().map_value.len(), 5);

        let read = http.get(path);
        let value = r#""value":{"f_flag":true,"m_map":{"u_register":"b"},"n_counter":2,"s_set":["x","y"],"t_register":"a"}"#;
        assert!(read.text().contains(value), "{read:?}");
        assert_eq!(
            (read.header("Content-Type"), json(&read)["type"].as_str()),
            ("application/json", Some("map"))
        );

        let removal =
            format!(r#"{{"update":{{"s_set":{{"remove":"x"}}}},"context":{}}}"#, json(&read)["context"]);
        assert_eq!(post(&mut http, path, r#"{"update":{"s_set":{"add":"x"}}}"#).status, 204);
        let removed = post(&mut http, &format!("{path}?returnbody=true&include_context=false"), &removal);
        assert_eq!(
            json(&removed)["value"]["s_set"].to_string(),
            r#"["x","y"]"#,
            "what was added since stays"
        );
        assert_eq!(json(&removed).get("context"), None);
    });
}

#[test]
fn a_key_can_be_made_by_the_node_read_and_deleted() {
    with_types(|node| {
        let mut http = Http::connect(node.http());
        let made = post(&mut http, "/types/sets/buckets/b/datatypes", r#"{"add":"x"}"#);
        let plain = made.header("Location").to_owned();
        assert!(made.status == 201 && plain.starts_with("/types/sets/buckets/b/keys/"), "{made:?}");
        let path = plain.replace("keys", "datatypes");
        assert_eq!(json(&http.get(&path))["value"].to_string(), r#"["x"]"#);
        assert_eq!(http.ask("DELETE", &plain, &[], b"").status, 204);
        let gone = http.get(&path);
        assert_eq!((gone.status, gone.text().as_str()), (404, r#"{"type":"set","error":"notfound"}"#));
        assert_eq!((http.get(&plain).status, http.ask("DELETE", &plain, &[], b"").status), (404, 404));
    });
}

#[test]
fn a_bucket_without_a_type_has_counters() {
    with_types(|node| {
        let mut http = Http::connect(node.http());
        let path = "/buckets/b/counters/k";
        assert_eq!(http.get(path).status, 404);
        assert_eq!(http.ask("POST", path, &[], b"5").status, 204);
        assert_eq!(http.ask("POST", &format!("{path}?returnvalue=true"), &[], b"-7").text(), "-2");
        let read = http.get(path);
        assert_eq!((read.text().as_str(), read.header("Content-Type")), ("-2", "text/plain"));
        let moved = http.get("/types/default/buckets/b/datatypes/k");
        assert_eq!((moved.status, moved.header("Location")), (301, path));
        let props = [JSON];
        assert_eq!(
            http.ask("PUT", "/buckets/b/props", &props, br#"{"props":{"allow_mult":false}}"#).status,
            204
        );
        let refused = http.ask("POST", path, &[], b"1");
        assert!(refused.status == 409 && refused.text().contains("allow_mult=true"), "{refused:?}");
    });
}

#[test]
fn a_counter_without_a_type_is_listed_and_deleted_as_an_object_is() {
    with_types(|node| {
        let (mut http, mut pb) = (Http::connect(node.http()), Client::connect(node.pb()));
        let keys = |bucket| format!("/buckets/{bucket}/keys");
        assert_eq!(http.ask("POST", "/buckets/b/counters/c", &[], b"5").status, 204);
        assert_eq!(http.ask("POST", "/buckets/mixed/counters/c", &[], b"5").status, 204);
        assert_eq!(http.put(&format!("{}/o", keys("mixed")), &[], "v").status, 204);

        let mut list = |path: &str, field| {
            let mut names: Vec<String> =
                serde_json::from_value(json(&http.get(&format!("{path}?{field}=true")))[field].take())
                    .unwrap();
            names.sort();
            names
        };
        assert_eq!(list("/buckets", "buckets"), ["b", "mixed"], "each once");
        assert_eq!(
            (list(&keys("b"), "keys"), list(&keys("mixed"), "keys")),
            (vec!["c".into()], vec!["c".into(), "o".into()])
        );

        pb.ask_empty(&RpbDelReq { bucket: "b".into(), key: "c".into(), ..RpbDelReq::default() });
        let counter = format!("{}/c", keys("mixed"));
        let mut delete = || http.ask("DELETE", &counter, &[], b"").status;
        assert_eq!((delete(), delete()), (204, 404));
        let counters = ["/buckets/b/counters/c", "/buckets/mixed/counters/c"];
        assert_eq!(counters.map(|path| http.get(path).status), [404, 404]);
        assert_eq!(http.get("/buckets?buckets=true").text(), r#"{"buckets":["mixed"]}"#);
        assert_eq!(http.ask("POST", "/buckets/b/counters/c?returnvalue=true", &[], b"2").text(), "2");
    });
}

#[test]
fn commands_for_whole_buckets_see_data_types() {
    with_types(|node| {
        let mut http = Http::connect(node.http());
        for key in ["k1", "k2", "other"] {
            assert_eq!(
                post(&mut http, &format!("/types/sets/buckets/b/datatypes/{key}"), r#"{"add":"x"}"#).status,
                204
            );
            assert_eq!(http.ask("POST", &format!("/buckets/b/counters/{key}"), &[], b"5").status, 204);
        }
        assert_eq!(http.put("/buckets/b/keys/k1", &[], "v").status, 204);
        assert_eq!(
            http.get("/types/sets/buckets/b/index/$bucket/_").text(),
            r#"{"keys":["k1","k2","other"]}"#
        );
        let kv = |words: &[&str]| rondel([&["kv"], words, &["--hosts", node.pb()]].concat());
        let (sets, keys) = (["--type", "sets"], "k1\nk2\nother\n");
        assert_eq!(kv(&["list", "b", "--type", "sets"]).ok(), keys);
        assert_eq!(kv(&["list", "b", "--limit", "4"]).ok(), "k1\nk1\nk2\nother\n", "an object and a counter");
        assert_eq!(kv(&["query", "b", "$key", "k", "l", "--type", "sets"]).ok(), "k1\nk2\n");

        assert_eq!(kv(&["export", "b", "--type", "sets"]).ok().lines().count(), 3);
        assert_eq!(kv(&["export", "b"]).ok().lines().count(), 4, "an object and three counters");

        let erase = |words: &[&str]| kv(&[&["erase", "b"], words].concat()).ok();
        assert_eq!(
            erase(&["--older-than", "1", "--type", "sets"]),
            "deleted 0 objects; kept as CRDTs, which have no timestamp: 3\n"
        );
        assert_eq!(erase(&["--prefix", "k", sets[0], sets[1]]), "deleted 2 objects\n");
        assert_eq!(kv(&["list", "b", "--type", "sets"]).ok(), "other\n");
        assert_eq!(erase(&["--all"]), "deleted 4 objects\n");
        assert_eq!(kv(&["list", "b"]).ok(), "");
    });
}

#[test]
fn untidy_changes_are_told_what_is_wrong_and_change_nothing() {
    with_types(|node| {
        let mut http = Http::connect(node.http());
        let (counter, set) = ("/types/counters/buckets/b/datatypes/k", "/types/sets/buckets/b/datatypes/k");
        let map = "/types/maps/buckets/b/datatypes/k";
        assert_eq!(post(&mut http, set, r#"{"add":"x"}"#).status, 204);
        let (json_of_more, text) =
            ("Content-Type: application/json; charset=utf-8", "Content-Type: text/plain");
        for (method, path, header, body, status, says) in [
            ("POST", set, text, r#"{"add":"y"}"#, 406, "Content-Type: application/json"),
            ("POST", set, "A: b", r#"{"add":"y"}"#, 406, "Content-Type: application/json"),
            ("POST", set, json_of_more, "{\"add\":", 400, "Couldn't decode JSON: EOF"),
            ("POST", set, JSON, "", 400, "Couldn't decode JSON"),
            ("POST", set, JSON, "{\"add\":\"\u{1}\"}", 400, "Couldn't decode JSON"),
            ("POST", set, JSON, r#"{"plus":"y"}"#, 400, "'set' at 'plus': expected an object with add"),
            ("POST", set, JSON, r#"{"add":"y","plus":"z"}"#, 400, "'set'"),
            ("POST", set, JSON, "5", 400, "'set'"),
            ("POST", set, JSON, r#"{"remove":"y"}"#, 409, "`y`"),
            ("POST", set, JSON, r#"{"remove":"x","context":"AAAA"}"#, 400, "context"),
            ("POST", counter, JSON, r#"{"add":"y"}"#, 400, "'counter': expected a whole number"),
            ("POST", map, JSON, r#"{"update":{"name":"y"}}"#, 400, "field name 'name': end it with _counter"),
            ("POST", map, JSON, r#"{"remove":"none_flag"}"#, 409, "`none`"),
            ("POST", "/types/none/buckets/b/datatypes/k", JSON, "1", 404, "Unknown bucket type: none"),
            ("POST", "/types/plain/buckets/b/datatypes/k", JSON, "1", 403, "is not a supported type"),
            ("GET", "/types/sets/buckets/b/datatypes/k?r=lots", JSON, "", 400, "r query parameter"),
            (
                "GET",
                "/types/sets/buckets/b/datatypes/k?include_context=maybe",
                JSON,
                "",
                400,
                "true or false",
            ),
            ("GET", "/types/sets/buckets/b/datatypes", JSON, "", 405, "POST"),
            ("PUT", set, JSON, r#"{"add":"y"}"#, 405, "GET, HEAD, POST"),
            ("PUT", "/types/sets/buckets/b/keys/k", text, "y", 403, "data type"),
            ("GET", "/types/sets/buckets/b/keys/k", text, "", 301, "data type"),
            ("POST", "/buckets/b/counters/k", text, "many", 400, "must be the increment"),
            ("POST", "/buckets/b/counters/k", text, "99999999999999999999", 400, "must be the increment"),
        ] {
            let refused = http.ask(method, path, &[header], body.as_bytes());
            let is_told = refused.status == status && refused.text().contains(says);
            assert!(is_told, "{method} {path} {body}: {refused:?}");
        }
        assert_eq!(json(&http.get(set))["value"].to_string(), r#"["x"]"#);
        assert_eq!(http.get(counter).status, 404);
        assert_eq!(http.get(map).status, 404);
    });
}

fn post(http: &mut Http, path: &str, body: &str) -> Answer {
    http.ask("POST", path, &[JSON], body.as_bytes())
}

#[track_caller]
fn json(answer: &Answer) -> serde_json::Value {
    serde_json::from_slice(&answer.body).unwrap_or_else(|_| panic!("{answer:?}"))
}

/// On a node with bucket types for data types, and one without.
fn with_types(test: impl FnOnce(&Node)) {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    for (name, props) in [
        ("counters", "datatype=counter"),
        ("sets", "datatype=set"),
        ("maps", "datatype=map"),
        ("plain", "n_val=3"),
    ] {
        rondel(["bucket-type", "create", name, props, "--activate", "--admin", node.admin()]).ok();
    }
    test(&node);
}
