//! Requests that clients of Amazon and MinIO send, and the responses that they rely on.

use super::{fails, ok};
use crate::{
    harness::{Dev, Http, eventually},
    s3_client::{S3, elements},
};
use serde_json::json;

const DISPOSITION: (&str, &str) = ("content-disposition", "attachment; filename=\"résumé.pdf\"");

/// Runs all checks on a cluster of one node.
pub(super) fn check(dev: &Dev) {
    let address = dev.address("node1", "s3");
    let client = S3::new(&address, dev.s3_key());
    ok(client.put("/usual", b""));

    returns_headers_as_they_were_sent(&client, &address);
    verifies_requests_with_rewritten_headers(&client, &address, dev.s3_key().0);
    copies_the_one_readable_key_that_a_plus_sign_can_mean(&client);
    accepts_a_form_until_its_policy_expires(&client);
    lists_many_folders_in_few_queries(&client, &dev.address("node1", "admin"));
}

fn returns_headers_as_they_were_sent(client: &S3, address: &str) {
    let headers = [DISPOSITION, ("expires", "0"), ("x-amz-meta-b", "=?latin1?Q?=E9?=")];
    ok(client.send("PUT", "/usual/k", &[&headers[..], &[("x-amz-meta-a", "é")]].concat(), b"text"));
    let read = ok(client.get("/usual/k"));
    assert_eq!(headers.map(|(name, _)| (name, read.header(name))), headers);
    assert_eq!(read.header("x-amz-meta-a"), "=?UTF-8?B?w6k=?=");

    let ranges = [("range", "bytes=0-0,2-2")];
    let read = ok(client.send("GET", "/usual/k?response-content-disposition=%C3%A9", &ranges, b""));
    assert_eq!(read.header("content-disposition"), "é");
    assert_eq!(read.body, b"text");
    assert_eq!(
        client.send("GET", "/usual/k", &[("if-modified-since", "2999-01-01T00:00:00Z")], b"").status,
        304
    );

    let mut connection = Http::connect(address);
    let head = client.head("PUT", "/usual/k", &[("x-amz-sdk-checksum-algorithm", "CRC32")], 0);
    connection.send(head.replace("content-length: 0\r\n", "").as_bytes());
    assert_eq!(ok(connection.answer(false)).header("x-amz-checksum-crc32"), "AAAAAA==");
}

fn verifies_requests_with_rewritten_headers(client: &S3, address: &str, key_id: String) {
    let put = |client: &S3, hash: &str| {
        client.send("PUT", "/usual/k", &[DISPOSITION, ("x-amz-content-sha256", hash)], b"text")
    };
    fails(put(client, &"0".repeat(64)), 400, "XAmzContentSHA256Mismatch");
    fails(put(&S3::new(address, (key_id, "wrong".into())), "UNSIGNED-PAYLOAD"), 403, "SignatureDoesNotMatch");
    fails(put(&S3::anonymous(address), "UNSIGNED-PAYLOAD"), 403, "AccessDenied");

    let url = client.presign("PUT", &format!("/usual/k?X-Amz-Content-Sha256={}", "0".repeat(64)), 60);
    fails(Http::connect(address).ask("PUT", &url, &[], b"text"), 400, "BadDigest");

    let put_chunked = |data: &str| {
        let headers = [
            DISPOSITION,
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("x-amz-decoded-content-length", "4"),
            ("x-amz-trailer", "x-amz-checksum-crc32"),
        ];
        let body = format!("4\r\n{data}\r\n0\r\nx-amz-checksum-crc32:O4unxw==\r\n\r\n");
        client.send("PUT", "/usual/k", &headers, body.as_bytes())
    };
    ok(put_chunked("text"));
    fails(put_chunked("next"), 400, "BadDigest");
    assert_eq!(ok(client.get("/usual/k")).body, b"text");
}

fn copies_the_one_readable_key_that_a_plus_sign_can_mean(client: &S3) {
    let copy = |source| client.send("PUT", "/usual/copy", &[("x-amz-copy-source", source)], b"");
    ok(client.put("/usual/a%20b", b"space"));
    ok(copy("usual/a+b"));
    fails(copy("usual/a%2Bb"), 404, "NoSuchKey");

    ok(client.put("/usual/a%2Bb", b"plus"));
    fails(copy("usual/a+b"), 400, "InvalidArgument");

    let resource = "arn:aws:s3:::usual/a b";
    let deny = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": resource});
    ok(client.put("/usual?policy", json!({"Statement": deny}).to_string().as_bytes()));
    ok(copy("usual/a+b"));
    assert_eq!(ok(client.get("/usual/copy")).body, b"plus");
}

fn accepts_a_form_until_its_policy_expires(client: &S3) {
    let post = |year: u16, content_type| {
        let fields = [
            ("key", "", "${filename}"),
            ("content-disposition", "attachment", "attachment; filename=\"${filename}\""),
            ("content-type", "image/", content_type),
            ("success_action_status", "", "201"),
        ];
        client.post_form("usual", &format!("{year}-01-01T00:00:00Z"), &fields, "résumé.pdf")
    };
    fails(post(2021, "image/png"), 403, "AccessDenied");
    fails(post(2999, "image/png, text/html"), 403, "AccessDenied");

    let created = ok(post(2999, "image/png"));
    let path = "/usual/r%C3%A9sum%C3%A9.pdf";
    assert_eq!(created.header("location"), format!("http://node{path}"));
    assert_eq!(elements(&created, "Location"), [created.header("location")]);
    assert_eq!(ok(client.get(path)).header(DISPOSITION.0), DISPOSITION.1);
}

fn lists_many_folders_in_few_queries(client: &S3, admin: &str) {
    ok(client.put("/folders", b""));
    for key in 0..160 {
        ok(client.put(&format!("/folders/{}/{key}", key % 10), b""));
    }
    let queries = || -> u64 {
        let metrics = Http::connect(admin).get("/metrics").text();
        let counts = metrics.lines().filter(|line| line.starts_with("rondel_core_request_seconds_count"));
        let scans = counts.filter(|line| line.contains("\"scan\""));
        scans.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
    };

    for kind in ["list-type=2", "versions"] {
        let cost = || {
            let before = queries();
            let page = ok(client.get(&format!("/folders?{kind}&delimiter=%2F&max-keys=10")));
            assert_eq!(elements(&page, "CommonPrefixes").len(), 10);
            queries() - before
        };
        // The metric also counts the queries of background work.
        eventually("the listing takes at most four queries", || (1..=4).contains(&cost()).then_some(()));
    }
}
