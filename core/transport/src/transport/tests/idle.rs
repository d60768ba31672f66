//! Simulated tests of idle connections: they are silent, and their loss is still detected.

use super::{
    simulated::{cluster, sim_config},
    *,
};
use crate::testing::{Link, Sim};

const MINUTE: Duration = Duration::from_secs(60);

fn perfect_sim() -> Sim {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    sim
}

async fn echo(from: &Node, to: &Node) {
    from.ask(to.at.node, head(ECHO), "").await.unwrap();
}

fn callers(node: &Node) -> usize {
    node.transport.0.shared.callers.lock().len()
}

fn failures(node: &Node) -> u64 {
    node.transport.peer_stats()[0].failures
}

#[test]
fn an_idle_connection_sends_nothing_and_stays_open() {
    let sim = perfect_sim();
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await;
        sim.sleep(MINUTE).await;
        let before = [0, 1].map(|node| sim.net().sent(node));
        sim.sleep(30 * MINUTE).await;
        assert_eq!([0, 1].map(|node| sim.net().sent(node)), before);
        echo(&nodes[0], &nodes[1]).await;
        assert_eq!(failures(&nodes[0]), 0);
    });
}

#[test]
fn a_slow_request_keeps_its_connection() {
    let sim = perfect_sim();
    let mut nodes = cluster(&sim, 2);
    sim.run_until(async {
        let outcome = nodes[0].send(nodes[1].at.node, head(HOLD), "");
        let held = nodes[1].held().await;
        sim.sleep(MINUTE / 2).await;
        held.send(Ok(Bytes::new()));
        outcome.await.unwrap();
    });
}

#[test]
fn both_ends_close_a_cut_connection_that_has_unacknowledged_data() {
    let sim = perfect_sim();
    let mut nodes = cluster(&sim, 2);
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await;
        sim.sleep(MINUTE).await;
        let short = Head { deadline_us: 100_000, ..head(HOLD) };
        let outcome = nodes[0].send(nodes[1].at.node, short, "");
        let held = nodes[1].held().await;
        sim.net().partition(&[&[0], &[1]]);
        held.send(Ok(Bytes::new()));
        assert_eq!(code(outcome.await), FailureCode::Expired);
        sim.sleep(MINUTE).await;
        assert_eq!((failures(&nodes[0]), callers(&nodes[1])), (1, 0));
    });
}

#[test]
fn an_abandoned_inbound_connection_closes_when_its_peer_connects_again() {
    let sim = perfect_sim();
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await;
        sim.sleep(MINUTE).await;
        sim.net().partition(&[&[0], &[1]]);
        nodes[0].transport.give_up(nodes[1].at.node);
        sim.sleep(MINUTE).await;
        sim.net().heal();
        assert_eq!(callers(&nodes[1]), 1, "the close was lost");
        echo(&nodes[0], &nodes[1]).await;
        sim.sleep(MINUTE).await;
        assert_eq!(callers(&nodes[1]), 1);
    });
}

#[test]
fn a_silent_connection_is_no_evidence_of_reachability() {
    let sim = perfect_sim();
    let nodes = cluster(&sim, 2);
    let connection = || nodes[0].transport.connection_to(nodes[1].at.node);
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await;
        echo(&nodes[1], &nodes[0]).await;
        let first = connection().unwrap();
        for _ in 0..30 {
            sim.sleep(Duration::from_secs(1)).await;
            assert_eq!(connection(), Some(first), "asking keeps both connections in use");
        }
        sim.sleep(MINUTE).await;
        assert_eq!(connection(), None);
        sim.sleep(Duration::from_secs(1)).await;
        assert_ne!(connection().unwrap(), first, "the peer may have been unreachable meanwhile");
    });
}

#[test]
fn a_peer_of_an_earlier_release_gets_keep_alives() {
    let sim = perfect_sim();
    let nodes = cluster(&sim, 2);
    let earlier = &nodes[1].transport.0.shared;
    let mut transport = quic::accepting(&earlier.config);
    let idle_timeout = earlier.config.idle_timeout.try_into().unwrap();
    transport.max_idle_timeout(Some(idle_timeout)).datagram_receive_buffer_size(None);
    let mut server = quic::server(&earlier.env, &earlier.config, &earlier.tls()).unwrap();
    server.transport_config(Arc::new(transport));
    earlier.endpoint.set_server_config(Some(server));
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await;
        sim.sleep(MINUTE).await;
        assert!(nodes[0].transport.peer_stats()[0].connected);
        assert_eq!(failures(&nodes[0]), 0);
    });
}

#[test]
fn members_do_not_count_against_the_connection_limit() {
    let sim = perfect_sim();
    let start = |number: u32| {
        let env = sim.node_env(number);
        let (identity, config) = (identity(&env, number.into()), sim_config(number));
        Node::with(env, TransportConfig { connections_max: 1, ..config }, identity, hello())
    };
    let nodes: Vec<Node> = (0..4).map(start).collect();
    let peers: Vec<Peer> = nodes.iter().map(|node| node.at).collect();
    nodes.iter().for_each(|node| node.transport.set_peers(&peers));
    sim.run_until(async {
        for other in &nodes[1..] {
            echo(&nodes[0], other).await;
            echo(other, &nodes[0]).await;
        }
    });
}
