//! The S3 listener, as its clients see it: objects, access control, limits and guards.

mod compatibility;
mod delivery;
mod exactness;
mod guards;
mod protection;

use crate::{
    harness::{Answer, Dev, Http, eventually, json, rondel},
    s3_client::{S3, elements},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

const MIB: usize = 1 << 20;

#[test]
fn objects_are_read_back_and_one_conditional_put_wins_while_a_node_is_down() {
    let dev = Dev::with_s3(3, &["s3.domain=s3.test"]);
    let [one, two] = ["node1", "node2"].map(|node| S3::new(&dev.address(node, "s3"), dev.s3_key()));
    ok(one.put("/docs", b""));
    let large = random_bytes(5 * MIB + 1);
    for (key, body) in [("empty", &b""[..]), ("a/small", b"text"), ("a/large", &large)] {
        ok(one.send("PUT", &format!("/docs/{key}"), &[("x-amz-meta-kind", "test")], body));
        let read = ok(two.get(&format!("/docs/{key}")));
        assert!(read.body == body && read.spells("x-amz-meta-kind"), "{key}");
    }
    assert_eq!(ok(two.send("GET", "/a/small", &[("host", "docs.s3.test:80")], b"")).body, b"text");
    let range = two.send("GET", "/docs/a/large", &[("range", "bytes=1048570-1048580")], b"");
    assert_eq!((range.status, &range.body[..]), (206, &large[1_048_570..=1_048_580]));

    let upload = elements(&ok(one.send("POST", "/docs/parts?uploads", &[], b"")), "UploadId").remove(0);
    let part = |number: u8, client: &S3, body: &[u8]| {
        let stored = ok(client.put(&format!("/docs/parts?partNumber={number}&uploadId={upload}"), body));
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", stored.header("etag"))
    };
    let parts = part(1, &one, &large) + &part(2, &two, b"end");
    // A query fails rather than miss writes for which the dead node held hints.
    dev.settle();
    dev.steer("kill", "node3").ok();
    let completion = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    let proxied = [("host", "docs.s3.test"), ("x-forwarded-proto", "https")];
    let completed =
        ok(two.send("POST", &format!("/parts?uploadId={upload}"), &proxied, completion.as_bytes()));
    assert_eq!(elements(&completed, "Location"), ["https://docs.s3.test/parts"]);
    assert!(ok(one.get("/docs/parts")).body == [&large[..], b"end"].concat());
    let listing = ok(one.get("/docs?delimiter=%2F&list-type=2"));
    assert_eq!(elements(&listing, "Key"), ["empty", "parts"]);
    assert!(elements(&listing, "Prefix").contains(&"a/".to_owned()));

    let deletion = b"<Delete><Object><Key>empty</Key></Object></Delete>";
    for digest in [("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="), ("x-amz-checksum-crc32", "AAAAAA==")] {
        fails(one.send("POST", "/docs?delete", &[digest], deletion), 400, "BadDigest");
    }
    ok(two.get("/docs/empty"));
    ok(one.send("POST", "/docs?delete", &[("content-md5", "GLVjMfi9jy48uG0WRfDaYQ==")], deletion));
    fails(two.get("/docs/empty"), 404, "NoSuchKey");

    let statuses: Vec<u16> = std::thread::scope(|scope| {
        let clients = [&one, &two].into_iter().cycle().zip(0..8);
        let put =
            |client: &S3, body: u8| client.send("PUT", "/docs/lock", &[("if-none-match", "*")], &[body]);
        let puts: Vec<_> =
            clients.map(|(client, body)| scope.spawn(move || put(client, body).status)).collect();
        puts.into_iter().map(|put| put.join().unwrap()).collect()
    });
    let winner = usize::from(ok(two.get("/docs/lock")).body[0]);
    assert_eq!(statuses, (0..8).map(|client| if client == winner { 200 } else { 412 }).collect::<Vec<_>>());

    fails(one.get("/minio/health/live"), 404, "NoSuchBucket");
    reports_the_loss_of_a_second_node(&dev);
}

fn reports_the_loss_of_a_second_node(dev: &Dev) {
    let probe = S3::anonymous(&dev.address("node1", "s3"));
    let health = || {
        ["live", "ready", "cluster", "cluster/read"]
            .map(|check| probe.get(&format!("/minio/health/{check}")).status)
    };
    eventually("two nodes are healthy", || (health() == [200; 4]).then_some(()));

    dev.steer("kill", "node2").ok();
    eventually("one node has no majority", || (health() == [200, 200, 503, 503]).then_some(()));
}

#[test]
fn access_follows_grants_policies_keys_and_quotas_while_security_is_off() {
    let dev = Dev::with_s3(3, &[]);
    let address = dev.address("node2", "s3");
    let (owner, anonymous) = (S3::new(&address, dev.s3_key()), S3::anonymous(&address));
    let add_key = || {
        let key = admin(&dev, "security add-key bob");
        let [id, secret] = ["id", "secret"].map(|field| key[field].as_str().unwrap().to_owned());
        (id.clone(), S3::new(&address, (id, secret)))
    };
    admin(&dev, "security add-user bob");
    let (bob_id, bob) = add_key();
    ok(owner.put("/docs", b""));
    ok(owner.put("/docs/private", b"text"));
    ok(owner.send("PUT", "/docs/public", &[("x-amz-acl", "public-read")], b"text"));
    for client in [&bob, &anonymous] {
        ok(client.get("/docs/public"));
        for refused in [client.get("/docs/private"), client.get("/docs/absent"), client.put("/new", b"")] {
            fails(refused, 403, "AccessDenied");
        }
    }
    admin(&dev, "security grant riak_core.set_bucket on s3 to bob");
    ok(bob.put("/new", b""));
    fails(bob.send("DELETE", "/docs?policy", &[], b""), 403, "AccessDenied");
    admin(&dev, "security grant riak_kv.get on s3 docs to bob");
    ok(bob.get("/docs/private"));
    fails(bob.put("/docs/private", b""), 403, "AccessDenied");

    let set_policy = |effect: &str, principal: Value, action: &str, resource: &str| {
        let resource = format!("arn:aws:s3:::{resource}");
        let statement =
            json!({"Effect": effect, "Principal": principal, "Action": action, "Resource": resource});
        owner.put("/docs?policy", json!({"Statement": [statement]}).to_string().as_bytes())
    };
    ok(set_policy("Allow", json!({"AWS": "arn:aws:iam:::user/bob"}), "s3:PutObject", "docs/bob/*"));
    ok(bob.put("/docs/bob/note", b"text"));
    fails(bob.put("/docs/note", b""), 403, "AccessDenied");
    fails(anonymous.put("/docs/bob/note", b""), 403, "AccessDenied");
    fails(set_policy("Allow", json!("*"), "s3:Fly", "docs"), 400, "MalformedPolicy");
    ok(set_policy("Deny", json!("*"), "s3:*", "docs*"));
    for client in [&owner, &bob, &anonymous] {
        fails(client.get("/docs/public"), 403, "AccessDenied");
    }
    ok(owner.send("DELETE", "/docs?policy", &[], b""));
    eventually("the change is audited", || dev.log("node2").contains("s3:DeleteBucketPolicy").then_some(()));

    admin(&dev, "quota set --user bob requests=1");
    let limited =
        eventually("bob is limited", || Some(bob.get("/docs/private")).filter(|it| it.status != 200));
    fails(limited, 503, "SlowDown");
    admin(&dev, "quota remove --user bob");
    let url = bob.presign("GET", "/docs/private", 600);
    ok(Http::connect(&address).get(&url));
    admin(&dev, &format!("security del-key {bob_id}"));
    fails(Http::connect(&address).get(&url), 403, "InvalidAccessKeyId");
    let (_, bob) = add_key();
    ok(bob.get("/docs/private"));
    admin(&dev, "security del-user bob");
    admin(&dev, "security add-user bob");
    fails(bob.get("/docs/public"), 403, "InvalidAccessKeyId");

    admin(&dev, "quota set --bucket s3/docs objects=1");
    let full =
        eventually("the bucket is full", || Some(owner.put("/docs/more", b"")).filter(|it| it.status != 200));
    fails(full, 403, "QuotaExceeded");
    ok(owner.send("DELETE", "/docs/private", &[], b""));
    admin(&dev, "security add-source all 192.0.2.0/24 password");
    fails(owner.get("/docs/public"), 403, "AccessDenied");
}

#[test]
fn listener_serves_tls_and_browsers_and_refuses_bad_requests_without_storing_them() {
    let dev = Dev::with_s3(1, &[]);
    let address = dev.address("node1", "s3");
    let client = S3::new(&address, dev.s3_key());
    ok(client.put("/docs", b""));
    accepts_only_intact_bodies(&client);
    refuses_before_the_body(&client, &address);
    refuses_what_a_signature_does_not_cover(&client, &address, dev.s3_key().0);
    serves_browsers(&client, &address);

    admin(&dev, "security enable");
    let authority = rondel(["security", "ca", "--dir", dev.dir().to_str().unwrap()]).ok();
    let mut secure = Http::secure(&address, &authority);
    secure.send(client.head("PUT", "/docs/tls", &[("expect", "100-continue")], 4).as_bytes());
    assert_eq!(secure.answer(false).status, 100);
    secure.send(b"text");
    ok(secure.answer(false));
    assert_eq!(ok(secure.get(&client.presign("GET", "/docs/tls", 600))).body, b"text");
    fails(secure.get("/docs/tls"), 403, "AccessDenied");
    let metrics = Http::connect(&dev.address("node1", "admin")).get("/metrics").text();
    assert!(
        metrics.contains("rondel_s3_requests_total{operation=\"PostObject\",status=\"2xx\"} 1"),
        "{metrics}"
    );
}

fn accepts_only_intact_bodies(client: &S3) {
    // Unsigned chunks may exceed the limit for signed ones.
    let data = random_bytes(17 * MIB);
    let put_chunked = |path: &str, data: &[u8], summed: &[u8]| {
        let (length, sum) = (data.len().to_string(), BASE64_STANDARD.encode(digest(&SHA256, summed)));
        let headers = [
            ("content-encoding", "aws-chunked"),
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("x-amz-decoded-content-length", &length),
            ("x-amz-trailer", "x-amz-checksum-sha256"),
        ];
        let (start, end) =
            (format!("{:x}\r\n", data.len()), format!("\r\n0\r\nx-amz-checksum-sha256:{sum}\r\n\r\n"));
        client.send("PUT", path, &headers, &[start.as_bytes(), data, end.as_bytes()].concat())
    };
    ok(put_chunked("/docs/chunked", &data, &data));
    assert!(ok(client.get("/docs/chunked")).body == data);
    for body in [&data[..10], &data[..2 * MIB]] {
        fails(put_chunked("/docs/bad", body, b"other"), 400, "BadDigest");
        let md5 = [("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")];
        fails(client.send("PUT", "/docs/bad", &md5, body), 400, "BadDigest");
        let sha256 = client.send("PUT", "/docs/bad", &[("x-amz-content-sha256", &"0".repeat(64))], body);
        fails(sha256, 400, "XAmzContentSHA256Mismatch");
    }
    let signed = [
        ("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"),
        ("x-amz-decoded-content-length", "99"),
    ];
    let huge_chunk = format!("7fffffff;chunk-signature={}\r\n", "0".repeat(64));
    fails(client.send("PUT", "/docs/bad", &signed, huge_chunk.as_bytes()), 400, "InvalidRequest");
    let encrypted = [("x-amz-server-side-encryption", "aws:kms")];
    fails(client.send("PUT", "/docs/bad", &encrypted, b"text"), 501, "NotImplemented");
    fails(client.get("/docs/bad"), 404, "NoSuchKey");
    ok(client.send(
        "PUT",
        "/docs/plain",
        &[("x-amz-server-side-encryption", ""), ("x-amz-tagging", "")],
        b"",
    ));
}

fn refuses_before_the_body(client: &S3, address: &str) {
    let form = ("content-type", "multipart/form-data; boundary=x");
    for (method, target, header, length, code) in [
        ("PUT", "/docs/huge", ("expect", "100-continue"), 5 * 1_024 * MIB + 1, "EntityTooLarge"),
        ("POST", "/docs?delete", ("expect", "100-continue"), 5 * MIB, "MaxMessageLengthExceeded"),
        ("POST", "/docs", form, 65 * MIB, "EntityTooLarge"),
    ] {
        let mut connection = Http::connect(address);
        connection.send(client.head(method, target, &[header], length).as_bytes());
        assert_eq!(fails(connection.answer(false), 400, code).header("connection"), "close");
    }
}

fn refuses_what_a_signature_does_not_cover(client: &S3, address: &str, key_id: String) {
    let wrong = S3::new(address, (key_id, "wrong".to_owned()));
    let refused = fails(wrong.get("/docs"), 403, "SignatureDoesNotMatch");
    assert_eq!(elements(&refused, "RequestId"), [refused.header("x-amz-request-id")]);
    fails(
        client.send("GET", "/docs", &[("x-amz-date", "20200101T000000Z")], b""),
        403,
        "RequestTimeTooSkewed",
    );
    let mut s3cmd = Http::connect(address);
    s3cmd.send(client.head("GET", "/docs", &[], 0).replace("us-east-1", "US").as_bytes());
    let redirected = fails(s3cmd.answer(false), 400, "AuthorizationHeaderMalformed");
    assert_eq!(elements(&redirected, "Region"), ["us-east-1"]);
    let put = |lifetime_s, headers: &[&str]| {
        Http::connect(address).ask("PUT", &client.presign("PUT", "/docs/url", lifetime_s), headers, b"text")
    };
    ok(put(604_800, &[]));
    fails(put(604_801, &[]), 403, "AccessDenied");
    fails(put(600, &["x-amz-copy-source: docs/chunked"]), 403, "AccessDenied");
    fails(
        Http::connect(address).ask("GET", "/docs", &["Authorization: AWS id:0"], b""),
        400,
        "InvalidRequest",
    );
}

fn serves_browsers(client: &S3, address: &str) {
    let (origin, browser) = (("origin", "https://app.test"), S3::anonymous(address));
    let preflight = |method| {
        browser.send("OPTIONS", "/docs/k", &[origin, ("access-control-request-method", method)], b"")
    };
    fails(preflight("POST"), 403, "AccessDenied");
    let rule = "<AllowedOrigin>https://*.test</AllowedOrigin><AllowedMethod>POST</AllowedMethod>";
    ok(client.put(
        "/docs?cors",
        format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>").as_bytes(),
    ));
    assert_eq!(ok(preflight("POST")).header("access-control-allow-origin"), origin.1);
    fails(preflight("DELETE"), 403, "AccessDenied");

    let field = |name: &str| format!("--boundary\r\nContent-Disposition: form-data; name={name}\r\n\r\n");
    let (file, start) =
        (random_bytes(2 * MIB), field("\"key\"") + "inbox/a\r\n" + &field("\"file\"; filename=\"a\""));
    let form = [start.as_bytes(), &file, b"\r\n--boundary--\r\n"].concat();
    let post = || {
        browser.send(
            "POST",
            "/docs",
            &[origin, ("content-type", "multipart/form-data; boundary=boundary")],
            &form,
        )
    };
    assert_eq!(fails(post(), 403, "AccessDenied").header("access-control-allow-origin"), origin.1);
    let statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::docs/inbox/*"});
    ok(client.put("/docs?policy", json!({"Statement": statement}).to_string().as_bytes()));
    ok(post());
    assert!(ok(client.get("/docs/inbox/a")).body == file);
}

/// Runs `rondel` with these words on the cluster, and returns its JSON output.
#[track_caller]
pub(crate) fn admin(dev: &Dev, words: &str) -> Value {
    let dir = dev.dir();
    json(&rondel(words.split(' ').chain(["--format", "json", "--dir", dir.to_str().unwrap()])).ok())
}

#[track_caller]
fn ok(answer: Answer) -> Answer {
    assert!((200..300).contains(&answer.status), "{}: {}", answer.status, answer.text());
    answer
}

#[track_caller]
fn fails(answer: Answer, status: u16, code: &str) -> Answer {
    assert_eq!(
        (answer.status, elements(&answer, "Code").concat()),
        (status, code.to_owned()),
        "{}",
        answer.text()
    );
    answer
}

fn random_bytes(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    bytes
}
