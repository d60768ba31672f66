//! End-to-end tests that run each example as three processes and kill some of them.

#![expect(clippy::unwrap_used, reason = "a failed step fails the test")]

#[expect(dead_code, clippy::print_stdout, reason = "the guide shows this program, which must compile")]
mod first_program;
mod guides;
mod harness;
mod members;
mod operating;
mod vnodes;

use harness::{LOOK_EVERY, Node, Start, Status, http, reserve_ports, within_deadline};
use rondel_core::env::Env;
use std::{collections::BTreeSet, path::Path};

#[tokio::test(flavor = "multi_thread")]
async fn a_program_counts_on_though_each_node_is_killed_once() {
    let dir = tempfile::tempdir().unwrap();
    let (starts, mut nodes) = Start::three("count", &dir, [&[]; 3]).await;
    for killed in 0..3 {
        nodes[killed].kill();
        let next = &mut nodes[(killed + 1) % 3];
        next.write_line("word");
        assert_eq!(next.line().await, format!("word: {}", killed + 1));
        nodes[killed] = starts[killed].node();
        starts[(killed + 1) % 3].until_all_are_up(3).await;
        starts[killed].until_all_are_up(3).await;
    }
    // With three replicas on three nodes, another node must join before one can leave.
    let token = starts[0].say("token").await;
    let fourth = Start::new("count", &dir, "four", ["--join", token.trim()], &[]);
    let _four = fourth.node();
    fourth.until_all_are_up(4).await;
    starts[0].say("commit").await;
    assert!(starts[2].say("leave").await.contains("this node stops"));
    let ended = nodes[2].wait();
    assert!(ended.success());
    nodes[0].write_line("word");
    assert_eq!(nodes[0].line().await, "word: 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_gets_every_count_by_hinted_handoff() {
    const HEALTHY: Status = Status { up: 3, down: 0, hints: 0 };
    let dir = tempfile::tempdir().unwrap();
    let (starts, mut nodes) = Start::three("count", &dir, [&[]; 3]).await;
    // A node would use a fallback for a member that it has not seen yet.
    for start in &starts {
        start.until(|status| status == HEALTHY).await;
    }
    let mut total = 0;
    count_words(&mut nodes, 4, &mut total).await;

    nodes[2].kill();
    count_words(&mut nodes[..2], 3, &mut total).await;
    // Once both survivors see the node down, each write commits together with its hint.
    for start in &starts[..2] {
        start.until(|status| status.down == 1).await;
    }
    count_words(&mut nodes[..2], 2, &mut total).await;
    assert!(
        starts[0].status().await.hints + starts[1].status().await.hints > 0,
        "no hints for the dead node"
    );

    nodes[2] = starts[2].node();
    for start in &starts {
        start.until(|status| status == HEALTHY).await;
    }
    for node in &mut nodes[..2] {
        node.kill();
    }
    // The totals now come from the replica that was down, and from no other.
    starts[2].until(|status| status.down == 2).await;
    count_words(&mut nodes[2..], 1, &mut total).await;
}

/// Counts some words once per round, through each node in turn, and checks each total. `total` is how often each word has
/// been counted.
async fn count_words(nodes: &mut [Node], rounds: usize, total: &mut usize) {
    for _ in 0..rounds {
        *total += 1;
        for (at, word) in ["visits", "likes", "stock", "balance"].into_iter().enumerate() {
            let node = &mut nodes[(*total + at) % nodes.len()];
            node.write_line(word);
            assert_eq!(node.line().await, format!("{word}: {total}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_said_in_a_room_is_seen_on_every_node_though_one_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let words: [&[&str]; 3] = [&["kitchen", "ann"], &["kitchen", "bob"], &["kitchen", "eve"]];
    let (starts, mut nodes) = Start::three("chat", &dir, words).await;
    nodes[0].write_line("hello");
    for node in &mut nodes {
        assert_eq!(node.line().await, "ann: hello");
    }
    nodes[0].kill();
    nodes[2].write_line("where is ann?");
    assert_eq!(nodes[1].line().await, "eve: where is ann?");
    nodes[0] = starts[0].node();
    assert_eq!(nodes[0].line().await, "ann: hello", "who comes back sees what was said before");
    assert_eq!(nodes[0].line().await, "eve: where is ann?");
}

/// The job hangs on its first worker.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_done_by_another_node_when_its_worker_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let (_starts, mut nodes) = Start::three("jobs", &dir, [&[]; 3]).await;
    let [begun, done] = ["begun", "done"].map(|name| dir.path().join(name));
    let job = format!("mkdir {} && exec sleep 60; touch {}", begun.display(), done.display());
    nodes[0].write_line(&job);
    let [one, two, three] = &mut nodes;
    let worker = tokio::select! {
        _ = one.line() => 0,
        _ = two.line() => 1,
        _ = three.line() => 2,
    };
    within_deadline("the first worker", until_there(&begun)).await;
    nodes[worker].kill();
    within_deadline("the second worker", until_there(&done)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_tasks_survive_the_kill_of_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut starts, mut nodes) = Start::three("scheduler", &dir, [&["--workers", "0"]; 3]).await;
    let mut names: BTreeSet<String> = (0..30).map(|number| number.to_string()).collect();
    for name in &names {
        nodes[0].write_line(&format!("in 0 {name}"));
        assert_eq!(nodes[0].line().await, format!("scheduled {name}"));
    }

    for node in &mut nodes {
        node.kill();
    }
    // Only this node gets workers.
    starts[1].words.clear();
    let mut nodes = starts.each_ref().map(Start::node);

    while !names.is_empty() {
        let line = nodes[1].line().await;
        assert!(names.remove(line.split(' ').nth(1).unwrap()), "{line}");
    }
}

async fn until_there(path: &Path) {
    while !path.exists() {
        Env::production().sleep(LOOK_EVERY).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_there_on_another_node_when_its_own_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let at = [(); 3].map(|()| format!("127.0.0.1:{}", reserve_ports()));
    let words = [[at[0].as_str()], [&at[1]], [&at[2]]];
    let (_starts, mut nodes) = Start::three("sessions", &dir, [&words[0], &words[1], &words[2]]).await;
    let put = "PUT /9f3a HTTP/1.1\r\nHost: sessions\r\nContent-Length: 3\r\nConnection: close\r\n\r\nann";
    assert!(http(&at[0], put).await.starts_with("HTTP/1.1 200"));
    nodes[0].kill();
    let get = |id: &str| format!("GET /{id} HTTP/1.1\r\nHost: sessions\r\nConnection: close\r\n\r\n");
    assert!(http(&at[1], &get("9f3a")).await.ends_with("\r\n\r\nann"));
    assert!(http(&at[2], &get("other")).await.starts_with("HTTP/1.1 404"));
}
