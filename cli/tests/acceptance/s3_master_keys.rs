//! S3 encryption as operators see it: key files, rotation, and what reaches the disk.

use crate::{
    harness::{Answer, Dev, Ended, eventually, finds, json, rondel},
    s3_client::{S3, elements},
};
use serde_json::json;
use std::{fs, iter, os::unix::fs::symlink, path::Path};

const ENCRYPT: &[(&str, &str)] = &[("x-amz-server-side-encryption", "AES256")];
/// An object's marker is its first bytes. They are random, so the store's compression keeps them intact.
const MARKER_BYTES: usize = 24;

struct Object {
    path: String,
    body: Vec<u8>,
}

#[test]
fn encrypted_objects_stay_off_the_disk_and_survive_a_missing_key_and_a_rotation() {
    let dev = Dev::with_s3(3, &[]);
    let plain = upload(&dev, "plain", &[]);
    let encrypted = upload(&dev, "encrypted", ENCRYPT);

    dev.settle();
    dev.steer("stop", "node3").ok();
    let stored = read_all(&dev.data("node3"));
    let is_stored = |object: &Object| {
        let marker = &object.body[..MARKER_BYTES];
        stored.windows(MARKER_BYTES).any(|window| window[0] == marker[0] && window == marker)
    };
    assert_eq!(plain.each_ref().map(is_stored), [true; 3]);
    assert_eq!(encrypted.each_ref().map(is_stored), [false; 3]);

    node_without_the_key_refuses_only_encrypted_objects(&dev, &plain, &encrypted);
    old_key_is_not_needed_after_a_rotation(&dev, &encrypted);
}

#[test]
fn a_replaced_key_file_loses_nothing_while_the_node_runs_and_a_lost_key_is_reported() {
    let dev = Dev::with_s3(1, &[]);
    let encrypted = upload(&dev, "encrypted", ENCRYPT);
    let file = dev.dir().join("s3.keys");
    let admin = ["--admin", &dev.address("node1", "admin")];
    let replace_file = || {
        let new = dev.scratch("new.keys");
        assert!(rondel(["s3", "key", "generate", new.to_str().unwrap()]).ok().contains("new key file"));
        fs::rename(new, &file).unwrap();
    };

    replace_file();
    finds(&admin, "s3-key-unsaved", &["node1", "only in memory"]);
    assert_eq!(json(&key_command(&dev, "rotate").ok())["rewrapped"], encrypted.len());
    dev.steer("stop", "node1").ok();
    let lost_line = fs::read_to_string(&file).unwrap();
    replace_file();
    dev.steer("start", "node1").ok();
    dev.settle();

    key_command(&dev, "rotate").fails(1, &["--accept-loss"]);
    let report = rondel(["s3", "key", "rotate", "--accept-loss"].into_iter().chain(admin)).ok();
    assert!(report.contains("leaves 3 versions unreadable"), "{report}");
    finds(&admin, "s3-key-lost", &["unreadable"]);

    fs::write(&file, lost_line + &fs::read_to_string(&file).unwrap()).unwrap();
    finds(&admin, "s3-key-returned", &["node1"]);
    key_command(&dev, "rotate").ok();
    assert!(json(&key_command(&dev, "status").ok())["nodes"]["node1"]["lost"].is_null());
    assert_readable(&dev, "node1", &encrypted);
}

#[test]
fn a_key_file_must_be_well_formed_and_outside_the_data_directory() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let check = |name: &str| {
        let settings = [format!("node.dir={}", path("data")), format!("s3.key_file={}", path(name))];
        rondel(["config", "check", "--set", &settings[0], "--set", &settings[1]])
    };

    check("data/keys").fails(1, &["inside the data directory"]);
    fs::create_dir(path("data")).unwrap();
    symlink(path("data"), path("link")).unwrap();
    check("link/keys").fails(1, &["inside the data directory"]);
    check("keys").fails(1, &["cannot read the key file"]);

    fs::write(path("keys"), "not a key").unwrap();
    check("keys").fails(1, &["malformed", "line 1"]);
    rondel(["s3", "key", "generate", &path("keys")]).fails(1, &["line 1"]);
    assert_eq!(fs::read_to_string(path("keys")).unwrap(), "not a key");

    fs::write(path("keys"), format!("\u{feff}# Saved on Windows\r\n{}", "AB".repeat(32))).unwrap();
    assert_eq!(json(&rondel(["s3", "key", "generate", &path("keys"), "--format", "json"]).ok())["keys"], 2);
    check("data/../keys").ok();
}

/// Starts the stopped `node3` while the key file is away. The other nodes keep the key in memory.
fn node_without_the_key_refuses_only_encrypted_objects(dev: &Dev, plain: &[Object], encrypted: &[Object]) {
    let file = dev.dir().join("s3.keys");
    fs::rename(&file, dev.scratch("away")).unwrap();
    dev.steer("start", "node3").ok();
    dev.settle();

    dev.kv_at("node3", &["put", "b", "k", "v"]).ok();
    assert_readable(dev, "node3", plain);
    for object in encrypted {
        let refusal = client(dev, "node3").get(&object.path);
        assert!(refusal.status == 503 && refusal.text().contains("master key"), "{}", refusal.text());
    }

    let admin = dev.address("node1", "admin");
    finds(&["--admin", &admin], "s3-key-missing", &["node3 lacks", "s3.keys"]);
    finds(&["--admin", &admin], "s3-key-file-fails", &["node1"]);
    assert_readable(dev, "node1", encrypted);
    key_command(dev, "rotate").fails(1, &["node3 reports: cannot read the key file"]);

    fs::rename(dev.scratch("away"), &file).unwrap();
}

fn old_key_is_not_needed_after_a_rotation(dev: &Dev, encrypted: &[Object]) {
    let file = dev.dir().join("s3.keys");
    let old_text = fs::read_to_string(&file).unwrap();
    let old = json(&key_command(dev, "status").ok())["current"].take();
    let generated = rondel(["s3", "key", "generate", file.to_str().unwrap(), "--format", "json"]).ok();
    let new = json(&generated)["fingerprint"].take();

    for rewrapped in [encrypted.len(), 0] {
        let expected = json!({ "current": new, "rewrapped": rewrapped, "removable": [old] });
        assert_eq!(json(&key_command(dev, "rotate").ok()), expected);
    }

    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&old_text, "")).unwrap();
    let only_new = json!({ "current": new, "in_use": [new], "held": [new], "file_error": null });
    eventually("node3 has dropped the old key", || {
        (json(&key_command(dev, "status").ok())["nodes"]["node3"] == only_new).then_some(())
    });
    assert_readable(dev, "node3", encrypted);
}

/// Creates a bucket with an inline, a chunked and a multipart object.
fn upload(dev: &Dev, bucket: &str, headers: &[(&str, &str)]) -> [Object; 3] {
    let s3 = client(dev, "node1");
    let objects = [("inline", 500), ("chunked", 100_000), ("multipart", 100_000)].map(|(key, size)| Object {
        path: format!("/{bucket}/{key}"),
        body: iter::repeat_with(|| fastrand::u8(..)).take(size).collect(),
    });
    let [whole @ .., Object { path, body }] = &objects;

    ok(s3.put(&format!("/{bucket}"), b""));
    for object in whole {
        ok(s3.send("PUT", &object.path, headers, &object.body));
    }

    let id = elements(&ok(s3.send("POST", &format!("{path}?uploads"), headers, b"")), "UploadId").remove(0);
    let part = ok(s3.put(&format!("{path}?partNumber=1&uploadId={id}"), body));
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag"));
    let completion = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    ok(s3.send("POST", &format!("{path}?uploadId={id}"), &[], completion.as_bytes()));
    objects
}

#[track_caller]
fn assert_readable(dev: &Dev, node: &str, objects: &[Object]) {
    for object in objects {
        assert!(ok(client(dev, node).get(&object.path)).body == object.body, "{}", object.path);
    }
}

/// Concatenates all files below a directory.
fn read_all(path: &Path) -> Vec<u8> {
    if path.is_dir() {
        let files = fs::read_dir(path).unwrap().map(|entry| read_all(&entry.unwrap().path()));
        return Vec::from_iter(files).concat();
    }
    if path.is_file() { fs::read(path).unwrap() } else { Vec::new() }
}

fn key_command(dev: &Dev, verb: &str) -> Ended {
    rondel(["s3", "key", verb, "--format", "json", "--admin", &dev.address("node1", "admin")])
}

fn client(dev: &Dev, node: &str) -> S3 {
    S3::new(&dev.address(node, "s3"), dev.s3_key())
}

#[track_caller]
fn ok(answer: Answer) -> Answer {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer
}
