//! The DynamoDB listener of a real node. The tests of its crates cover what the operations do.

use crate::{
    harness::{Answer, Dev, Http, eventually, json, rondel},
    s3::admin,
    s3_client::S3,
};
use rondel_server::sigv4::{self, ALGORITHM, RequestSignature};
use serde_json::{Value, json};

const DENIED: &str = "AccessDeniedException";
const TABLE: &str = r#"{"TableName": "carts"}"#;
const KEY: &str = r#"{"TableName": "carts", "Key": {"id": {"S": "a"}}}"#;
const ITEM: &str = r#"{"TableName": "carts", "Item": {"id": {"S": "a"}}}"#;
const DEFINITION: &str = r#"{
    "TableName": "carts", "BillingMode": "PAY_PER_REQUEST",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"}
}"#;

#[test]
fn tables_are_served_within_signatures_grants_and_quotas() {
    let dev = Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new());
    let (key_id, secret) = dev.s3_key();
    let owner = TableClient { address: dev.address("node1", "dynamodb"), key_id, secret };
    let table = owner.ok("CreateTable", DEFINITION)["TableDescription"].take();

    refused_requests_change_nothing(&owner);
    item_operations_work(&TableClient { address: dev.address("node1", "s3"), ..owner.clone() });
    table_operations_work(&owner, &table);
    let poll = stream_has_records(&owner, &table);
    quotas_apply_and_requests_are_billed(&dev, &owner);
    grants_and_ownership_are_not_inherited(&dev, &owner, &poll);

    for event in ["dynamodb:DeleteTable", "dynamodb:Scan", "DynamoDB access key invented"] {
        eventually(event, || dev.log("node1").contains(event).then_some(()));
    }
}

#[test]
fn responses_show_only_what_their_user_may_read_and_a_table_can_be_given_away() {
    let dev = Dev::with_flags(1, &["--dynamodb"], &["tls.plain_from=10.0.0.0/8"], Vec::new());
    let [owner, writer, stranger] = ["ann", "ingest", "cy"].map(|name| TableClient::of_new_user(&dev, name));
    admin(&dev, "security grant riak_core.set_bucket on dynamodb to ann");
    let absent = stranger.send("GetItem", KEY).text();
    owner.fails("GetItem", KEY, "ResourceNotFoundException");
    owner.ok("CreateTable", DEFINITION);
    assert_eq!(stranger.send("GetItem", KEY).text(), absent);

    admin(&dev, "security grant riak_kv.put,riak_core.set_bucket on dynamodb carts to ingest");
    let update = |expression: &str| {
        let values = json!({ ":v": { "N": "1" } });
        with(
            KEY,
            json!({ "UpdateExpression": expression, "ExpressionAttributeValues": values, "ReturnConsumedCapacity": "TOTAL" }),
        )
    };
    let on_absent_item = writer.ok("UpdateItem", update("SET a = :v"));
    owner.ok(
        "PutItem",
        with(TABLE, json!({ "Item": { "id": { "S": "a" }, "text": { "S": "x".repeat(9_000) } } })),
    );
    assert_eq!(writer.ok("UpdateItem", update("SET a = :v")), on_absent_item);
    for expression in ["SET a = salary + :v", "ADD salary :v", "SET a.b = :v"] {
        writer.fails("UpdateItem", update(expression), "riak_kv.get");
    }
    let changed = writer.ok("UpdateTable", with(TABLE, json!({ "DeletionProtectionEnabled": false })));
    assert_eq!(changed["TableDescription"]["KeySchema"], Value::Null);

    assert!(
        admin(&dev, "security revoke riak_kv.get on dynamodb carts from ann")
            .to_string()
            .contains("set-owner")
    );
    admin(&dev, "dynamodb set-owner carts cy");
    owner.fails("Scan", TABLE, DENIED);
    assert_eq!(stranger.ok("Scan", TABLE)["Count"], 1);

    admin(&dev, "security enable --closed");
    stranger.fails("Scan", TABLE, "tls.plain_from");
}

#[test]
fn a_restore_gives_no_grant_or_quota_to_another_table_or_bucket_of_the_name() {
    let dev = Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new());
    let [ann, bob, cy] = ["ann", "bob", "cy"].map(|name| TableClient::of_new_user(&dev, name));
    let bucket = |dev: &Dev, user: &TableClient, method| {
        S3::new(&dev.address("node1", "s3"), (user.key_id.clone(), user.secret.clone()))
            .send(method, "/docs", &[], b"")
            .status
    };
    let backups = dev.scratch("backups").display().to_string();
    for kind in ["dynamodb", "s3"] {
        admin(&dev, &format!("security grant riak_core.set_bucket on {kind} to ann,bob"));
    }

    ann.ok("CreateTable", DEFINITION);
    assert_eq!(bucket(&dev, &ann, "PUT"), 200);
    admin(&dev, "quota set --bucket dynamodb/carts objects=2");
    admin(&dev, "quota set --bucket s3/docs objects=2");
    let first = admin(&dev, &format!("backup create {backups}"))["name"].as_str().unwrap().to_owned();

    ann.ok("DeleteTable", TABLE);
    bob.ok("CreateTable", DEFINITION);
    assert_eq!([bucket(&dev, &ann, "DELETE"), bucket(&dev, &bob, "PUT")], [204, 200]);
    for target in ["dynamodb carts", "s3 docs"] {
        admin(&dev, &format!("security grant riak_kv.get,riak_kv.list_keys on {target} to cy"));
    }
    admin(&dev, &format!("backup create {backups}"));

    let restore = |dev: &Dev| {
        rondel(["backup", "restore", &backups, "--at", &first, "--dir", dev.dir().to_str().unwrap()])
    };
    assert_eq!(restore(&dev).code, Some(1));
    assert_eq!(admin(&dev, "quota list")["quotas"], json!([]));

    bob.ok("DeleteTable", TABLE);
    ann.ok("CreateTable", DEFINITION);
    restore(&dev);
    assert_eq!(admin(&dev, "quota list")["quotas"], json!([]));

    let other = Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new());
    assert_eq!(restore(&other).code, Some(0));
    let address = other.address("node1", "dynamodb");
    TableClient { address: address.clone(), ..ann.clone() }.ok("Scan", TABLE);
    TableClient { address, ..cy.clone() }.fails("Scan", TABLE, DENIED);
    assert_eq!([bucket(&other, &ann, "GET"), bucket(&other, &cy, "GET")], [200, 403]);
    assert_eq!(admin(&other, "quota list")["quotas"].as_array().unwrap().len(), 2);
}

fn refused_requests_change_nothing(owner: &TableClient) {
    TableClient { secret: "wrong".into(), ..owner.clone() }.fails(
        "PutItem",
        ITEM,
        "InvalidSignatureException",
    );
    TableClient { key_id: "invented".into(), ..owner.clone() }.fails(
        "PutItem",
        ITEM,
        "UnrecognizedClientException",
    );

    owner.fails("ExecuteStatement", "{}", "UnknownOperationException");
    owner.fails("PutItem", &ITEM[1..], "SerializationException");
    owner.fails("PutItem", with(ITEM, json!({ "DryRun": true })), "ValidationException");
    owner.fails("DeleteTable", with(TABLE, json!({ "DryRun": true })), "ValidationException");
    assert_eq!(owner.send("PutItem", &(" ".repeat(16 << 20) + ITEM)).status, 413);

    let absent = owner.send("GetItem", KEY);
    assert_eq!((&*absent.text(), absent.header("x-amz-crc32")), ("{}", "2745614147"));
    assert!(!absent.header("x-amzn-RequestId").is_empty());
}

fn item_operations_work(owner: &TableClient) {
    let large = json!({ "id": { "S": "b" }, "text": { "S": "x".repeat(200_000) } });
    owner.ok("BatchWriteItem", json!({ "RequestItems": { "carts": [{ "PutRequest": { "Item": large } }] } }));
    let batch =
        owner.ok("BatchGetItem", json!({ "RequestItems": { "carts": { "Keys": [{ "id": large["id"] }] } } }));
    assert_eq!(batch["Responses"]["carts"][0], large);

    let add = with(
        KEY,
        json!({ "UpdateExpression": "ADD n :n", "ExpressionAttributeValues": { ":n": { "N": "1" } } }),
    );
    owner.ok("PutItem", ITEM);
    owner.ok("UpdateItem", &add);
    owner.ok("TransactWriteItems", json!({ "TransactItems": [{ "Update": add }] }));
    let read = owner.ok("TransactGetItems", json!({ "TransactItems": [{ "Get": json(KEY) }] }));
    assert_eq!(read["Responses"][0]["Item"]["n"]["N"], "2");

    let query =
        json!({ "KeyConditionExpression": "id = :a", "ExpressionAttributeValues": { ":a": { "S": "a" } } });
    assert_eq!(owner.ok("Query", with(TABLE, query))["Count"], 1);
    owner.ok("DeleteItem", KEY);
    assert_eq!(owner.ok("Scan", TABLE)["Count"], 1);
}

fn table_operations_work(owner: &TableClient, table: &Value) {
    let arn = &table["TableArn"];
    let tags = json!([{ "Key": "a", "Value": "1" }, { "Key": "b", "Value": "2" }]);
    for (operation, request) in [
        ("TagResource", json!({ "ResourceArn": arn, "Tags": tags })),
        ("UntagResource", json!({ "ResourceArn": arn, "TagKeys": ["a"] })),
    ] {
        let answer = owner.send(operation, &request.to_string());
        assert_eq!((answer.status, &*answer.text()), (200, ""), "{operation}");
    }
    assert_eq!(owner.ok("ListTagsOfResource", json!({ "ResourceArn": arn }))["Tags"], json!([tags[1]]));

    let expiry = json!({ "TimeToLiveSpecification": { "Enabled": true, "AttributeName": "until" } });
    owner.ok("UpdateTimeToLive", with(TABLE, expiry));
    assert_eq!(owner.ok("DescribeTimeToLive", TABLE)["TimeToLiveDescription"]["AttributeName"], "until");

    assert_eq!(owner.ok("DescribeTable", json!({ "TableName": arn }))["Table"]["TableName"], "carts");
    assert_eq!(owner.ok("DescribeEndpoints", "{}")["Endpoints"][0]["Address"], "node");
    owner.ok("DescribeContinuousBackups", TABLE);
    owner.ok("DescribeLimits", "{}");
}

/// Returns a `GetRecords` request that finds records.
fn stream_has_records(owner: &TableClient, table: &Value) -> Value {
    let arn = &table["LatestStreamArn"];
    assert_eq!(owner.ok("ListStreams", TABLE)["Streams"][0]["StreamArn"], *arn);

    let stream = owner.ok("DescribeStream", json!({ "StreamArn": arn }));
    let polls = stream["StreamDescription"]["Shards"].as_array().unwrap().iter().map(|shard| {
        let start =
            json!({ "StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON" });
        owner.ok("GetShardIterator", start)
    });
    eventually("a record", || {
        polls.clone().find(|poll| owner.ok("GetRecords", poll)["Records"][0].is_object())
    })
}

fn quotas_apply_and_requests_are_billed(dev: &Dev, owner: &TableClient) {
    eventually("the table's usage", || {
        admin(dev, "usage")["buckets"][0]["objects"].as_u64().filter(|items| *items > 0)
    });
    admin(dev, "quota set --user dev bytes=1000");
    admin(dev, "quota set --bucket dynamodb/carts objects=1");
    owner.fails_soon("PutItem", ITEM, "the quota of dynamodb/carts is used up");
    owner.ok("DeleteItem", KEY);
    admin(dev, "quota set --bucket dynamodb/carts objects=100");
    owner.fails_soon("PutItem", ITEM, "of 1000 bytes");

    admin(dev, "quota set --user dev bandwidth=1");
    owner.fails_soon("GetItem", KEY, "ThrottlingException");
    admin(dev, "quota remove --user dev");

    eventually("a bill", || {
        owner.ok("GetItem", KEY);
        let now = timestamp();
        let bill = admin(dev, &format!("usage --month {}-{}", &now[..4], &now[4..6]));
        bill["lines"]
            .as_array()?
            .iter()
            .any(|line| line["user"] == "dev" && line["bucket"] == "carts")
            .then_some(())
    });
}

fn grants_and_ownership_are_not_inherited(dev: &Dev, owner: &TableClient, poll: &Value) {
    let add_user = |name| TableClient::of_new_user(dev, name);
    let bob = add_user("bob");
    bob.fails("CreateTable", DEFINITION, DENIED);
    admin(dev, "security grant riak_core.set_bucket on dynamodb to bob");
    bob.fails("DeleteTable", TABLE, DENIED);
    assert_eq!(bob.ok("ListTables", "{}")["TableNames"], json!([]));

    admin(dev, "security grant riak_kv.get on dynamodb carts to bob");
    assert_eq!(bob.ok("ListTables", "{}")["TableNames"], json!(["carts"]));
    bob.fails("PutItem", ITEM, DENIED);
    bob.fails("Scan", TABLE, DENIED);
    bob.fails("GetRecords", poll, DENIED);

    // A refused deletion keeps the grants.
    owner.ok("UpdateTable", with(TABLE, json!({ "DeletionProtectionEnabled": true })));
    owner.fails("DeleteTable", TABLE, "protected");
    bob.ok("GetItem", KEY);
    owner.ok("UpdateTable", with(TABLE, json!({ "DeletionProtectionEnabled": false })));

    owner.ok("DeleteTable", TABLE);
    owner.ok("CreateTable", DEFINITION);
    bob.fails("GetItem", KEY, DENIED);
    assert_eq!(admin(dev, "quota list")["quotas"], json!([]));

    // A grant on the new table does not open the stream of the old one.
    admin(dev, "security grant riak_kv.get,riak_kv.list_keys on dynamodb carts to bob");
    bob.ok("Scan", TABLE);
    bob.fails("GetRecords", poll, DENIED);
    owner.ok("GetRecords", poll);

    assert!(admin(dev, "security del-user dev").to_string().contains("dynamodb/carts"));
    add_user("dev").fails("GetItem", KEY, DENIED);
    owner.fails("GetItem", KEY, "UnrecognizedClientException");
}

#[derive(Clone)]
pub(crate) struct TableClient {
    pub(crate) address: String,
    pub(crate) key_id: String,
    pub(crate) secret: String,
}

impl TableClient {
    fn of_new_user(dev: &Dev, name: &str) -> Self {
        admin(dev, &format!("security add-user {name}"));
        let key = admin(dev, &format!("security add-key {name}"));
        let [key_id, secret] = ["id", "secret"].map(|field| key[field].as_str().unwrap().to_owned());
        Self { address: dev.address("node1", "dynamodb"), key_id, secret }
    }

    #[track_caller]
    pub(crate) fn ok(&self, operation: &str, body: impl ToString) -> Value {
        let answer = self.send(operation, &body.to_string());
        assert_eq!(answer.status, 200, "{operation}: {}", answer.text());
        json(&answer.text())
    }

    #[track_caller]
    fn fails(&self, operation: &str, body: impl ToString, expected: &str) {
        let answer = self.send(operation, &body.to_string());
        assert!(answer.status == 400 && answer.text().contains(expected), "{operation}: {}", answer.text());
    }

    #[track_caller]
    fn fails_soon(&self, operation: &str, body: &str, expected: &str) {
        eventually(expected, || self.send(operation, body).text().contains(expected).then_some(()));
    }

    pub(crate) fn send(&self, operation: &str, body: &str) -> Answer {
        self.send_with(operation, body, &[])
    }

    /// Sends a request with further headers, which it does not sign.
    pub(crate) fn send_with(&self, operation: &str, body: &str, headers: &[&str]) -> Answer {
        let time = timestamp();
        let date = format!("x-amz-date:{time}");
        let target = format!("x-amz-target:DynamoDB_20120810.{operation}");
        let names = "host;x-amz-date;x-amz-target";
        let hash = sigv4::sha256_hex(body.as_bytes());
        let canonical = format!("POST\n/\n\nhost:node\n{date}\n{target}\n\n{names}\n{hash}");

        let scope = format!("{time:.8}/local/dynamodb/aws4_request");
        let signature = RequestSignature::new(&self.secret, &time, &scope, canonical.as_bytes()).to_hex();
        let authorization = format!(
            "authorization: {ALGORITHM} Credential={}/{scope}, SignedHeaders={names}, Signature={signature}",
            self.key_id
        );
        let headers = [&[date.as_str(), &target, &authorization], headers].concat();
        Http::connect(&self.address).ask("POST", "/", &headers, body.as_bytes())
    }
}

fn with(request: &str, mut fields: Value) -> Value {
    fields.as_object_mut().unwrap().append(json(request).as_object_mut().unwrap());
    fields
}

fn timestamp() -> String {
    sigv4::timestamp(time::OffsetDateTime::now_utc().unix_timestamp().cast_unsigned() * 1_000)
}
