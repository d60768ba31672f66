//! A node serves its clients from its peers while the files that it writes hang (invariant I10).

use crate::harness::{Dev, Http, HungFiles, RONDEL, Running, eventually, rondel};
use std::process::Command;

/// The files that a running node writes, besides its write-ahead log. That one hangs last, because the data files and
/// the search indexes wait for it, and would not be written. Only a long scrub or slow clients write further files.
const FILES: [&str; 7] = [
    "/data/boot",
    "/data/decided",
    "/data/last-backup",
    "/data/search/",
    "/data/store/rows-",
    "/audit-log",
    "/node2/log",
];
const WRITE_AHEAD_LOG: &str = "/data/store/log/";

const BACKUP: &str = r#"{"finished_ms":1,"began_ms":1,"incremental":false,"rows":1,"bytes":1}"#;

#[test]
fn requests_succeed_while_each_file_that_a_node_writes_hangs() {
    let files = HungFiles::new();
    let folder = tempfile::tempdir().unwrap();
    let audit = format!("audit.file={}", folder.path().join("audit-log").display());
    // With one thread in the runtime, any task that waits for a file stops all requests.
    let dev = Dev::in_environment(3, &["node.workers=1", &audit], files.environment());
    let process = dev.pid("node2").unwrap();
    let admin = dev.address("node2", "admin");
    let mut client = ClientOfNode { http: &dev.address("node2", "http"), admin: &admin, keys: 0 };

    rondel(["search", "create", "index", "--admin", &admin]).ok();
    rondel(["search", "attach", "index", "b", "--admin", &admin]).ok();
    files.hang(process, &FILES);
    client.use_node();

    // The node writes the other files by itself.
    let json = ["Content-Type: application/json"];
    assert_eq!(Http::connect(&admin).ask("POST", "/v1/backups", &json, BACKUP.as_bytes()).status, 200);
    rondel(["store", "merge", "--no-wait", "--admin", &admin]).ok();
    let mut create = Command::new(RONDEL);
    create.args(["bucket-type", "create", "new", "--admin", &dev.address("node1", "admin")]);
    let creating = Running::spawn(&mut create);
    for file in FILES {
        client.use_node_until(file, || files.has_waiter(file));
    }

    files.hang(process, &["/"]);
    client.use_node_until(WRITE_AHEAD_LOG, || files.has_waiter(WRITE_AHEAD_LOG));
    let is_unhealthy = || Http::connect(&dev.address("node2", "http")).get("/ping").status != 200;
    client.use_node_until("a failing health check", is_unhealthy);

    files.hang(process, &[]);
    creating.ended();
    dev.settle();
    client.use_node();
    assert!(!dev.log("node2").contains("panic"), "{}", dev.log("node2"));
}

struct ClientOfNode<'a> {
    http: &'a str,
    admin: &'a str,
    keys: u32,
}

impl ClientOfNode<'_> {
    /// Writes and reads a new key, and asks for the node's status.
    fn use_node(&mut self) {
        self.keys += 1;
        let path = format!("/buckets/b/keys/{}", self.keys);
        // An impaired node closes connections.
        let put = Http::connect(self.http).put(&path, &[], "value");
        assert_eq!(put.status, 204, "{}", put.text());
        assert_eq!(Http::connect(self.http).get(&path).text(), "value");

        assert_eq!(Http::connect(self.admin).get("/v1/status").status, 200);
    }

    /// Uses the node until `condition` holds, and once more afterwards.
    fn use_node_until(&mut self, what: &str, condition: impl Fn() -> bool) {
        eventually(what, || {
            let holds = condition();
            self.use_node();
            holds.then_some(())
        });
    }
}
