//! What indexes, listings, totals, search and feeds see of cancelled, pending and committed transactions.

use super::*;
use futures_util::TryStreamExt as _;
use metrics::NoopRecorder;
use rondel_kv::{ListOptions, QueryOptions, Terms};
use rondel_proto::riak::feed::*;
use rondel_search::{QueryText, Request, Search};
use rondel_server::usage::Usage;
use std::sync::Arc;

/// The keys that [`observe`] has given the values `old` and `new` at some point of its run.
struct Expected {
    old: &'static [&'static str],
    new: &'static [&'static str],
}

#[test]
fn indexes_and_listings_show_only_committed_values() {
    run(3, Hooks::default(), async |_, node| {
        observe(&node, async |Expected { old, new }| {
            for (value, keys) in [("old", old), ("new", new)] {
                let terms = Terms::Between(value.into(), value.into());
                let found =
                    node.kv.query(&bucket(), b"v_bin", &terms, QueryOptions::default()).await.unwrap();
                assert_eq!(sorted(found.matches.into_iter().map(|found| found.key)), keys);
            }

            let listed = node.kv.list_keys(&bucket(), ListOptions::default()).try_concat().await.unwrap();
            assert_eq!(sorted(listed), sorted([old, new].concat()));
            let buckets = node.kv.list_buckets(b"bank", ListOptions::default()).try_concat().await.unwrap();
            assert_eq!(buckets, ["b"]);
        })
        .await;
    });
}

#[test]
fn totals_count_an_absent_key_only_while_it_is_locked() {
    run(3, Hooks::default(), async |_, node| {
        let usage = Usage::new(&node.cluster, node.kv.clone());
        let mut totals = Vec::new();
        observe(&node, async |_| {
            node.advance(20).await;
            totals.extend(usage.of_all_buckets().await.unwrap().into_iter().map(|(_, total)| total.items));
        })
        .await;

        // Totals measure stored rows, and the pending transaction has locked four absent keys.
        assert_eq!(totals, [3, 3, 3 + 4, 4]);
    });
}

#[test]
fn search_finds_the_committed_values_of_locked_keys() {
    run(3, Hooks::default(), async |cluster, node| {
        let mut searches = Vec::new();
        for number in cluster.nodes() {
            let config = rondel_search::Config { recorder: Arc::new(NoopRecorder), disk_reserve_bytes: 0 };
            searches.push(Search::start(&cluster.node(number).await, config));
        }
        searches[0].definitions().create_index("i", None, None).await.unwrap();
        node.set_props(json!({ "search_index": "i" })).await;
        node.advance(40).await;

        observe(&node, async |Expected { old, new }| {
            // The first round meets replicas that still differ, and the second ones that agree.
            for (value, keys) in [("old", old), ("new", new)].repeat(2) {
                let text = QueryText { q: format!("v_s:{value}"), ..QueryText::default() };
                let request = Request {
                    index: "i".into(),
                    text,
                    fields: vec!["_yz_rk".into()],
                    rows: 10,
                    ..Request::default()
                };
                let response = searches[0].query(&request).await.unwrap();
                let found = response.documents.iter().map(|fields| fields[0].1.as_str().unwrap());
                assert_eq!(sorted(found), keys);
                assert_eq!(response.found, keys.len() as u64);
                node.advance(u64::from(value == "new")).await;
            }
        })
        .await;
    });
}

#[test]
fn a_feed_has_no_event_for_a_lock() {
    run(3, Hooks::default(), async |_, node| {
        let mut create = RondelFeedReq::new(FeedAction::Create, "f");
        let definition = create.definition.insert(RondelFeedDefinition::default());
        definition.r#type = Some("bank".into());
        definition.bucket = "b".into();
        node.pb.manage_feed(&root(), create).await.unwrap();

        let mut events = Vec::new();
        observe(&node, async |_| events.push(drain_feed(&node).await.join(" "))).await;
        assert_eq!(events, ["-gone checked deleted replaced", "", "", "-deleted added created replaced"]);
    });
}

/// Calls `observer` four times: at first, after a cancelled transaction, during a pending one, and after its commit.
async fn observe(node: &Node, mut observer: impl AsyncFnMut(Expected)) {
    const BEFORE: Expected = Expected { old: &["checked", "deleted", "replaced"], new: &[] };
    node.commit(&["checked", "deleted", "replaced", "gone"].map(|key| document(key, "old"))).await;
    node.commit(&[delete("gone")]).await;
    observer(BEFORE).await;

    let items = [
        document("added", "new"),
        document("created", "new"),
        document("replaced", "new"),
        delete("deleted"),
        delete("never"),
        check("checked", TransactionCondition::Present),
        check("gone", TransactionCondition::Absent),
        with(check("never", TransactionCondition::Absent), |item| item.bucket = "empty".into()),
    ];
    let failing = [&items[..], &[check("missing", TransactionCondition::Present)]].concat();
    assert_eq!(node.send(&failing).await.unwrap().outcome(), TransactionOutcome::Cancelled);
    observer(BEFORE).await;

    node.commit_after(&items, observer(BEFORE)).await;
    observer(Expected { old: &["checked"], new: &["added", "created", "replaced"] }).await;
}

/// Returns a put whose value is in a secondary index and in a search field.
fn document(key: &str, value: &'static str) -> Item {
    with(put(key, &json!({ "v_s": value }).to_string()), |item| {
        let content = item.content.as_mut().unwrap();
        content.content_type = Some("application/json".into());
        content.indexes.push(RpbPair { key: "v_bin".into(), value: Some(value.into()) });
    })
}

/// Acknowledges all changes, and returns their keys. A deleted key has a minus sign.
async fn drain_feed(node: &Node) -> Vec<String> {
    let mut poll = RondelPollReq::default();
    poll.name = "f".into();
    poll.wait_ms = 5_000;

    let mut keys = Vec::new();
    loop {
        let changes = node.pb.poll_feed(&root(), poll.clone()).await.unwrap().changes;
        if changes.is_empty() {
            return sorted(keys);
        }

        poll.ack = changes.iter().map(|change| change.receipt.clone()).collect();
        for change in changes {
            let sign = if change.object.is_none() { "-" } else { "" };
            keys.push(format!("{sign}{}", change.key.escape_ascii()));
        }
    }
}

fn sorted(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<String> {
    let mut keys: Vec<_> = keys.into_iter().map(|key| key.as_ref().escape_ascii().to_string()).collect();
    keys.sort();
    keys
}
