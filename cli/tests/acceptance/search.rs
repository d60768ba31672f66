//! Full-text search from the command line and the Rust client, on real nodes and segment files.

use crate::harness::{Dev, Ended, Http, Node, eventually, finds, json, rondel};
use rondel_client::{Client, SearchQuery, Value};
use serde_json::json;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// More than two pages of `--all`.
const BOOKS: u64 = 1_100;

#[test]
fn results_stay_right_while_a_node_is_down_and_after_a_segment_is_corrupted() {
    let dev = Dev::start(3);
    let search = |words: &[&str]| search(words, ["--dir", dev.dir().to_str().unwrap()]);
    let book = |number: u64| {
        let title = format!("an {} book", if number.is_multiple_of(2) { "even" } else { "odd" });
        format!("{}\n", json!({ "key": number.to_string(), "value": { "title": title, "pages": number } }))
    };
    let file = dev.scratch("books");
    fs::write(&file, (0..BOOKS).map(book).collect::<String>()).unwrap();
    dev.kv(&["import", file.to_str().unwrap(), "--bucket", "books"]).ok();
    search(&["create", "library"]).ok();
    assert_eq!(
        search(&["attach", "library", "books"]).ok(),
        "books is indexed by library: 1,100 documents\n"
    );
    let mut even: BTreeSet<u64> = (0..BOOKS).step_by(2).collect();
    assert_eq!(keys(&dev, "node1", "book"), (0..BOOKS).collect());
    assert_eq!(keys(&dev, "node2", "title:even"), even);

    let status = json(&search(&["status", "--format", "json"]).ok());
    let nodes = status["indexes"][0]["nodes"].as_array().unwrap();
    assert_eq!(nodes.iter().map(|node| &node["documents"]).collect::<Vec<_>>(), [BOOKS; 3], "{status}");

    let segments = dev.data("node2").join("search");
    eventually("a segment file", || largest_segment(&segments));
    dev.steer("stop", "node2").ok();
    dev.kv(&["delete", "books", "0"]).ok();
    dev.kv(&["set", "books", "1", r#"{"title":"even so"}"#, "--content-type", "application/json"]).ok();
    even.remove(&0);
    even.insert(1);
    assert_eq!(keys(&dev, "node3", "title:even"), even);
    let page =
        json(&search(&["library", "even", "--facet", "title", "--stats", "pages", "--format", "json"]).ok());
    assert_eq!(
        page["facets"]["fields"][0]["counts"],
        json!([["an even book", BOOKS / 2 - 1], ["even so", 1]])
    );
    assert_eq!(page["facets"]["stats"][0]["sum"], (0..BOOKS).step_by(2).sum::<u64>());

    let segment = largest_segment(&segments).unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    fs::write(&segment, bytes).unwrap();
    dev.steer("start", "node2").ok();
    assert_eq!(keys(&dev, "node2", "title:even"), even);
    finds(
        &["--dir", dev.dir().to_str().unwrap()],
        "search-segment-corrupt",
        &["node2", "library", "has rebuilt"],
    );
    dev.settle();

    dev.steer("kill", "node1").ok();
    assert_eq!(keys(&dev, "node2", "title:even"), even);
}

#[test]
fn commands_escape_stored_text_and_name_the_cause_of_each_refusal() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    let search = |words: &[&str]| search(words, ["--admin", node.admin()]);
    search(&["notes", "x"]).fails(4, &["no search index `notes`"]);
    search(&["attach", "notes", "b"]).fails(4, &["no search index `notes`"]);
    search(&["create", "../notes"]).fails(1, &["name"]);
    search(&["create", "notes", "--schema", "none"]).fails(4, &["no search schema `none`"]);
    let xml = folder.path().join("schema.xml");
    fs::write(&xml, "<schema").unwrap();
    search(&["schema", "mine", "--file", xml.to_str().unwrap()]).fails(1, &["XML"]);
    let auto = search(&["schema", "_auto"]).ok();
    let utf16: Vec<u8> = format!("\u{feff}{auto}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&xml, utf16).unwrap();
    search(&["schema", "mine", "--file", xml.to_str().unwrap()]).ok();
    assert_eq!(search(&["schema", "mine"]).ok(), auto);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = Client::new([node.pb()]);
    let (notes, bucket) = (client.search_index("notes"), client.bucket("b"));
    runtime.block_on(async {
        notes.create("mine").await.unwrap();
        notes.attach(&bucket).await.unwrap();
        let note =
            json!({ "say\u{202e}": "clear \u{1b}[2J\nforged", "tags": ["a", "b"], "score": 77 }).to_string();
        bucket.set("k\n\u{1b}", Value::new("application/json", note)).await.unwrap();
        assert_eq!(client.search_indexes().await.unwrap()[0].schema, "mine");
        assert_eq!(client.search_schema("mine").await.unwrap(), auto);
    });
    let results =
        eventually("a built index", || runtime.block_on(notes.search(&SearchQuery::new("forged"))).ok());
    assert_eq!((results.found, results.documents[0].key()), (1, Some("k\n\u{1b}")));
    assert_eq!(results.documents[0].values("tags").collect::<Vec<_>>(), ["a", "b"]);
    for (index, query) in [("notes", "(("), ("none", "x")] {
        let refusal =
            runtime.block_on(client.search_index(index).search(&SearchQuery::new(query))).unwrap_err();
        assert!(refusal.cause.is_final() && refusal.attempts == 1, "{refusal}");
    }

    for (flags, lines) in [(&[][..], 3), (&["--all"], 1), (&["--highlight", "--facet", "say\u{202e}"], 6)] {
        let printed = search(&[&["notes", "forged"], flags].concat()).ok();
        assert!(
            !printed.contains(['\u{1b}', '\u{202e}']) && printed.contains(r"clear \u{1b}[2J"),
            "{printed}"
        );
        assert_eq!(printed.lines().count(), lines, "{printed}");
    }
    assert!(search(&["notes", "forged", "--all", "--fields", "score"]).ok().ends_with("\tscore=77\n"));
    assert!(search(&["notes", "(forgd", "--parser", "searchbox", "--highlight"]).ok().contains("*forged*"));
    for (words, warning) in
        [(&["notes", "tgas:a"][..], "field `tgas`"), (&["attach", "notes", "bb"], "bb has no objects")]
    {
        let ended = search(words);
        assert!(ended.code == Some(0) && ended.err.contains(warning), "{}", ended.err);
    }
    search(&["detach", "notes", "bb"]).ok();
    assert_eq!(search(&["notes", "absent"]).ok(), "0 matches\n");
    search(&["notes", "tags:(a"]).fails(1, &["at character 8", "expected `)`"]);
    search(&["notes", "a", "--rows", "10001"]).fails(1, &["10", "rows"]);
    search(&["notes", &"a ".repeat(40_000)]).fails(2, &["shorten the query"]);
    search(&["delete", "notes"]).fails(1, &["default/b"]);
    search(&["detach", "notes", "other"]).fails(1, &["is not attached"]);

    rondel(["security", "enable", "--admin", node.admin()]).ok();
    let mut guest = Http::connect(node.admin());
    assert_eq!(guest.get("/v1/search/query?index=notes&q=forged").status, 401);
    for (path, body) in [("delete", r#"{"index":"notes"}"#), ("attach", r#"{"index":"notes","bucket":"c"}"#)]
    {
        let headers = ["Content-Type: application/json"];
        assert_eq!(guest.ask("POST", &format!("/v1/search/{path}"), &headers, body.as_bytes()).status, 401);
    }
    search(&["detach", "notes", "b"]).ok();
    assert_eq!(search(&["delete", "notes"]).ok(), "notes deleted\n");
}

fn search(words: &[&str], hosts: [&str; 2]) -> Ended {
    rondel(["search"].iter().chain(words).chain(&hosts))
}

/// Returns the keys that one node finds, each of which must be listed once. A search may be unavailable, but never wrong.
#[track_caller]
fn keys(dev: &Dev, node: &str, query: &str) -> BTreeSet<u64> {
    let admin = dev.address(node, "admin");
    let printed = eventually("a search that is available", || {
        let ended = search(
            &["library", query, "--all", "--sort", "_yz_rk asc", "--format", "json"],
            ["--admin", &admin],
        );
        (ended.code != Some(5)).then(|| ended.ok())
    });
    let keys: BTreeSet<u64> =
        printed.lines().map(|line| json(line)["key"].as_str().unwrap().parse().unwrap()).collect();
    assert_eq!(keys.len(), printed.lines().count());
    keys
}

fn largest_segment(dir: &Path) -> Option<PathBuf> {
    let paths = fs::read_dir(dir).ok()?.map(|entry| entry.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|extension| extension == "seg"));
    segments.max_by_key(|path| path.metadata().map_or(0, |file| file.len()))
}
