//! Commit hooks that are scripts.

use super::*;
use rondel_kv::{DeleteOptions, GetOptions, PropsChange, Terms};
use rondel_mapreduce::{SCRIPT_BUCKET, ScriptName, names_script};

const VALIDATE: &str = include_str!("../../../../kv/mapreduce/examples/validate-json.js");

/// Stores a script, and makes it a bucket's hook.
async fn attach(node: &Node, name: &'static str, property: &str, code: &str) {
    let script = ScriptName::new("a hook", code.as_bytes());
    node.put(&bucket(SCRIPT_BUCKET), &script.key(), Content::text(code)).await;
    let change = PropsChange::from_json(&json!({ property: [script.to_string()] })).unwrap();
    assert!(names_script(&change, property));
    node.client.set_bucket_props(&bucket(name), &change).await.unwrap();
}

async fn refusal(node: &Node, name: &'static str, value: &str) -> String {
    node.client
        .put(&bucket(name), Some(b"k"), Content::text(value), PutOptions::default())
        .await
        .unwrap_err()
        .to_string()
}

async fn value(node: &Node, name: &'static str, key: &str) -> Option<Content> {
    let found = node.client.get(&bucket(name), key.as_bytes(), GetOptions::default()).await.unwrap();
    found.filter(|found| !found.is_deleted()).map(|mut found| found.siblings.remove(0).content)
}

#[test]
fn a_pre_commit_script_rejects_and_changes_writes() {
    simulate(1, 3, async |_, node| {
        attach(&node, "people", "precommit", VALIDATE).await;
        assert!(refusal(&node, "people", "{").await.contains("refuses the write: the value is not JSON"));
        assert!(refusal(&node, "people", "{}").await.ends_with("the value has no name"));
        assert_eq!((value(&node, "people", "k").await, node.scripts.trouble()), (None, None));
        let metadata = vec![(b"binary".into(), Some(vec![0xFF])), (b"empty".into(), None)];
        node.put(
            &bucket("people"),
            "k",
            Content { user_metadata: metadata.clone(), ..Content::text(r#"{"name":"Ada"}"#) },
        )
        .await;
        assert_eq!(value(&node, "people", "k").await.unwrap().user_metadata, metadata);
        let (people, ada) = (bucket("people"), Terms::Is("Ada".into()));
        assert_eq!(
            node.client.query(&people, b"name_bin", &ada, Default::default()).await.unwrap().matches.len(),
            1
        );
        node.client.delete(&people, b"k", DeleteOptions::default()).await.unwrap();
        assert_eq!(value(&node, "people", "k").await, None);
    });
}

#[test]
fn a_pre_commit_script_that_is_broken_or_not_stored_refuses_every_write() {
    simulate(1, 1, async |cluster, node| {
        attach(&node, "a", "precommit", "(object) => { JSON.parse(object.values[0].data); }").await;
        assert!(refusal(&node, "a", "1").await.contains("it must return the object"));
        assert!(refusal(&node, "a", "private").await.contains("SyntaxError"));
        assert!(node.scripts.trouble().unwrap().ends_with("has failed: SyntaxError"));
        cluster.control().sleep(Duration::from_secs(601)).await;
        assert_eq!(node.scripts.trouble(), None);

        // A different script under the key of the named one must not run.
        let script = ScriptName::new("named", b"() => 'fail'");
        node.put(&bucket(SCRIPT_BUCKET), &script.key(), Content::text("(object) => object")).await;
        let function = json!({ "mod": "script", "fun": format!("named@{}", script.key()) });
        let change = PropsChange::from_json(&json!({ "precommit": [function] })).unwrap();
        assert!(names_script(&change, "precommit") && !names_script(&change, "postcommit"));
        node.client.set_bucket_props(&bucket("b"), &change).await.unwrap();
        assert!(refusal(&node, "b", "1").await.contains("its script is not stored"));
        let unhashed = PropsChange::from_json(&json!({ "precommit": ["script:x"] })).unwrap();
        let refused = node.client.set_bucket_props(&bucket("c"), &unhashed).await.unwrap_err().to_string();
        assert!(refused.contains("script:LABEL@HASH"), "{refused}");
    });
}

#[test]
fn a_post_commit_script_writes_other_objects_but_can_not_loop() {
    simulate(1, 3, async |cluster, node| {
        let mirror = "({key, values: [it]}) => [{bucket: 'mirror', key, data: it.data, delete: 'X-Riak-Deleted' in it.metadata}]";
        let moment = Duration::from_secs(1);
        attach(&node, "b", "postcommit", mirror).await;
        node.put(&bucket("b"), "k", Content::text("1")).await;
        cluster.control().sleep(moment).await;
        assert_eq!(value(&node, "mirror", "k").await.unwrap().value, b"1");
        node.client.delete(&bucket("b"), b"k", DeleteOptions::default()).await.unwrap();
        cluster.control().sleep(moment).await;
        assert_eq!((value(&node, "mirror", "k").await, node.scripts.trouble()), (None, None));
        attach(&node, "mirror", "postcommit", mirror).await;
        node.put(&bucket("mirror"), "k", Content::text("2")).await;
        cluster.control().sleep(moment).await;
        assert!(node.scripts.trouble().unwrap().contains("could loop"));
    });
}
