//! Webhooks and durable hooks, and feeds in backups and `rondel doctor`.

use crate::harness::{
    Authority, Dev, Ended, Http, Post, RONDEL, Receiver, Running, copy_dir, eventually, finds, free_ports,
    json, rondel,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::hmac;
use serde_json::Value;
use std::{collections::BTreeSet, fs, net::TcpListener, process::Command};
use tempfile::TempDir;

const KEYS: usize = 30;
const SECRETS: [[u8; 32]; 2] = [[1; 32], [2; 32]];
/// The URLs and the receiver's responses contain this, and nothing may show it.
const TOKEN: &str = "hunter2";

#[test]
fn a_failing_target_and_a_killed_node_lose_no_change() {
    let files = secrets();
    let port = free_ports(1);
    let dev = start(3, &target(&files, "shop", &format!("http://127.0.0.1:{port}")));
    dev.load("orders", KEYS);

    refused(&dev, "feed create posts orders --webhook shopp", "no webhook `shopp`");
    run(&dev, "feed create posts orders --webhook shop").ok();
    fails_with(&dev, "posts", "the webhook `shop` can't be reached");

    // The destination refuses the hook's writes, so node3 dies with both feeds' changes unacknowledged.
    let copy = upload(&dev, "bucket_type: 'later', bucket: 'copies'");
    run(&dev, &format!("feed create copy orders --hook {copy}")).ok();
    let receiver = Receiver::start(TcpListener::bind(("127.0.0.1", port)).unwrap(), None, |_| None);
    fails_with(&dev, "copy", "one of its writes has failed");
    run(&dev, "bucket-type create later").ok();
    eventually("hanging requests", || (receiver.posts().len() >= KEYS / 2).then_some(()));
    dev.steer("kill", "node3").ok();
    run(&dev, "bucket-type activate later").ok();

    receiver.respond(|body| Some(if body.contains("\"key 7\"") { 307 } else { 200 }));
    eventually("all keys but one", || (receiver.accepted().len() == KEYS - 1).then_some(()));
    fails_with(&dev, "posts", "key \"key 7\": the webhook `shop` responded with 307");
    doctor_finds(&dev, "feed-fails", "`rondel feed skip posts KEY`");

    let copies = || run(&dev, "kv list copies --type later").out.lines().count();
    eventually("a copy of each key", || (copies() == KEYS).then_some(()));
    run(&dev, "feed skip posts 'key 7'").ok();
    run(&dev, "kv delete orders 'key 1'").ok();
    eventually("the posted delete", || (receiver.accepted()["key 1"]["status"] == 404).then_some(()));
    eventually("the copied delete", || (copies() == KEYS - 1).then_some(()));
    eventually("the end of the findings", || (!run(&dev, "doctor").out.contains("the feed")).then_some(()));

    assert_eq!(run(&dev, "kv get copies 'key 2' --type later").ok().trim(), "value 2 of orders");
    assert_eq!(receiver.accepted()["key 2"]["values"][0]["value"], "value 2 of orders");
    receiver.posts().iter().for_each(check_signed);
    assert!(!dev.log("node1").contains(TOKEN));
}

#[test]
fn a_cluster_on_copied_files_posts_nothing_until_its_operator_has_decided() {
    let files = secrets();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let receiver = Receiver::start(listener, None, |_| Some(200));
    let mut dev = start(1, &target(&files, "shop", &origin));
    dev.load("orders", 1);
    run(&dev, "feed create posts orders --webhook shop").ok();
    eventually("the first key", || (receiver.accepted().len() == 1).then_some(()));

    dev.interrupt();
    let original = dev.scratch("original");
    fs::rename(dev.data("node1"), &original).unwrap();
    copy_dir(&original, &dev.data("node1"));
    dev.start_again();
    run(&dev, "kv put orders test 1").ok();
    doctor_finds(&dev, "may-be-copy", "`rondel cluster confirm-copy`");

    run(&dev, "cluster confirm-copy").warns(&["can't be undone"]);
    doctor_finds(&dev, "copy-holds-deliveries", "confirm-copy --deliver");
    assert!(!receiver.accepted().contains_key("test"));

    run(&dev, "cluster confirm-copy --deliver").ok();
    eventually("the held key", || receiver.accepted().contains_key("test").then_some(()));
}

#[test]
fn an_https_webhook_needs_a_trusted_certificate_and_its_owner_s_rights() {
    let files = secrets();
    let authority = Authority::new("receivers");
    authority.issue("localhost", &path(&files, "server"));
    fs::write(path(&files, "shop"), authority.pem()).unwrap();
    fs::write(path(&files, "other"), Authority::new("other").pem()).unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let origin = format!("https://localhost:{}", listener.local_addr().unwrap().port());
    let receiver = Receiver::start(listener, Some(&path(&files, "server")), |_| Some(200));
    let mut settings = vec!["webhooks.shop.users=bob, ann".to_owned()];
    for name in ["shop", "other"] {
        settings.extend(target(&files, name, &origin));
        settings.push(format!("webhooks.{name}.ca_file={}", path(&files, name)));
    }

    let dev = start(1, &settings);
    let script = upload(&dev, "bucket: 'copies'");
    dev.load("orders", KEYS);
    run(&dev, "feed create untrusted rondel-scripts --webhook other").ok();
    fails_with(&dev, "untrusted", "its certificate is not trusted");

    run(&dev, "security add-user ann password=rosebud").ok();
    run(
        &dev,
        "security grant riak_core.set_bucket,riak_kv.get,riak_kv.list_keys,riak_kv.put on default orders to ann",
    )
    .ok();
    run(&dev, "security enable --closed").ok();
    let login = format!("Authorization: Basic {}", BASE64_STANDARD.encode("ann:rosebud"));
    let ask = |listener, method, path, body: &str| {
        let headers = [&login, "Content-Type: application/json"];
        Http::connect(&dev.address("node1", listener)).ask(method, path, &headers, body.as_bytes())
    };
    for (kind, name, status, text) in [
        ("webhook", "other", 403, "webhooks.other.users"),
        ("hook", &script, 403, "riak_kv.mapreduce"),
        ("webhook", "shop", 201, "active"),
    ] {
        let answer =
            ask("http", "PUT", "/feeds/mine", &format!(r#"{{"bucket":"orders","{kind}":"{name}"}}"#));
        assert!(answer.status == status && answer.text().contains(text), "{}", answer.text());
    }
    eventually("all keys", || (receiver.accepted().len() == KEYS).then_some(()));

    run(&dev, "security revoke riak_kv.get on default orders from ann").ok();
    assert_eq!(ask("http", "PUT", "/buckets/orders/keys/late", "1").status, 204);
    let listed = eventually("a pause", || {
        Some(ask("admin", "GET", "/v1/feeds", "").text()).filter(|text| text.contains("paused"))
    });
    assert!(listed.contains("riak_kv.get") && !listed.contains("untrusted"), "{listed}");
    assert!(!receiver.accepted().contains_key("late"));

    run(&dev, "security grant riak_kv.get on default orders to ann").ok();
    eventually("the late key", || receiver.accepted().remove("late"));
    let mut posts = receiver.posts();
    let last = posts.pop().unwrap();
    assert!(posts.iter().any(|post| post.connection == last.connection), "no connection was reused");

    eventually("a billed get for each change", || {
        let today = time::OffsetDateTime::now_utc();
        let month = format!("{}-{:02}", today.year(), u8::from(today.month()));
        let usage = json(&run(&dev, &format!("usage --month {month} --format json")).ok());
        let mut lines = usage["lines"].as_array().unwrap().iter();
        lines.any(|line| line["user"] == "ann" && line["requests"].as_u64() > Some(KEYS as u64)).then_some(())
    });
}

#[test]
fn a_throttled_webhook_gets_the_same_batches_again_and_each_change_has_an_id() {
    let files = secrets();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut settings = target(&files, "shop", &format!("http://{}", listener.local_addr().unwrap())).to_vec();
    settings.push("webhooks.shop.batch_max=10".into());
    let dev = start(1, &settings);
    let receiver = Receiver::start(listener, None, |_| Some(429));
    dev.load("orders", KEYS);
    run(&dev, "feed create posts orders --webhook shop").ok();

    fails_with(&dev, "posts", "responded with 429 Too Many Requests; the node waits");
    receiver.respond(|_| Some(200));
    eventually("all keys", || (receiver.accepted().len() == KEYS).then_some(()));

    let ids = |status| -> BTreeSet<String> {
        let posts = receiver.posts().into_iter().filter(|post| post.status == Some(status));
        posts.map(|post| post.headers["webhook-id"].clone()).collect()
    };
    assert!(ids(429).is_subset(&ids(200)));
    assert!(receiver.posts().iter().all(|post| json(&post.body)["changes"].as_array().unwrap().len() <= 10));
    let change_ids =
        receiver.accepted().into_values().map(|change| change["id"].as_str().unwrap().to_owned());
    assert_eq!(change_ids.collect::<BTreeSet<_>>().len(), KEYS);
}

#[test]
fn a_feed_keeps_its_backlog_through_a_new_target_and_owner_and_the_steps_of_security() {
    let files = secrets();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut settings = target(&files, "shop", &format!("http://{}", listener.local_addr().unwrap())).to_vec();
    settings.extend(target(&files, "down", &format!("http://127.0.0.1:{}", free_ports(1))));
    settings.push("webhooks.shop.users=ann,bob".into());
    let dev = start(1, &settings);
    let receiver = Receiver::start(listener, None, |_| Some(200));
    run(&dev, "feed create posts orders --from now --webhook down").ok();
    dev.load("orders", KEYS);
    fails_with(&dev, "posts", "can't be reached");

    refused(&dev, "feed update posts --webhook shopp", "no webhook `shopp`");
    refused(&dev, "feed update posts --retention 30d", "feeds.retention_max");
    eventually("an aged backlog", || (feed(&dev, "posts")["oldest_s"].as_u64() > Some(1)).then_some(()));
    refused(&dev, "feed update posts --retention 1s", "would expire the feed");
    assert!(run(&dev, "feed update posts --webhook shop --retention 7d").ok().contains("7d"));
    eventually("the backlog", || (receiver.accepted().len() == KEYS).then_some(()));

    let grants = "riak_core.set_bucket,riak_kv.get,riak_kv.list_keys,riak_kv.put on default orders";
    for user in ["ann", "bob"] {
        run(&dev, &format!("security add-user {user} password=rosebud")).ok();
        run(&dev, &format!("security grant {grants} to {user}")).ok();
    }
    let login = format!("Authorization: Basic {}", BASE64_STANDARD.encode("ann:rosebud"));
    let ask = |method, path, body: &str| {
        let headers = [&login, "Content-Type: application/json"];
        Http::connect(&dev.address("node1", "http")).ask(method, path, &headers, body.as_bytes())
    };
    run(&dev, "security enable").ok();
    assert_eq!(ask("PUT", "/buckets/orders/keys/permissive", "1").status, 204);
    eventually("a delivery in permissive mode", || receiver.accepted().remove("permissive"));

    run(&dev, "security close --anyway").warns(&["the feed posts is paused", "--owner"]);
    assert_eq!(ask("PUT", "/buckets/orders/keys/closed", "1").status, 204);
    let again = ask(
        "PUT",
        "/feeds/posts",
        r#"{"bucket":"orders","from":"now","retention_s":604800,"webhook":"shop"}"#,
    );
    assert!(again.status == 400 && again.text().contains("--owner"), "{}", again.text());
    for (body, status) in
        [(r#"{"owner":"bob"}"#, 403), (r#"{"webhook":"down"}"#, 403), (r#"{"owner":"ann"}"#, 200)]
    {
        assert_eq!(ask("POST", "/feeds/posts/update", body).status, status, "{body}");
    }
    eventually("the change from the pause", || receiver.accepted().remove("closed"));
}

#[test]
fn a_rejected_change_is_listed_becomes_a_dead_letter_and_is_retried() {
    let files = secrets();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    let dev = start(1, &[target(&files, "shop", &origin), target(&files, "other", &origin)].concat());
    let receiver =
        Receiver::start(listener, None, |body| Some(if body.contains("\"key 7\"") { 422 } else { 200 }));
    dev.load("orders", KEYS);
    run(&dev, "feed create posts orders --webhook shop").ok();

    let status = || json(&run(&dev, "feed status posts --format json").ok());
    eventually("the failing key", || (status()["failing"][0]["key"] == "key 7").then_some(()));
    assert!(run(&dev, "feed status posts").ok().contains("FAILING KEY"));
    let attempts = || status()["failing"][0]["attempts"].as_u64();
    eventually("a longer backoff", || (attempts() >= Some(4)).then_some(()));
    run(&dev, "feed update posts --webhook other").ok();
    assert!(attempts() < Some(4), "the new target inherits the backoff");

    refused(&dev, "feed retry posts", "has no dead letters");
    let misspelt = run(&dev, "feed retry posts kye");
    assert!(misspelt.err.contains("no such key") && misspelt.out.is_empty(), "{misspelt:?}");
    refused(&dev, "feed update posts --dead-letters orders", "another bucket");
    run(&dev, "feed update posts --dead-letters failures --attempts-max 2").ok();
    eventually("an empty backlog", || (feed(&dev, "posts")["pending"] == 0).then_some(()));
    let letter = json(&run(&dev, "kv get failures 'posts/key 7'").ok());
    assert!(letter["error"].as_str().unwrap().contains("422"), "{letter}");

    receiver.respond(|_| Some(200));
    assert!(run(&dev, "feed retry posts").ok().contains("delivers 1 key again"));
    let change = eventually("the retried key", || receiver.accepted().remove("key 7"));
    assert!(change["sequence"].is_u64(), "{change}");
    assert_eq!(run(&dev, "kv list failures").out, "");
}

#[test]
fn a_backlog_leaves_room_in_the_rate_limit_for_its_owner() {
    let files = secrets();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let dev = start(1, &target(&files, "shop", &format!("http://{}", listener.local_addr().unwrap())));
    let receiver = Receiver::start(listener, None, |_| Some(200));
    dev.load("orders", 200);
    run(&dev, "quota set --user guest requests=10").ok();
    run(&dev, "feed create posts orders --webhook shop").ok();

    eventually("a burst of changes", || (receiver.accepted().len() >= 10).then_some(()));
    let mut http = Http::connect(&dev.address("node1", "http"));
    assert_eq!(http.ask("DELETE", "/feeds/posts", &[], b"").status, 204);
}

#[test]
fn a_durable_hook_that_could_loop_or_lacks_its_script_says_so() {
    let dev = Dev::start(1);
    let script = upload(&dev, "bucket: 'orders'");
    dev.load("orders", 1);

    refused(&dev, "feed create loop orders --hook copy.js", "as `rondel hook upload` prints it");
    run(&dev, &format!("feed create loop orders --hook {script}")).ok();
    fails_with(&dev, "loop", "could loop");

    run(&dev, &format!("kv delete rondel-scripts {}", script.split_once('@').unwrap().1)).ok();
    fails_with(&dev, "loop", "its script is not stored");
    refused(&dev, &format!("feed create other orders --hook {script}"), "its script is not stored");
}

#[test]
fn a_restore_expires_missing_feeds_and_keeps_existing_ones() {
    let dev = Dev::with(1, &["feeds.retention_max=1h"]);
    let backups = dev.scratch("backups").display().to_string();
    refused(&dev, "feed create long orders --retention 2h", "feeds.retention_max");
    run(&dev, "feed create kept orders").ok();
    run(&dev, "feed create lost orders --prefix key --from now --retention 16s").ok();
    dev.load("orders", 1);
    run(&dev, &format!("backup create '{backups}'")).ok();

    doctor_finds(&dev, "feed-lags", "`rondel feed delete lost`");
    let before = feed(&dev, "lost");
    run(&dev, "feed delete lost").ok();
    let report = run(&dev, &format!("backup restore '{backups}'")).ok();
    assert!(report.contains("the feed lost is restored as expired") && !report.contains("kept"), "{report}");

    let after = feed(&dev, "lost");
    for field in ["type", "bucket", "prefix", "from", "retention_s"] {
        assert_eq!(after[field], before[field]);
    }
    assert_eq!([&after["state"], &feed(&dev, "kept")["state"]], ["expired", "active"]);

    doctor_finds(&dev, "feed-expired", "restored from a backup");
    run(&dev, "feed status lost").ok();
    run(&dev, "feed delete lost").ok();
    run(&dev, "feed create lost orders").ok();
    assert!(!run(&dev, "doctor").out.contains("the feed"));
}

#[test]
fn config_check_validates_targets_and_no_command_shows_their_urls() {
    let files = secrets();
    let file = path(&files, "rondel.toml");
    fs::write(&file, format!("[webhooks.my_shop]\nurl = 'http://[::1]:1/{TOKEN}'")).unwrap();
    let config = |verb: &str, setting: &str| {
        // `Running` removes inherited variables whose names begin with RONDEL_.
        let variable = format!("RONDEL_WEBHOOKS_MY_SHOP_SECRET_FILE={}", path(&files, "secrets"));
        let arguments = [&variable, RONDEL, "config", verb, "--config", &file, "--set", setting];
        let ended = Running::spawn(Command::new("env").args(arguments)).ended();
        assert!(!format!("{ended:?}").contains(TOKEN), "{ended:?}");
        ended
    };

    config("check", "webhooks.my_shop.users=*").ok();
    assert!(config("show", "webhooks.my_shop.users=*").ok().contains("webhooks.my_shop.url"));
    for (setting, problem) in [
        (format!("my_shop.url=ftp://localhost/{TOKEN}"), "must begin with http"),
        (format!("my_shop.url=http://ann:{TOKEN}@localhost"), "password"),
        (format!("my_shop.url=http://localhost:70000/{TOKEN}"), "invalid port"),
        (format!("my_shop.secret_file={file}"), "base64"),
        (format!("my_shop.ca_file={file}"), "https://"),
        ("my_shop.secret_file=".into(), "webhooks.my_shop.secret_file is not"),
        ("Shop.users=ann".into(), "lower-case"),
    ] {
        config("check", &format!("webhooks.{setting}")).fails(1, &[problem]);
    }
}

fn check_signed(post: &Post) {
    let message =
        format!("{}.{}.{}", post.headers["webhook-id"], post.headers["webhook-timestamp"], post.body);
    let tags =
        SECRETS.map(|secret| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), message.as_bytes()));
    let signatures = tags.map(|tag| format!("v1,{}", BASE64_STANDARD.encode(tag)));

    assert_eq!(post.headers["webhook-signature"], signatures.join(" "));
    assert_eq!(post.request_line, format!("POST /in?token={TOKEN} HTTP/1.1"));
}

/// Returns a directory with the file `secrets`.
fn secrets() -> TempDir {
    let files = tempfile::tempdir().unwrap();
    let [old, new] = SECRETS.map(|secret| BASE64_STANDARD.encode(secret));
    fs::write(path(&files, "secrets"), format!("{old}\r\nwhsec_{new}\n")).unwrap();
    files
}

fn path(files: &TempDir, name: &str) -> String {
    files.path().join(name).display().to_string()
}

fn target(files: &TempDir, name: &str, origin: &str) -> [String; 2] {
    [
        format!("webhooks.{name}.url={origin}/in?token={TOKEN}"),
        format!("webhooks.{name}.secret_file={}", path(files, "secrets")),
    ]
}

fn start(nodes: u16, settings: &[String]) -> Dev {
    Dev::with(nodes, &settings.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Stores a script that copies puts and deletes, and returns its name.
fn upload(dev: &Dev, destination: &str) -> String {
    let file = dev.scratch("copy.js");
    let write = "key, data: value.data, delete: 'X-Riak-Deleted' in value.metadata";
    fs::write(&file, format!("({{ key, values: [value] }}) => [{{ {destination}, {write} }}]")).unwrap();
    run(dev, &format!("hook upload '{}'", file.display())).ok().trim().to_owned()
}

fn run(dev: &Dev, command: &str) -> Ended {
    rondel(
        shlex::split(command).unwrap().into_iter().chain(["--dir".into(), dev.dir().display().to_string()]),
    )
}

#[track_caller]
fn refused(dev: &Dev, command: &str, cause: &str) {
    let ended = run(dev, command);
    assert!(ended.code != Some(0) && ended.err.contains(cause), "{ended:?}");
}

/// Returns a feed as the admin API lists it, or null.
fn feed(dev: &Dev, name: &str) -> Value {
    let text = Http::connect(&dev.address("node1", "admin")).get("/v1/feeds").text();
    assert!(!text.contains(TOKEN), "{text}");
    json(&text)["feeds"]
        .as_array()
        .unwrap()
        .iter()
        .find(|feed| feed["name"] == name)
        .cloned()
        .unwrap_or_default()
}

#[track_caller]
fn fails_with(dev: &Dev, name: &str, cause: &str) {
    eventually(cause, || feed(dev, name)["last_error"].as_str()?.contains(cause).then_some(()));
}

#[track_caller]
fn doctor_finds(dev: &Dev, rule: &str, text: &str) {
    finds(&["--dir", dev.dir().to_str().unwrap()], rule, &[text]);
}
