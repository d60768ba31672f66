//! The two examples whose vnodes own their state, against a ledger.

use crate::harness::{LOOK_EVERY, Node, Start, within_deadline};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rondel_core::env::Env;
use std::{cell::Cell, collections::BTreeMap, time::Duration};
use tempfile::TempDir;

const KEYS: u64 = 40;

/// A cluster whose first node stays, and takes the client's lines.
struct Members {
    example: &'static str,
    dir: TempDir,
    starts: Vec<Start>,
    others: BTreeMap<usize, Node>,
}

impl Members {
    async fn form(example: &'static str) -> (Self, Node) {
        let dir = tempfile::tempdir().unwrap();
        let (starts, [first, second, third]) = Start::three(example, &dir, [&[]; 3]).await;
        (Self { example, dir, starts: starts.into(), others: [(1, second), (2, third)].into() }, first)
    }

    /// Joins a node, splits the ring, pauses a node, and lets one leave.
    async fn change(&mut self) {
        let token = self.starts[0].say("token").await;
        self.starts.push(Start::new(self.example, &self.dir, "four", ["--join", token.trim()], &[]));
        self.others.insert(3, self.starts[3].node());
        self.starts[3].until_all_are_up(4).await;
        self.starts[0].say("commit").await;

        // The commit is refused until the slots have moved.
        self.starts[0].say("cluster partitions 128").await;
        self.starts[0].say("commit").await;

        self.signal(2, Signal::SIGSTOP);
        Env::production().sleep(Duration::from_secs(1)).await;
        self.signal(2, Signal::SIGCONT);

        self.starts[1].say("leave").await;
        self.until_exit(1).await;
    }

    async fn restart_gracefully(&mut self, node: usize) {
        self.signal(node, Signal::SIGTERM);
        self.until_exit(node).await;
        self.start(node).await;
    }

    async fn crash(&mut self, node: usize) {
        self.others.remove(&node).unwrap().kill();
        self.start(node).await;
    }

    async fn start(&mut self, node: usize) {
        self.others.insert(node, self.starts[node].node());
        self.starts[node].until_all_are_up(3).await;
        self.starts[0].until_all_are_up(3).await;
    }

    async fn until_exit(&mut self, node: usize) {
        let mut node = self.others.remove(&node).unwrap();
        assert!(node.wait().success());
    }

    fn signal(&self, node: usize, signal: Signal) {
        kill(Pid::from_raw(self.others[&node].pid().cast_signed()), signal).unwrap();
    }
}

async fn ask(node: &mut Node, line: &str) -> String {
    node.write_line(line);
    node.line().await
}

/// Repeats a read until its owners answer.
async fn read(node: &mut Node, line: &str) -> String {
    let answered = async {
        loop {
            match ask(node, line).await {
                error if error.starts_with("error") => Env::production().sleep(LOOK_EVERY).await,
                answer => return answer,
            }
        }
    };
    within_deadline(line, answered).await
}

/// Calls `step` with a new number each time, until `changes` have ended.
async fn under_load(mut step: impl AsyncFnMut(u64), changes: impl Future<Output = ()>) {
    let is_done = Cell::new(false);
    let load = async {
        for number in (0..).take_while(|_| !is_done.get()) {
            step(number).await;
            Env::production().sleep(Duration::from_millis(5)).await;
        }
    };
    let changes = async {
        changes.await;
        is_done.set(true);
    };
    tokio::join!(load, changes);
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_in_memory_count_each_sample_once_until_a_crash_is_reported() {
    let (mut members, mut client) = Members::form("stats").await;
    let mut bounds = BTreeMap::<u64, (u64, u64)>::new();

    let step = async |number| {
        let (least, most) = bounds.entry(number % KEYS).or_default();
        let answer = ask(&mut client, &format!("k{} 1", number % KEYS)).await;
        let Some((_, sum)) = answer.split_once(", sum ") else { return *most += 1 };

        let count = sum.parse().unwrap();
        assert!((*least + 1..=*most + 1).contains(&count), "{answer} after {least} to {most}");
        *least = count;
        *most = count;
    };
    let changes = async {
        members.change().await;
        members.restart_gracefully(2).await;
        members.restart_gracefully(3).await;
    };
    under_load(step, changes).await;

    let total: u64 = read(&mut client, "*").await.trim_end_matches(" samples").parse().unwrap();
    let (least, most) = bounds.values().fold((0, 0), |sum, key| (sum.0 + key.0, sum.1 + key.1));
    assert!(least > 0 && (least..=most).contains(&total), "{total} is not within {least} and {most}");

    members.crash(2).await;
    read(&mut client, "*").await;
    let status = members.starts[2].say("status").await;
    assert!(status.contains("`stats` has lost acknowledged writes in the partitions"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_a_file_for_each_vnode_keeps_every_acknowledged_write() {
    let (mut members, mut client) = Members::form("store").await;
    let mut acknowledged = Vec::new();

    let step = async |number| {
        let answer = ask(&mut client, &format!("put k{number} v{number}")).await;
        acknowledged.extend((answer == "ok").then_some(number));
    };
    let changes = async {
        members.change().await;
        members.crash(2).await;
        members.restart_gracefully(3).await;
    };
    under_load(step, changes).await;

    assert!(!acknowledged.is_empty());
    for number in acknowledged {
        assert_eq!(read(&mut client, &format!("get k{number}")).await, format!("v{number}"));
    }
}
