//! Encryption, object lock, public access blocks and the conditions of policies.

use super::{admin, fails, ok};
use crate::{
    harness::{Answer, Dev, Http},
    s3_client::{S3, elements},
};
use serde_json::{Value, json};

const SSE: &str = "x-amz-server-side-encryption";
pub(super) const MODE: &str = "x-amz-object-lock-mode";
pub(super) const UNTIL: &str = "x-amz-object-lock-retain-until-date";
pub(super) const FUTURE: &str = "2200-01-01T00:00:00.250Z";
const BYPASS: &[(&str, &str)] = &[("x-amz-bypass-governance-retention", "true")];
const PUBLIC: &[(&str, &str)] = &[("x-amz-acl", "public-read")];

#[test]
fn encryption_locks_and_policies_protect_objects() {
    let dev = Dev::with_s3(1, &[]);
    let address = dev.address("node1", "s3");
    let owner = S3::new(&address, dev.s3_key());
    admin(&dev, "security add-user bob");
    let key = admin(&dev, "security add-key bob");
    let bob = S3::new(&address, ["id", "secret"].map(|field| key[field].as_str().unwrap().to_owned()).into());

    backs_up_only_an_extended_policy_in_a_later_format(&dev, &owner);
    encrypts_every_kind_of_write(&owner, &address);
    ok(owner.send("PUT", "/vault", &[("x-amz-bucket-object-lock-enabled", "true")], b""));
    bypasses_only_governance_and_only_by_name(&owner, &bob);
    tests_the_tags_of_the_served_version(&owner, &bob);
    tests_the_values_that_take_effect(&owner, &bob);
    blocks_public_access(&owner, &S3::anonymous(&address));
}

fn backs_up_only_an_extended_policy_in_a_later_format(dev: &Dev, owner: &S3) {
    ok(owner.put("/vault", b""));
    for (key, is_extended) in [("s3:ExistingObjectTag/class", true), ("aws:SourceIp", false)] {
        let operator = if is_extended { "StringEquals" } else { "IpAddress" };
        allow_bob(owner, &["s3:GetObject"], json!({operator: {key: "127.0.0.1/32"}}));

        let folder = dev.dir().join(operator);
        admin(dev, &format!("backup create {}", folder.display()));
        let mut files = std::fs::read_dir(folder.join("copies")).unwrap().map(|file| file.unwrap().path());
        let manifest = files.find(|path| path.extension().is_some_and(|it| it == "json")).unwrap();
        let manifest: Value = serde_json::from_slice(&std::fs::read(manifest).unwrap()).unwrap();
        assert_eq!(manifest["format"] == 6, is_extended, "{manifest}");
    }
    ok(owner.send("DELETE", "/vault", &[], b""));
}

fn encrypts_every_kind_of_write(client: &S3, address: &str) {
    ok(client.put("/docs", b""));
    assert!(!ok(client.put("/docs/copy", b"text")).spells(SSE));
    let url = client.presign("PUT", &format!("/docs/url?{SSE}=AES256"), 600);
    for written in [
        client.send("PUT", "/docs/put", &[(SSE, "AES256")], b"text"),
        client.send("PUT", "/docs/copy", &[(SSE, "AES256"), ("x-amz-copy-source", "docs/copy")], b""),
        client.post_form("docs", FUTURE, &[("key", "", "form"), (SSE, "", "AES256")], "a"),
        Http::connect(address).ask("PUT", &url, &[], b"text"),
        upload_in_parts(client, "/docs/parts", &[(SSE, "AES256")]),
    ] {
        assert_eq!(ok(written).header(SSE), "AES256");
    }

    let default = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
        <SSEAlgorithm>AES256</SSEAlgorithm>\
        </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
    ok(client.put("/docs?encryption", default.as_bytes()));
    ok(client.put("/docs/default", b"text"));
    ok(client.send("DELETE", "/docs?encryption", &[], b""));
    fails(client.get("/docs?encryption"), 404, "ServerSideEncryptionConfigurationNotFoundError");

    for key in ["put", "copy", "form", "url", "parts", "default"] {
        let read = ok(client.get(&format!("/docs/{key}")));
        assert_eq!((read.header(SSE), &*read.text()), ("AES256", "text"), "{key}");
    }
    fails(client.send("PUT", "/docs/put", &[(SSE, "AES128")], b""), 400, "InvalidArgument");
    fails(client.send("GET", "/docs/put", &[(SSE, "AES256")], b""), 400, "InvalidArgument");
}

fn bypasses_only_governance_and_only_by_name(owner: &S3, bob: &S3) {
    let lock = |mode| [(MODE, mode), (UNTIL, FUTURE)];
    fails(owner.send("PUT", "/docs/k", &lock("GOVERNANCE"), b""), 400, "InvalidRequest");
    allow_bob(owner, &["s3:*"], json!({}));
    let governed = version_target(bob.send("PUT", "/vault/k", &lock("GOVERNANCE"), b""));
    let compliant = version_target(upload_in_parts(bob, "/vault/k", &lock("COMPLIANCE")));
    assert_eq!(ok(bob.get(&governed)).header(UNTIL), FUTURE);

    // A copy may bring a retention that has ended, and gets a warning, but no request can set one.
    let ended = [(MODE, "COMPLIANCE"), (UNTIL, "2020-01-01T00:00:00Z")];
    let copy = [ended[0], ended[1], ("x-amz-copy-source", "/vault/ended")];
    for (method, target, headers) in [
        ("PUT", "/vault/ended", &ended[..]),
        ("POST", "/vault/parts?uploads", &ended),
        ("PUT", "/vault/copied", &copy),
    ] {
        let written = ok(owner.send(method, target, headers, b""));
        assert!(written.header("rondel-warning").contains("retention was not applied"), "{target}");
    }
    let xml = b"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2020-01-01T00:00:00Z</RetainUntilDate></Retention>";
    fails(owner.put("/vault/ended?retention", xml), 400, "InvalidArgument");

    denied(bob.send("DELETE", &governed, BYPASS, b""));
    denied(owner.send("DELETE", &governed, &[], b""));
    denied(owner.send("DELETE", &compliant, BYPASS, b""));
    denied(owner.send("PUT", "/vault/k?retention", BYPASS, b"<Retention/>"));

    allow_bob(owner, &["s3:*Object", "s3:DeleteObjectVersion", "s3:BypassGovernanceRetention"], json!({}));
    assert!(!ok(bob.get("/vault/k")).spells(UNTIL));
    denied(bob.send("PUT", "/vault/k", &lock("COMPLIANCE"), b""));
    for (hold, status) in [("ON", 403), ("OFF", 204)] {
        let xml = format!("<LegalHold><Status>{hold}</Status></LegalHold>");
        ok(owner.put(&format!("{governed}&legal-hold"), xml.as_bytes()));
        assert_eq!(bob.send("DELETE", &governed, BYPASS, b"").status, status);
    }

    allow_bob(
        owner,
        &["s3:Put*"],
        json!({"NumericLessThan": {"s3:object-lock-remaining-retention-days": "100000"}}),
    );
    ok(bob.send("PUT", "/vault/k", &lock("GOVERNANCE"), b""));
    denied(bob.send("PUT", "/vault/k", &[(MODE, "GOVERNANCE"), (UNTIL, "3000-01-01T00:00:00Z")], b""));
}

fn tests_the_tags_of_the_served_version(owner: &S3, bob: &S3) {
    let [secret, shared] = ["class=secret", "class=shared"]
        .map(|tags| version_target(owner.send("PUT", "/vault/k", &[("x-amz-tagging", tags)], b"")));
    allow_bob(owner, &["s3:*"], json!({"StringEquals": {"s3:ExistingObjectTag/class": "shared"}}));

    ok(bob.get("/vault/k"));
    denied(bob.get(&secret));
    denied(bob.send("DELETE", &format!("{secret}&tagging"), &[], b""));
    ok(bob.send("DELETE", "/vault/k?tagging", &[], b""));
    denied(bob.get(&shared));
}

fn tests_the_values_that_take_effect(owner: &S3, bob: &S3) {
    let copy = |source| ("x-amz-copy-source", source);
    ok(owner.send("PUT", "/docs/a", PUBLIC, b""));
    ok(owner.send("PUT", "/docs/b", PUBLIC, b""));
    allow_bob(owner, &["s3:PutObject"], json!({"StringNotEquals": {"s3:x-amz-copy-source": "docs/a"}}));
    ok(bob.send("PUT", "/vault/k", &[copy("docs/b")], b""));
    denied(bob.send("PUT", "/vault/k", &[copy("/docs/%61?versionId=null")], b""));

    let required = [("x-amz-tagging", "team=red"), (SSE, "AES256")];
    let values = json!({"s3:RequestObjectTag/team": "red", "s3:x-amz-server-side-encryption": "AES256"});
    allow_bob(owner, &["s3:Put*"], json!({"StringEquals": values}));
    ok(upload_in_parts(bob, "/vault/k", &required));
    denied(bob.send("POST", "/vault/k?uploads", &required[..1], b""));
    // Without a tagging directive, a copy gets the tags of its source.
    denied(bob.send("PUT", "/vault/k", &[required[0], required[1], copy("docs/b")], b""));
}

fn blocks_public_access(owner: &S3, anonymous: &S3) {
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "*"});
    let policy = json!({"Statement": statement}).to_string();

    for (setting, expected) in [
        ("IgnorePublicAcls", [200, 403, 204, 200]),
        ("BlockPublicAcls", [403, 200, 204, 200]),
        ("BlockPublicPolicy", [200, 200, 403, 200]),
        ("RestrictPublicBuckets", [200, 200, 204, 403]),
    ] {
        let root = "PublicAccessBlockConfiguration";
        let xml = format!("<{root}><{setting}>true</{setting}></{root}>");
        ok(owner.put("/docs?publicAccessBlock", xml.as_bytes()));

        let answers = [
            owner.send("PUT", "/docs/a", PUBLIC, b""),
            anonymous.get("/docs/a"),
            owner.put("/docs?policy", policy.as_bytes()),
            anonymous.get("/docs"),
        ];
        assert_eq!(answers.map(|answer| answer.status), expected, "{setting}");
    }
}

fn allow_bob(owner: &S3, actions: &[&str], condition: Value) {
    let statement = json!({
        "Effect": "Allow", "Principal": {"AWS": "arn:aws:iam:::user/bob"},
        "Action": actions, "Resource": "arn:aws:s3:::vault/*", "Condition": condition,
    });
    ok(owner.put("/vault?policy", json!({"Statement": statement}).to_string().as_bytes()));
}

/// Returns the response to the completion. Only the upload's creation has the headers.
pub(super) fn upload_in_parts(client: &S3, path: &str, headers: &[(&str, &str)]) -> Answer {
    let created = ok(client.send("POST", &format!("{path}?uploads"), headers, b""));
    let upload = format!("{path}?uploadId={}", elements(&created, "UploadId")[0]);
    let stored = ok(client.put(&format!("{upload}&partNumber=1"), b"text"));

    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", stored.header("etag"));
    let completion = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    client.send("POST", &upload, &[], completion.as_bytes())
}

#[track_caller]
fn version_target(written: Answer) -> String {
    format!("/vault/k?versionId={}", ok(written).header("x-amz-version-id"))
}

#[track_caller]
pub(super) fn denied(answer: Answer) {
    fails(answer, 403, "AccessDenied");
}
