//! The commands on simulated clusters.

use super::*;
use rondel_core::{
    feed::FeedDefinition,
    prelude::*,
    register::Register,
    testing::{Shape, Sim, TestCluster},
};
use std::time::Duration;

/// Long enough for every member to see that a killed node is down.
const DETECTION: Duration = Duration::from_secs(15);

#[wire]
#[derive(Default, Mergeable)]
struct Count {
    total: Counter,
}

#[table("count")]
impl Count {
    #[update(1)]
    fn add(&mut self, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.total.add(1, ctx)
    }
}

#[wire]
struct Owner {
    id: u64,
}

impl Register for Owner {
    const NAME: &'static str = "owners";
}

fn simulate(nodes: u32, scenario: impl AsyncFnOnce(&TestCluster)) {
    let sim = Sim::new(1);
    let cluster =
        TestCluster::new(&sim, Shape::of(nodes), |node| node.table::<Count>(Durable).register::<Owner>());
    sim.run_until(async {
        cluster.form().await;
        scenario(&cluster).await;
    });
}

/// Runs a command line on node 0.
async fn run(cluster: &TestCluster, line: &str) -> Result<String, String> {
    let program = Program::at(Some("count"));
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let command = Command::of(&program, &words).map_err(|error| error.to_string())?;
    let output = execute(&cluster.node(0).await, &program, command).await;
    output.map_err(|error| program.reword(&error.to_string()))
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no `{part}` in:\n{text}");
}

#[test]
fn the_status_asks_to_finalize_until_that_is_done() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.unfinalized().table::<Count>(Durable));
    sim.run_until(async {
        cluster.form().await;
        assert_has(&run(&cluster, "status").await.unwrap(), "`count cluster finalize`");

        assert_eq!(run(&cluster, "cluster finalize").await.unwrap(), "the cluster is finalized\n");
        assert_has(&run(&cluster, "cluster finalize").await.unwrap(), "already finalized");
        assert!(!run(&cluster, "status").await.unwrap().contains("finalize"));
    });
}

#[test]
fn a_founder_draws_a_new_token_once_its_cluster_is_formed() {
    simulate(3, async |cluster| {
        let of_founders = cluster.node(0).await.join_token().unwrap();
        assert_ne!(run(cluster, "token").await.unwrap().trim(), of_founders);
    });
}

#[test]
fn ring_changes_are_staged_shown_and_committed_and_a_leave_does_not_commit_them() {
    simulate(4, async |cluster| {
        assert_has(&run(cluster, "cluster partitions 48").await.unwrap_err(), "a power of two");
        assert_has(&run(cluster, "cluster fallbacks none").await.unwrap_err(), "or `all`");
        assert_has(
            &run(cluster, "cluster partitions 32").await.unwrap(),
            "staged: the ring is split into 32",
        );
        assert_has(
            &run(cluster, "cluster fallbacks 1").await.unwrap(),
            "staged: each partition has at most 1",
        );
        assert_has(&run(cluster, "leave").await.unwrap_err(), "other changes are staged");
        assert_has(&run(cluster, "cluster plan").await.unwrap(), "split into 32 partitions");
        assert_has(&run(cluster, "cluster commit").await.unwrap(), "split into 32 partitions");
        assert_has(&run(cluster, "cluster members").await.unwrap(), "draining");
        assert_eq!(cluster.node(0).await.status().partitions, 32);
    });
}

#[test]
fn a_refused_leave_is_not_left_staged_for_the_next_commit() {
    simulate(3, async |cluster| {
        assert_has(&run(cluster, "leave").await.unwrap_err(), "2 members would be left");
        assert_has(
            &run(cluster, "commit").await.unwrap_err(),
            "nothing to plan: let a node join (`count cluster token`)",
        );
    });
}

#[test]
fn leave_does_not_commit_the_forced_removal_of_another_member() {
    simulate(5, async |cluster| {
        assert_has(&run(cluster, "cluster leave node-4 --force").await.unwrap(), "warning: node-4 is up");
        assert_has(&run(cluster, "leave").await.unwrap_err(), "other changes are staged");
        assert_has(&run(cluster, "cluster clear").await.unwrap(), "discarded: 1");
        assert_has(&run(cluster, "leave").await.unwrap(), "this node stops");
    });
}

#[test]
fn only_a_current_plan_is_committed_and_a_withdrawn_change_is_not_reported_as_staged() {
    simulate(3, async |cluster| {
        assert_has(
            &run(cluster, "cluster zone node-1 east").await.unwrap(),
            "staged: node-1 moves to zone east",
        );
        run(cluster, "cluster plan").await.unwrap();
        run(cluster, "cluster capacity node-1 200").await.unwrap();
        assert_has(&run(cluster, "cluster commit").await.unwrap_err(), "run `count cluster plan`");
        assert_has(&run(cluster, "cluster capacity node-1 100").await.unwrap(), "discarded");
        run(cluster, "cluster plan").await.unwrap();
        assert_has(&run(cluster, "cluster commit 1234").await.unwrap_err(), "no such plan");
        run(cluster, "cluster commit").await.unwrap();
        let members = run(cluster, "cluster members").await.unwrap();
        assert!(members.contains("east") && !members.contains("staged"), "{members}");
    });
}

#[test]
fn commands_that_have_nothing_to_do_fail() {
    simulate(3, async |cluster| {
        for (line, error) in [
            ("cluster leave nobody", "there is no member `nobody`; there are node-"),
            ("cluster forget node-1", "not waiting for a removed node `node-1`"),
            ("cluster capacity node-1 0", "1..=1000000"),
            ("cluster replicas 3", "already"),
            ("cluster recover", "add --unsafe"),
            ("cluster confirm", "add --unsafe"),
            ("cluster recover --unsafe", "`count cluster leave NODE --force`"),
            ("cluster resolve-fork --keep node-1", "no fork"),
        ] {
            assert_has(&run(cluster, line).await.unwrap_err(), error);
        }
    });
}

#[test]
fn a_dead_member_is_replaced_by_force() {
    simulate(3, async |cluster| {
        cluster.kill(2);
        cluster.control().sleep(DETECTION).await;
        assert_has(&run(cluster, "cluster set-aside --restore").await.unwrap_err(), "node-2: no answer");
        cluster.join(3).await;
        assert_has(&run(cluster, "cluster replace node-2 node-3").await.unwrap(), "add --force");
        run(cluster, "cluster replace node-2 node-3 --force").await.unwrap();
        assert_has(&run(cluster, "commit").await.unwrap(), "node-3 replaces node-2, by force");
        assert_has(&run(cluster, "cluster members").await.unwrap(), "`count cluster forget node-2`");
        run(cluster, "cluster forget node-2").await.unwrap();
        assert!(!run(cluster, "cluster members").await.unwrap().contains("node-2"));
    });
}

#[test]
fn the_last_voter_recovers_and_removes_the_lost_ones() {
    simulate(3, async |cluster| {
        cluster.settle().await.unwrap();
        cluster.kill(1);
        cluster.kill(2);
        cluster.control().sleep(DETECTION).await;
        let refusal = run(cluster, "cluster leave node-1 --force").await.unwrap_err();
        assert_has(&refusal, "`count cluster recover --unsafe`");
        let recovered = run(cluster, "cluster recover --unsafe").await.unwrap();
        for lost in ["node-1", "node-2"] {
            assert_has(&recovered, &format!("`count cluster leave {lost} --force`"));
            run(cluster, &format!("cluster leave {lost} --force")).await.unwrap();
        }
        run(cluster, "commit").await.unwrap();
        assert_eq!(cluster.node(0).await.members().borrow().members.len(), 1);
    });
}

#[test]
fn confirming_a_restarted_voter_unblocks_changes() {
    simulate(3, async |cluster| {
        cluster.settle().await.unwrap();
        cluster.node(0).await.registers::<Owner>().create("key", &Owner { id: 7 }).await.unwrap();
        cluster.kill(2);
        cluster.restart(0);
        cluster.control().sleep(DETECTION).await;
        assert_has(&run(cluster, "status").await.unwrap(), "`count cluster confirm`");
        assert_has(&run(cluster, "cluster zone node-1 east").await.unwrap_err(), "`count cluster confirm`");
        assert_has(&run(cluster, "cluster confirm --unsafe").await.unwrap(), "voting again: node-0");
        run(cluster, "cluster zone node-1 west").await.unwrap();
    });
}

#[test]
fn removing_most_replicas_of_registers_needs_the_flag() {
    simulate(3, async |cluster| {
        cluster.settle().await.unwrap();
        let owners = cluster.node(0).await.registers::<Owner>();
        let token = owners.create("key", &Owner { id: 7 }).await.unwrap();
        cluster.settle().await.unwrap();
        cluster.kill(1);
        cluster.kill(2);
        cluster.control().sleep(DETECTION).await;
        assert_has(&run(cluster, "status").await.unwrap(), "have no majority: start node-1, node-2");
        assert_has(&run(cluster, "cluster accept-loss --dry-run").await.unwrap(), "no registers have lost");
        run(cluster, "cluster recover --unsafe").await.unwrap();
        for lost in ["node-1", "node-2"] {
            run(cluster, &format!("cluster leave {lost} --force")).await.unwrap();
        }
        assert_has(&run(cluster, "cluster plan").await.unwrap(), "will have lost most of their replicas");
        for line in ["commit", "cluster commit"] {
            assert_has(&run(cluster, line).await.unwrap_err(), "`count cluster commit --give-up-consistent`");
        }
        let committed = run(cluster, "cluster commit --give-up-consistent").await.unwrap();
        assert_has(&committed, "about 100.0 %");
        assert_has(&committed, "the loss is accepted");
        cluster.control().sleep(DETECTION).await;
        assert!(owners.set("key", &Owner { id: 8 }).await.unwrap() > token);
    });
}

#[test]
fn feeds_are_listed_skipped_and_deleted() {
    simulate(3, async |cluster| {
        let node = cluster.node(0).await;
        node.feed::<Count>("totals").open().await.unwrap();
        node.table::<Count>().add("visits").await.unwrap();
        node.env().sleep(DETECTION).await;

        assert_has(&run(cluster, "cluster feed list").await.unwrap(), "totals on count: 1 pending");
        assert_has(&run(cluster, "cluster feed skip totals visit").await.unwrap_err(), "no pending change");
        run(cluster, "cluster feed skip totals visits").await.unwrap();
        assert_has(&run(cluster, "cluster feed list").await.unwrap(), "0 pending");

        run(cluster, "cluster feed delete totals").await.unwrap();
        assert_has(&run(cluster, "cluster feed list").await.unwrap(), "there are no feeds");
        assert_has(&run(cluster, "cluster feed delete totals").await.unwrap_err(), "totals");
    });
}

#[test]
fn the_status_names_an_expired_feed_and_the_remedy() {
    simulate(3, async |cluster| {
        let feeds = cluster.node(0).await.feeds();
        feeds.create_expired("totals", &FeedDefinition::new("count"), "it was restored").await.unwrap();

        let status = run(cluster, "status").await.unwrap();
        assert_has(&status, "because it was restored: run `count cluster feed delete totals`");
    });
}
