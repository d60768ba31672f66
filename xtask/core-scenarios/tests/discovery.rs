//! Nodes that find their cluster, get their share and become ready by themselves (docs/internals/membership.md).

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use super::releases::{assert_says, wait};
use futures_util::future::BoxFuture;
use rondel_core::{
    consensus::{MemberStatus, Wish},
    env::Env,
    membership::{
        JoinToken,
        discovery::{EmptyNode, PeerAnswer, PeerSurvey},
    },
    node::{Founding, Origin, PeerDirectory},
    prelude::*,
    register::Register,
    ring::Bits,
    testing::{Shape, Sim, TestCluster},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

#[wire]
struct Flag {}

impl Register for Flag {
    const NAME: &'static str = "flags";
}

/// What the admin listeners of all machines would answer.
#[derive(Default)]
struct Listeners {
    cluster: Option<TestCluster>,
    empty: BTreeMap<String, EmptyNode>,
    has_zones: bool,
}

struct SimulatedPeers {
    env: Env,
    name: String,
    hosts: u32,
    listeners: Arc<Mutex<Listeners>>,
}

impl SimulatedPeers {
    /// Returns the cluster after a random delay, if the node answers.
    async fn reach(&self, node: u32) -> Option<TestCluster> {
        self.env.sleep(self.env.rng().between(Duration::ZERO, Duration::from_millis(200))).await;
        let cluster = self.listeners.lock().unwrap().cluster.clone()?;
        (cluster.control().is_running(node) && !cluster.control().is_paused(node)).then_some(cluster)
    }
}

impl PeerDirectory for SimulatedPeers {
    fn may_found(&self) -> bool {
        true
    }

    fn announce(&self, node: Option<EmptyNode>) {
        let empty = &mut self.listeners.lock().unwrap().empty;
        empty.remove(&self.name);
        empty.extend(node.map(|node| (self.name.clone(), node)));
    }

    fn survey(&self) -> BoxFuture<'_, PeerSurvey> {
        Box::pin(async {
            let mut survey = PeerSurvey { hosts: self.hosts as usize, ..PeerSurvey::default() };
            for node in 0..self.hosts {
                let answers = self.reach(node).await.is_some();
                let answer = match self.listeners.lock().unwrap().empty.get(&TestCluster::name_of(node)) {
                    _ if !answers => PeerAnswer::Silent("connection refused".into()),
                    Some(empty) => PeerAnswer::Empty(empty.clone()),
                    None => PeerAnswer::Occupied,
                };
                survey.answers.insert(node.to_string(), answer);
            }
            survey
        })
    }

    fn join_token<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<JoinToken, BoxError>> {
        Box::pin(async {
            let node = address.parse()?;
            let member =
                self.reach(node).await.and_then(|cluster| cluster.running(node)).ok_or("it is starting")?;

            // The request must end with the member's process.
            let (sender, token) = tokio::sync::oneshot::channel();
            let name = self.name.clone();
            let env = member.env().clone();
            env.spawn(
                "token",
                async move { _ = sender.send(member.operator().new_join_token_for(&name).await) },
            );
            Ok(token.await??.parse()?)
        })
    }
}

/// Runs a scenario on machines that have not started. The first `hosts` of them are the peers.
fn run(seed: u64, founders: u32, hosts: u32, scenario: impl AsyncFnOnce(&TestCluster, &Mutex<Listeners>)) {
    let sim = Sim::new(seed);
    let listeners = Arc::new(Mutex::new(Listeners::default()));
    let of_nodes = listeners.clone();
    let of_zones = listeners.clone();

    let cluster = TestCluster::with_config(
        &sim,
        Shape { bits: Bits::of_count(8).unwrap(), ..Shape::of(founders) },
        move |node| {
            let peers = SimulatedPeers {
                env: node.env().clone(),
                name: node.name().into(),
                hosts,
                listeners: of_nodes.clone(),
            };
            peers.announce(None);
            node.register::<Flag>().discover(Arc::new(peers)).rebalance_automatically(true)
        },
        move |node, config| {
            // The harness would hand out the founder's token.
            let founders = u16::try_from(founders).unwrap();
            let founding = Founding { founders, bits: Bits::of_count(8).unwrap(), ..Founding::default() };
            config.origin = Origin::Found(founding);
            if of_zones.lock().unwrap().has_zones {
                config.zone = format!("zone-{}", node % 3);
            }
        },
    );
    listeners.lock().unwrap().cluster = Some(cluster.clone());
    sim.run_until(scenario(&cluster, &listeners));
    listeners.lock().unwrap().cluster = None;
}

async fn until_ready(cluster: &TestCluster, nodes: std::ops::Range<u32>) {
    for number in nodes {
        let node = cluster.node(number).await;
        node.serving().await.unwrap();
        while node.readiness().await.is_err() {
            wait(cluster, 1).await;
        }
    }
}

async fn start_all(cluster: &TestCluster, nodes: std::ops::Range<u32>) {
    nodes.clone().for_each(|node| cluster.restart(node));
    until_ready(cluster, nodes).await;
}

/// Starts, stops, pauses and empties random nodes, and checks that all disks with data belong to one cluster.
fn random_starts(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        run(seed, if seed % 2 == 0 { 1 } else { 3 }, 3, async |cluster, _| {
            let control = cluster.control();
            let mut rng = control.rng("operator");
            let mut lineages = BTreeMap::new();
            if rng.chance(0.7) {
                start_all(cluster, 0..3).await;
            }

            for _ in 0..20 {
                lineages
                    .extend((0..3).filter_map(|node| Some((node, cluster.running(node)?.status().lineage?))));
                assert!(lineages.values().collect::<BTreeSet<_>>().len() <= 1, "seed {seed}: {lineages:?}");

                let node = *rng.choose(&[0, 1, 2]).unwrap();
                match rng.index(5) {
                    _ if !control.is_running(node) => cluster.start(node),
                    _ if control.is_paused(node) => cluster.resume(node),
                    0 => cluster.pause(node),
                    1 => cluster.kill(node),
                    2 | 3 => {
                        cluster.wipe(node);
                        lineages.remove(&node);
                        cluster.start(node);
                    }
                    _ => {}
                }
                control.sleep(rng.between(Duration::ZERO, Duration::from_secs(4))).await;
            }
        });
    }
}

#[test]
fn late_absent_and_emptied_nodes_never_found_a_second_cluster() {
    random_starts(0..10);
}

#[test]
fn many_random_starts() {
    random_starts(0..1_000);
}

#[test]
fn an_emptied_founder_waits_for_its_peers_and_is_ready_only_with_its_data() {
    // With some seeds, the node has its data before the test can ask.
    let unfilled_runs = (1..=6).filter(|seed| restart_emptied_founder(*seed)).count();
    assert_ne!(unfilled_runs, 0);
}

/// Returns whether the node has served before it had its data.
fn restart_emptied_founder(seed: u64) -> bool {
    let mut is_unfilled = false;
    run(seed, 3, 3, async |cluster, _| {
        start_all(cluster, 0..3).await;
        cluster.node(0).await.registers().set("key", &Flag {}).await.unwrap();
        (0..3).for_each(|node| cluster.kill(node));
        cluster.wipe(0);
        cluster.start(0);
        wait(cluster, 120).await;
        assert!(cluster.running(0).is_none());

        // A cold start must not wait for the third node.
        start_all(cluster, 1..3).await;
        cluster.node(1).await.operator().confirm_voters().await.unwrap();
        let node = cluster.node(0).await;
        node.serving().await.unwrap();
        let readiness = node.readiness().await;
        is_unfilled = node.operator().replica_health().degraded > 0;
        assert!(!is_unfilled || readiness.is_err(), "seed {seed}");

        until_ready(cluster, 0..1).await;
        assert_eq!(node.operator().replica_health().degraded, 0);
        cluster.stop(1).await;
        assert!(node.registers::<Flag>().get("key").await.unwrap().is_some());
    });
    is_unfilled
}

#[test]
fn new_nodes_get_their_share_unless_a_change_is_staged_and_zones_are_adopted_later() {
    run(1, 3, 3, async |cluster, listeners| {
        start_all(cluster, 0..3).await;
        let node = cluster.node(0).await;
        node.operator().stage(Wish::SetCapacity { node: node.node(), capacity: 1 }).await.unwrap();
        start_all(cluster, 3..6).await;
        wait(cluster, 40).await;
        let workers: Vec<_> =
            (0..6).flat_map(|node| cluster.running(node).unwrap().env().workers()).collect();
        assert_says(&format!("{workers:?}"), "an operator has staged a change");

        node.operator().clear_staged().await.unwrap();
        wait(cluster, 60).await;
        assert!(node.members().borrow().members.iter().all(|member| member.status == MemberStatus::Valid));
        assert!(node.status().members.iter().all(|member| member.slots == 4));

        listeners.lock().unwrap().has_zones = true;
        start_all(cluster, 0..6).await;
        wait(cluster, 40).await;
        let plan = cluster.node(0).await.operator().plan().await.unwrap();
        assert!(plan.members.iter().all(|member| member.zone.starts_with("zone-")));
        assert_eq!((plan.moves, plan.sharing_zones), (0, 0));
    });
}
