//! Members that start at new addresses, and clones that try to.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use rondel_core::{
    node::{Host, HostPort},
    register::Register,
    testing::{Shape, Sim, TestCluster, ip},
    wire,
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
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
    seeds: Vec<HostPort>,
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
            move |node| node.register::<Number>().seed_hosts(for_builder.lock().unwrap().seeds.clone()),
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
        scenario.settings.lock().unwrap().seeds = vec![Host::Ip(ip(1)).with_port(8000)];
        scenario.restart_at(&[0, 1, 2], 8000).await;
        scenario.assert_committed([8000; 3]).await;

        scenario.settings.lock().unwrap().seeds.clear();
        scenario.restart_at(&[0, 1, 2], 8000).await;
        scenario.assert_committed([8000; 3]).await;
    });
}

#[test]
fn all_members_move_once_a_seed_name_is_updated_although_other_seeds_hang_or_fail() {
    Scenario::run(async |scenario, cluster| {
        let control = cluster.control();
        let mut ips: Vec<IpAddr> = (50..60).map(ip).collect();
        control.set_host("nodes", &ips);
        control.delay_lookups("hung", Duration::from_secs(1000));
        scenario.settings.lock().unwrap().seeds =
            HostPort::parse_list("hung:8000, unknown:8000, nodes:8000").unwrap();

        scenario.restart_at(&[0, 1, 2], 8000).await;
        assert_eq!(cluster.seen_up_by(0), [0]);

        ips.push(ip(1));
        control.set_host("nodes", &ips);
        control.sleep(CONVERGED).await;
        scenario.assert_committed([8000; 3]).await;
    });
}

/// Returns what node 5 advertises within 100 s, if its name has each of these sets of addresses for 30 s in turn.
fn advertised_after(records: Vec<Vec<IpAddr>>) -> Option<IpAddr> {
    let sim = Sim::new(1);
    let env = sim.node_env(5);
    let control = (*sim).clone();
    sim.spawn("dns", async move {
        for ips in records {
            control.set_host("db", &ips);
            control.sleep(Duration::from_secs(30)).await;
        }
    });

    let host: Host = "db".parse().unwrap();
    let resolved = host.resolve_advertised(&env, [0_u8; 4].into());
    sim.run_until(env.timeout(Duration::from_secs(100), resolved)).ok()
}

#[test]
fn an_advertised_name_outwaits_a_missing_and_then_a_stale_record() {
    assert_eq!(advertised_after(vec![vec![], vec![ip(1)], vec![ip(1), ip(5)]]), Some(ip(5)));
}

#[test]
fn an_advertised_name_may_lead_to_a_nat_but_not_to_loopback_or_another_ip_version() {
    assert_eq!(advertised_after(vec![vec![ip(1)]]), Some(ip(1)));

    let unusable = vec!["127.0.1.1".parse().unwrap(), "2001:db8::7".parse().unwrap()];
    assert_eq!(advertised_after(vec![unusable]), None);
}

#[test]
fn a_seed_is_a_name_or_an_ip_address_with_a_port() {
    for valid in ["db_1:1", "db.example.org.:8099", "192.0.2.7:8099", "[2001:db8::7]:8099"] {
        assert_eq!(valid.parse::<HostPort>().unwrap().to_string(), valid);
    }
    for invalid in ["db", "db:0", "db:65536", ":1", "a..b:1", "10.0.7:1", "2001:db8::7", "udp://db:1"] {
        assert!(invalid.parse::<HostPort>().is_err(), "{invalid}");
    }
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
