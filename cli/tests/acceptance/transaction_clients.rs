//! Transactions through `rondel kv` and the Rust client. They share the cluster of `consistent_commands`.

use crate::harness::{Dev, json, rondel};
use futures_util::future::join_all;
use rondel_client::{Addition, Client, Condition, Object, Transaction, TransactionError, TransactionItem};
use serde_json::{Value, json};
use std::{cell::Cell, fs, time::Duration};

pub(crate) fn the_command_commits_once_and_names_a_false_condition(dev: &Dev) {
    let path = dev.scratch("transaction.json");
    let transact = |bytes: &[u8], flags: &[&str]| {
        fs::write(&path, bytes).unwrap();
        dev.kv(&[&["transact", path.to_str().unwrap()], flags].concat())
    };
    let body = |mut items: Value| {
        for item in items.as_array_mut().unwrap() {
            item["type"] = "strong".into();
            item["bucket"] = "signups".into();
        }
        format!("{:#}", json!({ "items": items }))
    };

    let create = body(json!([{ "op": "delete", "key": "a" }, { "op": "put", "key": "zoë", "value": "é" }]));
    let windows = format!("\u{feff}{}", create.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(transact(&utf16, &["--idempotency-key", "1"]).ok(), "committed 2 items\n");
    assert!(transact(windows.as_bytes(), &["--idempotency-key", "1"]).ok().contains("earlier request"));
    transact(b"\"\xe9\"", &[]).fails(1, &["not UTF-8"]);
    transact(create.replace("strong", "default").as_bytes(), &[]).fails(1, &["items[0]", "consistent"]);

    let cancelled = transact(create.as_bytes(), &["--format", "json"]);
    assert_eq!(json(&cancelled.out)["failed"][0]["reason"], "match_found");
    cancelled.fails(6, &["items[1]: strong/signups/zoë already exists"]);

    let read = body(json!([{ "op": "get", "key": "zoë" }]));
    let found = &json(&transact(read.as_bytes(), &["--format", "json"]).ok())["results"][0];
    assert_eq!(found["values"][0]["value"], "é");
    let replace = body(json!([{ "op": "put", "key": "zoë", "value": "2", "vclock": found["vclock"] }]));
    transact(replace.as_bytes(), &[]).ok();
    transact(replace.as_bytes(), &[]).fails(6, &["has changed"]);

    let add = body(json!([{ "op": "add", "key": "zoë", "by": 3 }]));
    assert_eq!(transact(add.as_bytes(), &[]).ok(), "committed 1 item\nstrong/signups/zoë\t5\n");
    let upgraded = rondel(["cluster", "upgrade-transactions", "--dir", dev.dir().to_str().unwrap()]).ok();
    assert!(upgraded.contains("current protocol"), "{upgraded}");
}

pub(crate) fn the_command_adds_within_bounds(dev: &Dev) {
    let add = |words: &[&str]| dev.kv(&[&["add", "--type", "strong", "tallies", "k"], words].concat());
    assert_eq!(add(&[]).ok(), "1\n");
    assert_eq!(json(&add(&["-3", "--min", "-2", "--format", "json"]).ok())["sum"], -2);
    add(&["-1", "--min", "-2"]).fails(6, &["strong/tallies/k plus -1 would be below --min -2"]);
    add(&["1", "--min", "0"]).fails(6, &["plus 1 would be below --min 0"]);
}

pub(crate) fn functions_are_serializable(hosts: &[String]) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = Client::new(hosts);
        reads_are_conditions_and_blind_writes_have_none(&client).await;
        no_result_or_error_rests_on_an_inconsistent_view(&client).await;
        sixteen_tasks_on_four_keys_all_commit(&client).await;
        buyers_take_turns_until_the_stock_is_sold(&client).await;
        a_failed_add_ends_a_function_at_once(&client).await;
    });
}

async fn reads_are_conditions_and_blind_writes_have_none(client: &Client) {
    let bucket = client.typed_bucket("strong", "conditions");
    for changed in ["read", "read", "written"] {
        let outcome = client.transact_for(Duration::ZERO, async |transaction| {
            transaction.get(&bucket, "read").await?;
            transaction.put(&bucket, "written", "7");
            assert_eq!(number(transaction.get(&bucket, "written").await?), 7);
            bucket.set(changed, "1").await.unwrap();
            Ok(())
        });
        match (changed, outcome.await) {
            ("read", Err(TransactionError::Cancelled(failed))) => assert_eq!(failed[0].key, "read"),
            ("written", Ok(())) => assert_eq!(number(bucket.get("written").await.unwrap()), 7),
            other => panic!("{other:?}"),
        }
    }
}

async fn no_result_or_error_rests_on_an_inconsistent_view(client: &Client) {
    let bucket = client.typed_bucket("strong", "views");
    let total = async |transaction: Transaction| {
        let first = number(transaction.get(&bucket, "a").await?);
        let put = |key, value: i64| TransactionItem::put(&bucket, key, value.to_string(), Condition::Any);
        client.commit(&[put("a", first - 1), put("b", 1 - first)]).await?;
        anyhow::Ok(first + number(transaction.get(&bucket, "b").await?))
    };
    assert_eq!(client.transact(&total).await.unwrap(), 0);

    let failing = client.transact(async |transaction| -> anyhow::Result<()> {
        transaction.put(&bucket, "c", "1");
        let total = total(transaction).await?;
        anyhow::bail!("{total}")
    });
    assert_eq!(failing.await.unwrap_err().to_string(), "0");
    assert_eq!(bucket.get("c").await.unwrap(), None);
}

async fn sixteen_tasks_on_four_keys_all_commit(client: &Client) {
    async fn increment(client: Client, keys: [u8; 2]) -> Result<(), TransactionError> {
        let bucket = client.typed_bucket("strong", "contended");
        let committed = client.transact(async |transaction| {
            let found = transaction.get_many(&[(&bucket, [keys[0]]), (&bucket, [keys[1]])]).await?;
            for (key, object) in keys.into_iter().zip(found) {
                transaction.put(&bucket, [key], (number(object) + 1).to_string());
            }
            Ok(())
        });
        committed.await
    }

    // Spawning shows that the future is `Send`.
    let tasks: tokio::task::JoinSet<_> =
        (0..16).map(|task| increment(client.clone(), [task % 4, (task + 1) % 4])).collect();
    tasks.join_all().await.into_iter().for_each(Result::unwrap);

    let bucket = client.typed_bucket("strong", "contended");
    let counts = client.read_together(&[0, 1, 2, 3].map(|key| (&bucket, [key]))).await.unwrap();
    assert_eq!(counts.into_iter().map(number).collect::<Vec<_>>(), [8; 4]);
}

/// There are more buyers than shared connections.
async fn buyers_take_turns_until_the_stock_is_sold(client: &Client) {
    let bucket = client.typed_bucket("strong", "shop");
    let stock =
        rondel_client::Value::from("50").indexed("shelf_bin", "top").expiring(Duration::from_secs(3_600));
    bucket.set("lamp", stock).await.unwrap();
    let before = bucket.get("lamp").await.unwrap().unwrap().values.remove(0);

    let buy = async |transaction: Transaction| {
        let left = number(transaction.get(&bucket, "lamp").await?);
        if left > 0 {
            transaction.put_keeping_metadata(&bucket, "lamp", (left - 1).to_string()).await?;
            transaction.add(&bucket, "sold", 1);
        }
        Ok::<_, TransactionError>(usize::from(left > 0))
    };
    let bought = join_all((0..60).map(|_| client.transact(&buy))).await;
    assert_eq!(bought.into_iter().map(Result::unwrap).sum::<usize>(), 50);
    assert_eq!(bucket.add("sold", 0).await.unwrap(), 50);

    let after = bucket.get("lamp").await.unwrap().unwrap().values.remove(0);
    assert_eq!((after.indexes, after.expires_at), (before.indexes, before.expires_at));
}

async fn a_failed_add_ends_a_function_at_once(client: &Client) {
    let bucket = client.typed_bucket("strong", "shop");
    let runs = Cell::new(0);
    let sold_out = client.transact(async |transaction| {
        runs.set(runs.get() + 1);
        transaction.add(&bucket, "desk", Addition::of(-1).min(0));
        Ok::<_, TransactionError>(())
    });
    assert!(matches!(sold_out.await, Err(TransactionError::Cancelled(failed)) if failed[0].is_add()));
    assert_eq!(runs.get(), 1);

    let mixed = client.transact(async |transaction| {
        transaction.add(&bucket, "desk", 1);
        transaction.get(&bucket, "desk").await
    });
    assert!(matches!(mixed.await, Err(TransactionError::MixedAdd(_))));
}

fn number(object: Option<Object>) -> i64 {
    object.map_or(0, |object| object.value().text().unwrap().parse().unwrap())
}
