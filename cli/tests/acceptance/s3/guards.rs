//! Policies and limits hold whichever way data comes: by a copy, a form, a default or a replica.

use super::{
    admin, fails, ok,
    protection::{FUTURE, MODE, UNTIL, denied, upload_in_parts},
};
use crate::{
    harness::{Answer, Dev, Http, eventually},
    s3_client::{S3, elements},
};
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};

const LONG_LOCK: [(&str, &str); 2] = [(MODE, "COMPLIANCE"), (UNTIL, FUTURE)];
const COPY: (&str, &str) = ("x-amz-copy-source", "vault/source");
const CSP: &str = "content-security-policy";

#[test]
fn guards_judge_every_way_to_store_or_read_and_changes_are_audited() {
    let dev = Dev::with_s3(1, &["s3.domain=s3.test"]);
    let client = S3::new(&dev.address("node1", "s3"), dev.s3_key());
    ok(client.send("PUT", "/vault", &[("x-amz-bucket-object-lock-enabled", "true")], b""));
    ok(client.put("/vault/source", &[0; 1_024]));

    replicas_obey_the_denies_of_their_effects(&client);
    defaults_obey_the_policy(&client);
    retentions_obey_the_limit_of_the_cluster(&dev, &client);
    audit_log_has_contents_but_no_secrets(&dev, &client);
    stored_pages_are_sandboxed(&dev, &client);
    copies_use_up_bandwidth(&dev, &client);
    console_obeys_public_acls(&dev, &client);
}

fn replicas_obey_the_denies_of_their_effects(client: &S3) {
    let governed = retention(false, 30);
    let record = |serial: u8, kind| format!("{:032x}:1:{serial:032x}:1:{kind}:own", 9);
    for (action, mode, fields) in [
        ("PutObject", "put", json!({})),
        ("PutObjectTagging", "update", json!({"tags": [["a", "b"]]})),
        ("DeleteObjectTagging", "update", json!({})),
        ("PutObjectRetention", "update", governed),
        ("BypassGovernanceRetention", "put", json!({})),
        ("PutObjectLegalHold", "put", json!({"has_legal_hold": true})),
        ("PutObjectLegalHold", "update", json!({})),
        ("DeleteObject", "put", json!({"serial": format!("{:032x}", 2), "etag": null})),
        ("DeleteObjectVersion", "mirror", json!({"current": record(1, "object")})),
        ("DeleteObject", "mirror", json!({"current": record(9, "marker")})),
    ] {
        deny(client, action, json!({}));
        let refusal = fails(replicate(client, mode, "k", &fields), 403, "AccessDenied");
        assert!(refusal.text().contains("the policy of the bucket"), "{action}: {}", refusal.text());

        ok(client.send("DELETE", "/vault?policy", &[], b""));
        ok(replicate(client, mode, "k", &fields));

        // A resync changes nothing.
        deny(client, action, json!({}));
        ok(replicate(client, mode, "k", &fields));
    }

    // An object arrives without the denied delete that accompanies it.
    ok(replicate(client, "mirror-put", "deleted", &json!({"current": record(9, "marker")})));
    ok(client.get("/vault/deleted"));

    for action in ["PutObjectRetention", "ReplicateObject"] {
        deny(client, action, longer_than_90_days());
        denied(replicate(client, "put", action, &retention(true, 91)));
        ok(replicate(client, "put", action, &retention(true, 89)));
        denied(replicate(client, "update", action, &retention(true, 91)));
    }
}

fn defaults_obey_the_policy(client: &S3) {
    for action in ["PutBucketObjectLockConfiguration", "PutObjectRetention"] {
        deny(client, action, longer_than_90_days());
        denied(set_default(client, 91));
        ok(set_default(client, 90));
    }

    // This policy only keeps clients from overriding the default.
    deny(client, "PutObjectRetention", json!({}));
    ok(set_default(client, 36_500));
    ok(upload_in_parts(client, "/vault/k", &[]));
    let upload = elements(&ok(client.send("POST", "/vault/k?uploads", &[], b"")), "UploadId").remove(0);

    deny(client, "PutObjectRetention", longer_than_90_days());
    write_in_every_way(client, &[]).into_iter().for_each(denied);
    denied(client.send("PUT", &format!("/vault/k?partNumber=1&uploadId={upload}"), &[COPY], b""));
    denied(replicate(client, "put", "default", &json!({})));
    ok(client.send("DELETE", "/vault?policy", &[], b""));
}

fn retentions_obey_the_limit_of_the_cluster(dev: &Dev, client: &S3) {
    let long = retention(true, 1_000);
    ok(client.send("PUT", "/vault/earlier", &LONG_LOCK, b""));
    ok(replicate(client, "put", "earlier-replica", &long));
    admin(dev, "s3 retention-limit 90");

    write_in_every_way(client, &LONG_LOCK).into_iter().for_each(denied);
    denied(set_default(client, 91));
    for mode in ["put", "update"] {
        denied(replicate(client, mode, "later", &long));
        ok(replicate(client, mode, "earlier-replica", &long));
    }

    let xml =
        format!("<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{FUTURE}</RetainUntilDate></Retention>");
    denied(client.put("/vault/source?retention", xml.as_bytes()));
    ok(client.put("/vault/earlier?retention", xml.as_bytes()));

    // The bucket's default of 100 years predates the limit.
    ok(client.put("/vault/k", b""));
    let [earliest, latest] = [89, 91].map(|days| in_days(days).date().to_string());
    assert!((earliest..latest).contains(&ok(client.get("/vault/k")).header(UNTIL).to_owned()));

    let backups = dev.scratch("backups").display().to_string();
    admin(dev, &format!("backup create {backups}"));
    admin(dev, "s3 retention-limit off");
    ok(client.send("PUT", "/vault/k", &LONG_LOCK, b""));
    admin(dev, &format!("backup restore {backups}"));
    assert_eq!(admin(dev, "s3 status")["retention_limit_days"], 90);
}

fn audit_log_has_contents_but_no_secrets(dev: &Dev, client: &S3) {
    deny(client, "GetObjectAcl", json!({"StringNotEquals": {"aws:referer": "hunter2"}}));
    ok(client.send("PUT", "/vault?acl", &[("x-amz-acl", "public-read")], b""));
    let stranger = S3::new(&dev.address("node1", "s3"), ("GUESSED".into(), "wrong".into()));
    assert_eq!(stranger.send("HEAD", "/vault", &[], b"").status, 403);

    for parts in [
        ["login", "S3 access key GUESSED"],
        ["s3:CreateBucket", r#""object_lock":true"#],
        ["s3:ReplicateObject", r#""key":"earlier-replica""#],
        ["s3:PutBucketObjectLockConfiguration", "36500"],
        ["s3:PutBucketPolicy", "s3:GetObjectAcl"],
        ["s3:PutBucketAcl", "public-read"],
    ] {
        let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
        eventually(parts[0], || dev.log("node1").lines().any(has_parts).then_some(()));
    }
    assert!(!dev.log("node1").contains("hunter2"));
}

fn stored_pages_are_sandboxed(dev: &Dev, client: &S3) {
    ok(client.send("PUT", "/vault/page", &[("content-type", "text/html")], b"<p>"));
    assert!(ok(client.get("/vault/page")).header(CSP).starts_with("sandbox "));
    assert!(!ok(client.send("GET", "/page", &[("host", "vault.s3.test")], b"")).spells(CSP));

    let connect = |listener| Http::connect(&dev.address("node1", listener));
    ok(connect("http").ask("PUT", "/buckets/b/keys/page", &["Content-Type: text/html"], b"<p>"));
    let in_console = ok(connect("admin").get("/v1/object?bucket=b&key=page"));
    assert_eq!(in_console.header("cache-control"), "no-store");
    for page in [ok(connect("http").get("/buckets/b/keys/page")), in_console] {
        assert_eq!([page.header(CSP), page.header("x-content-type-options")], ["sandbox", "nosniff"]);
    }
}

fn copies_use_up_bandwidth(dev: &Dev, client: &S3) {
    admin(dev, "quota set --user dev bandwidth=1");
    let probe = || client.send("HEAD", "/vault", &[], b"").status;
    assert_eq!([probe(), probe()], [200; 2]);

    let mut copy = Http::connect(&dev.address("node1", "s3"));
    copy.send(client.head("PUT", "/vault/slow", &[COPY], 0).as_bytes());
    eventually("the bandwidth is used up", || (probe() == 503).then_some(()));

    admin(dev, "quota remove --user dev");
}

fn console_obeys_public_acls(dev: &Dev, client: &S3) {
    for command in ["add-user bob", "add-source all 127.0.0.0/8 trust", "enable --closed"] {
        admin(dev, &format!("security {command}"));
    }

    for (acl, status) in [("public-read", 200), ("private", 403)] {
        ok(client.send("PUT", "/vault?acl", &[("x-amz-acl", acl)], b""));
        let as_bob = ["Authorization: Basic Ym9iOng="];
        let mut console = Http::connect(&dev.address("node1", "admin"));
        assert_eq!(console.ask("GET", "/v1/data/s3/objects?bucket=vault", &as_bob, b"").status, status);
    }
}

fn write_in_every_way(client: &S3, headers: &[(&str, &str)]) -> [Answer; 5] {
    let fields = headers.iter().map(|(name, value)| (*name, "", *value));
    let copy = [headers, &[COPY, ("x-amz-metadata-directive", "REPLACE")]].concat();
    [
        client.send("PUT", "/vault/k", headers, b""),
        client.send("PUT", "/vault/k", &copy, b""),
        client.send("PUT", "/vault/source", &copy, b""),
        client.send("POST", "/vault/k?uploads", headers, b""),
        client.post_form("vault", FUTURE, &Vec::from_iter(fields.chain([("key", "", "k")])), "file"),
    ]
}

/// Sends what a source cluster would for an empty object, with `fields` added to its record.
fn replicate(client: &S3, mode: &str, key: &str, fields: &Value) -> Answer {
    let mut record = match mode {
        "mirror" => json!({"key": key}),
        _ => json!({
            "key": key, "serial": format!("{:032x}", 1), "is_null": false, "modified_ms": 1,
            "size": 0, "etag": "d41d8cd98f00b204e9800998ecf8427e",
        }),
    };
    record.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());

    let body = record.to_string().into_bytes();
    let query =
        format!("record-bytes={}&record-hash={}&rondel-replica={mode}", body.len(), blake3::hash(&body));
    client.send("POST", &format!("/vault/replica?{query}"), &[], &body)
}

fn retention(is_compliance: bool, days: i64) -> Value {
    json!({"retention": {"is_compliance": is_compliance, "until_ms": in_days(days).unix_timestamp() * 1_000}})
}

fn in_days(days: i64) -> OffsetDateTime {
    OffsetDateTime::now_utc() + Duration::days(days)
}

fn set_default(client: &S3, days: u32) -> Answer {
    let xml = format!(
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
         <Mode>COMPLIANCE</Mode><Days>{days}</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
    );
    client.put("/vault?object-lock", xml.as_bytes())
}

fn deny(client: &S3, action: &str, condition: Value) {
    let statement = json!({
        "Effect": "Deny", "Principal": "*", "Action": format!("s3:{action}"), "Resource": "*", "Condition": condition,
    });
    ok(client.put("/vault?policy", json!({"Statement": statement}).to_string().as_bytes()));
}

fn longer_than_90_days() -> Value {
    json!({"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "90"}})
}
