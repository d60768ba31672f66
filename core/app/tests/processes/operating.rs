//! What an operator does with a program: backups, failed tasks, metrics and stops.

use crate::harness::{LOOK_EVERY, Node, Start, http, reserve_ports, within_deadline};
use rondel_core::env::Env;
use std::{fs, os::unix::fs::PermissionsExt as _};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::Command,
};

const BANK: &str = "test-bank";
const LAST_CHUNK: &str = "0\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_restores_the_right_total_into_a_new_cluster() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let file = dirs[0].path().join("bank.backup");
    let command = |verb: &str| format!("cluster backup {verb} {}", file.display());
    let api = reserve_ports();
    let (old, mut nodes) = Start::three(BANK, &dirs[0], [&["--api", &api.to_string()], &[], &[]]).await;
    until_has(api, "/open", "Ok").await;
    get(api, "/fail/charge").await;
    until_says(&old[0], "status", "failed tasks of `jobs`: 1").await;

    nodes[2].kill();
    until_has(api, "/transfer", "true").await;
    let load = async {
        loop {
            tokio::join!(get(api, "/transfer"), get(api, "/transfer"));
        }
    };
    let create = command("create");
    tokio::select! {
        _ = old[1].say(&create) => {}
        () = load => {}
    }
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    until_has(old[0].port + 2, "/metrics", "rondel_backup_age_seconds").await;
    assert_has(&old[0].try_say(&create).await.unwrap_err(), "--force");
    assert_has(&old[0].try_say(&command("restore")).await.unwrap_err(), "--for-restore");
    assert_has(&old[0].try_say(&command("restore --dry-run")).await.unwrap(), "can restore");
    assert_has(&old[2].try_say(&command("verify")).await.unwrap(), "undamaged");
    drop(nodes);

    let api = reserve_ports();
    let (new, _nodes) =
        Start::three(BANK, &dirs[1], [&["--for-restore"], &["--api", &api.to_string()], &[]]).await;
    until_has(new[1].port + 2, "/ready", "`test-bank cluster backup restore FILE`").await;
    assert!(TcpStream::connect(("127.0.0.1", api)).await.is_err(), "the API is open before the restore");

    new[2].say(&command("restore")).await;
    assert_has(&get(api, "/total").await, "Ok(12)");
    assert_has(&get(api, "/visits/charge").await, "Ok(1)");
    until_has(new[1].port + 2, "/metrics", "rondel_failed_tasks{type=\"jobs\"} 1").await;
    assert_has(&new[0].say(&command("restore")).await, "nothing was changed");

    let status = new[0].say("status").await;
    assert!(status.lines().skip(1).take(3).is_sorted(), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_work_is_shown_and_a_task_can_be_retried_and_cancelled() {
    let bank = SingleNode::start(&["--importer"]).await;
    let start = &bank.start;
    get(bank.api, "/fail/charge").await;
    get(bank.api, "/fail/two%0Alines").await;
    until_says(start, "status", "failed tasks of `jobs`: 2").await;
    until_says(start, "status", "`importer` has stopped after a panic: the ledger is upside down").await;

    let list = start.say("cluster task list --state failed").await;
    assert_has(&list, r"jobs  two\nlines  failed  1         the card was\u001b[2J declined");

    start.say("cluster task retry jobs charge").await;
    until_has(bank.api, "/visits/charge", "Ok(2)").await;
    start.say("cluster task cancel jobs charge").await;
    assert_has(&start.try_say("cluster task cancel jobs charge").await.unwrap_err(), "has no task");
    assert_has(&start.say("cluster task retry jobs --all").await, "due again: 1");
    assert_has(&start.try_say("cluster task list mails").await.unwrap_err(), "there are: jobs");

    let metrics = get(start.port + 2, "/metrics").await;
    assert_has(&metrics, "bank_starts_total 1");
    assert_has(&metrics, "bank_jobs_total 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_sends_are_shown_retried_and_cancelled() {
    let bank = SingleNode::start(&["--cards"]).await;
    let start = &bank.start;
    until_has(bank.api, "/pay", "Ok(())").await;
    until_says(start, "cluster task show cards ada", "unlucky").await;
    until_has(start.port + 2, "/metrics", "rondel_entity_outbox_sends{type=\"cards\"} 3").await;

    let shown = start.say("cluster task show cards ada").await;
    assert_has(&shown, "timer `statement`");
    let sends =
        Vec::from_iter(shown.lines().filter_map(|line| line.split_once("arg0: ")?.1.split(')').next()));
    assert_eq!(sends, ["13", "20", "300"]);
    let id_of = |cents: &str| {
        let is_send = |line: &&str| line.contains("cards/bob: credit") && line[32..].contains(cents);
        &shown.lines().rfind(is_send).expect(&shown)[..32]
    };

    start.say(&format!("cluster task retry cards ada --id {}", id_of("unlucky"))).await;
    assert_has(&start.say(&format!("cluster task cancel cards ada --id {}", id_of("300"))).await, "300");
    let cancel = format!("cluster task cancel cards ada --id {}", id_of("unlucky"));
    start.say(&cancel).await;
    until_has(bank.api, "/bob", "Ok(20)").await;
    assert_has(&start.try_say(&cancel).await.unwrap_err(), "has no timer or send with this id");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_can_install_its_own_recorder_after_the_node_has_started() {
    let bank = SingleNode::start(&["--own-recorder"]).await;
    get(bank.api, "/fail/charge").await;

    assert_has(&get(bank.api, "/own").await, "bank_jobs_total 1");
    assert_has(&get(bank.start.port + 2, "/metrics").await, "rondel_core_");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_event_streams_and_sockets_and_finishes_short_requests() {
    let mut bank = SingleNode::start(&[]).await;
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let _socket = bank.open("/socket", upgrade, "welcome").await;
    let events = bank.open("/events", "", "\r\n\r\n").await;
    let short = bank.open("/short", "", "\r\n\r\n").await;

    bank.stop().await;
    assert_eq!(rest_of(events).await, LAST_CHUNK);
    assert_has(&rest_of(short).await, "Ok(1)");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_closes_the_port_and_answers_a_request_on_an_idle_connection() {
    let mut bank = SingleNode::start(&[]).await;
    let mut idle = bank.open("/visit/ada", "", "\r\n\r\n").await;
    let address = ("127.0.0.1", bank.api);

    let request = async {
        // Each accepted connection counts as activity, so the server still lingers when it refuses the first.
        while TcpStream::connect(address).await.is_ok() {}
        idle.write_all(b"GET /visits/ada HTTP/1.1\r\nHost: bank\r\n\r\n").await.unwrap();
    };
    tokio::join!(request, bank.terminate());

    assert_has(&rest_of(idle).await, "connection: close");
    assert!(bank.node.wait().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_cuts_an_endless_response_off_after_the_grace_period() {
    let mut bank = SingleNode::start(&["--impatient"]).await;
    let endless = bank.open("/endless", "", "\r\n\r\n").await;

    bank.stop().await;
    assert_eq!(rest_of(endless).await, "", "the body must not look complete");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_handler_gives_a_500_and_a_log_line() {
    let bank = SingleNode::start(&[]).await;
    assert_has(&get(bank.api, "/bug").await, "500 Internal Server Error");
    until(r#"path="/bug" panic="the ledger is upside down""#, async || bank.log()).await;

    get(bank.api, "/isolated").await;
    until_says(&bank.start, "status", "`socket` of `http`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_that_block_are_reported_and_the_node_keeps_serving() {
    let bank = SingleNode::start(&["--bugs"]).await;
    get(bank.api, "/block").await;
    until_says(&bank.start, "status", "`run` of `blockers`: blocking calls").await;

    get(bank.api, "/visit/ada").await;
    assert_has(&get(bank.api, "/visits/ada").await, "Ok(1)");

    get(bank.api, "/release").await;
    until_has(bank.start.port + 2, "/metrics", "bank_blockers_total 16").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_whose_handler_ends_the_process_is_set_aside_after_two_crashes() {
    let mut bank = SingleNode::start(&["--bugs"]).await;
    let _request = bank.open("/visit/poison", "", "").await;
    bank.restart_after_crash().await;
    bank.restart_after_crash().await;

    until_has(bank.api, "/visit/ada", "Ok").await;
    until_has(bank.start.port + 2, "/metrics", "bank_audits_total").await;
    assert_has(&get(bank.start.port + 2, "/metrics").await, r#"kind="crash""#);
    until("poison", async || bank.log()).await;
    assert_has(&bank.start.try_say("cluster upgrade commit").await.unwrap_err(), "no unfinished upgrade");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stack_overflow_in_an_update_is_named_at_the_next_start() {
    let mut bank = SingleNode::start(&["--bugs"]).await;
    let _request = bank.open("/overflow", "", "").await;
    bank.restart_after_crash().await;

    until_has(bank.api, "/visit/ada", "Ok").await;
    until("`Descend` of `bottomless`", async || bank.log()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_is_needed_and_keeps_its_replacement_policy() {
    let bank = SingleNode::start(&[]).await;
    assert_has(&bank.start.try_say("cluster may-stop --wait").await.unwrap_err(), "too few nodes");

    bank.start.say("cluster auto-replace --after 600").await;
    assert_has(&bank.start.say("cluster maintenance begin").await, "after 600 s; maintenance is declared");
    assert_has(&bank.start.say("cluster auto-replace --off").await, "is off");
}

/// A cluster of one node, whose log is kept.
struct SingleNode {
    start: Start,
    node: Node,
    api: u16,
    dir: TempDir,
}

impl SingleNode {
    async fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let api = reserve_ports();
        let start =
            Start::new(BANK, &dir, "one", ["--found", "1"], &[&["--api", &api.to_string()], flags].concat());
        let node = start.node_logging_to(fs::File::create(dir.path().join("log")).unwrap().into());

        assert_has(&get(api, "/peer").await, "\r\n\r\n127.0.0.1");
        Self { start, node, api, dir }
    }

    async fn restart_after_crash(&mut self) {
        assert!(!self.node.wait().success());
        self.node = self.start.node_logging_to(fs::File::create(self.dir.path().join("log")).unwrap().into());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Sends a request, and reads its response as far as `until`.
    async fn open(&self, path: &str, headers: &str, until: &str) -> TcpStream {
        let mut stream = TcpStream::connect(("127.0.0.1", self.api)).await.unwrap();
        stream
            .write_all(format!("GET {path} HTTP/1.1\r\nHost: bank\r\n{headers}\r\n").as_bytes())
            .await
            .unwrap();

        let mut response = Vec::new();
        while !response.ends_with(until.as_bytes()) {
            response.push(within_deadline(until, stream.read_u8()).await.unwrap());
        }
        stream
    }

    async fn terminate(&self) {
        let kill = format!("kill {}", self.node.pid());
        assert!(Command::new("sh").args(["-c", &kill]).status().await.unwrap().success());
    }

    /// Sends SIGTERM, and checks that the program returns by itself.
    async fn stop(&mut self) {
        self.terminate().await;
        assert!(self.node.wait().success());
        assert!(!self.log().contains("aborting the program"), "{}", self.log());
    }
}

async fn rest_of(mut stream: TcpStream) -> String {
    let mut rest = String::new();
    stream.read_to_string(&mut rest).await.unwrap();
    rest
}

async fn get(port: u16, path: &str) -> String {
    http(
        &format!("127.0.0.1:{port}"),
        &format!("GET {path} HTTP/1.1\r\nHost: bank\r\nConnection: close\r\n\r\n"),
    )
    .await
}

async fn until_has(port: u16, path: &str, part: &str) {
    until(part, async || get(port, path).await).await;
}

async fn until_says(start: &Start, line: &str, part: &str) {
    until(part, async || start.say(line).await).await;
}

async fn until(part: &str, look: impl AsyncFn() -> String) {
    let found = async {
        while !look().await.contains(part) {
            Env::production().sleep(LOOK_EVERY).await;
        }
    };
    within_deadline(part, found).await;
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no `{part}` in:\n{text}");
}
