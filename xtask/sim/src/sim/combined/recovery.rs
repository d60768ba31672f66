//! The recovery oracle: soon after a fault or an overload has ended, the cluster is fast and quiet again.
//!
//! Handoff and repair may go on, but only on the bulk connections, and only while some member reports work for them.

use super::{
    node::Node,
    site::{CheckResult, Site, failed, within},
};
use futures_util::future::try_join_all;
use rondel_core::transport::Route;
use rondel_dt::Key;
use std::time::Duration;

/// The time that a cluster has to recover.
const RECOVERY: Duration = Duration::from_secs(15);
/// Traffic is counted in this many seconds, and the median counts. An idle node has bursts, such as a search for the MTU.
const SAMPLES: usize = 5;
/// The longest write and read of a cluster that has recovered.
const REQUEST_MAX: Duration = Duration::from_secs(1);
/// What a node without clients may send in a second on the port for requests, and on all others.
const IDLE_DATAGRAMS_MAX: u64 = 100;
const IDLE_BULK_BYTES_MAX: u64 = 50_000;

/// What a node has sent.
#[derive(Clone, Copy)]
struct Traffic {
    request_datagrams: u64,
    bulk_bytes: u64,
}

impl Site {
    /// Checks a cluster whose faults have just ended, and that has no clients.
    pub(super) async fn check_recovery(&self) -> CheckResult {
        let control = &self.run.control;
        let nodes = self.cluster.nodes();
        control.sleep(RECOVERY).await;

        // A tunnel ends only once the direct path has worked for half a minute. The new connection then searches for
        // its MTU, and the searches of one node's peers can fill most samples.
        let mut tunnels = self.tunnels();
        while let Err(violation) = self.check_idle_traffic(&nodes).await {
            let tunnels_left = self.tunnels();
            if tunnels_left >= tunnels {
                return Err(violation);
            }
            tunnels = tunnels_left;
        }

        let probes = nodes.iter().map(async |number| {
            let node = self.running(*number).ok_or_else(|| format!("node {number} does not run"))?;
            let outcome = within(control, REQUEST_MAX, write_and_read(&node)).await;
            outcome.unwrap_or_else(|| Err(format!("a write and a read take over {REQUEST_MAX:?}"))).map_err(
                |error| {
                    format!("the cluster has not recovered after {RECOVERY:?}: on node {number}, {error}")
                },
            )
        });
        try_join_all(probes).await.map(drop)
    }

    async fn check_idle_traffic(&self, nodes: &[u32]) -> CheckResult {
        let control = &self.run.control;
        let mut has_handoff = self.has_handoff();
        let mut samples = vec![self.traffic(nodes)];
        for _ in 0..SAMPLES {
            control.sleep(Duration::from_secs(1)).await;
            samples.push(self.traffic(nodes));
            has_handoff |= self.has_handoff();
        }

        for (index, node) in nodes.iter().enumerate() {
            let median = |count: fn(Traffic) -> u64| {
                let mut rates = Vec::from_iter(
                    samples.windows(2).map(|pair| count(pair[1][index]) - count(pair[0][index])),
                );
                *rates.select_nth_unstable(SAMPLES / 2).1
            };
            let datagrams = median(|traffic| traffic.request_datagrams);
            let bulk_bytes = median(|traffic| traffic.bulk_bytes);
            if datagrams > IDLE_DATAGRAMS_MAX || !has_handoff && bulk_bytes > IDLE_BULK_BYTES_MAX {
                return Err(format!(
                    "the cluster has not recovered after {RECOVERY:?}: node {node} sends {datagrams} datagrams a second for \
                     requests, and {bulk_bytes} bytes in bulk"
                ));
            }
        }
        Ok(())
    }

    /// Counts the connections for requests that a member relays.
    fn tunnels(&self) -> usize {
        let running = self.cluster.nodes().into_iter().filter_map(|node| self.cluster.running(node));
        let paths = running.flat_map(|node| node.operator().network().requests);
        paths.filter(|path| matches!(path.route, Some(Route::Relayed(_)))).count()
    }

    fn traffic(&self, nodes: &[u32]) -> Vec<Traffic> {
        let net = self.run.control.net();
        let traffic = |node: &u32| {
            let [request_port, _] = self.ports(*node);
            let requests = net.sent_from(*node, request_port);
            Traffic {
                request_datagrams: requests.datagrams,
                bulk_bytes: net.sent(*node).bytes - requests.bytes,
            }
        };
        nodes.iter().map(traffic).collect()
    }

    /// Whether some member has hints, lost rows or moving slots.
    fn has_handoff(&self) -> bool {
        self.cluster.nodes().into_iter().filter_map(|node| self.cluster.running(node)).any(|node| {
            let status = node.status();
            let mut slots = node.ring().into_iter().flat_map(|ring| ring.partitions).flatten();
            status.hints.iter().any(|(_, hints)| *hints > 0)
                || status.store.stats.gap_ppm > 0
                || slots.any(|slot| slot.next.is_some())
        })
    }
}

async fn write_and_read(node: &Node) -> CheckResult {
    let key = Key::new("default", "recovery", node.number.to_string()).map_err(failed("naming a key"))?;
    let set = node.dt.set(key);
    set.add(["probe"]).await.map_err(failed("a write"))?;
    set.elements().await.map(drop).map_err(failed("a read"))
}
