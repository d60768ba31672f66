//! Consistent bucket types: conditions, tokens, indexes, expiry, availability and properties.

use crate::kv::harness::{all, texts, with_nodes};
use futures_util::future::join_all;
use rondel_core::{
    consensus::Wish,
    node::{Builder, NodeConfig},
    proto::id::RequestId,
    testing::{CrashMode, Link, Shape, Sim, TestCluster},
};
use rondel_kv::{
    Bucket, Client, Condition, Config, ConsistentObject, Content, Context, DeleteOptions, Deleted, Fetched,
    GetError, GetOptions, Hooks, KvVnode, Limits, ListOptions, Preconditions, PropsChange, PropsError,
    PutError, PutOptions, QueryOptions, Repl, RequestError, Stored, Terms, VnodeConfig, VtagMatch,
};
use serde_json::{Value, json};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

const KIND: &[u8] = b"strong";

#[test]
fn a_put_creates_a_key_or_replaces_the_version_in_its_context() {
    with_consistent_type(1, async |_, [a, b, c]| {
        assert_eq!(get(&a).await, None);
        put(&a, "first", None).await.unwrap();
        assert_eq!(put(&b, "blind", None).await, Err(PutError::MatchFound));
        let first = get(&c).await.unwrap();
        let options = PutOptions { return_body: true, ..replacing(&first) };
        let second = b.put(&bucket(), Some(b"k"), Content::text("second"), options).await.unwrap().object;
        assert_eq!(second, get(&a).await);
        assert_eq!(put(&c, "stale", Some(&first)).await, Err(PutError::Modified));

        let second = second.unwrap();
        assert!(token(&second) > token(&first));
        assert_eq!(Context::from_bytes(&second.context.to_bytes()).unwrap().token(), Some(token(&second)));
        let create = PutOptions { condition: Condition::Absent, ..replacing(&second) };
        assert_eq!(a.put(&bucket(), Some(b"k"), Content::text("x"), create).await, Err(PutError::MatchFound));
        let elsewhere = a.put(&bucket(), Some(b"other"), Content::text("x"), replacing(&second)).await;
        assert_eq!(elsewhere, Err(PutError::NotFound));

        let ordinary = Bucket::new("b").unwrap();
        let options = PutOptions { return_body: true, ..PutOptions::default() };
        let foreign =
            a.put(&ordinary, Some(b"k"), Content::text("x"), options).await.unwrap().object.unwrap();
        assert_eq!(foreign.context.token(), None);
        assert_eq!(put(&a, "foreign", Some(&foreign)).await, Err(PutError::Modified));
        assert_eq!(texts(get(&b).await.as_ref()), ["second"]);
        assert_eq!(a.copies(&bucket(), b"k").await, Ok(Vec::new()));
    });
}

#[test]
fn exactly_one_of_several_concurrent_writes_succeeds() {
    with_consistent_type(2, async |_, clients| {
        let mut read = None;
        for _ in 0..3 {
            let names = ["a", "b", "c"];
            let puts = clients.iter().zip(names).map(|(client, name)| put(client, name, read.as_ref()));
            let outcomes = join_all(puts).await;
            let winners: Vec<_> = names.into_iter().zip(&outcomes).filter(|(_, put)| put.is_ok()).collect();
            assert_eq!(winners.len(), 1, "{outcomes:?}");
            read = get(&clients[0]).await;
            assert_eq!(texts(read.as_ref()), [winners[0].0]);
        }
    });
}

#[test]
fn a_head_of_a_large_value_reads_its_outline_unless_its_metadata_is_large() {
    const BYTES: usize = 1 << 20;

    with_consistent_type(1, async |nodes, clients| {
        // Acceptors that disagree after a loss would make a reader take the whole value.
        nodes.control().net().set_links(Link::perfect());
        put(&clients[0], &"v".repeat(BYTES), None).await.unwrap();
        nodes.control().sleep(Duration::from_secs(2)).await;
        let mut head = get(&clients[0]).await.unwrap();
        head.siblings[0].content.value.clear();

        for client in &clients {
            let found = client.head(&bucket(), b"k", GetOptions::default()).await.unwrap();
            assert!(found == Some((head.clone(), vec![BYTES as u64])));
            assert_eq!(client.get_if_small(&bucket(), b"k", GetOptions::default()).await, Ok(None));
        }

        let user_metadata = vec![(b"name".to_vec(), Some(vec![b'm'; BYTES]))];
        let content = Content { user_metadata: user_metadata.clone(), ..Content::text("value") };
        clients[0].put(&bucket(), Some(b"k"), content, replacing(&head)).await.unwrap();
        let (head, lengths) = clients[1].head(&bucket(), b"k", GetOptions::default()).await.unwrap().unwrap();
        assert!(head.siblings[0].content.user_metadata == user_metadata);
        assert_eq!(lengths, [5]);
    });
}

#[test]
fn tokens_grow_across_deletes() {
    with_consistent_type(3, async |_, [a, b, _]| {
        let delete = async |read: Option<&Fetched>| {
            let options =
                DeleteOptions { context: read.map(|read| read.context.clone()), ..Default::default() };
            b.delete(&bucket(), b"k", options).await
        };
        assert_eq!(delete(None).await, Ok(Deleted::Absent));
        put(&a, "first", None).await.unwrap();
        let first = get(&a).await.unwrap();
        assert_eq!(delete(Some(&first)).await, Ok(Deleted::Done));
        assert_eq!(get(&a).await, None);
        assert_eq!(delete(Some(&first)).await, Err(PutError::NotFound.into()));
        assert_eq!(put(&a, "stale", Some(&first)).await, Err(PutError::NotFound));

        put(&a, "second", None).await.unwrap();
        assert!(token(&get(&b).await.unwrap()) > token(&first));
        assert_eq!(delete(Some(&first)).await, Err(PutError::Modified.into()));
        assert_eq!(delete(None).await, Ok(Deleted::Done));
        assert_eq!(delete(None).await, Ok(Deleted::Absent));
    });
}

#[test]
fn a_repeated_request_succeeds_without_writing_again() {
    with_consistent_type(4, async |_, [a, b, _]| {
        let create = async |client: &Client, id| {
            let options =
                PutOptions { request_id: Some(RequestId(id)), return_body: true, ..Default::default() };
            client.put(&bucket(), Some(b"k"), Content::text("mine"), options).await
        };
        let created = create(&a, 7).await.unwrap();
        assert_eq!(create(&b, 7).await, Ok(created));
        assert_eq!(create(&b, 8).await, Err(PutError::MatchFound));
    });
}

#[test]
fn a_large_put_returns_what_a_get_returns() {
    with_consistent_type(4, async |_, clients| {
        let mut context = Context::default();
        for (id, client) in (0..).zip(&clients) {
            let content = Content::text(id.to_string().repeat(300_000));
            let options = PutOptions {
                context,
                request_id: Some(RequestId(id)),
                return_body: true,
                ..Default::default()
            };
            let write = async || client.put(&bucket(), Some(b"k"), content.clone(), options.clone()).await;

            let returned = write().await.unwrap().object.unwrap();
            assert!(returned.siblings[0].content == content);
            assert!(get(client).await.unwrap() == returned);
            assert!(write().await.unwrap().object.unwrap() == returned, "of a repeated request");
            context = returned.context;
        }
    });
}

#[test]
fn preconditions_replace_the_context() {
    with_consistent_type(5, async |_, [a, ..]| {
        let put_if = async |preconditions| {
            let put = a
                .put_if(&bucket(), Some(b"k"), Content::text("v"), PutOptions::default(), preconditions)
                .await;
            put.map(|(_, token)| token.unwrap())
        };
        let matching = |versions| Preconditions { if_match: Some(versions), ..Default::default() };
        let unless = |versions| Preconditions { if_none_match: Some(versions), ..Default::default() };
        assert_eq!(put_if(matching(VtagMatch::Any)).await, Err(PutError::NotFound));
        let created = put_if(unless(VtagMatch::Any)).await.unwrap();
        let first = get(&a).await.unwrap();
        assert_eq!(created, token(&first));
        let tag = || VtagMatch::OneOf(vec![first.siblings[0].vtag()]);
        assert_eq!(put_if(unless(tag())).await, Err(PutError::MatchFound));
        assert!(put_if(matching(tag())).await.unwrap() > created);
        assert_eq!(put_if(matching(tag())).await, Err(PutError::Modified));
        let since = |seconds| Preconditions { if_unmodified_since_s: Some(seconds), ..Default::default() };
        assert_eq!(put_if(since(0)).await, Err(PutError::Modified));
        put_if(since(u64::MAX)).await.unwrap();
        let delete = a.delete_if(&bucket(), b"k", DeleteOptions::default(), matching(tag())).await;
        assert_eq!(delete, Err(PutError::Modified.into()));
    });
}

#[test]
fn listings_and_queries_fail_at_once_if_their_majority_is_marked_down() {
    with_consistent_type(6, async |nodes, [a, _, _]| {
        a.put(&bucket(), Some(b"ada"), Content::text("x"), PutOptions::default()).await.unwrap();
        nodes.kill(1);
        nodes.kill(2);
        nodes.control().sleep(Duration::from_secs(4)).await;

        let began = nodes.control().elapsed();
        all(a.list_keys(&bucket(), ListOptions::default())).await.unwrap_err();
        a.keys_from(&bucket(), b"", QueryOptions::default()).await.unwrap_err();
        let took = nodes.control().elapsed() - began;
        assert!(took <= Duration::from_millis(300), "{took:?} of simulated time");
    });
}

#[test]
fn keys_are_listed_and_indexed() {
    with_consistent_type(6, async |_, [a, b, _]| {
        for (key, age) in [("ada", "36"), ("bob", "7"), ("cy", "40")] {
            let indexes = vec![(b"age_int".to_vec(), Some(age.into()))];
            let content = Content { indexes, ..Content::text(key) };
            a.put(&bucket(), Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
        }
        a.delete(&bucket(), b"cy", DeleteOptions::default()).await.unwrap();
        assert_eq!(all(b.list_keys(&bucket(), ListOptions::default())).await.unwrap(), ["ada", "bob"]);
        assert_eq!(all(b.list_buckets(KIND, ListOptions::default())).await.unwrap(), ["b"]);
        let adults = Terms::Between("18".into(), "99".into());
        let found = b.query(&bucket(), b"age_int", &adults, QueryOptions::default()).await.unwrap();
        assert_eq!(found.matches.iter().map(|found| found.key.clone()).collect::<Vec<_>>(), ["ada"]);
        let found = b.keys_from(&bucket(), b"b", QueryOptions::default()).await.unwrap();
        assert_eq!(found.matches.iter().map(|found| found.key.clone()).collect::<Vec<_>>(), ["bob"]);
    });
}

#[test]
fn a_value_expires_by_elapsed_time_whatever_the_wall_clocks_say() {
    with_consistent_type(7, async |cluster, clients| {
        let control = cluster.control();
        let options = PutOptions { ttl: Some(Duration::from_secs(30)), ..PutOptions::default() };
        clients[0].put(&bucket(), Some(b"k"), Content::text("lease"), options).await.unwrap();
        let expires_at_ms = get(&clients[0]).await.unwrap().siblings[0].content.expires_at_ms.unwrap();
        let (expiry, hour) = (Duration::from_millis(expires_at_ms), Duration::from_secs(3_600));
        for (node, time) in [(0, expiry + hour), (1, expiry + hour), (2, expiry.saturating_sub(hour))] {
            control.set_unix_time(node, time);
        }
        for (wait_s, keys) in [(20, 1), (20, 0)] {
            control.sleep(Duration::from_secs(wait_s)).await;
            for client in &clients {
                assert_eq!(get(client).await.iter().count(), keys);
                assert_eq!(
                    all(client.list_keys(&bucket(), ListOptions::default())).await.unwrap().len(),
                    keys
                );
            }
        }
        put(&clients[1], "next", None).await.unwrap();
    });
}

#[test]
fn a_value_that_has_expired_during_an_outage_ends_once_an_operator_confirms_the_time() {
    with_consistent_type(14, async |cluster, [a, _, _]| {
        let control = cluster.control();
        let options = PutOptions { ttl: Some(Duration::from_hours(1)), ..PutOptions::default() };
        a.put(&bucket(), Some(b"k"), Content::text("token"), options).await.unwrap();
        control.sleep(Duration::from_secs(5)).await;

        (0..3).for_each(|node| cluster.crash(node, CrashMode::LoseAll));
        control.skip_time(Duration::from_hours(72));
        (0..3).for_each(|node| cluster.start(node));
        control.sleep(Duration::from_secs(30)).await;
        let node = cluster.node(0).await;
        let client = Client::new(&node, Config::default());
        assert!(get(&client).await.is_some(), "the clocks alone prove no outage of three days");

        let now_ms = u64::try_from(control.true_time().as_millis()).unwrap();
        node.operator().confirm_time(now_ms - 3_600_000).await.unwrap_err();
        node.operator().confirm_time(now_ms).await.unwrap();
        control.sleep(Duration::from_secs(30)).await;
        assert!(get(&client).await.is_none());
    });
}

#[test]
fn a_majority_serves_and_a_minority_refuses() {
    with_consistent_type(8, async |cluster, [a, b, c]| {
        put(&a, "first", None).await.unwrap();
        let first = get(&c).await.unwrap();
        cluster.isolate(2);
        cluster.control().sleep(Duration::from_secs(20)).await;
        put(&a, "second", Some(&first)).await.unwrap();
        assert_eq!(texts(get(&b).await.as_ref()), ["second"]);
        assert_eq!(all(b.list_keys(&bucket(), ListOptions::default())).await.unwrap(), ["k"]);

        let read = c.get(&bucket(), b"k", GetOptions::default()).await;
        assert!(matches!(read, Err(GetError::Request(_))), "{read:?}");
        let write = put(&c, "cut off", Some(&first)).await;
        assert!(matches!(write, Err(PutError::Request(_))), "{write:?}");
        all(c.list_keys(&bucket(), ListOptions::default())).await.unwrap_err();

        cluster.heal();
        cluster.settle().await.unwrap();
        assert_eq!(texts(get(&c).await.as_ref()), ["second"]);
    });
}

#[test]
fn hooks_and_limits_apply() {
    with_consistent_type(9, async |cluster, _| {
        let committed = Arc::new(Mutex::new(Vec::new()));
        let log = committed.clone();
        let hooks = Hooks::default()
            .pre_commit("upper", |_, _, content| {
                Ok(Content { value: content.value.to_ascii_uppercase(), ..content })
            })
            .post_commit("log", move |_, _, content| log.lock().unwrap().push(content.tombstone));
        let limits = Limits { object_bytes_max: 100, ..Limits::default() };
        let client = Client::new(&cluster.node(0).await, Config { hooks, limits, ..Config::default() });
        let props = change(json!({ "precommit": [{ "name": "upper" }], "postcommit": [{ "name": "log" }] }));
        client.set_type_props(KIND, &props).await.unwrap();

        assert!(matches!(
            put(&client, &"x".repeat(101), None).await,
            Err(PutError::TooLarge { max: 100, .. })
        ));
        put(&client, "quiet", None).await.unwrap();
        put(&client, "refused", None).await.unwrap_err();
        assert_eq!(texts(get(&client).await.as_ref()), ["QUIET"]);
        client.delete(&bucket(), b"k", DeleteOptions::default()).await.unwrap();
        cluster.control().sleep(Duration::from_secs(1)).await;
        assert_eq!(*committed.lock().unwrap(), [false, true]);
    });
}

#[test]
fn consistency_and_n_val_are_fixed_at_creation() {
    with_consistent_type(10, async |_, [a, b, _]| {
        let is_invalid = |outcome: Result<(), PropsError>| matches!(outcome, Err(PropsError::Invalid(_)));
        for props in [json!({ "consistent": false }), json!({ "n_val": 2 }), json!({ "repl": true })] {
            let props = change(props);
            assert!(is_invalid(a.set_type_props(KIND, &props).await), "{props:?}");
            assert!(is_invalid(a.set_bucket_props(&bucket(), &props).await), "{props:?}");
        }
        let (on, ordinary) = (change(json!({ "consistent": true })), Bucket::new("b").unwrap());
        assert!(is_invalid(a.set_type_props(b"default", &on).await));
        assert!(is_invalid(a.set_bucket_props(&ordinary, &on).await));
        assert!(matches!(on.found_with(&mut NodeConfig::new("data", "n")), Err(PropsError::Invalid(_))));
        a.set_bucket_props(&ordinary, &change(json!({ "consistent": false }))).await.unwrap();

        let five = change(json!({ "consistent": true, "n_val": 5, "ttl": 60 }));
        a.create_type(b"five", &five).await.unwrap();
        a.activate_type(b"five").await.unwrap();
        a.reset_type_props(b"five").await.unwrap();
        let props = b.props(b"five").unwrap();
        assert_eq!((props.is_consistent(), props.n_val, props.repl, props.ttl), (true, 5, Repl::Off, None));

        let reported = change(Value::Object(a.bucket_props(&bucket()).unwrap().to_json()));
        a.set_bucket_props(&bucket(), &reported).await.unwrap();
        assert_eq!(b.bucket_props(&bucket()), b.props(KIND));
        a.reset_bucket_props(&bucket()).await.unwrap();
        assert_eq!(b.bucket_props(&bucket()), b.props(KIND));
    });
}

#[test]
fn only_a_valid_new_type_enables_registers_and_a_node_without_them_says_so() {
    with_nodes(11, 1, |nodes| async move {
        let (node, client) = (nodes.node(0).await, nodes.client(0).await);
        let sets = change(json!({ "consistent": true, "datatype": "set" }));
        client.create_type(KIND, &sets).await.unwrap_err();
        client.create_type(b"plain", &change(json!({ "consistent": false }))).await.unwrap();
        client.activate_type(b"plain").await.unwrap();
        let again = client.create_type(b"plain", &change(json!({ "consistent": true }))).await;
        assert!(matches!(again, Err(PropsError::Active(_))), "{again:?}");
        assert!(!node.uses_registers());

        create_consistent_type(&client).await;
        assert!(node.uses_registers());
        let refused = put(&client, "v", None).await;
        assert!(
            matches!(&refused, Err(PutError::Request(RequestError::Refused(why))) if why.contains("ConsistentObject")),
            "{refused:?}"
        );
    });
}

#[test]
fn the_n_val_of_a_type_that_was_never_activated_needs_no_majority() {
    with_consistent_type(12, async |cluster, [a, _, _]| {
        for n_val in [1, 3] {
            a.create_type(b"draft", &change(json!({ "consistent": true, "n_val": n_val }))).await.unwrap();
        }
        a.activate_type(b"draft").await.unwrap();

        let node = cluster.node(2).await.node();
        cluster.give_up(2);
        cluster.control().sleep(Duration::from_secs(15)).await;
        assert!(cluster.node(0).await.operator().register_status().unavailable.is_empty());
        cluster.stage(Wish::Leave { node, forced: true }).await.unwrap();
        cluster.commit().await.unwrap();
    });
}

#[test]
fn a_salvaged_object_has_a_higher_token_and_can_be_replaced() {
    with_consistent_type(13, async |cluster, [a, _, c]| {
        put(&a, "old", None).await.unwrap();
        cluster.settle().await.unwrap();
        cluster.isolate(2);
        cluster.control().sleep(Duration::from_secs(15)).await;
        put(&a, "new", get(&a).await.as_ref()).await.unwrap();
        let lost = get(&a).await.unwrap();

        let ids = [cluster.node(0).await.node(), cluster.node(1).await.node()];
        cluster.give_up(0);
        cluster.give_up(1);
        let survivor = cluster.node(2).await;
        survivor.operator().recover().await.unwrap();
        for node in ids {
            survivor.operator().stage(Wish::Leave { node, forced: true }).await.unwrap();
        }
        cluster.commit().await.unwrap_err();
        survivor.operator().commit_accepting_loss(None).await.unwrap();
        cluster.settle().await.unwrap();
        assert_eq!(texts(get(&c).await.as_ref()), ["old"]);

        survivor.operator().salvage(vec![cluster.copy_data_dir(0, 2)]).await.unwrap();
        let salvaged = get(&c).await.unwrap();
        assert_eq!(texts(Some(&salvaged)), ["new"]);
        assert!(token(&salvaged) > token(&lost));
        put(&c, "next", Some(&salvaged)).await.unwrap();
    });
}

/// Runs a test on three nodes with an active consistent type, and gives it a client of each.
fn with_consistent_type(seed: u64, test: impl AsyncFnOnce(TestCluster, [Client; 3])) {
    let sim = Sim::new(seed);
    let application =
        |builder: Builder| builder.service::<KvVnode>(VnodeConfig::default()).register::<ConsistentObject>();
    let cluster = TestCluster::new(&sim, Shape::of(3), application);
    sim.run_until(async {
        cluster.form().await;
        let client = async |node| Client::new(&cluster.node(node).await, Config::default());
        let clients = [client(0).await, client(1).await, client(2).await];
        create_consistent_type(&clients[0]).await;
        test(cluster.clone(), clients).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

async fn create_consistent_type(client: &Client) {
    client.create_type(KIND, &change(json!({ "consistent": true }))).await.unwrap();
    client.activate_type(KIND).await.unwrap();
}

fn change(props: Value) -> PropsChange {
    PropsChange::from_json(&props).unwrap()
}

fn bucket() -> Bucket {
    Bucket::typed(KIND, "b").unwrap()
}

fn token(read: &Fetched) -> u64 {
    read.context.token().unwrap()
}

fn replacing(read: &Fetched) -> PutOptions {
    PutOptions { context: read.context.clone(), ..PutOptions::default() }
}

async fn get(client: &Client) -> Option<Fetched> {
    client.get(&bucket(), b"k", GetOptions::default()).await.unwrap()
}

async fn put(client: &Client, text: &str, read: Option<&Fetched>) -> Result<Stored, PutError> {
    client.put(&bucket(), Some(b"k"), Content::text(text), read.map(replacing).unwrap_or_default()).await
}
