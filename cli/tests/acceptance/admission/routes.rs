//! A request for each route. The lists are read from the listeners' source or checked against it, so none can be missed.

use bytes::BytesMut;
use rondel_proto::riak::{
    Code, Coded,
    batch::RondelBatchReq,
    feed::{FeedAction, FeedMessage as _, RondelFeedReq, RondelPollReq},
    http::Resource,
    messages::*,
    pbc,
    range::RondelRangeReq,
    ring::RondelRingReq,
    transaction::{RondelTransactionItem, RondelTransactionReq},
};
use std::{fs, path::Path};

pub(super) struct Route {
    pub(super) name: String,
    pub(super) request: Request,
}

pub(super) enum Request {
    Message(Vec<u8>),
    Http {
        listener: &'static str,
        method: &'static str,
        target: String,
        body: &'static str,
    },
    S3 {
        method: String,
        target: String,
        headers: &'static [(&'static str, &'static str)],
        body: &'static str,
    },
}

pub(super) const POLICY: &str = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::docs/x"}}"#;
const JOB: &str = r#"{"inputs":[["b","k"]],"query":[]}"#;
const PROPS: &str = r#"{"props":{"r":1}}"#;

const HTTP: &[(&str, &str, &str)] = &[
    ("PUT", "/buckets/b/keys/k", "1"),
    ("GET", "/buckets/b/keys/k", ""),
    ("HEAD", "/buckets/b/keys/k", ""),
    ("GET", "/buckets/b/keys/k/_,_,_", ""),
    ("GET", "/buckets/b/keys/k/preflist", ""),
    ("DELETE", "/buckets/b/keys/k", ""),
    ("POST", "/buckets/b/keys", "1"),
    ("GET", "/buckets/b/keys?keys=true", ""),
    ("GET", "/buckets?buckets=true", ""),
    ("GET", "/riak/b", ""),
    ("GET", "/buckets/b/props", ""),
    ("PUT", "/buckets/b/props", PROPS),
    ("DELETE", "/buckets/b/props", ""),
    ("GET", "/types/sets/props", ""),
    ("PUT", "/types/sets/props", PROPS),
    ("GET", "/buckets/b/index/a_bin/x", ""),
    ("POST", "/mapred", JOB),
    ("GET", "/types/sets/buckets/b/datatypes/k", ""),
    ("POST", "/types/sets/buckets/b/datatypes/k", r#"{"add":"a"}"#),
    ("GET", "/buckets/b/counters/c", ""),
    ("POST", "/buckets/b/counters/c", "1"),
    ("POST", "/buckets/b/batch/get", r#"{"keys":["k"]}"#),
    ("POST", "/buckets/b/batch/put", r#"{"items":[{"key":"k","value":"1"}]}"#),
    ("POST", "/buckets/b/batch/touch?ttl=3600", r#"{"keys":["k"]}"#),
    ("POST", "/buckets/b/range", "{}"),
    ("POST", "/buckets/b/range", r#"{"select":"values","reverse":true}"#),
    ("POST", "/buckets/b/range", r#"{"select":"count","index":"a_bin"}"#),
    ("GET", "/v1/buckets/b/keys/k", ""),
    ("POST", "/buckets/b/batch/delete", r#"{"items":[{"key":"k"}]}"#),
    ("POST", "/transaction", r#"{"items":[{"op":"get","type":"bank","bucket":"b","key":"k"}]}"#),
    ("POST", "/transaction", r#"{"items":[{"op":"delete","type":"bank","bucket":"b","key":"k"}]}"#),
    ("GET", "/feeds", ""),
    ("GET", "/feeds/f", ""),
    ("POST", "/feeds/f/next", "{}"),
    ("POST", "/feeds/f/skip", r#"{"key":"k"}"#),
    ("POST", "/feeds/f/retry", r#"{"key":"k"}"#),
    ("POST", "/feeds/f/update", r#"{"retention_s":259200}"#),
    ("DELETE", "/feeds/g", ""),
    ("PUT", "/feeds/g", r#"{"bucket":"fed"}"#),
    ("GET", "/search/query/i?q=a", ""),
    ("GET", "/solr/i/select?q=a", ""),
    ("GET", "/search/index", ""),
    ("GET", "/search/index/i", ""),
    ("PUT", "/search/index/i", ""),
    ("DELETE", "/search/index/i", ""),
    ("GET", "/search/schema/s", ""),
    ("PUT", "/search/schema/s", "<schema/>"),
];

/// Returns the routes that act on users' data.
pub(super) fn of_data() -> Vec<Route> {
    let paths = HTTP.iter().filter_map(|(_, target, _)| target.split('?').next());
    let covered = format!("{:?} Root Ping Stats", Vec::from_iter(paths.filter_map(Resource::of)));
    for arm in source("src/http/route.rs").split("  Resource::").skip(1) {
        let resource = arm.split([' ', '(']).next().unwrap();
        assert!(covered.contains(resource), "the table lacks the HTTP resource {resource}");
    }

    let mut routes = messages();
    routes.extend(HTTP.iter().map(|(method, target, body)| http("http", method, target, body)));
    routes.extend(admin(".route_for_data("));
    routes.extend(source("s3/src/listener/routes/table.rs").split("  route(").skip(1).map(s3));
    assert!(routes.len() > 100);
    routes
}

/// Returns the admin API's routes for all users, which are limited but not billed.
pub(super) fn of_users() -> Vec<Route> {
    let mut routes = admin(".route_for_users(");
    routes.retain(|route| route.name.contains("/v1/"));
    assert!(routes.len() > 5);
    routes
}

/// Returns the routes that need a login, but are not billed.
pub(super) fn of_operators() -> Vec<Route> {
    let mut routes = admin(".route(");
    routes.extend(admin(".route_for_users("));
    routes.push(http("http", "GET", "/stats", ""));
    assert!(routes.len() > 60);
    routes
}

/// Returns the message codes that are neither in `routes` nor open to guests.
pub(super) fn other_message_codes(routes: &[Route]) -> impl Iterator<Item = u8> {
    let public = [
        Code::RpbPingReq,
        Code::RpbGetServerInfoReq,
        Code::RpbGetClientIdReq,
        Code::RpbSetClientIdReq,
        Code::RpbAuthReq,
        Code::RpbStartTls,
    ];
    let is_routed =
        |code| routes.iter().any(|it| matches!(&it.request, Request::Message(frame) if frame[4] == code));
    (0..=u8::MAX).filter(move |code| !is_routed(*code) && !public.map(Code::number).contains(code))
}

pub(super) fn frame(message: &impl Coded) -> Vec<u8> {
    let mut out = BytesMut::new();
    pbc::put(&mut out, message).unwrap();
    out.into()
}

fn messages() -> Vec<Route> {
    let [b, k] = ["b", "k"].map(|name| move || bytes::Bytes::from(name));
    let get = frame(&RpbGetReq { bucket: b(), key: k(), ..Default::default() });
    let add = DtOp { set_op: Some(SetOp { adds: vec![k()], removes: Vec::new() }), ..Default::default() };

    let mut batch = BytesMut::new();
    let mut items = RondelBatchReq::default();
    items.gets.push(get[5..].to_vec().into());
    items.put(&mut batch);
    let mut ring = BytesMut::new();
    RondelRingReq::default().put(&mut ring);
    let mut feed = BytesMut::new();
    RondelFeedReq::new(FeedAction::Status, "f").put(&mut feed);
    let mut poll = BytesMut::new();
    let mut request = RondelPollReq::default();
    request.name = "f".into();
    request.put(&mut poll);

    let mut item = RondelTransactionItem::default();
    item.r#type = "bank".into();
    item.bucket = b();
    item.key = k();
    let mut request = RondelTransactionReq::default();
    request.items.push(item);
    let mut transaction = BytesMut::new();
    request.put(&mut transaction);

    let mut request = RondelRangeReq::default();
    request.bucket = b();
    let mut range = BytesMut::new();
    request.put(&mut range);

    let frames = [
        get,
        batch.into(),
        range.into(),
        ring.into(),
        feed.into(),
        poll.into(),
        transaction.into(),
        frame(&RpbPutReq { bucket: b(), ..Default::default() }),
        frame(&RpbDelReq { bucket: b(), key: k(), ..Default::default() }),
        frame(&DtFetchReq { r#type: "sets".into(), bucket: b(), key: k(), ..Default::default() }),
        frame(&DtUpdateReq { r#type: "sets".into(), bucket: b(), op: add, ..Default::default() }),
        frame(&RpbCounterGetReq { bucket: b(), key: k(), ..Default::default() }),
        frame(&RpbCounterUpdateReq { bucket: b(), key: "c".into(), ..Default::default() }),
        frame(&RpbListKeysReq { bucket: b(), ..Default::default() }),
        frame(&RpbListBucketsReq::default()),
        frame(&RpbIndexReq { bucket: b(), index: "a_bin".into(), key: Some(k()), ..Default::default() }),
        frame(&RpbCSBucketReq { bucket: "empty".into(), ..Default::default() }),
        frame(&RpbMapRedReq { request: JOB.into(), content_type: "application/json".into() }),
        frame(&RpbGetBucketReq { bucket: b(), ..Default::default() }),
        frame(&RpbSetBucketReq { bucket: b(), ..Default::default() }),
        frame(&RpbResetBucketReq { bucket: b(), ..Default::default() }),
        frame(&RpbGetBucketTypeReq { r#type: "sets".into() }),
        frame(&RpbSetBucketTypeReq { r#type: "sets".into(), ..Default::default() }),
        frame(&RpbGetBucketKeyPreflistReq { bucket: b(), key: k(), ..Default::default() }),
        frame(&RpbSearchQueryReq { index: b(), q: k(), ..Default::default() }),
        frame(&RpbYokozunaIndexGetReq::default()),
        frame(&RpbYokozunaIndexPutReq {
            index: RpbYokozunaIndex { name: b(), ..Default::default() },
            timeout: None,
        }),
        frame(&RpbYokozunaIndexDeleteReq { name: b() }),
        frame(&RpbYokozunaSchemaGetReq { name: b() }),
        frame(&RpbYokozunaSchemaPutReq { schema: RpbYokozunaSchema { name: b(), content: None } }),
    ];
    frames
        .map(|frame| Route { name: format!("message {}", frame[4]), request: Request::Message(frame) })
        .into()
}

fn http(listener: &'static str, method: &'static str, target: &str, body: &'static str) -> Route {
    Route {
        name: format!("{method} {target}"),
        request: Request::Http { listener, method, target: target.into(), body },
    }
}

/// Returns the admin routes that this method of the router adds.
fn admin(adder: &str) -> Vec<Route> {
    let mut routes = Vec::new();
    // The routes of backups stand in a table, whose rows a loop adds.
    let source = source("admin/src/serve").replace("  (\"/v1/backup/", ".route(\"/v1/backup/");
    let is_literal = |call: &&str| !call.starts_with("path") && !call.starts_with("Administer, path");
    for call in source.split(adder).skip(1).filter(is_literal) {
        let mut parts = call.split('"').skip(1);
        let path = parts.next().unwrap().replace("{month}", "2020-01");
        let handlers = parts.next().unwrap().split([';', '}']).next().unwrap();

        if handlers.contains("get(") {
            let query =
                if path.ends_with("/query") { "index=i&q=a" } else { "bucket=docs&table=docs&key=k&name=s" };
            routes.push(http("admin", "GET", &format!("{path}?{query}"), ""));
        }
        if handlers.contains("post(") {
            routes.push(http("admin", "POST", &path, r#"{"index":"i","bucket":"b","name":"s","xml":""}"#));
        }
    }
    routes
}

/// The record of a replicated delete marker, and its BLAKE3 hash.
const REPLICA: &str =
    r#"{"key":"k","serial":"00000000000000000000000000000001","is_null":false,"modified_ms":1,"size":0}"#;
const REPLICA_HASH: &str = "2f2ecc3d0855d885a6d74fa8be429ed83f8d67ce41b81ea2f9a9fc0c46b756b0";

/// Returns the request for a row of S3's table: `"Name", "METHOD", Target, &["subresource"])…`.
fn s3(row: &str) -> Route {
    let arguments = row.split(')').next().unwrap();
    let mut texts = arguments.split('"').skip(1).step_by(2);
    let name = texts.next().unwrap();
    let method = texts.next().unwrap().to_owned();
    let path = match arguments.split(", ").nth(2).unwrap() {
        "Object" => "/docs/k",
        "Bucket" => "/docs",
        _ => "/",
    };
    let query = texts.map(|name| match name {
        "uploadId" => format!("{name}={:032}", 1),
        "partNumber" | "list-type" => format!("{name}=2"),
        _ => name.to_owned(),
    });
    let target = match name {
        "ReplicateObject" => {
            format!("{path}?rondel-replica=update&record-bytes={}&record-hash={REPLICA_HASH}", REPLICA.len())
        }
        _ => format!("{path}?{}", Vec::from_iter(query).join("&")),
    };

    let headers: &[_] = match name {
        "CopyObject" | "UploadPartCopy" => &[("x-amz-copy-source", "docs/absent")],
        "GetObjectAttributes" => &[("x-amz-object-attributes", "ETag")],
        "PostObject" => &[("content-type", "multipart/form-data; boundary=b")],
        _ => &[],
    };
    let body = match name {
        "PutObjectTagging" | "PutBucketTagging" => "<Tagging><TagSet/></Tagging>",
        "CompleteMultipartUpload" => "<CompleteMultipartUpload/>",
        "PutBucketCors" => {
            "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>\
             </CORSRule></CORSConfiguration>"
        }
        "PutBucketVersioning" => "<VersioningConfiguration/>",
        "PutObjectRetention" => "<Retention/>",
        "PutObjectLegalHold" => "<LegalHold><Status>OFF</Status></LegalHold>",
        "PutObjectLockConfiguration" => "<ObjectLockConfiguration/>",
        "PutBucketEncryption" => {
            "<ServerSideEncryptionConfiguration><Rule/></ServerSideEncryptionConfiguration>"
        }
        "PutPublicAccessBlock" => "<PublicAccessBlockConfiguration/>",
        "PutBucketNotificationConfiguration" => "<NotificationConfiguration/>",
        "PutBucketReplication" => {
            "<ReplicationConfiguration><Role/><Rule><Status>Enabled</Status>\
             <Destination><Bucket/></Destination></Rule></ReplicationConfiguration>"
        }
        "ReplicateObject" => REPLICA,
        "PutBucketPolicy" => POLICY,
        "DeleteObjects" => "<Delete><Object><Key>k</Key></Object></Delete>",
        "PostObject" => {
            "--b\r\nContent-Disposition: form-data; name=key\r\n\r\nk\r\n\
             --b\r\nContent-Disposition: form-data; name=file\r\n\r\ndata\r\n--b--\r\n"
        }
        _ => "",
    };
    Route { name: name.to_owned(), request: Request::S3 { method, target, headers, body } }
}

/// Returns the code of a file or directory in `server/`, without its tests.
fn source(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server").join(path);
    match fs::read_dir(&path) {
        Ok(entries) => entries.map(|entry| source(entry.unwrap().path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap().split("#[cfg(test)]").next().unwrap().to_owned(),
    }
}
