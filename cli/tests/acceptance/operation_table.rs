//! A request for each operation of each API that touches stored values.

use crate::{
    dynamodb::TableClient,
    harness::{Dev, Http, json},
    s3::admin,
    s3_client::S3,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
};

/// The size of a large value that also fits into an item of a table.
pub(crate) const ITEM_BYTES: usize = 300_000;
/// This many touched bytes are billed as one request, and a remainder is not.
pub(crate) const BYTES_PER_REQUEST: u64 = 64 << 10;
pub(crate) const VALUE: u64 = 4 * BYTES_PER_REQUEST;
/// The least bill of an operation that reads only keys, or small values.
const REQUEST: u64 = BYTES_PER_REQUEST;

const OBJECT: &str = "/buckets/b/keys/k";
const SET: &str = "/types/sets/buckets/b/datatypes/k";
const JSON: &str = "content-type: application/json";
const JOB: &str = r#"{"inputs": INPUTS, "query": [{"link": {"tag": "none"}}]}"#;

/// An operation, the least that it must bill in bytes, and a request that returns the text of a refusal.
pub(crate) type Row = (&'static str, u64, fn(&Clients) -> Result<(), String>);

#[rustfmt::skip]
pub(crate) const ROWS: &[Row] = &[
    ("getObject", VALUE, |it| it.http("GET", OBJECT, "")),
    ("headObject", VALUE, |it| it.http("HEAD", OBJECT, "")),
    ("putObject", VALUE, |it| it.http("PUT", OBJECT, &it.large())),
    ("postObject", VALUE, |it| it.http("POST", OBJECT, &it.large())),
    ("createObject", VALUE, |it| it.http("POST", "/buckets/new/keys", &it.large())),
    ("deleteObject", VALUE, |it| it.http("DELETE", OBJECT, "")),
    ("batchGet", VALUE, |it| it.http("POST", "/buckets/b/batch/get?head=true", r#"{"keys": ["k"]}"#)),
    ("batchPut", VALUE, |it| it.http("POST", "/buckets/b/batch/put", &json!({"items": [{"key": "k", "value": it.large()}]}).to_string())),
    ("batchDelete", VALUE, |it| it.http("POST", "/buckets/b/batch/delete", r#"{"items": [{"key": "k"}]}"#)),
    ("batchTouch", VALUE, |it| it.http("POST", "/buckets/b/batch/touch?ttl=600", r#"{"keys": ["k"]}"#)),
    ("readRange", VALUE, |it| it.http("POST", "/buckets/b/range", r#"{"select": "values"}"#)),
    ("walkLinks", VALUE, |it| it.http("GET", "/buckets/b/keys/k/_,_,1", "")),
    ("createDataType", VALUE, |it| it.http("POST", "/types/sets/buckets/new/datatypes", &json!({"add": it.large()}).to_string())),
    ("getDataType", VALUE, |it| it.http("GET", SET, "")),
    ("updateDataType", VALUE, |it| it.http("POST", SET, r#"{"add": "small"}"#)),
    ("transact", VALUE, |it| it.http("POST", "/transaction", r#"{"items": [{"op": "delete", "type": "c", "bucket": "b", "key": "k"}]}"#)),
    ("runJob", VALUE, |it| it.http("POST", "/mapred", &JOB.replace("INPUTS", r#""b""#))),
    ("incrementCounter", REQUEST, |it| it.http("POST", "/buckets/counters/counters/k", "1")),
    ("getCounter", REQUEST, |it| it.http("GET", "/buckets/counters/counters/k", "")),
    ("listBuckets", REQUEST, |it| it.http("GET", "/buckets?buckets=true", "")),
    ("listKeys", REQUEST, |it| it.http("GET", "/buckets/b/keys?keys=true", "")),
    ("queryIndexAll", REQUEST, |it| it.http("GET", "/buckets/b/index/$bucket", "")),
    ("queryIndexTerm", REQUEST, |it| it.http("GET", "/buckets/b/index/$key/k", "")),
    ("queryIndexRange", REQUEST, |it| it.http("GET", "/buckets/b/index/$key/a/z", "")),
    ("search", REQUEST, |it| it.http("GET", "/search/query/all?q=*:*", "")),
    ("searchByForm", REQUEST, |it| it.form("/search/query/all", "q=*:*")),
    ("pollFeed", REQUEST, |it| it.http("POST", "/feeds/all/next", r#"{"wait_ms": 0}"#)),

    ("RpbGetReq", VALUE, |it| it.pb(9, &[text(1, "b"), text(2, "k"), number(8, 1)])),
    ("RpbPutReq", VALUE, |it| it.pb(11, &[text(1, "b"), text(2, "k"), text(4, text(1, it.large()))])),
    ("RpbDelReq", VALUE, |it| it.pb(13, &[text(1, "b"), text(2, "k")])),
    ("RpbListBucketsReq", REQUEST, |it| it.pb(15, &[])),
    ("RpbListKeysReq", REQUEST, |it| it.pb(17, &[text(1, "b")])),
    ("RpbMapRedReq", VALUE, |it| it.pb(23, &[text(1, JOB.replace("INPUTS", r#"[["b", "k"]]"#)), text(2, "application/json")])),
    ("RpbIndexReq", REQUEST, |it| it.pb(25, &[text(1, "b"), text(2, "$key"), number(3, 0), text(4, "k")])),
    ("RpbSearchQueryReq", REQUEST, |it| it.pb(27, &[text(1, "*:*"), text(2, "all")])),
    ("RpbCSBucketReq", VALUE, |it| it.pb(40, &[text(1, "b"), text(2, "a")])),
    ("RpbCounterUpdateReq", REQUEST, |it| it.pb(50, &[text(1, "counters"), text(2, "k"), number(3, 2)])),
    ("RpbCounterGetReq", REQUEST, |it| it.pb(52, &[text(1, "counters"), text(2, "k")])),
    ("DtFetchReq", VALUE, |it| it.pb(80, &[text(1, "b"), text(2, "k"), text(3, "sets")])),
    ("DtUpdateReq", VALUE, |it| it.pb(82, &[text(1, "b"), text(2, "k"), text(3, "sets"), text(5, text(2, text(1, "x")))])),
    ("RondelBatchReq", VALUE, |it| it.pb(242, &[text(1, [text(1, "b"), text(2, "k"), number(8, 1)].concat())])),
    ("RondelPollReq", REQUEST, |it| it.pb(246, &[text(1, "all")])),
    ("RondelTransactionReq", VALUE, |it| it.pb(248, &[text(1, [number(1, 2), text(2, "c"), text(3, "b"), text(4, "k"), number(7, 2)].concat())])),
    ("RondelRangeReq", VALUE, |it| it.pb(250, &[text(1, "b"), number(13, 1)])),

    ("GetObject", VALUE, |it| it.s3("GET", "/docs/k", &[("range", "bytes=0-0")], "")),
    ("PutObject", VALUE, |it| it.s3("PUT", "/docs/k", &[], &it.large())),
    ("CopyObject", VALUE, |it| it.s3("PUT", "/docs/copy", &[("x-amz-copy-source", "docs/k")], "")),
    ("UploadPart", VALUE, |it| it.s3("PUT", &it.part, &[], &it.large())),
    ("UploadPartCopy", VALUE, |it| it.s3("PUT", &it.part, &[("x-amz-copy-source", "docs/k")], "")),
    ("HeadObject", REQUEST, |it| it.s3("HEAD", "/docs/k", &[], "")),
    ("DeleteObject", REQUEST, |it| it.s3("DELETE", "/docs/k", &[], "")),
    ("ListObjects", REQUEST, |it| it.s3("GET", "/docs", &[], "")),
    ("ListObjectsV2", REQUEST, |it| it.s3("GET", "/docs?list-type=2", &[], "")),
    ("ListObjectVersions", REQUEST, |it| it.s3("GET", "/docs?versions", &[], "")),

    ("GetItem", VALUE, |it| it.table("GetItem", json!({"TableName": "tab", "Key": key(), "ProjectionExpression": "id"}))),
    ("PutItem", VALUE, |it| it.table("PutItem", json!({"TableName": "tab", "Item": key()}))),
    ("UpdateItem", VALUE, |it| it.table("UpdateItem", json!({"TableName": "tab", "Key": key(), "UpdateExpression": "REMOVE x"}))),
    ("DeleteItem", VALUE, |it| it.table("DeleteItem", json!({"TableName": "tab", "Key": key()}))),
    ("BatchGetItem", VALUE, |it| it.table("BatchGetItem", json!({"RequestItems": {"tab": {"Keys": [key()], "ProjectionExpression": "id"}}}))),
    ("BatchWriteItem", VALUE, |it| it.table("BatchWriteItem", json!({"RequestItems": {"tab": [{"DeleteRequest": {"Key": key()}}]}}))),
    ("Scan", VALUE, |it| it.table("Scan", json!({"TableName": "tab", "Select": "COUNT"}))),
    ("Query", VALUE, |it| it.table("Query", json!({"TableName": "tab", "Select": "COUNT", "KeyConditionExpression": "id = :k",
        "ExpressionAttributeValues": {":k": key()["id"]}}))),
    ("TransactGetItems", VALUE, |it| it.table("TransactGetItems", json!({"TransactItems": [{"Get": {"TableName": "tab", "Key": key(),
        "ProjectionExpression": "id"}}]}))),
    ("TransactWriteItems", VALUE, |it| it.table("TransactWriteItems", json!({"TransactItems": [{"ConditionCheck": {"TableName": "tab",
        "Key": key(), "ConditionExpression": "attribute_exists(id)"}}]}))),
    ("GetRecords", REQUEST, |it| it.table("GetRecords", it.shard.clone())),
];

/// The operations that touch only settings or metadata of a bounded size, whatever the stored values.
const WITHOUT_VALUES: &str = "
    listResources ping getStatistics getListeners getMembers getDescription getPreflist getJobUsage getBucket getBucketProperties
    setBucketProperties resetBucketProperties getTypeProperties setTypeProperties listSearchIndexes getSearchIndex createSearchIndex
    deleteSearchIndex getSearchSchema putSearchSchema listFeeds getFeed createFeed deleteFeed skipChange updateFeed retryFeed

    RpbPingReq RpbGetClientIdReq RpbSetClientIdReq RpbGetServerInfoReq RpbGetBucketReq RpbSetBucketReq RpbResetBucketReq
    RpbGetBucketTypeReq RpbSetBucketTypeReq RpbGetBucketKeyPreflistReq RpbYokozunaIndexGetReq RpbYokozunaIndexPutReq
    RpbYokozunaIndexDeleteReq RpbYokozunaSchemaGetReq RpbYokozunaSchemaPutReq RondelRingReq RondelFeedReq RpbAuthReq RpbStartTls

    GetObjectAttributes GetObjectAcl GetObjectRetention GetObjectLegalHold GetObjectTagging ListParts PutObjectAcl PutObjectRetention
    PutObjectLegalHold PutObjectTagging CreateMultipartUpload CompleteMultipartUpload DeleteObjectTagging AbortMultipartUpload
    DeleteObjects GetBucketAcl GetBucketCors GetBucketLifecycleConfiguration GetBucketLocation GetBucketPolicy GetBucketPolicyStatus
    GetObjectLockConfiguration GetBucketEncryption GetPublicAccessBlock GetBucketNotificationConfiguration GetBucketReplication
    GetBucketTagging GetBucketVersioning ListMultipartUploads HeadBucket PutBucketAcl PutBucketCors PutBucketLifecycleConfiguration
    PutBucketPolicy PutObjectLockConfiguration PutBucketEncryption PutPublicAccessBlock PutBucketNotificationConfiguration
    PutBucketReplication PutBucketTagging PutBucketVersioning CreateBucket DeleteBucketCors DeleteBucketLifecycle DeleteBucketPolicy
    DeleteBucketEncryption DeletePublicAccessBlock DeleteBucketReplication DeleteBucketTagging DeleteBucket ListBuckets

    CreateTable UpdateTable DeleteTable UpdateTimeToLive TagResource UntagResource ListTables DescribeTable DescribeTimeToLive
    ListTagsOfResource DescribeContinuousBackups DescribeEndpoints DescribeLimits ListStreams DescribeStream GetShardIterator";

/// The operations that store their body as `PutObject` does, which is billed as it arrives.
const LIKE_PUT_OBJECT: &str = "PostObject ReplicateObject";

#[test]
fn every_operation_has_a_row() {
    let quoted_after = |source: &'static str, start: &'static str| {
        source.split(start).skip(1).filter_map(|rest| rest.split('"').next())
    };
    let tables = quoted_after(include_str!("../../../server/dynamodb/src/dispatch.rs"), "operation!(\"");
    let s3 = quoted_after(include_str!("../../../server/s3/src/listener/routes/table.rs"), "route(\"");

    // Other tests compare these two lists with what a node serves.
    let pb = include_str!("../../../docs/using/http.md").lines();
    let pb = pb.filter(|line| line.strip_prefix("| ").is_some_and(|row| row.starts_with(char::is_numeric)));
    let description = json(include_str!("../../../server/src/http/openapi.json"));
    let methods = description["paths"]
        .as_object()
        .unwrap()
        .values()
        .flat_map(|path| path.as_object().unwrap().values());
    let http = methods.filter_map(|method| method["operationId"].as_str());

    // Other paths and `HEAD` lead to the same handlers.
    let http = http.map(|name| name.trim_end_matches("InType").trim_end_matches("Legacy"));
    let http = http.filter(|name| !name.starts_with("head") || *name == "headObject");

    let served: BTreeSet<&str> =
        tables.chain(s3).chain(pb.filter_map(|row| row.split('`').nth(1))).chain(http).collect();
    let others = WITHOUT_VALUES.split_whitespace().chain(LIKE_PUT_OBJECT.split_whitespace());
    let listed: BTreeSet<&str> = ROWS.iter().map(|row| row.0).chain(others).collect();
    assert_eq!(&served ^ &listed, BTreeSet::new());
}

pub(crate) struct Clients {
    http: String,
    pb: String,
    s3: S3,
    tables: TableClient,
    /// The path of a part of an upload.
    part: String,
    /// A request for the records of a stream.
    shard: Value,
    value_bytes: usize,
}

impl Clients {
    pub(crate) fn prepare(dev: &Dev, value_bytes: usize) -> Self {
        let (key_id, secret) = dev.s3_key();
        let mut it = Self {
            http: dev.address("node1", "http"),
            pb: dev.address("node1", "pb"),
            s3: S3::new(&dev.address("node1", "s3"), dev.s3_key()),
            tables: TableClient { address: dev.address("node1", "dynamodb"), key_id, secret },
            part: String::new(),
            shard: Value::Null,
            value_bytes,
        };

        for (name, property) in [("sets", "datatype=set"), ("c", "consistent=true")] {
            admin(dev, &format!("bucket-type create {name} {property}"));
            admin(dev, &format!("bucket-type activate {name}"));
        }
        it.http("PUT", "/buckets/counters/props", r#"{"props": {"allow_mult": true}}"#).unwrap();
        it.http("PUT", "/buckets/b/props", r#"{"props": {"allow_mult": false}}"#).unwrap();
        it.http("PUT", "/search/index/all", "{}").unwrap();
        it.http("PUT", "/feeds/all", r#"{"bucket": "quiet"}"#).unwrap();

        it.s3("PUT", "/docs", &[], "").unwrap();
        let upload = it.s3.send("POST", "/docs/parts?uploads", &[], b"").text();
        it.part = format!(
            "/docs/parts?partNumber=1&uploadId={}",
            upload.split("UploadId>").nth(1).unwrap().trim_end_matches("</")
        );

        let definition = json!({
            "TableName": "tab", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"},
        });
        let arn = it.tables.ok("CreateTable", definition)["TableDescription"]["LatestStreamArn"].take();
        let shard = it.tables.ok("DescribeStream", json!({ "StreamArn": arn }))["StreamDescription"]["Shards"][0]["ShardId"].take();
        it.shard = it.tables.ok(
            "GetShardIterator",
            json!({ "StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" }),
        );
        it
    }

    /// Stores the large values of the API that has this operation.
    pub(crate) fn store_values(&self, operation: &str) {
        if operation.contains("Item") || ["Scan", "Query"].contains(&operation) {
            self.tables.ok(
                "PutItem",
                json!({ "TableName": "tab", "Item": { "id": key()["id"], "text": { "S": "x".repeat(ITEM_BYTES) } } }),
            );
        } else if operation.starts_with(char::is_uppercase) && !operation.ends_with("Req") {
            self.s3("PUT", "/docs/k", &[], &self.large()).unwrap();
        } else {
            let put = json!({ "op": "put", "type": "c", "bucket": "b", "key": "k", "value": self.large(), "if": "any" });
            self.http("PUT", OBJECT, &self.large()).unwrap();
            self.http("POST", SET, &json!({ "add": self.large() }).to_string()).unwrap();
            self.http("POST", "/transaction", &json!({ "items": [put] }).to_string()).unwrap();
        }
    }

    fn large(&self) -> String {
        "x".repeat(self.value_bytes)
    }

    fn http(&self, method: &str, path: &str, body: &str) -> Result<(), String> {
        let answer = Http::connect(&self.http).ask(method, path, &[JSON], body.as_bytes());
        outcome(answer.status, answer.text())
    }

    fn form(&self, path: &str, body: &str) -> Result<(), String> {
        let form = "content-type: application/x-www-form-urlencoded";
        let answer = Http::connect(&self.http).ask("POST", path, &[form], body.as_bytes());
        outcome(answer.status, answer.text())
    }

    fn s3(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Result<(), String> {
        let answer = self.s3.send(method, path, headers, body.as_bytes());
        outcome(answer.status, answer.text())
    }

    pub(crate) fn table(&self, operation: &str, body: Value) -> Result<(), String> {
        let answer = self.tables.send(operation, &body.to_string());
        outcome(answer.status, answer.text())
    }

    /// Sends a message of these fields, and reads the first frame of the response.
    fn pb(&self, code: u8, fields: &[Vec<u8>]) -> Result<(), String> {
        let payload = [vec![code], fields.concat()].concat();
        let mut stream = Http::connect(&self.pb).into_stream();
        stream
            .write_all(&[&u32::try_from(payload.len()).unwrap().to_be_bytes(), &payload[..]].concat())
            .unwrap();

        let mut length = [0; 4];
        stream.read_exact(&mut length).unwrap();
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut response).unwrap();
        outcome(if response[0] == 0 { 400 } else { 200 }, String::from_utf8_lossy(&response).into())
    }
}

/// A batch reports a refusal in its results.
fn outcome(status: u16, text: String) -> Result<(), String> {
    if status < 300 && !text.contains("requests a second") {
        Ok(())
    } else {
        Err(format!("{status}: {text}"))
    }
}

fn key() -> Value {
    json!({ "id": { "S": "k" } })
}

/// Encodes a length-delimited field of Protocol Buffers.
fn text(field: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = vec![field << 3 | 2];
    let mut length = content.as_ref().len();
    while length >= 0x80 {
        encoded.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    [&encoded, &length.to_le_bytes()[..1], content.as_ref()].concat()
}

fn number(field: u8, value: u8) -> Vec<u8> {
    vec![field << 3, value]
}
