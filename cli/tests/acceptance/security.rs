//! Authentication and authorization on every interface of a real node.

use crate::harness::{Http, Node, rondel, skipped};
use std::{fs, path::Path, process::Command};

struct Curl<'a> {
    folder: &'a Path,
}

impl Curl<'_> {
    /// The status and the body of an answer.
    fn ask(&self, words: &[&str]) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "-w", "\n%{http_code}"]).args(words).current_dir(self.folder);
        let out = curl.output().unwrap();
        let said = String::from_utf8_lossy(&out.stdout).into_owned();
        let (body, status) = said.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), body.to_owned())
    }
}

#[test]
fn a_stranger_and_a_wrong_grant_are_refused_on_every_interface() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_CURL", "curl can't be run");
    }
    let folder = tempfile::tempdir().unwrap();
    let audit = folder.path().join("audit");
    let set = format!("audit.file={}", audit.display());
    let node = Node::start(&folder.path().join("data"), &["--set", &set]);
    node.serves();
    let security = |words: &[&str]| {
        rondel(["security"].into_iter().chain(words.iter().copied()).chain(["--admin", node.admin()])).ok()
    };
    for (user, password) in [("ann", "rosebud"), ("bob", "kane")] {
        security(&["add-user", user, &format!("password={password}")]);
    }
    security(&["grant", "riak_kv.get,riak_kv.put", "on", "default", "carts", "to", "ann"]);
    security(&["grant", "rondel.view", "on", "any", "to", "bob"]);
    security(&["enable", "--closed"]);
    fs::write(folder.path().join("ca.pem"), security(&["ca"])).unwrap();
    fs::write(folder.path().join("bob.pem"), security(&["certificate", "bob"])).unwrap();

    let curl = Curl { folder: folder.path() };
    let object = format!("https://{}/buckets/carts/keys/k", node.http());
    let as_user = |who: &'static str| ["--cacert", "ca.pem", "-u", who];
    let put = ["-X", "PUT", "-H", "content-type: text/plain", "-d", "eggs"];
    let with = |who: &'static str, more: &[&str]| {
        let words: Vec<&str> =
            as_user(who).into_iter().chain(more.iter().copied()).chain([&*object]).collect();
        curl.ask(&words).0
    };
    assert_eq!(with("ann:rosebud", &put), 204);
    assert_eq!(with("ann:rosebud", &["-X", "DELETE"]), 403, "she may write, and not delete");
    assert_eq!(with("bob:kane", &[]), 403);
    assert_eq!(with("ann:wrong", &[]), 401);
    assert_eq!(with("nobody:rosebud", &[]), 401);
    assert_eq!(curl.ask(&["--cacert", "ca.pem", &object]).0, 401);

    let metrics = format!("https://{}/metrics", node.admin());
    let (status, told) = curl.ask(&["--cacert", "ca.pem", "--cert", "bob.pem", &metrics]);
    assert!(status == 200 && told.contains("rondel_serving 1"), "Prometheus has a certificate: {status}");
    assert_eq!(curl.ask(&["--cacert", "ca.pem", "-u", "ann:rosebud", &metrics]).0, 403);
    assert_eq!(curl.ask(&["--cacert", "ca.pem", &metrics]).0, 401);
    // Permission to view the cluster does not grant access to its data.
    let as_viewer = |path: &str, more: &[&str]| {
        let url = format!("https://{}{path}", node.admin());
        curl.ask(&[&as_user("bob:kane")[..], more, &[&url]].concat()).0
    };
    assert_eq!((as_viewer("/v1/log/slow", &[]), as_viewer("/v1/log/level", &[])), (403, 200));
    assert_eq!((as_viewer("/v1/top", &[]), as_viewer("/v1/staleness", &[])), (403, 200));
    assert_eq!(as_viewer("/v1/staleness/probe", &["-H", "content-type: application/json", "-d", "{}"]), 403);
    assert_eq!(as_viewer("/v1/store/merge", &[]), 200);
    assert_eq!(as_viewer("/v1/store/merge", &["-H", "content-type: application/json", "-d", "{}"]), 403);
    let look_up = format!("https://{}/v1/object?bucket=carts&key=k", node.admin());
    let seen_by_bob = || curl.ask(&["--cacert", "ca.pem", "-u", "bob:kane", &look_up]);
    let (status, told) = seen_by_bob();
    assert!(status == 403 && told.contains("riak_kv.get") && !told.contains("eggs"), "{status}: {told}");
    security(&["grant", "riak_kv.get", "on", "default", "carts", "to", "bob"]);
    let (status, told) = seen_by_bob();
    assert!(
        status == 200 && told.contains(r#""value":"eggs""#) && told.contains("whole"),
        "{status}: {told}"
    );
    let usage = format!("https://{}/v1/usage", node.admin());
    let usage_for_bob = || curl.ask(&["--cacert", "ca.pem", "-u", "bob:kane", &usage]);
    let (status, told) = usage_for_bob();
    assert!(status == 200 && told.contains("default") && !told.contains("carts"), "{status}: {told}");
    security(&["grant", "riak_kv.list_buckets", "on", "default", "to", "bob"]);
    assert!(usage_for_bob().1.contains("carts"), "who may list buckets sees their names");
    let (status, told) = curl.ask(&["--cacert", "ca.pem", "-u", "ann:rosebud", &look_up]);
    assert!(status == 200 && told.contains("eggs") && told.contains(r#""copies":[]"#), "{status}: {told}");
    let page = format!("https://{}/", node.admin());
    assert_eq!(curl.ask(&["--cacert", "ca.pem", "-u", "ann:rosebud", &page]).0, 200);
    assert_eq!(curl.ask(&["--cacert", "ca.pem", &page]).0, 401);
    let plain = format!("http://{}", node.admin());
    assert_eq!(curl.ask(&[&format!("{plain}/v1/security/roles")]).0, 401);
    assert_eq!(curl.ask(&[&format!("{plain}/health")]).0, 200);

    let get = ["kv", "get", "carts", "k", "--hosts", node.pb()];
    rondel(get).fails(1, &["Security is enabled, please authenticate first", "RONDEL_USER"]);
    let lines = fs::read_to_string(&audit).unwrap();
    let denied = |user: &str, what: &str| {
        lines.lines().any(|line| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            line["result"] == "denied" && line["user"] == user && line["what"] == what
        })
    };
    assert!(
        denied("bob", "riak_kv.get") && denied("ann", "rondel.view") && denied("guest", "login"),
        "{lines}"
    );
}

/// Cross-site request forgery: a web page can make a browser send requests to its own machine.
#[test]
fn what_a_browser_sends_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let json = "Content-Type: application/json";
    for path in ["bucket-types/create", "cluster/clear", "repair/now", "security/switch", "backup/rows"] {
        let ask = |headers: &[&str]| {
            let path = format!("/v1/{path}");
            Http::connect(node.admin()).ask("POST", &path, headers, b"{}").status
        };
        assert_eq!(ask(&[json, "Origin: https://evil.example"]), 403, "{path}");
        assert_ne!(ask(&[json]), 403, "{path}");
    }
}
