//! Bucket types and bucket properties: a change through one node applies on all.

use crate::kv::harness::{Nodes, all, texts, with_nodes};
use rondel_core::{
    consensus::Wish,
    node::NodeConfig,
    testing::{RowKind, Shape, Sim, TestCluster},
};
use rondel_kv::{
    Bucket, Client, Config, Content, DeleteOptions, GetError, GetOptions, Hooks, KvVnode, ListOptions,
    NameError, Need, PropsChange, PropsError, PutError, PutOptions, RequestError, VnodeConfig,
};
use serde_json::{Value, json};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

fn change(props: Value) -> PropsChange {
    PropsChange::from_json(&props).unwrap()
}

fn typed(name: &'static str) -> Bucket {
    Bucket::typed("t", name).unwrap()
}

async fn three(nodes: &Nodes) -> [Client; 3] {
    [nodes.client(0).await, nodes.client(1).await, nodes.client(2).await]
}

async fn make_type(client: &Client, props: Value) {
    client.create_type(b"t", &change(props)).await.unwrap();
    client.activate_type(b"t").await.unwrap();
}

async fn put(client: &Client, bucket: &Bucket, text: &str) -> Result<(), PutError> {
    client.put(bucket, Some(b"k"), Content::text(text), PutOptions::default()).await.map(drop)
}

async fn get(client: &Client, bucket: &Bucket) -> Vec<String> {
    texts(client.get(bucket, b"k", GetOptions::default()).await.unwrap().as_ref())
}

#[test]
fn a_type_can_be_used_on_all_nodes_as_soon_as_it_is_active_and_not_before() {
    with_nodes(201, 3, |nodes| async move {
        let [one, two, three] = three(&nodes).await;
        let unknown = NameError::UnknownType(b"t".to_vec());
        assert_eq!(put(&two, &typed("b"), "v").await, Err(PutError::Name(unknown.clone())));
        one.create_type(b"t", &change(json!({ "n_val": 2 }))).await.unwrap();
        assert_eq!(two.props(b"t"), Err(unknown));
        assert!(matches!(two.set_type_props(b"t", &change(json!({}))).await, Err(PropsError::Inactive(_))));
        two.create_type(b"t", &change(json!({ "allow_mult": "false" }))).await.unwrap();
        three.activate_type(b"t").await.unwrap();
        for client in [&one, &two, &three] {
            let props = client.props(b"t").unwrap();
            assert_eq!(
                (props.n_val, props.allow_mult),
                (3, false),
                "the second creation has replaced the first"
            );
        }
        assert!(matches!(one.create_type(b"t", &change(json!({}))).await, Err(PropsError::Active(_))));
        one.set_type_props(b"t", &change(json!({ "r": "all" }))).await.unwrap();
        assert_eq!(three.bucket_props(&typed("b")).unwrap().r, Need::All);
        one.reset_type_props(b"t").await.unwrap();
        assert_eq!(two.props(b"t").unwrap(), rondel_kv::Props::default());
        let types = three.types();
        assert_eq!(
            types.iter().map(|kind| &kind.name[..]).collect::<Vec<_>>(),
            [b"default".as_slice(), b"t"]
        );
    });
}

#[test]
fn changes_that_meet_are_all_made() {
    with_nodes(202, 3, |nodes| async move {
        let clients = three(&nodes).await;
        let bucket = Bucket::new("b").unwrap();
        let changes =
            [json!({ "r": "one" }), json!({ "w": "all" }), json!({ "notfound_ok": false })].map(change);
        let made =
            clients.iter().zip(&changes).map(|(client, change)| client.set_bucket_props(&bucket, change));
        futures_util::future::try_join_all(made).await.unwrap();
        for client in &clients {
            let props = client.bucket_props(&bucket).unwrap();
            assert_eq!((props.r, props.w, props.notfound_ok), (Need::Count(1), Need::All, false));
        }
        clients[1].reset_bucket_props(&bucket).await.unwrap();
        assert_eq!(clients[2].bucket_props(&bucket), clients[2].props(b"default"));
    });
}

#[test]
fn properties_outlive_the_nodes_and_a_node_that_was_away_learns_them() {
    with_nodes(203, 3, |nodes| async move {
        let [one, ..] = three(&nodes).await;
        let bucket = Bucket::new("b").unwrap();
        nodes.kill(2);
        one.set_bucket_props(&bucket, &change(json!({ "allow_mult": false, "team": "billing" })))
            .await
            .unwrap();
        nodes.restart(0);
        nodes.restart(1);
        nodes.start(2);
        nodes.come_to_rest().await;
        for client in three(&nodes).await {
            let props = client.bucket_props(&bucket).unwrap();
            assert_eq!((props.allow_mult, &props.to_json()["team"]), (false, &json!("billing")));
        }
    });
}

#[test]
fn what_is_fixed_is_refused_with_the_reason() {
    with_nodes(204, 3, |nodes| async move {
        let [one, two, _] = three(&nodes).await;
        make_type(&one, json!({ "datatype": "map" })).await;
        let refused =
            two.set_type_props(b"t", &change(json!({ "datatype": "set", "r": 4 }))).await.unwrap_err();
        let text = refused.to_string();
        assert!(
            text.contains("datatype is fixed when") && text.contains("r is 4, more than n_val"),
            "{text}"
        );
        two.set_type_props(b"t", &change(json!({ "datatype": "map", "n_val": 2 }))).await.unwrap();
        let hook = change(json!({ "precommit": [{ "name": "lint" }] }));
        let missing = one.set_bucket_props(&typed("b"), &hook).await.unwrap_err().to_string();
        assert!(missing.starts_with("precommit names `lint`, which this program does not have"), "{missing}");
        let plain = one.get(&typed("b"), b"k", GetOptions::default()).await.unwrap_err();
        assert!(plain.to_string().starts_with("this bucket holds maps"), "{plain}");
        assert!(matches!(plain, GetError::Request(RequestError::Refused(_))));
        assert!(
            put(&one, &typed("b"), "v").await.unwrap_err().to_string().starts_with("this bucket holds maps")
        );
    });
}

#[test]
fn without_siblings_the_newest_write_wins() {
    with_nodes(205, 3, |nodes| async move {
        let [one, two, three] = three(&nodes).await;
        for (name, props) in
            [("a", json!({ "allow_mult": false })), ("b", json!({ "last_write_wins": true }))]
        {
            let bucket = Bucket::new(name).unwrap();
            for (client, text) in [(&one, "first"), (&two, "second")] {
                put(client, &bucket, text).await.unwrap();
            }
            assert_eq!(get(&three, &bucket).await, ["first", "second"]);
            three.set_bucket_props(&bucket, &change(props)).await.unwrap();
            assert_eq!(get(&one, &bucket).await, ["second"]);
            put(&one, &bucket, "third").await.unwrap();
            assert_eq!(get(&two, &bucket).await, ["third"]);
        }
        make_type(&one, json!({ "write_once": true })).await;
        put(&one, &typed("b"), "once").await.unwrap();
        assert_eq!(get(&two, &typed("b")).await, ["once"]);
        assert!(two.set_type_props(b"t", &change(json!({ "write_once": false }))).await.is_err());
    });
}

#[test]
fn a_value_expires_on_all_nodes_at_the_same_time() {
    with_nodes(206, 3, |nodes| async move {
        let [one, two, three] = three(&nodes).await;
        make_type(&one, json!({ "ttl": "10m" })).await;
        put(&one, &typed("b"), "ten minutes").await.unwrap();
        let brief = PutOptions { ttl: Some(Duration::from_secs(60)), ..PutOptions::default() };
        one.put(&typed("c"), Some(b"k"), Content::text("a minute"), brief).await.unwrap();
        assert_eq!(get(&two, &typed("c")).await, ["a minute"]);
        nodes.control().sleep(Duration::from_secs(62)).await;
        for client in [&one, &two, &three] {
            assert_eq!(
                (get(client, &typed("b")).await, get(client, &typed("c")).await),
                (vec!["ten minutes".into()], vec!["-".into()])
            );
        }
        let listed = all(two.list_buckets(b"t", ListOptions::default())).await.unwrap();
        assert_eq!(listed, ["b"]);
        nodes.control().sleep(Duration::from_secs(600)).await;
        assert_eq!(get(&three, &typed("b")).await, ["-"]);
    });
}

#[test]
fn a_listing_finds_what_was_written_with_fewer_copies() {
    with_nodes(207, 3, |nodes| async move {
        let [one, two, _] = three(&nodes).await;
        let bucket = Bucket::new("b").unwrap();
        one.set_bucket_props(&bucket, &change(json!({ "n_val": 1 }))).await.unwrap();
        let mut keys: Vec<String> = (0..30).map(|number| format!("key {number}")).collect();
        keys.sort();
        for key in &keys {
            one.put(&bucket, Some(key.as_bytes()), Content::text("v"), PutOptions::default()).await.unwrap();
        }
        one.set_bucket_props(&bucket, &change(json!({ "n_val": 3 }))).await.unwrap();
        assert_eq!(all(two.list_keys(&bucket, ListOptions::default())).await.unwrap(), keys);
        let whole = GetOptions { r: Some(Need::All), ..GetOptions::default() };
        let found = two.get(&bucket, keys[0].as_bytes(), whole).await.unwrap();
        assert_eq!(texts(found.as_ref()), ["v"], "all copies together have it, though most do not");
        one.reset_bucket_props(&bucket).await.unwrap();
        assert_eq!(all(two.list_keys(&bucket, ListOptions::default())).await.unwrap(), keys);
        assert_eq!(all(two.list_buckets(b"default", ListOptions::default())).await.unwrap(), ["b"]);
    });
}

#[test]
fn hooks_change_refuse_and_hear_of_writes() {
    with_nodes(208, 1, |nodes| async move {
        let heard = Arc::new(Mutex::new(Vec::new()));
        let told = heard.clone();
        let hooks = Hooks::default()
            .pre_commit("m:upper", |_, _, content| {
                let value = content.value.to_ascii_uppercase();
                Ok(Content { value, ..content })
            })
            .pre_commit("no-x", |_, _, content| match content.value.contains(&b'X') {
                true => Err("there is an X".into()),
                false => Ok(content),
            })
            .post_commit("tell", move |_, key, content| {
                told.lock().unwrap().push((key.to_vec(), content.tombstone));
            });
        let client = nodes.client_with(0, Config { hooks, ..Config::default() }).await;
        let bucket = Bucket::new("b").unwrap();
        let props = json!({ "precommit": [{ "mod": "m", "fun": "upper" }, { "name": "no-x" }], "postcommit": "tell" });
        client.set_bucket_props(&bucket, &change(props)).await.unwrap();
        let refused = put(&client, &bucket, "xyz").await.unwrap_err();
        assert_eq!(refused.to_string(), "the pre-commit hook `no-x` refuses the write: there is an X");
        put(&client, &bucket, "abc").await.unwrap();
        assert_eq!(get(&client, &bucket).await, ["ABC"]);
        client.delete(&bucket, b"k", DeleteOptions::default()).await.unwrap();
        // The writer does not wait for them.
        nodes.control().sleep(Duration::from_secs(1)).await;
        assert_eq!(*heard.lock().unwrap(), [(b"k".to_vec(), false), (b"k".to_vec(), true)]);
        // A node whose program lacks them writes nothing past them.
        let other = nodes.client(0).await;
        let refused = put(&other, &bucket, "abc").await.unwrap_err().to_string();
        assert_eq!(refused, "this node does not have the pre-commit hook `m:upper`");
    });
}

#[test]
fn a_cluster_is_founded_with_properties_and_can_change_them() {
    let sim = Sim::new(209);
    let application =
        |builder: rondel_core::node::Builder| builder.service::<KvVnode>(VnodeConfig::default());
    let configure =
        |_, config: &mut NodeConfig| change(json!({ "allow_mult": false })).found_with(config).unwrap();
    let cluster = TestCluster::with_config(&sim, Shape::of(3), application, configure);
    sim.run_until(async {
        cluster.form().await;
        let client = |node| {
            let cluster = cluster.clone();
            async move {
                let node = cluster.node(node).await;
                node.serving().await.unwrap();
                Client::new(&node, Config::default())
            }
        };
        let (one, two) = (client(1).await, client(2).await);
        assert!(!one.props(b"default").unwrap().allow_mult);
        one.set_type_props(b"default", &change(json!({ "allow_mult": true }))).await.unwrap();
        assert!(two.props(b"default").unwrap().allow_mult);
    });
}

#[test]
fn what_was_written_with_fewer_copies_is_found_until_it_has_more() {
    with_nodes(219, 3, |nodes| async move {
        let clients = three(&nodes).await;
        let bucket = Bucket::new("b").unwrap();
        let n_val = async |n_val: u8| {
            clients[0].set_bucket_props(&bucket, &change(json!({ "n_val": n_val }))).await.unwrap();
        };
        n_val(1).await;
        let keys = || (0..20_u8).map(|key| [key]);
        for key in keys() {
            clients[0].put(&bucket, Some(&key), Content::text("v"), PutOptions::default()).await.unwrap();
        }
        n_val(3).await;
        for (key, client) in keys().zip(clients.iter().cycle()) {
            assert!(client.get(&bucket, &key, GetOptions::default()).await.unwrap().is_some(), "{key:?}");
        }
        let short = clients[1].short_of_copies();
        assert_eq!(short.iter().map(|short| &short.bucket).collect::<Vec<_>>(), [&Some(bucket.clone())]);
        n_val(2).await;
        clients[1].note_copies(&short[0]).await.unwrap();
        assert_eq!(clients[2].short_of_copies().len(), 1, "others are missing now");
        clients[1].note_copies(&clients[1].short_of_copies()[0]).await.unwrap();
        assert_eq!(clients[2].short_of_copies(), []);
    });
}

#[test]
fn what_was_written_with_more_copies_gives_them_up_and_is_found_all_the_time() {
    with_nodes(223, 3, |nodes| async move {
        let clients = three(&nodes).await;
        let bucket = Bucket::new("b").unwrap();
        let keys = || (0..20_u8).map(|key| [key]);
        for key in keys() {
            clients[0].put(&bucket, Some(&key), Content::text("v"), PutOptions::default()).await.unwrap();
        }
        nodes.control().sleep(Duration::from_secs(1)).await;
        assert_eq!(copies(&nodes).await, 60);
        clients[0].set_bucket_props(&bucket, &change(json!({ "n_val": 2 }))).await.unwrap();
        let surplus = clients[1].surplus_copies();
        assert_eq!(surplus.iter().map(|it| &it.bucket).collect::<Vec<_>>(), [&Some(bucket.clone())]);
        // One that changes meanwhile keeps what it has until all owners hold the same again.
        nodes.kill(2);
        assert_eq!(clients[1].remove_surplus(&bucket, &[0]).await, Ok(false));
        nodes.start(2);
        nodes.node(2).await.serving().await.unwrap();
        nodes.settle().await.unwrap();
        let clients = three(&nodes).await;
        for (key, client) in keys().zip(clients.iter().cycle()) {
            while client.remove_surplus(&bucket, &key).await != Ok(true) {
                nodes.control().sleep(Duration::from_millis(100)).await;
            }
            assert!(client.get(&bucket, &key, GetOptions::default()).await.unwrap().is_some(), "{key:?}");
        }
        clients[1].note_no_surplus(&surplus[0]).await.unwrap();
        assert_eq!(clients[2].surplus_copies(), []);
        // Replicas compare themselves meanwhile, and do not bring them back.
        nodes.control().sleep(Duration::from_secs(200)).await;
        assert_eq!(copies(&nodes).await, 40);
        for (key, client) in keys().zip(clients.iter().cycle()) {
            assert!(client.get(&bucket, &key, GetOptions::default()).await.unwrap().is_some(), "{key:?}");
        }
    });
}

/// How many rows with objects there are on all nodes.
async fn copies(nodes: &Nodes) -> usize {
    let mut copies = 0;
    for node in nodes.nodes() {
        let rows = nodes.rows(node).await.unwrap();
        copies += rows.iter().filter(|row| matches!(row.kind, RowKind::Item { .. })).count();
    }
    copies
}

#[test]
fn a_type_raises_the_replicas_only_when_it_is_activated() {
    with_nodes(31, 5, |nodes| async move {
        let client = nodes.client(0).await;
        let node = nodes.node(0).await;
        let replicas = || node.ring().unwrap().partitions[0].len();

        client.create_type(b"t", &change(json!({ "n_val": 5 }))).await.unwrap();
        assert_eq!(replicas(), 3);
        make_type(&client, json!({ "n_val": 4 })).await;
        assert_eq!(replicas(), 4);
    });
}

#[test]
fn replicas_that_no_bucket_uses_are_no_obstacle_to_a_leave() {
    with_nodes(32, 4, |nodes| async move {
        let client = nodes.client(0).await;
        let node = nodes.node(0).await;
        let bucket = Bucket::new("wide").unwrap();
        client.buckets().set_bucket_props(&bucket, &change(json!({ "n_val": 4 }))).await.unwrap();
        nodes.settle().await.unwrap();

        nodes.stage(Wish::Leave { node: nodes.node(3).await.node(), forced: false }).await.unwrap();
        node.operator().plan().await.unwrap_err();

        client.buckets().reset_bucket_props(&bucket).await.unwrap();
        assert_eq!(node.operator().plan().await.unwrap().under_replicated, 0);
        assert_eq!(node.operator().planned_obstacles().await, []);
        nodes.commit().await.unwrap();
        nodes.left(3).await;
    });
}
