//! Simulated tests of detours: tunnels through a relay, the return to a direct path, and the reports on paths.

use super::{
    simulated::{cluster, sim_config},
    *,
};
use crate::{
    testing::{Link, Sim},
    transport::{relay, tunnel::Tunnel},
};
use futures_util::future::join_all;
use std::collections::BTreeSet;

const SECOND: Duration = Duration::from_secs(1);

fn path(from: &Node, to: &Node) -> PeerPath {
    from.transport.paths().into_iter().find(|path| path.node == to.at.node).unwrap()
}

async fn echo(from: &Node, to: &Node) -> Outcome {
    from.ask(to.at.node, head(ECHO), vec![0; 3000]).await
}

fn open_tunnels(node: &Node) -> usize {
    node.transport.relay_stats().open_tunnels
}

/// The model of rerouting: links are cut and repaired at random, and a node pauses, while all nodes send requests.
#[test]
fn nodes_with_a_common_neighbour_reach_each_other_and_no_request_arrives_twice() {
    let mut relayed = 0;
    for seed in 0..4 {
        let sim = Sim::new(seed);
        let nodes = cluster(&sim, 5);
        let mut pairs: Vec<(u32, u32)> = (0..5).flat_map(|from| (0..5).map(move |to| (from, to))).collect();
        pairs.retain(|(from, to)| from != to);
        let mut serial = 0;
        let mut send = |(from, to): (u32, u32)| {
            serial += 1;
            let head = Head { deadline_us: 1_000_000, ..head(ECHO) };
            nodes[from as usize].send(nodes[to as usize].at.node, head, format!("{serial}"))
        };

        sim.run_until(async {
            let mut rng = sim.rng("cuts");
            let net = sim.net();
            let is_adjacent = |a, b| !net.is_cut(a, b) && !net.is_cut(b, a);
            for round in 0..4 {
                net.heal();
                pairs.iter().filter(|_| rng.chance(0.2)).for_each(|(from, to)| net.cut(*from, *to));
                sim.pause(round);
                for second in 0..14 {
                    if second == round {
                        sim.resume(round);
                    }
                    pairs.iter().for_each(|pair| drop(send(*pair)));
                    sim.sleep(SECOND).await;
                }

                for &(from, to) in &pairs {
                    let is_near = (0..5).any(|via| is_adjacent(from, via) && is_adjacent(via, to));
                    let outcome = send((from, to)).await;
                    assert_eq!(
                        outcome.is_ok(),
                        is_near,
                        "seed {seed}, round {round}, {from} to {to}: {outcome:?}"
                    );
                    relayed += usize::from(is_near && !is_adjacent(from, to));
                }
            }
        });

        let bodies: Vec<Bytes> =
            nodes.iter().flat_map(|node| node.seen.try_iter()).map(|seen| seen.3).collect();
        assert_eq!(BTreeSet::from_iter(&bodies).len(), bodies.len(), "seed {seed}");
    }
    assert!(relayed > 20, "only {relayed} requests needed a relay");
}

#[test]
fn a_cut_link_is_bypassed_before_the_idle_timeout_and_used_again_without_a_failure() {
    let sim = Sim::new(1);
    let mut nodes = cluster(&sim, 3);
    sim.run_until(async {
        echo(&nodes[0], &nodes[2]).await.unwrap();
        sim.net().isolate(0, [2]);
        let cut = sim.now();
        assert_eq!(code(echo(&nodes[0], &nodes[2]).await), FailureCode::Disconnected);
        echo(&nodes[0], &nodes[2]).await.unwrap();
        assert!(sim.now() - cut < 3 * SECOND, "{:?}", sim.now() - cut);
        assert_eq!(path(&nodes[0], &nodes[2]).route, Some(Route::Relayed(nodes[1].at.node)));
        assert_eq!(nodes[2].seen.try_iter().last().unwrap().0.node, nodes[0].at.node);

        sim.sleep(10 * SECOND).await;
        assert!(!path(&nodes[0], &nodes[2]).is_mtu_too_small);
        let outcome = nodes[0].send(nodes[2].at.node, head(HOLD), "");
        let held = nodes[2].held().await;
        sim.net().heal();
        for _ in 0..80 {
            echo(&nodes[0], &nodes[2]).await.unwrap();
            sim.sleep(SECOND / 2).await;
        }
        assert_eq!(path(&nodes[0], &nodes[2]).route, Some(Route::Direct));

        held.send(Ok(Bytes::new()));
        outcome.await.unwrap();
        sim.sleep(5 * SECOND).await;
        assert_eq!(open_tunnels(&nodes[1]), 0);
    });
}

#[test]
fn a_cut_direction_is_bypassed_although_the_peer_repeats_its_acknowledgements() {
    let sim = Sim::new(1);
    let mut nodes = cluster(&sim, 3);
    sim.run_until(async {
        let mut held = Vec::new();
        for _ in 0..40 {
            drop(nodes[0].send(nodes[2].at.node, head(HOLD), ""));
            held.push(nodes[2].held().await);
        }

        // Each reply arrives with an acknowledgement of what node 0 has sent before the cut.
        sim.net().cut(0, 2);
        for reply in held {
            reply.send(Ok(Bytes::new()));
            drop(nodes[0].send(nodes[2].at.node, head(ECHO), ""));
            sim.sleep(SECOND * 3 / 40).await;
        }
        assert_eq!(path(&nodes[0], &nodes[2]).route, Some(Route::Relayed(nodes[1].at.node)));
    });
}

#[test]
fn a_repaired_link_is_soon_direct_again_unless_it_flaps() {
    for cut_for in [4, 5, 6, 7, 8, 20] {
        let sim = Sim::new(cut_for.into());
        let nodes = cluster(&sim, 3);
        let route_after = async |seconds: u32| {
            for _ in 0..seconds {
                drop(nodes[0].send(nodes[2].at.node, head(ECHO), ""));
                sim.sleep(SECOND).await;
            }
            path(&nodes[0], &nodes[2]).route
        };
        let relayed = Some(Route::Relayed(nodes[1].at.node));

        sim.run_until(async {
            assert_eq!(route_after(1).await, Some(Route::Direct));
            for route_after_repair in [Some(Route::Direct), relayed] {
                sim.net().isolate(0, [2]);
                assert_eq!(route_after(cut_for + 2).await, relayed);
                sim.net().heal();
                assert_eq!(route_after(4).await, route_after_repair, "after a cut of {cut_for} s");
            }
            assert_eq!(route_after(40).await, Some(Route::Direct));
        });
    }
}

#[test]
fn a_tunnel_connects_across_continents() {
    let sim = Sim::new(1);
    let one_way = Duration::from_millis(150);
    sim.net().set_links(Link { latency_min: one_way, latency_max: one_way, ..Link::perfect() });
    let nodes = cluster(&sim, 3);
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await.unwrap();
        assert_eq!(path(&nodes[0], &nodes[1]).route, Some(Route::Direct));

        // That slow dial has also connected to node 2, as a possible relay.
        nodes[0].transport.give_up(nodes[2].at.node);
        sim.net().isolate(0, [2]);
        echo(&nodes[0], &nodes[2]).await.unwrap();
    });
}

#[test]
fn a_peer_that_pauses_keeps_its_connection() {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let nodes = cluster(&sim, 3);
    sim.run_until(async {
        echo(&nodes[0], &nodes[2]).await.unwrap();
        let remote = nodes[0].transport.0.shared.peers.get(nodes[2].at.node).unwrap();
        let link = remote.connected_link().unwrap();

        sim.pause(2);
        let outcome = nodes[0].send(nodes[2].at.node, head(ECHO), "");
        sim.sleep(SECOND * 31 / 10).await;
        sim.resume(2);

        outcome.await.unwrap();
        sim.sleep(SECOND).await;
        assert!(remote.uses(&link));
        assert_eq!(path(&nodes[0], &nodes[2]).reconnects, 0);
    });
}

#[test]
fn a_peer_that_answers_nobody_gets_no_handshake_on_a_detour() {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let nodes = cluster(&sim, 6);
    sim.run_until(async {
        for relay in &nodes[1..5] {
            echo(&nodes[0], relay).await.unwrap();
        }
        sim.pause(5);
        assert_eq!(code(echo(&nodes[0], &nodes[5]).await), FailureCode::Unreachable);
        sim.sleep(5 * SECOND).await;

        let before = sim.activity().handshakes;
        sim.resume(5);
        sim.sleep(SECOND).await;
        assert_eq!(sim.activity().handshakes - before, 1);
    });
}

#[test]
fn a_handshake_that_has_waited_for_a_paused_peer_does_not_slow_the_connection() {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        sim.pause(1);
        let outcome = nodes[0].send(nodes[1].at.node, head(ECHO), "");
        sim.sleep(SECOND * 3 / 2).await;
        sim.resume(1);
        outcome.await.unwrap();

        let remote = nodes[0].transport.0.shared.peers.get(nodes[1].at.node).unwrap();
        let round_trip = remote.connected_link().unwrap().rtt().unwrap();
        assert!(round_trip < SECOND / 20, "{round_trip:?}");
    });
}

#[test]
fn a_fresh_port_escapes_a_stale_nat_entry() {
    let sim = Sim::new(1);
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        echo(&nodes[0], &nodes[1]).await.unwrap();
        sim.net().make_flows_stale(0, 1);

        assert_eq!(code(echo(&nodes[0], &nodes[1]).await), FailureCode::Disconnected);
        echo(&nodes[0], &nodes[1]).await.unwrap();
        assert_eq!(path(&nodes[0], &nodes[1]).route, Some(Route::FreshPort));
    });
}

#[test]
fn a_peer_that_returns_during_a_dial_is_reached_directly() {
    for tenths in 1..12 {
        let sim = Sim::new(tenths.into());
        sim.net().set_links(Link::perfect());
        let nodes = cluster(&sim, 3);
        sim.run_until(async {
            sim.net().isolate(2, [0, 1]);
            let outcome = nodes[0].send(nodes[2].at.node, head(ECHO), "");
            sim.sleep(SECOND * tenths / 10).await;
            sim.net().heal();

            outcome.await.unwrap();
            assert_eq!(path(&nodes[0], &nodes[2]).route, Some(Route::Direct), "after {tenths} tenths");
        });
    }
}

#[test]
fn a_path_with_too_small_an_mtu_is_bypassed_and_diagnosed() {
    let sim = Sim::new(2);
    let nodes = cluster(&sim, 3);
    sim.run_until(async {
        echo(&nodes[0], &nodes[2]).await.unwrap();
        sim.net().set_link(0, 2, Link { datagram_bytes_max: 1172, ..Link::default() });
        let shrunk = sim.now();
        assert_eq!(code(echo(&nodes[0], &nodes[2]).await), FailureCode::Disconnected);
        echo(&nodes[0], &nodes[2]).await.unwrap();
        assert!(sim.now() - shrunk < 6 * SECOND, "{:?}", sim.now() - shrunk);

        sim.sleep(10 * SECOND).await;
        assert!(path(&nodes[0], &nodes[2]).is_mtu_too_small);
    });
}

#[test]
fn a_lossy_path_keeps_its_connection_and_reports_its_loss() {
    let sim = Sim::new(3);
    sim.net().set_links(Link::perfect());
    let nodes = cluster(&sim, 3);
    sim.run_until(async {
        echo(&nodes[0], &nodes[2]).await.unwrap();
        for (loss, percent) in [(0.3, 20..40), (0.0, 0..1)] {
            sim.net().set_links(Link { loss, ..Link::perfect() });
            for _ in 0..200 {
                echo(&nodes[0], &nodes[2]).await.unwrap();
                sim.sleep(SECOND / 5).await;
            }

            let path = path(&nodes[0], &nodes[2]);
            assert!(percent.contains(&(100 * path.lost_packets / path.sent_packets)), "{path:?}");
        }
    });
}

#[test]
fn a_relay_limits_its_rate_and_large_requests_still_arrive() {
    let sim = Sim::new(4);
    sim.net().set_links(Link::perfect());
    let nodes = cluster(&sim, 3);
    sim.run_until(async {
        sim.net().isolate(0, [2]);
        echo(&nodes[0], &nodes[2]).await.unwrap();

        let began = sim.now();
        let body = Bytes::from(vec![7; 1 << 20]);
        let asked = (0..6).map(|_| nodes[0].send(nodes[2].at.node, head(ECHO), body.clone()));
        assert!(join_all(asked).await.into_iter().all(|reply| reply.unwrap() == body));

        let stats = nodes[1].transport.relay_stats();
        let allowed = (sim.now() - began).as_secs_f64() * f64::from(relay::BYTES_PER_S_MAX);
        let share = stats.forwarded_bytes as f64 / allowed;
        assert!(stats.dropped_bytes > 0 && (0.5..1.2).contains(&share), "{share}, {stats:?}");
    });
}

#[test]
fn a_relay_serves_only_members_and_a_bounded_number_of_tunnels() {
    let sim = Sim::new(5);
    let nodes = cluster(&sim, 3);
    let env = sim.node_env(3);
    let stranger = Node::with(env.clone(), sim_config(3), identity(&env, 3), hello());
    stranger.transport.set_peers(&[nodes[1].at]);
    sim.run_until(async {
        let accepted = async |from: &Node, target: Peer| {
            from.ask(nodes[1].at.node, head(JOIN), "").await.unwrap();
            let carrier = from.transport.0.shared.peers.get(nodes[1].at.node).unwrap().direct_link().unwrap();
            let _open =
                join_all((0..20).map(|_| Tunnel::open(&from.env, &carrier, target.node, target.addr))).await;
            sim.sleep(SECOND).await;
            open_tunnels(&nodes[1])
        };

        assert_eq!(accepted(&stranger, nodes[2].at).await, 0);
        assert_eq!(accepted(&nodes[0], stranger.at).await, 0);
        assert_eq!(accepted(&nodes[0], nodes[2].at).await, relay::TUNNELS_PER_CALLER_MAX);
    });
}

#[test]
fn failed_dials_leave_no_traffic_and_no_tasks() {
    let sim = Sim::new(6);
    let nodes = cluster(&sim, 4);
    sim.run_until(async {
        let tasks = sim.tasks(0).len();
        sim.net().isolate(0, 1..4);
        assert_eq!(code(echo(&nodes[0], &nodes[1]).await), FailureCode::Unreachable);
        assert!(path(&nodes[0], &nodes[1]).error.unwrap().contains("UDP"));

        sim.sleep(20 * SECOND).await;
        let sent = sim.net().sent(0);
        sim.sleep(60 * SECOND).await;
        assert_eq!(sim.net().sent(0), sent);
        assert_eq!(sim.tasks(0).len(), tasks, "{:?}", sim.tasks(0));
    });
}
