//! Looking into backups, and undoing mistakes with them.

use crate::{
    backup::{objects, run_in},
    dynamodb::TableClient,
    harness::{Dev, Ended, eventually, json, rondel},
    s3::admin,
    s3_client::{S3, elements},
};
use serde_json::{Value, json};
use time::OffsetDateTime;

pub(crate) const DEFINITION: &str = r#"{
    "TableName": "orders", "BillingMode": "PAY_PER_REQUEST",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "N"}]
}"#;

/// A cluster with its backup directory.
pub(crate) struct Site {
    pub(crate) dev: Dev,
    pub(crate) copies: String,
}

impl Site {
    pub(crate) fn new(dev: Dev) -> Self {
        let copies = dev.scratch("copies").to_str().unwrap().to_owned();
        Self { dev, copies }
    }

    pub(crate) fn run(&self, line: &str) -> Ended {
        run_in(&self.dev, &Vec::from_iter(line.split(' ')))
    }

    /// Takes a backup, and returns its name.
    pub(crate) fn create(&self) -> String {
        admin(&self.dev, &format!("backup create {}", self.copies))["name"].as_str().unwrap().to_owned()
    }

    /// Runs a command that needs no cluster.
    pub(crate) fn inspect(&self, verb: &str, flags: &str) -> Ended {
        rondel(["backup", verb, &self.copies].into_iter().chain(flags.split(' ')))
    }

    /// Saves a plan, and returns its path and the numbers of keys to revert, recreate and delete.
    pub(crate) fn plan(&self, name: &str, flags: &str) -> (String, [u64; 3]) {
        let plan = self.dev.scratch(name).to_str().unwrap().to_owned();
        let report = admin(&self.dev, &format!("backup rewind {} --plan {plan} {flags}", self.copies));
        (plan, counts(&report, ["revert", "recreate", "delete"]))
    }
}

fn counts(report: &Value, fields: [&str; 3]) -> [u64; 3] {
    fields.map(|field| report[field].as_u64().unwrap())
}

/// Returns a time that follows all earlier writes, and precedes all later ones, in the form that `--to` takes.
pub(crate) fn quiet_second() -> String {
    let now_s = || OffsetDateTime::now_utc().unix_timestamp().cast_unsigned();
    let quiet_s = now_s() + 1;
    eventually("the end of a second", || (now_s() > quiet_s).then_some(()));
    let name = rondel_backup::name_at(quiet_s * 1000);
    let (date, time) = name.split_once('T').unwrap();
    format!("{date}T{}", time.replace('-', ":"))
}

#[test]
fn a_rewind_undoes_a_bad_deploy_and_keeps_later_writes() {
    let site = Site::new(Dev::start(3));
    let set = |key: &str, value: &str| site.dev.kv(&["set", "b", key, value]).ok();
    site.dev.load("b", 200);
    let good = site.create();
    let mut expected = objects(&site.dev, "b");

    let deployed = quiet_second();
    for key in ["key 1", "key 2", "key 3", "junk"] {
        set(key, "bad");
    }
    site.dev.kv(&["delete", "b", "key 4"]).ok();
    let stopped = quiet_second();
    site.create();
    for key in (100..109).map(|number| format!("key {number}")).chain(["key 3".to_owned()]) {
        set(&key, "later");
        expected.insert(json!(key).to_string(), vec![json!("later").to_string()]);
    }
    let damaged = objects(&site.dev, "b");

    let diff = json(&site.inspect("diff", &format!("--from {good} --format json")).ok());
    assert_eq!(counts(&diff, ["added", "changed", "removed"]), [1, 3, 1]);
    assert_eq!(site.inspect("get", "--bucket b --key junk").ok().trim_end(), "bad");
    site.inspect("get", &format!("--bucket b --key junk --at {good}")).fails(4, &["junk"]);

    let refused = format!("backup rewind {} --plan {}-plan --bucket b", site.copies, site.copies);
    site.run(&format!("{refused} --to {stopped} --until {deployed}")).fails(1, &["not before --until"]);
    site.run(&format!("{refused} --to {good} --key absent")).fails(4, &["absent"]);

    let (plan, planned) = site.plan("plan", &format!("--bucket b --to {deployed} --until {stopped}"));
    assert_eq!(planned, [2, 1, 1], "the plan foresees the conflict at key 3");
    assert_eq!(objects(&site.dev, "b"), damaged, "a plan changes nothing");
    for _ in 0..2 {
        let applied = site.run(&format!("backup apply {plan}"));
        assert!(applied.out.contains("default/b/key 3"), "{}", applied.out);
        applied.fails(1, &["1 key"]);
        assert_eq!(objects(&site.dev, "b"), expected);
    }

    site.run(&format!("backup apply {plan} --undo")).ok();
    assert_eq!(objects(&site.dev, "b"), damaged);
}

#[test]
fn an_undo_spares_what_a_client_has_repaired_itself() {
    let site = Site::new(Dev::start(1));
    site.run("bucket-type create strong consistent=true --activate").ok();
    for bucket_type in ["default", "strong"] {
        let set =
            |key: &str, value: &str| site.run(&format!("kv set --type {bucket_type} b {key} {value}")).ok();
        let get = |key: &str| site.run(&format!("kv get --type {bucket_type} b {key}")).ok();
        let keys = ["repaired", "rewound"];
        keys.iter().for_each(|key| drop(set(key, "good")));
        let good = site.create();
        keys.iter().for_each(|key| drop(set(key, "bad")));
        let (plan, _) = site.plan(bucket_type, &format!("--type {bucket_type} --to {good}"));

        set("repaired", "good");
        site.run(&format!("backup apply {plan}")).fails(1, &["1 key"]);
        site.run(&format!("backup apply {plan} --undo")).ok();
        assert_eq!(keys.map(|key| get(key).trim().to_owned()), ["good", "bad"]);
    }
}

#[test]
fn a_backup_shows_no_value_that_has_lost() {
    let site = Site::new(Dev::start(1));
    for value in ["loser", "winner"] {
        site.run(&format!("kv put b k {value}")).ok();
    }
    let with_siblings = site.create();
    site.run("bucket set b allow_mult=false").ok();
    site.create();

    assert_eq!(site.inspect("get", "--bucket b --key k").ok(), "winner");
    assert!(site.inspect("get", &format!("--bucket b --key k --at {with_siblings}")).ok().contains("loser"));
}

#[test]
fn counters_and_consistent_keys_are_rewound_and_copied() {
    let site = Site::new(Dev::start(3));
    site.run("bucket-type create counters datatype=counter --activate").ok();
    site.run("bucket-type create strong consistent=true --activate").ok();
    site.run("dt counter add hits page 5").ok();
    site.run("kv set --type strong b kept 1").ok();
    site.run("kv set --type strong b deleted 1").ok();
    let good = site.create();

    site.run("dt counter add hits page 100").ok();
    site.run(&format!("backup restore {} --type counters --bucket hits --into copy", site.copies)).ok();
    assert_eq!(site.run("dt counter get copy page").ok().trim(), "5");
    assert_eq!(site.run("dt counter get hits page").ok().trim(), "105");

    site.run("kv set --type strong b kept 2").ok();
    site.run("kv set --type strong b junk 2").ok();
    site.run("kv delete --type strong b deleted").ok();
    let stopped = quiet_second();
    let window = format!(
        "backup rewind {} --plan {}-plan --type strong --to {good} --until {stopped}",
        site.copies, site.copies
    );
    assert!(site.run(&window).ok().contains("keys without a write time: 3"));

    for (bucket_type, expected) in [("counters", [1, 0, 1]), ("strong", [1, 1, 1])] {
        let (plan, planned) = site.plan(bucket_type, &format!("--type {bucket_type} --to {good}"));
        assert_eq!(planned, expected);
        site.run(&format!("backup apply {plan}")).ok();
    }
    assert_eq!(site.run("dt counter get hits page").ok().trim(), "5");
    assert_eq!(site.run("kv list --type counters copy").ok(), "");
    assert_eq!(site.run("kv get --type strong b kept").ok().trim(), "1");
    assert_eq!(site.run("kv list --type strong b").ok(), "deleted\nkept\n");
}

#[test]
fn a_table_is_rewound_copied_and_restored_with_its_quota() {
    let site = Site::new(Dev::with_flags(1, &["--dynamodb"], &[], Vec::new()));
    let (key_id, secret) = site.dev.s3_key();
    let client = TableClient { address: site.dev.address("node1", "dynamodb"), key_id, secret };
    let put = |id: &str, state: &str| {
        client.ok(
            "PutItem",
            json!({ "TableName": "orders", "Item": { "id": { "N": id }, "state": { "S": state } } }),
        );
    };
    let items = |table: &str| {
        let scanned = client.ok("Scan", json!({ "TableName": table }));
        let mut items = Vec::from_iter(scanned["Items"].as_array().unwrap().iter().map(Value::to_string));
        items.sort_unstable();
        items
    };
    client.ok("CreateTable", DEFINITION);
    site.run("quota set --bucket dynamodb/orders objects=100").ok();
    site.run("security add-user bob").ok();
    site.run("security grant riak_kv.get on dynamodb orders to bob").ok();
    for id in ["-1.5", "2", "3"] {
        put(id, "paid");
    }
    let good = site.create();
    let expected = items("orders");

    put("2", "lost");
    put("4", "junk");
    client.ok("DeleteItem", json!({ "TableName": "orders", "Key": { "id": { "N": "-1.5" } } }));
    let damaged = items("orders");
    let (plan, planned) = site.plan("plan", &format!("--bucket dynamodb/orders --to {good}"));
    assert_eq!(planned, [1, 1, 1]);
    site.run(&format!("backup apply {plan}")).ok();
    assert_eq!(items("orders"), expected);

    site.run(&format!("backup restore {} --bucket dynamodb/orders --into copy", site.copies)).ok();
    assert_eq!(items("copy"), damaged);

    client.ok("DeleteTable", json!({ "TableName": "orders" }));
    eventually("the end of the table's quota", || {
        (!site.run("quota list").ok().contains("orders")).then_some(())
    });
    let restored =
        site.run(&format!("backup restore {} --bucket dynamodb/orders --at {good}", site.copies)).ok();
    assert!(restored.contains("the grant of riak_kv.get on dynamodb/orders to bob"), "{restored}");
    assert!(site.run("quota list").ok().contains("dynamodb/orders"));
    assert_eq!(items("orders"), expected);
}

#[test]
fn an_s3_bucket_is_rewound_through_a_chain_of_backups() {
    let site = Site::new(Dev::with_s3(1, &[]));
    let s3 = S3::new(&site.dev.address("node1", "s3"), site.dev.s3_key());
    let send = |method: &str, key: &str, body: &str| {
        let answer = s3.send(method, &format!("/site/{key}"), &[], body.as_bytes());
        assert!(answer.status < 300, "{}", answer.text());
        answer
    };
    let contents = || {
        Vec::from_iter(elements(&send("GET", "", ""), "Key").iter().map(|key| send("GET", key, "").text()))
    };
    send("PUT", "", "");
    for key in ["a", "b", "c"] {
        send("PUT", key, key);
    }
    site.create();
    send("DELETE", "c", "");
    send("PUT", "d", "d");
    let good = site.create();

    send("PUT", "a", "bad");
    send("DELETE", "b", "");
    send("PUT", "c", "junk");
    let (plan, planned) = site.plan("plan", &format!("--bucket s3/site --to {good}"));
    assert_eq!(planned, [1, 1, 1]);
    assert_eq!(site.inspect("get", &format!("--bucket s3/site --key a --at {good}")).ok(), "a");

    site.run(&format!("backup apply {plan}")).ok();
    assert_eq!(contents(), ["a", "b", "d"]);
    site.run(&format!("backup apply {plan} --undo")).ok();
    assert_eq!(contents(), ["bad", "junk", "d"]);
}
