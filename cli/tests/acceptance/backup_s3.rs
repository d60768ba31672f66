//! Backups of S3 buckets, kept in the S3 storage of a second cluster.

use crate::{
    backup::run_in,
    data_dir::flip_in,
    harness::{Answer, Dev, Ended, Http, RONDEL, Running, eventually, json, rondel},
    s3_client::{S3, elements},
};
use std::{fs, process::Command};

const URL: &str = "s3://vault/daily backups";
const PART_BYTES: usize = 5 << 20;

/// A client of one bucket. Keys are percent-encoded.
struct Client {
    s3: S3,
    bucket: &'static str,
}

impl Client {
    fn new(dev: &Dev, bucket: &'static str) -> Self {
        Self { s3: S3::new(&dev.address("node1", "s3"), dev.s3_key()), bucket }
    }

    fn send(&self, method: &str, key: &str, query: &str, body: &[u8]) -> Answer {
        let target = format!("/{}/{key}?{query}", self.bucket);
        self.s3.send(method, target.trim_end_matches('?'), &[("content-type", "text/x-test")], body)
    }

    fn get(&self, key: &str, query: &str) -> Answer {
        self.send("GET", key, query, b"")
    }

    #[track_caller]
    fn put(&self, key: &str, query: &str, body: &[u8]) -> Answer {
        let answer = self.send("PUT", key, query, body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer
    }

    fn delete(&self, key: &str) {
        assert_eq!(self.send("DELETE", key, "", b"").status, 204);
    }

    fn put_in_parts(&self, key: &str, data: &[u8]) {
        let upload = format!("uploadId={}", elements(&self.send("POST", key, "uploads", b""), "UploadId")[0]);
        let mut body = "<CompleteMultipartUpload>".to_owned();
        for (number, data) in (1..).zip(data.chunks(PART_BYTES)) {
            let part = self.put(key, &format!("partNumber={number}&{upload}"), data);
            body += &format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>",
                part.header("etag")
            );
        }
        body += "</CompleteMultipartUpload>";
        assert!(self.send("POST", key, &upload, body.as_bytes()).text().contains("<ETag>"));
    }

    /// The listing of all versions, which has their ids, times, ETags and sizes.
    fn versions(&self) -> String {
        let listing = self.get("", "versions");
        assert_eq!(listing.status, 200, "{}", listing.text());
        listing.text()
    }
}

/// Bytes that do not compress.
fn noise(bytes: usize) -> Vec<u8> {
    let mut state = bytes as u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    (0..bytes).map(|_| next()).collect()
}

/// A `rondel backup` command for the backups in `vault`.
fn command(vault: &Dev, verb: &str) -> Command {
    let (mut command, (id, secret)) = (Command::new(RONDEL), vault.s3_key());
    command.args(["backup", verb, URL]).env_remove("AWS_SESSION_TOKEN").envs([
        ("AWS_ENDPOINT_URL_S3", format!("http://{}", vault.address("node1", "s3"))),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_ACCESS_KEY_ID", id),
        ("AWS_SECRET_ACCESS_KEY", secret),
    ]);
    command
}

fn backup(vault: &Dev, verb: &str, cluster: &Dev, flags: &[&str]) -> Ended {
    Running::spawn(command(vault, verb).args(flags).arg("--dir").arg(cluster.dir())).ended()
}

#[test]
fn s3_buckets_are_backed_up_incrementally_into_another_cluster_and_restored_with_their_versions() {
    let (source, vault) = (Dev::with_s3(1, &[]), Dev::with_s3(1, &[]));
    let (plain, history) = (Client::new(&source, "plain"), Client::new(&source, "history"));
    let stored = Client::new(&vault, "vault");
    for client in [&plain, &history, &stored] {
        client.put("", "", b"");
    }
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    history.put("", "versioning", enabled);
    let objects = [("small%20%C3%BC%26", noise(9)), ("empty", Vec::new()), ("chunked", noise((1 << 20) + 1))];
    for (key, data) in &objects {
        plain.put(key, "", data);
    }
    // Above the sizes at which a restore streams an object, and a backup uploads a file in parts.
    let large = noise(9 << 20);
    plain.put_in_parts("multipart", &large);
    plain.put("deleted", "", b"before the second backup");
    let first_version = format!("versionId={}", history.put("doc", "", b"first").header("x-amz-version-id"));
    source.kv(&["put", "carts", "ann", "eggs"]).ok();
    let create = |flags: &[&str]| {
        json(&backup(&vault, "create", &source, &[flags, &["--format", "json"]].concat()).ok())
    };
    let full = create(&[]);
    assert!(full["bytes"].as_u64().unwrap() > 10 << 20, "{full}");

    // The second backup has the changes, and none of the old data.
    plain.delete("deleted");
    let tags = b"<Tagging><TagSet><Tag><Key>state</Key><Value>final</Value></Tag></TagSet></Tagging>";
    plain.put("chunked", "tagging", tags);
    history.put("doc", "", b"second");
    history.delete("doc");
    let incremental = create(&[]);
    assert_eq!(incremental["after"], full["name"]);
    assert!(incremental["bytes"].as_u64().unwrap() < 10_000, "{incremental}");
    assert!(
        Running::spawn(&mut command(&vault, "verify")).ended().ok().contains("all backups are intact: 2")
    );

    // This is the request of an earlier release, which would omit the S3 buckets.
    let old_client = Http::connect(&source.address("node1", "admin")).get("/v1/backup/rows?consistent=true");
    assert_eq!(old_client.status, 409, "{}", old_client.text());

    // The second cluster has its own user `dev`, who becomes the owner.
    let (new_plain, new_history) = (Client::new(&vault, "plain"), Client::new(&vault, "history"));
    let restore = |flags: &[&str]| backup(&vault, "restore", &vault, flags);
    let tried = restore(&["--dry-run"]).ok();
    assert!(
        tried.contains("would be restored: s3/plain") && tried.contains("would be restored: 8\n"),
        "{tried}"
    );
    restore(&["--bucket", "s3/plain", "--key", "deleted"]).fails(4, &["has no key `deleted`"]);
    assert_eq!(new_plain.get("", "versions").status, 404);
    assert!(restore(&["--bucket", "s3/history"]).ok().contains("restored: 3\n"));
    assert_eq!(new_plain.get("", "versions").status, 404);
    assert!(restore(&[]).ok().contains("restored: 5\n"));
    assert_eq!((new_plain.versions(), new_history.versions()), (plain.versions(), history.versions()));
    for (key, data) in objects.iter().chain([&("multipart", large)]) {
        let found = new_plain.get(key, "");
        assert!(found.body == *data && found.header("content-type") == "text/x-test", "{key}");
    }
    assert_eq!(new_plain.get("multipart", "partNumber=1").body.len(), PART_BYTES);
    assert!(new_plain.get("chunked", "tagging").text().contains("final"));
    assert_eq!(
        (new_history.get("doc", "").status, &*new_history.get("doc", &first_version).text()),
        (404, "first")
    );
    assert!(new_history.get("", "versioning").text().contains("Enabled"));
    assert_eq!(vault.kv(&["get", "carts", "ann"]).ok().trim_end(), "eggs");

    // Only --replace overwrites later changes.
    new_plain.put("empty", "", b"newer");
    new_plain.put("chunked", "tagging", b"<Tagging><TagSet></TagSet></Tagging>");
    assert!(restore(&["--type", "s3"]).ok().contains("restored: 0\n  left unchanged: 7"));
    assert_eq!(new_plain.get("empty", "").text(), "newer");
    assert!(restore(&["--type", "s3", "--replace"]).ok().contains("restored: 2\n"));
    assert_eq!(new_plain.versions(), plain.versions());
    assert!(new_plain.get("chunked", "tagging").text().contains("final"));

    // A schedule holds the lease only while it writes.
    let service =
        Running::spawn(command(&vault, "create").args(["--every", "1h", "--dir"]).arg(source.dir()));
    eventually("the service's first backup", || service.out().contains("incremental").then_some(()));
    backup(&vault, "create", &source, &[]).ok();
    service.ended_by(nix::sys::signal::Signal::SIGTERM).ok();

    // Retention removes the old chain with its data, once all of it has expired.
    plain.delete("multipart");
    let mut list = command(&vault, "list");
    eventually("the removal of the old backups", || {
        create(&["--full", "--keep", "1s"]);
        (!Running::spawn(&mut list).ended().ok().contains(full["name"].as_str().unwrap())).then_some(())
    });
    let sizes = elements(&stored.get("", "list-type=2"), "Size");
    assert!((1 << 20..2 << 20).contains(&sizes.iter().map(|size| size.parse::<u64>().unwrap()).sum::<u64>()));
}

#[test]
fn a_backup_skips_damaged_objects_and_an_earlier_one_repairs_them() {
    let dev = Dev::with_s3(1, &[]);
    let photos = Client::new(&dev, "photos");
    let [cat, lock] = [(1 << 20) + 9_000, 9_000].map(noise);
    let lock_path = "/types/strong/buckets/b/keys/k";
    let http = |dev: &Dev| Http::connect(&dev.address("node1", "http"));
    photos.put("", "", b"");
    photos.put("cat", "", &cat);
    photos.put("dog", "", b"intact");
    run_in(&dev, &["bucket-type", "create", "strong", "consistent=true", "--activate"]).ok();
    assert_eq!(http(&dev).ask("PUT", lock_path, &["content-type: x/y"], &lock).status, 204);
    let folder = dev.scratch("backups");
    let folder = folder.to_str().unwrap();
    let first = json(&run_in(&dev, &["backup", "create", folder, "--format", "json"]).ok());

    for verb in ["stop", "start", "stop"] {
        dev.steer(verb, "node1").ok();
    }
    for value in [&cat, &lock] {
        let log = fs::read_dir(dev.data("node1").join("store/log")).unwrap();
        flip_in(log.map(|entry| entry.unwrap().path()), &value[value.len() - 500..][..32]);
    }
    dev.steer("start", "node1").ok();

    // An incremental backup does not read unchanged keys, and keeps the data of its base.
    run_in(&dev, &["backup", "create", folder]).ok();
    let new = Dev::start(1);
    run_in(&new, &["backup", "restore", folder, "--type", "strong"]).ok();
    assert!(http(&new).get(lock_path).body == lock);

    run_in(&dev, &["backup", "create", folder, "--full", "--keep", "1s"])
        .fails(1, &["skipped 2 damaged objects"]);
    assert!(rondel(["backup", "list", folder]).ok().contains("full, except 2 damaged objects"));
    assert!(rondel(["backup", "verify", folder]).ok().contains("s3/photos/cat (version null)"));

    let restore = |flags: &[&str]| {
        run_in(&dev, &[&["backup", "restore", folder, "--bucket", "s3/photos"], flags].concat())
    };
    photos.delete("dog");
    restore(&["--key", "dog"]).ok();
    assert_eq!(photos.get("dog", "").text(), "intact");
    restore(&["--key", "cat"]).fails(1, &["skipped 1 damaged object"]);
    assert!(restore(&["--at", first["name"].as_str().unwrap()]).ok().contains("restored: 1\n"));
    assert!(photos.get("cat", "").body == cat);
}

#[test]
fn an_encrypted_backup_restores_locks_and_encryption_and_never_weakens_a_lock() {
    let source = Dev::with_s3(1, &[]);
    let vault = Dev::with_s3(1, &[]);
    let records = Client::new(&source, "records");
    let hold = |client: &Client, key| {
        client.put(key, "legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>");
    };
    let data = noise(200_000);
    let headers = [
        ("x-amz-server-side-encryption", "AES256"),
        ("x-amz-object-lock-mode", "COMPLIANCE"),
        ("x-amz-object-lock-retain-until-date", "2090-01-01T00:00:00Z"),
    ];
    Client::new(&vault, "vault").put("", "", b"");
    assert_eq!(
        records.s3.send("PUT", "/records", &[("x-amz-bucket-object-lock-enabled", "true")], b"").status,
        200
    );
    assert_eq!(records.s3.send("PUT", "/records/deed", &headers, &data).status, 200);
    records.put("memo", "", b"text");

    let old_client = Http::connect(&source.address("node1", "admin")).get("/v1/backup/s3/buckets");
    assert_eq!(old_client.status, 409, "{}", old_client.text());

    let key_file = source.scratch("backup.keys");
    fs::write(&key_file, "5a".repeat(32)).unwrap();
    let key = ["--key-file", key_file.to_str().unwrap()];
    backup(&vault, "create", &source, &key).ok();
    backup(&vault, "restore", &vault, &key).ok();
    hold(&records, "deed");
    assert!(backup(&vault, "create", &source, &key).ok().contains("incremental"));
    backup(&vault, "create", &source, &["--keep", "1s"]).fails(1, &["needs the key", "--key-file"]);
    Running::spawn(command(&vault, "verify").env("RONDEL_BACKUP_KEY_FILE", &key_file)).ended().ok();

    let stored = Client::new(&vault, "vault");
    for name in elements(&stored.get("", "list-type=2"), "Key") {
        let file = stored.get(&name.replace(' ', "%20"), "");
        assert!(file.status == 200 && !file.body.windows(16).any(|bytes| bytes == &data[..16]), "{name}");
    }

    let restored = Client::new(&vault, "records");
    backup(&vault, "restore", &vault, &key).ok();
    let deed = restored.get("deed", "");
    assert!(deed.body == data);
    assert_eq!(deed.header("x-amz-object-lock-legal-hold"), "ON");
    for (name, value) in headers {
        assert!(deed.header(name).starts_with(value.trim_end_matches('Z')), "{name}");
    }

    hold(&restored, "memo");
    backup(&vault, "restore", &vault, &[key[0], key[1], "--replace"]).ok();
    assert_eq!(restored.get("memo", "").header("x-amz-object-lock-legal-hold"), "ON");
}

#[test]
fn verifying_a_chain_takes_a_few_requests_per_backup() {
    const BACKUPS: u64 = 12;
    let source = Dev::start(1);
    let vault = Dev::with_s3(1, &[]);
    Client::new(&vault, "vault").put("", "", b"");
    for _ in 0..BACKUPS {
        backup(&vault, "create", &source, &[]).ok();
    }

    let requests = || -> u64 {
        let metrics = Http::connect(&vault.address("node1", "admin")).get("/metrics").text();
        let samples = metrics.lines().filter(|line| line.starts_with("rondel_s3_requests_total"));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let before = requests();
    Running::spawn(&mut command(&vault, "verify")).ended().ok();
    assert!((BACKUPS..5 * BACKUPS).contains(&(requests() - before)));
}
