//! Simulated transport tests: packet loss, timeouts, restarts and network partitions.

use super::*;
use crate::testing::{Link, Sim, ip};
use futures_util::{StreamExt as _, stream::FuturesUnordered};

const PORT: u16 = 4000;

pub(super) fn sim_config(number: u32) -> TransportConfig {
    TransportConfig { bind: SocketAddr::new(ip(number), PORT), ..config() }
}

fn start(sim: &Sim, number: u32) -> Node {
    let env = sim.node_env(number);
    let identity = identity(&env, number.into());
    Node::with(env, sim_config(number), identity, hello())
}

/// Members that know each other, numbered from 0.
pub(super) fn cluster(sim: &Sim, count: u32) -> Vec<Node> {
    let nodes: Vec<Node> = (0..count).map(|number| start(sim, number)).collect();
    let peers: Vec<Peer> = nodes.iter().map(|node| node.at).collect();
    for node in &nodes {
        node.transport.set_peers(&peers);
    }
    nodes
}

/// Three nodes exchange requests, and one of them is isolated for the middle third of the run.
fn storm(seed: u64) -> ([u8; 32], [usize; 2]) {
    let sim = Sim::new(seed);
    let nodes = cluster(&sim, 3);
    let counts = sim.run_until(async {
        let mut rng = sim.rng("storm");
        let mut asked = Vec::new();
        for round in 0..150 {
            match round {
                50 => sim.net().isolate(2, [0, 1]),
                100 => sim.net().heal(),
                _ => {}
            }
            for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 1)] {
                let len = if rng.chance(0.05) { 150_000 } else { rng.index(2000) };
                let body = Bytes::from(vec![u8::try_from(round).unwrap(); len]);
                let head = Head { deadline_us: 1_000_000, ..head(ECHO) };
                asked.push((body.clone(), nodes[from].send(nodes[to].at.node, head, body)));
            }
            sim.sleep(Duration::from_millis(40)).await;
        }
        let mut counts = [0, 0];
        for (body, outcome) in asked {
            match outcome.await {
                Ok(reply) => {
                    assert_eq!(reply, body);
                    counts[0] += 1;
                }
                Err(failure) => {
                    let lost = [FailureCode::Disconnected, FailureCode::Unreachable, FailureCode::Expired];
                    assert!(lost.contains(&failure.code), "{failure}");
                    counts[1] += 1;
                }
            }
        }
        // All paths have recovered.
        sim.sleep(Duration::from_secs(3)).await;
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 1), (1, 2)] {
            nodes[from].ask(nodes[to].at.node, head(ECHO), "").await.unwrap();
        }
        counts
    });
    (sim.trace_hash(), counts)
}

#[test]
fn every_request_has_one_outcome_through_loss_and_partition_and_the_same_in_every_run() {
    for seed in 0..5 {
        let (hash, [answered, failed]) = storm(seed);
        assert_eq!(answered + failed, 600);
        // For a third of the run, half of the requests involve the isolated node. Half of those miss their deadline,
        // however soon the network recovers.
        assert!(answered >= 400 && failed >= 50, "seed {seed}: {answered} answered, {failed} failed");
        assert_eq!(storm(seed).0, hash, "seed {seed}");
    }
}

#[test]
fn a_large_request_that_expires_on_its_way_harms_no_other() {
    let sim = Sim::new(1);
    sim.net().set_links(Link { bandwidth: Some(1 << 20), ..Link::perfect() });
    let mut nodes = cluster(&sim, 2);
    sim.run_until(async {
        let patient = nodes[0].send(nodes[1].at.node, head(HOLD), "");
        let held = nodes[1].held().await;

        let hasty = Head { deadline_us: 500_000, ..head(ECHO) };
        assert_eq!(code(nodes[0].ask(nodes[1].at.node, hasty, vec![0; 4 << 20]).await), FailureCode::Expired);
        sim.sleep(Duration::from_secs(1)).await;

        held.send(Ok(Bytes::new()));
        patient.await.unwrap();
    });
}

#[test]
fn a_killed_peer_is_given_up_after_the_idle_timeout_and_not_at_the_deadline() {
    let sim = Sim::new(1);
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        nodes[0].ask(nodes[1].at.node, head(ECHO), "").await.unwrap();
        let held = nodes[0].send(nodes[1].at.node, head(HOLD), "");
        sim.sleep(Duration::from_millis(100)).await;
        sim.kill(1);
        let killed = sim.now();
        assert_eq!(code(held.await), FailureCode::Disconnected);
        assert!(sim.now() - killed < Duration::from_secs(7));
        // The next request waits for the connect timeout. The one after it fails at once, during the backoff.
        let asked = sim.now();
        assert_eq!(code(nodes[0].ask(nodes[1].at.node, head(ECHO), "").await), FailureCode::Unreachable);
        assert!(sim.now() - asked <= sim_config(0).connect_timeout + Duration::from_millis(10));
        let asked = sim.now();
        assert_eq!(code(nodes[0].ask(nodes[1].at.node, head(ECHO), "").await), FailureCode::Unreachable);
        assert_eq!(sim.now(), asked);
        assert_eq!(nodes[0].transport.unreachable(), [], "connections are lost now and then");
        for _ in 0..3 {
            sim.sleep(Duration::from_secs(10)).await;
            let _ = nodes[0].ask(nodes[1].at.node, head(ECHO), "").await;
        }
        assert_eq!(nodes[0].transport.unreachable(), [nodes[1].at.node]);
        sim.sleep(Duration::from_secs(100)).await;
        assert_eq!(nodes[0].transport.unreachable(), [], "nobody tries any more");
    });
}

#[test]
fn a_restarted_peer_that_says_nothing_is_found_out_by_the_next_sign_of_life() {
    let sim = Sim::new(2);
    let mut nodes = cluster(&sim, 2);
    let kept = sim.run_until(async {
        let held = nodes[0].send(nodes[1].at.node, head(HOLD), "");
        (held, nodes[1].held.recv().await.unwrap())
    });
    sim.kill(1);
    let Node { at, identity, .. } = nodes.pop().unwrap();
    let identity = Identity { nonce: identity.nonce + 1, ..identity };
    let again = Node::with(sim.node_env(1), sim_config(1), identity, hello());
    again.transport.set_peers(&[nodes[0].at, at]);
    sim.run_until(async {
        let restarted = sim.now();
        assert_eq!(code(kept.0.await), FailureCode::Disconnected);
        // Far before the idle timeout: the new process answers the old connection's ping with a reset.
        assert!(sim.now() - restarted < Duration::from_secs(2));
        sim.sleep(Duration::from_millis(60)).await;
        nodes[0].ask(at.node, head(ECHO), "").await.unwrap();
    });
}

#[test]
fn a_peer_that_is_away_costs_few_attempts_and_is_found_when_it_is_back() {
    let sim = Sim::new(3);
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        sim.net().cut(0, 1);
        sim.net().cut(1, 0);
        let away = Duration::from_secs(60);
        let until = sim.now() + away;
        while sim.now() < until {
            let short = Head { deadline_us: 100_000, ..head(ECHO) };
            assert!(nodes[0].ask(nodes[1].at.node, short, "").await.is_err());
            sim.sleep(Duration::from_millis(10)).await;
        }
        let attempts = nodes[0].transport.peer_stats()[0].failures;
        // Each attempt takes the connect timeout, and most add a backoff of one or two seconds.
        assert!((12..=25).contains(&attempts), "{attempts} attempts");
        sim.net().heal();
        let healed = sim.now();
        while nodes[0].ask(nodes[1].at.node, head(ECHO), "").await.is_err() {
            sim.sleep(Duration::from_millis(10)).await;
        }
        assert!(sim.now() - healed < Duration::from_secs(5));
    });
}

#[test]
fn a_peer_that_calls_is_called_back_without_a_rest() {
    let sim = Sim::new(4);
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        sim.net().partition(&[&[0], &[1]]);
        for _ in 0..10 {
            assert!(nodes[0].ask(nodes[1].at.node, head(ECHO), "").await.is_err());
            sim.sleep(Duration::from_secs(2)).await;
        }
        assert!(nodes[0].ask(nodes[1].at.node, head(ECHO), "").await.is_err());
        sim.net().heal();
        nodes[1].ask(nodes[0].at.node, head(ECHO), "").await.unwrap();
        nodes[0].ask(nodes[1].at.node, head(ECHO), "").await.unwrap();
    });
}

#[test]
fn control_overtakes_requests_on_a_slow_link() {
    let sim = Sim::new(5);
    let slow = Link { bandwidth: Some(1_000_000), queue_max: Duration::from_millis(50), ..Link::perfect() };
    sim.net().set_links(slow);
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        nodes[0].ask(nodes[1].at.node, head(ECHO), "").await.unwrap();
        let to = nodes[1].at.node;
        let many: Vec<_> = (0..100).map(|_| nodes[0].send(to, head(ECHO), vec![0; 30_000])).collect();
        sim.sleep(Duration::from_millis(100)).await;
        let (reply, outcome) = ReplyTo::channel();
        let at = sim.now();
        nodes[0].transport.control(to, head(ECHO), b"", Bytes::new(), reply);
        outcome.await.unwrap();
        let took = sim.now() - at;
        for outcome in many {
            outcome.await.unwrap();
        }
        let all = sim.now() - at;
        assert!(all > Duration::from_secs(3), "{all:?}");
        assert!(took < Duration::from_millis(500), "{took:?}");
    });
}

#[test]
fn large_bodies_arrive_over_a_bad_link() {
    let sim = Sim::new(6);
    sim.net().set_links(Link { loss: 0.02, ..Link::default() });
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        let bodies: Vec<Bytes> = (0..20).map(|fill| Bytes::from(vec![fill; 400_000])).collect();
        let to = nodes[1].at.node;
        let asked: Vec<_> = bodies.iter().map(|body| nodes[0].send(to, head(ECHO), body.clone())).collect();
        for (body, outcome) in bodies.iter().zip(asked) {
            assert_eq!(outcome.await.unwrap(), body);
        }
    });
}

/// Sends 2,000 requests, one per `pause`, over a lossy network. Returns the p99 latency.
fn answered_within(seed: u64, loss: f64, pause: Duration) -> Duration {
    let sim = Sim::new(seed);
    let latency_max = Link::perfect().latency_min + Duration::from_micros(20);
    sim.net().set_links(Link { loss, latency_max, ..Link::perfect() });
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        let (env, to) = (sim.node_env(0), nodes[1].at.node);
        nodes[0].ask(to, head(ECHO), "").await.unwrap();
        let mut asked = FuturesUnordered::new();
        let mut took = Vec::new();
        for _ in 0..2000 {
            let (began, outcome) = (env.now(), nodes[0].send(to, head(ECHO), vec![0; 1100]));
            let clock = env.clone();
            asked.push(async move {
                outcome.await.unwrap();
                clock.now() - began
            });
            let next = began + pause;
            while let Ok(Some(one)) = env.timeout_at(next, asked.next()).await {
                took.push(one);
            }
            env.sleep(next.saturating_duration_since(env.now())).await;
        }
        took.extend(asked.collect::<Vec<_>>().await);
        took.sort_unstable();
        took[took.len() * 99 / 100]
    })
}

#[test]
fn a_few_lost_datagrams_do_not_make_a_busy_link_slow() {
    // With QUIC's own settings this is half a second.
    for seed in 0..3 {
        let took = answered_within(seed, 0.01, Duration::from_micros(100));
        assert!(took < Duration::from_millis(10), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_lost_datagram_behind_which_nothing_comes_is_soon_sent_again() {
    // With acknowledgements as late as QUIC allows them this is 22 ms.
    for seed in 0..3 {
        let took = answered_within(seed, 0.02, Duration::from_millis(20));
        assert!(took < Duration::from_millis(10), "seed {seed}: {took:?}");
    }
}

/// Overloads Fast Ethernet with a short queue. A window that keeps overflowing the queue fills the network with
/// retransmissions.
#[test]
fn a_slow_link_carries_as_much_as_it_can() {
    const BYTES_PER_S: u64 = 12_500_000;
    const BODY: [u8; 1100] = [0; 1100];
    let sim = Sim::new(8);
    let queue_max = Duration::from_millis(5);
    sim.net().set_links(Link { bandwidth: Some(BYTES_PER_S), queue_max, ..Link::perfect() });
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        let (env, to) = (sim.node_env(0), nodes[1].at.node);
        nodes[0].ask(to, head(ECHO), "").await.unwrap();
        let send = || nodes[0].send(to, head(ECHO), BODY.to_vec());
        let mut asked: FuturesUnordered<_> = (0..400).map(|_| send()).collect();
        let (time, mut answered) = (Duration::from_secs(3), 0);
        let until = env.now() + time;
        while let Ok(Some(outcome)) = env.timeout_at(until, asked.next()).await {
            answered += u64::from(outcome.is_ok());
            asked.push(send());
        }
        let percent = 100 * answered * BODY.len() as u64 / (BYTES_PER_S * time.as_secs());
        assert!(percent >= 85, "{percent} %");
    });
}
