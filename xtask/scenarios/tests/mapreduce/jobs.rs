//! Inputs, phases, errors and admission.

use super::*;
use futures_util::{FutureExt as _, StreamExt as _};
use rondel_kv::{DeleteOptions, Link, PropsChange};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

async fn load_orders(node: &Node, orders: &Bucket) {
    for number in 1..=20 {
        let mut order = Content::text(json!({ "total": number }).to_string());
        order.indexes.push((b"total_int".into(), Some(number.to_string().into())));
        node.put(orders, &format!("order-{number}"), order).await;
    }
}

fn sum_of(inputs: Value) -> Value {
    let map = json!({ "map": { "module": "rondel", "function": "map_field", "arg": "total" } });
    json!({ "inputs": inputs, "query": [map, built_in("reduce", "reduce_sum")] })
}

#[test]
fn every_kind_of_input_reaches_its_objects() {
    simulate(1, 3, async |cluster, node| {
        let consistent = PropsChange::from_json(&json!({ "consistent": true })).unwrap();
        node.client.create_type(b"strong", &consistent).await.unwrap();
        node.client.activate_type(b"strong").await.unwrap();
        cluster.control().sleep(QUIET).await;
        for kind in ["default", "strong"] {
            let orders = Bucket::typed(kind, "orders").unwrap();
            load_orders(&node, &orders).await;
            node.client.delete(&orders, b"order-20", DeleteOptions::default()).await.unwrap();
            let (name, filters) =
                (json!([kind, "orders"]), json!([["tokenize", "-", 2], ["ends_with", "1"]]));
            for (inputs, sum) in [
                (name.clone(), 190),
                (json!({ "bucket": name, "key_filters": filters }), 12),
                (json!({ "bucket": name, "index": "total_int", "start": 9, "end": 11 }), 30),
                (json!({ "bucket": name, "index": "total_int", "key": 7 }), 7),
                (json!([[name, "order-2"], ["orders", "order-2", null, kind], [name, "order-20"]]), 4),
            ] {
                assert_eq!(node.run(&sum_of(inputs.clone())).await.unwrap(), json!([sum]), "{inputs}");
            }
        }
    });
}

#[test]
fn phases_chain_and_scripts_see_riak_s_objects() {
    simulate(1, 3, async |_, node| {
        let link = |key: &str, tag: &str| Link {
            bucket: Some(b"b".into()),
            key: Some(key.into()),
            tag: Some(tag.into()),
        };
        let links = vec![link("bob", "friend"), link("gone", "friend"), link("eve", "foe")];
        node.put(&bucket("b"), "ada", Content { links, ..Content::text("æ") }).await;
        node.put(&bucket("b"), "bob", Content { value: vec![0xFF], ..Content::text("") }).await;
        node.put(
            &bucket("code"),
            "f",
            Content::text("(v, data, arg) => [[v.key, v.values[0].data, data, arg]]"),
        )
        .await;
        let query =
            json!([{ "link": { "tag": "friend" } }, { "map": { "bucket": "code", "key": "f", "arg": 7 } }]);
        let expected = json!([
            ["bob", { "base64": "/w==" }, "friend", 7],
            { "not_found": { "bucket": "b", "key": "gone", "keydata": "friend" } },
        ]);
        assert_eq!(node.run(&json!({ "inputs": [["b", "ada"]], "query": query })).await.unwrap(), expected);
        let reverse = json!({ "reduce": { "source": "(keys) => keys.reverse()", "keep": true } });
        let job = json!({ "inputs": "b", "query": [reverse, built_in("map", "map_object_value")] });
        assert_eq!(
            node.run(&job).await.unwrap(),
            json!([["b", "bob"], ["b", "ada"], { "base64": "/w==" }, "æ"])
        );
    });
}

#[test]
fn a_reduce_function_gets_its_own_results_again_unless_it_asks_for_one_call() {
    simulate(1, 1, async |_, node| {
        load_orders(&node, &bucket("orders")).await;
        let map = json!({ "map": { "source": "(v) => ['x'.repeat(300000)]" } });
        let count = "(all) => [all.reduce(([n, calls], it) => it[0] == 'x' ? [n + 1, calls] : [n + it[0], it[1] + 1], [0, 1])]";
        for (is_once, is_called_again) in [(false, true), (true, false)] {
            let reduce = json!({ "reduce": { "source": count, "arg": { "reduce_phase_only_1": is_once } } });
            let result = node.run(&json!({ "inputs": "orders", "query": [map, reduce] })).await.unwrap();
            assert_eq!((&result[0][0], result[0][1] != 1), (&json!(20), is_called_again), "{result}");
        }
    });
}

#[test]
fn a_failure_names_its_phase_and_key_and_the_next_job_runs() {
    simulate(1, 3, async |_, node| {
        load_orders(&node, &bucket("orders")).await;
        let with = |source: &str| json!({ "inputs": "orders", "query": [{ "map": { "source": source } }] });
        let thrown = node.failure(&with("(v) => v.key == 'order-7' ? v.a.b : []")).await;
        assert!(thrown.contains("phase 0, key `orders/order-7`: TypeError"), "{thrown}");
        assert!(node.failure(&with("(v) => 1")).await.contains("`1` is not an array"));
        assert!(
            node.failure(&with("(v) => [")).await.starts_with("the job is invalid: phase 0: SyntaxError")
        );
        let leak =
            json!([{ "map": { "source": "() => [['secret', 'k']]" } }, built_in("map", "map_object_value")]);
        let leak = node.run(&json!({ "inputs": "orders", "query": leak })).await;
        assert!(matches!(leak, Err(JobError::Denied(_))), "{leak:?}");
        assert_eq!(node.run(&sum_of(json!("orders"))).await.unwrap(), json!([210]));

        node.put(&bucket("orders"), "order-1", Content::text("fatal")).await;
        let crash = node.failure(&with("() => []")).await;
        assert!(crash.contains("key `orders/order-1`: the function's worker process has ended"), "{crash}");
        assert!(node.failure(&sum_of(json!("orders"))).await.contains("the object has 2 siblings"));
        let counters = PropsChange::from_json(&json!({ "datatype": "counter" })).unwrap();
        node.client.create_type(b"counters", &counters).await.unwrap();
        node.client.activate_type(b"counters").await.unwrap();
        assert!(node.failure(&sum_of(json!(["counters", "b"]))).await.contains("holds counters"));
    });
}

#[test]
fn jobs_take_fair_turns_and_end_when_they_are_stopped_dropped_or_late() {
    simulate(1, 1, async |cluster, node| {
        // A job with two pages of results does not end until its client reads.
        let job = json!({ "inputs": vec![["b", "k"]; 2_001], "query": [] }).to_string();
        let start = |user| node.engine.start(Job::parse(job.as_bytes()).unwrap(), Arc::new(User(user)));
        let mut of_ada: Vec<_> = (0..12 + 32).map(|_| start("ada").unwrap()).collect();
        assert!(matches!(start("ada"), Err(JobError::Busy)));
        let of_bob = start("bob").unwrap();
        let (jobs, moment) = (node.engine.jobs(), Duration::from_secs(1));
        assert_eq!(jobs.list().iter().filter(|job| job.is_waiting).count(), 32);
        drop(of_ada.remove(0));
        cluster.control().sleep(moment).await;
        let bob_s = jobs.list().pop().unwrap();
        assert_eq!((bob_s.user.as_deref(), bob_s.is_waiting), (Some("bob"), false));
        assert!(jobs.stop(bob_s.id));
        let last = |mut events: Vec<Result<Event, JobError>>| events.pop().unwrap().unwrap_err();
        assert!(matches!(of_bob.collect().map(last).await, JobError::Stopped));
        cluster.control().sleep(moment * 60).await;
        assert!(jobs.list().is_empty() && !jobs.stop(bob_s.id));
        assert!(matches!(of_ada.remove(0).collect().map(last).await, JobError::Timeout(_)));
    });
}

/// A guest whose permission to read objects can be revoked.
#[derive(Default)]
struct Reader {
    is_revoked: AtomicBool,
}

impl Requester for Reader {
    fn user(&self) -> Option<&str> {
        None
    }

    fn client(&self) -> String {
        "reader".into()
    }

    fn may(&self, needs: &[Permission], _: &Bucket) -> Result<(), Denied> {
        let is_denied = needs.contains(&Permission::Get) && self.is_revoked.load(Relaxed);
        if is_denied { Err(Denied::NeedsLogin) } else { Ok(()) }
    }

    fn turn(&self) -> rondel_core::env::BoxFuture {
        Box::pin(async {})
    }
}

#[test]
fn a_revocation_ends_a_job_whose_keys_were_already_checked() {
    simulate(1, 1, async |_, node| {
        node.put(&bucket("b"), "k", Content::text("x".repeat(500_000))).await;
        let job = json!({ "inputs": vec![["b", "k"]; 40], "query": [built_in("map", "map_object_value")] });
        let job = Job::parse(job.to_string().as_bytes()).unwrap();
        let reader = Arc::new(Reader::default());
        let mut events = node.engine.start(job, reader.clone()).unwrap();
        events.try_next().await.unwrap();

        reader.is_revoked.store(true, Relaxed);
        let rest: Vec<_> = events.collect().await;
        // One page may have been queued before the revocation.
        assert!(matches!(rest[..], [Err(JobError::Denied(_))] | [Ok(_), Err(JobError::Denied(_))]));
    });
}
