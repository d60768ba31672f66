//! Security commands take effect on open connections, and say so when they have no effect.

use crate::harness::{Authority, Ended, Http, Node, PATIENCE, RONDEL, Running, finds, rondel};
use rondel_client::{Connection, Login, messages::RpbGetReq};
use std::{fs, io::Write as _, process::Command};

/// A node in enforcing mode, where `ann` has the password `old` and may read `carts`.
fn closed_node(folder: &std::path::Path) -> Node {
    let node = Node::start(&folder.join("data"), &[]);
    node.serves();
    security(&node, "add-user ann password=old").ok();
    security(&node, "grant riak_kv.get on default/carts to ann").ok();
    security(&node, "enable --closed").ok();
    node
}

fn security(node: &Node, words: &str) -> Ended {
    rondel(["security"].into_iter().chain(words.split(' ')).chain(["--admin", node.admin()]))
}

#[test]
fn revoked_credentials_end_open_connections_and_no_others() {
    let folder = tempfile::tempdir().unwrap();
    let node = closed_node(folder.path());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let authority = security(&node, "ca").ok();
    let connect = |login: Login| runtime.block_on(Connection::connect_as(node.pb(), PATIENCE, Some(&login)));
    let by_password = |password| connect(Login::by_password("ann", password, authority.as_bytes()).unwrap());
    let by_certificate =
        |pem: &str| connect(Login::by_certificate("ann", pem.as_bytes(), authority.as_bytes()).unwrap());
    let request = RpbGetReq { bucket: "carts".into(), key: "k".into(), ..RpbGetReq::default() };
    let reads = |connection: &mut Connection| runtime.block_on(connection.get(&request)).is_ok();
    let [one, two] = [(); 2].map(|()| security(&node, "certificate ann").ok());
    let mut open = [by_password("old"), by_certificate(&one), by_certificate(&two)].map(Result::unwrap);
    assert_eq!(open.each_mut().map(reads), [true; 3]);

    // As PowerShell writes a file.
    let windows: Vec<u8> = "\u{feff}new\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let words = ["security", "alter-user", "ann", "--password-stdin", "--admin", node.admin()];
    let mut alter = Running::spawn(Command::new(RONDEL).args(words));
    alter.stdin().write_all(&windows).unwrap();
    alter.ended().ok();
    assert_eq!(open.each_mut().map(reads), [false, true, true]);
    assert!(runtime.block_on(open[0].ping()).is_err(), "the node closes it, so that a pool logs in again");
    assert!(reads(&mut by_password("new").unwrap()));

    let file = folder.path().join("one.pem");
    fs::write(&file, &one).unwrap();
    let revoke_one = |user| security(&node, &format!("revoke-certificate {user} --file {}", file.display()));
    revoke_one("bob").fails(1, &["the certificate is for `ann`, not for `bob`"]);
    revoke_one("ann").ok();
    assert_eq!(open.each_mut().map(reads), [false, false, true]);
    security(&node, "revoke-certificate ann --all").ok();
    assert!(!reads(&mut open[2]));
    assert!(reads(&mut by_certificate(&security(&node, "certificate ann").ok()).unwrap()));
}

#[test]
fn security_commands_report_what_they_have_not_done() {
    let folder = tempfile::tempdir().unwrap();
    let node = closed_node(folder.path());
    let warns = |words: &str, warning: &str| {
        let ended = security(&node, words);
        assert!(ended.code == Some(0) && ended.err.contains(warning), "{ended:?}");
    };
    let remains = "ann still has riak_kv.get by the grant on default/carts to ann";
    let absent = security(&node, "revoke riak_kv.get on any from ann");
    assert_eq!(absent.warns(&["nothing was removed", remains]), "nothing has changed\n");
    warns("revoke riak_kv.get on default crats from ann --format json", "nothing was removed");
    warns("revoke riak_kv.get on any from ann --if-exists", remains);
    security(&node, "grant riak_kv.get on default to all").ok();
    warns("revoke riak_kv.get on default/carts from ann", "by the grant on default to all");
    warns("alter-user ann", "no change is named");

    security(&node, "alter-user ann Password=secret").ok();
    assert!(!security(&node, "users").ok().contains("secret"));
    security(&node, "grant rondel.view on any to ann").ok();
    // `ann:secret`, without TLS: tls.plain_from includes this machine by default.
    let login = ["Authorization: Basic YW5uOnNlY3JldA=="];
    let metrics = || Http::connect(node.admin()).ask("GET", "/metrics", &login, b"").status;
    assert_eq!(metrics(), 200);

    security(&node, "add-user bob").ok();
    warns("add-source bob 10.0.0.0/8 password", "have no source, and can't log in: ann");
    assert!(security(&node, "sources").ok().contains("nowhere"));
    assert_eq!(metrics(), 401);
    security(&node, "del-user bob").fails(1, &["has the last source"]);
    warns("del-source bob 10.0.0.0/16", "bob has no source 10.0.0.0/16");
    warns("del-source bob 10.0.0.0/8", "all users can log in from anywhere");

    // The node asks for the body once it has authorized the headers.
    security(&node, "grant rondel.administer on any to ann").ok();
    let (mut late, body) = (Http::connect(node.admin()), r#"{"to":"off"}"#);
    let headers = format!("{}\r\nContent-Type: application/json\r\nContent-Length: {}", login[0], body.len());
    late.send(
        format!("POST /v1/security/switch HTTP/1.1\r\nHost: n\r\nExpect: 100-continue\r\n{headers}\r\n\r\n")
            .as_bytes(),
    );
    assert_eq!(late.answer(true).status, 100);
    security(&node, "del-user ann").ok();
    late.send(body.as_bytes());
    assert_eq!(late.answer(false).status, 400);
    assert!(security(&node, "status").ok().contains("closed"));
}

#[test]
fn config_check_and_doctor_report_a_key_that_does_not_match() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let authority = Authority::new("authority");
    authority.issue("127.0.0.1", &at("node"));
    authority.issue("127.0.0.1", &at("other"));
    let (cert, key) = (format!("tls.cert={}", at("node.crt")), format!("tls.key={}", at("node.key")));
    let flags = ["--set", &cert, "--set", &key];
    let check = || rondel(["config", "check"].into_iter().chain(flags));
    check().ok();
    let node = Node::start(&folder.path().join("data"), &flags);
    fs::copy(at("other.key"), at("node.key")).unwrap();
    check().fails(1, &["node.key: the private key does not match"]);
    finds(&["--admin", node.admin()], "tls-reload-fails", &["rondel config check"]);
}
