//! Members that start at new addresses, and clones that try to.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use rondel_core::{
    register::Register,
    testing::{Shape, Sim, TestCluster, ip},
    wire,
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Long enough for failure detection, gossip and a few attempts at consensus.
const CONVERGED: Duration = Duration::from_secs(30);
/// The machine that runs a clone of a node.
const COPY: u32 = 100;

#[wire]
struct Number(u32);

impl Register for Number {
    const NAME: &'static str = "number";
}

/// What the nodes' configurations say at their next start.
#[derive(Default)]
struct Settings {
    ports: BTreeMap<u32, u16>,
    seeds: Vec<SocketAddr>,
    is_on_loopback: bool,
}

struct Scenario {
    cluster: TestCluster,
    settings: Arc<Mutex<Settings>>,
}

impl Scenario {
    /// Runs on three nodes, with a register whose value is 7.
    fn run(scenario: impl AsyncFnOnce(&Self, &TestCluster)) {
        let sim = Sim::new(1);
        let settings = Arc::new(Mutex::new(Settings::default()));
        let for_builder = settings.clone();
        let for_config = settings.clone();
        let cluster = TestCluster::with_config(
            &sim,
            Shape::of(3),
            move |node| node.register::<Number>().seeds(for_builder.lock().unwrap().seeds.clone()),
            move |node, config| {
                let settings = for_config.lock().unwrap();
                let port = settings.ports.get(&node).copied().unwrap_or(7000);
                let host = if settings.is_on_loopback { [127, 0, 0, 1].into() } else { config.listen.ip() };
                config.listen.set_port(port);
                config.bulk_listen.set_port(port + 1);
                config.advertise = Some((host, port).into());
                config.bulk_advertise = Some((host, port + 1).into());
            },
        );

        let this = Self { cluster, settings };
        sim.run_until(async {
            this.cluster.form().await;
            this.cluster.node(0).await.registers().set("key", &Number(7)).await.unwrap();
            scenario(&this, &this.cluster).await;
        });
        assert_eq!(sim.panicked_work(), 0);
    }

    async fn restart_at(&self, nodes: &[u32], port: u16) {
        for node in nodes {
            self.settings.lock().unwrap().ports.insert(*node, port);
            self.cluster.restart(*node);
        }
        self.cluster.control().sleep(CONVERGED).await;
    }

    async fn start_clone(&self, of: u32) {
        let control = self.cluster.control();
        control.disk(COPY).restore(&control.disk(of).snapshot());
        self.cluster.start_copy(COPY, of);
        control.sleep(CONVERGED).await;
    }

    async fn assert_served_by(&self, nodes: &[u32]) {
        for node in nodes {
            assert_eq!(self.cluster.seen_up_by(*node), nodes);
            let found = self.cluster.node(*node).await.registers::<Number>().get("key").await;
            assert_eq!(found.unwrap().unwrap().value.0, 7);
        }
    }

    /// Checks that all nodes serve, and know these ports as committed.
    async fn assert_committed(&self, ports: [u16; 3]) {
        self.assert_served_by(&[0, 1, 2]).await;
        for observer in 0..3 {
            let mut members = self.cluster.node(observer).await.members().borrow().members.clone();
            members.sort_by_key(|member| member.name.clone());
            for ((node, port), member) in (0..).zip(ports).zip(members) {
                let expected = [port, port + 1].map(|port| SocketAddr::new(ip(node), port).to_string());
                assert_eq!([member.addr, member.bulk_addr], expected);
            }
        }
    }
}

#[test]
fn a_majority_of_the_voters_moves_at_once() {
    Scenario::run(async |scenario, _| {
        scenario.restart_at(&[1, 2], 8000).await;
        scenario.assert_committed([7000, 8000, 8000]).await;
    });
}

#[test]
fn all_members_move_with_one_seed_and_later_restart_without_it() {
    Scenario::run(async |scenario, _| {
        scenario.settings.lock().unwrap().seeds = vec![(ip(1), 8000).into()];
        scenario.restart_at(&[0, 1, 2], 8000).await;
        scenario.assert_committed([8000; 3]).await;

        scenario.settings.lock().unwrap().seeds.clear();
        scenario.restart_at(&[0, 1, 2], 8000).await;
        scenario.assert_committed([8000; 3]).await;
    });
}

/// With one voter down, the restarted one stays unconfirmed, so nothing can be committed.
#[test]
fn members_move_and_move_back_without_consensus_and_find_one_that_was_down() {
    Scenario::run(async |scenario, cluster| {
        cluster.kill(0);
        for (node, port) in [(1, 8000), (2, 7000), (1, 7000), (2, 9000)] {
            scenario.restart_at(&[node], port).await;
            scenario.assert_served_by(&[1, 2]).await;
        }

        scenario.restart_at(&[1], 9000).await;
        scenario.restart_at(&[0], 7000).await;
        scenario.assert_committed([7000, 9000, 9000]).await;
    });
}

#[test]
fn a_node_whose_old_address_leads_to_itself_is_no_clone() {
    Scenario::run(async |scenario, _| {
        scenario.restart_at(&[2], 6999).await;
        scenario.assert_committed([7000, 7000, 6999]).await;
    });
}

#[test]
fn a_clone_of_a_running_node_is_refused_and_disturbs_no_member() {
    Scenario::run(async |scenario, cluster| {
        scenario.start_clone(2).await;
        assert!(cluster.refusal(COPY).unwrap().contains("still answers at the old address"));
        scenario.assert_committed([7000; 3]).await;
    });
}

#[test]
fn a_node_goes_out_of_service_if_a_clone_that_cannot_reach_it_takes_its_place() {
    Scenario::run(async |scenario, cluster| {
        cluster.partition(&[&[2], &[COPY]]);
        scenario.start_clone(2).await;
        assert!(cluster.refusal(2).unwrap().contains("a copy of its data directory"));
    });
}

#[test]
fn a_member_does_not_move_to_a_loopback_address() {
    Scenario::run(async |scenario, cluster| {
        scenario.settings.lock().unwrap().is_on_loopback = true;
        scenario.restart_at(&[2], 7000).await;
        assert!(cluster.refusal(2).unwrap().contains("which other machines can't reach"));
    });
}
