//! A request has exactly the effect that it asks for, or none.

use super::{fails, ok};
use crate::{
    harness::{Dev, Http},
    s3_client::{S3, elements, hex},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::digest::{SHA256, digest};

#[test]
fn requests_are_understood_exactly_or_change_nothing() {
    let dev = Dev::with_s3(1, &[]);
    let address = dev.address("node1", "s3");
    let client = S3::new(&address, dev.s3_key());

    refuses_unknown_operations(&client);
    verifies_xml_as_it_was_sent(&client, &address, dev.s3_key().0);
    reads_lifecycle_rules_exactly(&client, &address);
    lists_versions_and_markers_in_one_sequence(&client);
    super::compatibility::check(&dev);
}

fn refuses_unknown_operations(client: &S3) {
    ok(client.put("/empty", b""));
    ok(client.put("/docs", b""));
    ok(client.put("/docs/k?x-id=PutObject", b"<?xml precious\r"));

    for (method, target) in [
        ("PUT", "/docs/k?encryption"),
        ("PUT", "/docs/k?partNumber=1"),
        ("PUT", "/docs/k?uploadId=1"),
        ("GET", "/docs/k?annotation"),
        ("DELETE", "/docs/k?annotation"),
        ("DELETE", "/empty?metadataConfiguration"),
        ("PUT", "/new?abac"),
    ] {
        fails(client.send(method, target, &[], b""), 501, "NotImplemented");
    }
    fails(client.send("DELETE", "/docs/k", &[("if-none-match", "*")], b""), 501, "NotImplemented");

    assert_eq!(ok(client.get("/docs/k?1700000000")).body, b"<?xml precious\r");
    assert_eq!(elements(&ok(client.get("/")), "Name"), ["docs", "empty"]);
}

fn verifies_xml_as_it_was_sent(client: &S3, address: &str, key_id: String) {
    ok(client.put("/keys", b""));
    for key in ["a", "a%0D", "a%26b", "%F0%9F%98%80"] {
        ok(client.put(&format!("/keys/{key}"), b""));
    }
    let keys = || elements(&ok(client.get("/keys")), "Key");
    let objects =
        ["a<![CDATA[&b]]>", "a&#13;", "&#128512;"].map(|key| format!("<Object><Key>{key}</Key></Object>"));
    let body = format!("<Delete>{}</Delete>", objects.concat()).into_bytes();
    let delete = |client: &S3, signed: &[u8], summed: &[u8]| {
        let hash = hex(digest(&SHA256, signed).as_ref());
        let checksum = BASE64_STANDARD.encode(digest(&SHA256, summed));
        let headers = [("x-amz-content-sha256", hash.as_str()), ("x-amz-checksum-sha256", &checksum)];
        client.send("POST", "/keys?delete", &headers, &body)
    };

    fails(delete(client, b"other", &body), 400, "XAmzContentSHA256Mismatch");
    fails(delete(client, &body, b"other"), 400, "BadDigest");
    let wrong_secret = S3::new(address, (key_id, "wrong".to_owned()));
    fails(delete(&wrong_secret, &body, &body), 403, "SignatureDoesNotMatch");
    assert_eq!(elements(&delete(&S3::anonymous(address), &body, &body), "Code"), ["AccessDenied"; 3]);
    assert_eq!(keys(), ["a", "a&#13;", "a&amp;b", "😀"]);

    ok(delete(client, &body, &body));
    assert_eq!(keys(), ["a"]);
}

fn reads_lifecycle_rules_exactly(client: &S3, address: &str) {
    let url = client.presign("PUT", "/docs?lifecycle", 600);
    let put = |filter: &str, days: &str| {
        let rule = format!(
            "<Status>Enabled</Status><Filter>{filter}</Filter><Expiration><Days>{days}</Days></Expiration>"
        );
        let body = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        Http::connect(address).ask("PUT", &url, &[], body.as_bytes())
    };

    ok(put("<Prefix><![CDATA[tmp/]]></Prefix>", "9"));
    fails(put("", "3,650"), 400, "MalformedXML");
    fails(put("<ObjectSizeGreaterThan>5GB</ObjectSizeGreaterThan>", "9"), 400, "MalformedXML");
    assert_eq!(elements(&ok(client.get("/docs?lifecycle")), "Prefix"), ["tmp/"]);
}

fn lists_versions_and_markers_in_one_sequence(client: &S3) {
    ok(client.put("/history", b""));
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    ok(client.put("/history?versioning", enabled));
    let mut ids =
        [("PUT", "b"), ("DELETE", "b"), ("PUT", "a"), ("DELETE", "a"), ("PUT", "a")].map(|(method, key)| {
            ok(client.send(method, &format!("/history/{key}"), &[], b""))
                .header("x-amz-version-id")
                .to_owned()
        });
    ids.reverse();

    let listing = ok(client.get("/history?versions"));
    assert_eq!(elements(&listing, "VersionId"), ids);
    assert_eq!(elements(&listing, "DeleteMarker").len(), 2);

    let first = ok(client.get("/history?versions&max-keys=2"));
    let marker = elements(&first, "NextVersionIdMarker").remove(0);
    let rest = ok(client.get(&format!("/history?versions&key-marker=a&version-id-marker={marker}")));
    assert_eq!([first, rest].map(|page| elements(&page, "VersionId")).concat(), ids);
}
