//! Distributed rate limiting: aggregates each user's demand over all nodes.
//!
//! Every second, each node reports its demand to one aggregator node and learns the demand on the others. Nothing is
//! stored: if the aggregator fails, its successor has the full state a second later.

use crate::shared_usage::{ShareUsage, UsageCache, UsageReply};
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{
    Cluster, message,
    proto::{Msg, id::NodeId},
    request::{RequestError, Service},
    ring::Partition,
    vnode::{BoxError, Ctx, Handle, Refusal, Registry, Stateless, Vnode},
    wire,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The node that serves this key is the aggregator.
const PLACE: &[u8] = b"demand";
/// A node's report expires after this long.
const COUNTS_FOR_MS: u64 = 3_000;
/// A node that gets no reply within this time keeps its previous figures.
const ANSWERED_WITHIN: Duration = Duration::from_millis(800);

/// A user's offered load per second.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct Demand {
    /// Requests per second.
    pub requests: u64,
    /// Bytes of keys and values, both ways.
    pub bytes: u64,
}

impl Demand {
    fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

/// Reports the demand of a node's users. The reply has their demand on all other nodes, in the same order.
#[message(id = 1, reply = Vec<Demand>, released = none)]
pub struct Tell {
    node: NodeId,
    users: Vec<(String, Demand)>,
}

/// The client of the aggregator. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Demands {
    service: Service<DemandVnode>,
    node: NodeId,
}

impl Demands {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self { service: cluster.service(), node: cluster.node() }
    }

    /// Reports users' demand on this node, and returns their demand on all other nodes, in the same order.
    ///
    /// # Errors
    /// [`RequestError`]: the aggregator is unavailable.
    pub async fn exchange(&self, users: Vec<(String, Demand)>) -> Result<Vec<Demand>, RequestError> {
        let tell = Tell { node: self.node, users };
        self.service.one(PLACE, tell).n(1).deadline(ANSWERED_WITHIN).await
    }

    pub(crate) async fn share(&self, request: ShareUsage) -> Result<UsageReply, RequestError> {
        self.service.one(PLACE, request).n(1).deadline(ANSWERED_WITHIN).await
    }
}

/// The aggregator's state: the latest reports, by user and node, and the latest usage of the quotas.
#[derive(Debug, Clone, Default)]
pub struct DemandReports(Arc<Mutex<BTreeMap<String, ByNode>>>, Arc<Mutex<UsageCache>>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for DemandReports {}
impl std::panic::UnwindSafe for DemandReports {}

/// Each node's latest report, with its time.
type ByNode = BTreeMap<NodeId, (u64, Demand)>;

/// The aggregator's vnode.
#[derive(Debug)]
pub struct DemandVnode(DemandReports);

impl DemandVnode {
    pub(crate) fn usage(&self) -> MutexGuard<'_, UsageCache> {
        self.0.1.lock()
    }
}

impl Stateless for DemandVnode {}

impl Vnode for DemandVnode {
    const NAME: &'static str = "demand";
    type Config = DemandReports;

    fn open(told: &DemandReports, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(told.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Tell>().on::<ShareUsage>();
    }
}

impl Handle<Tell> for DemandVnode {
    fn handle(&mut self, tell: &Msg<Tell>, ctx: &mut Ctx<'_, ()>) -> Result<Vec<Demand>, Refusal> {
        let (Tell { node, users }, now) = (tell.to_owned(), ctx.unix_ms());
        let mut told = self.0.0.lock();
        told.retain(|_, nodes| {
            nodes.retain(|_, (at, _)| now.saturating_sub(*at) < COUNTS_FOR_MS);
            !nodes.is_empty()
        });
        let elsewhere = users.into_iter().map(|(user, demand)| {
            let nodes = told.entry(user).or_default();
            nodes.insert(node, (now, demand));
            let others = nodes.iter().filter(|(other, _)| **other != node);
            others.fold(Demand::default(), |all, (_, (_, demand))| all.plus(*demand))
        });
        Ok(elsewhere.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::{Shape, Sim, TestCluster};

    #[test]
    fn each_node_hears_what_the_others_have_told_lately() {
        let sim = Sim::new(28);
        let cluster = TestCluster::new(&sim, Shape::of(4), |node| {
            node.service::<DemandVnode>(DemandReports::default())
        });
        sim.run_until(async {
            cluster.form().await;
            let tell = async |node: u32, requests| {
                let demand = Demand { requests, bytes: 1 };
                let demands = Demands::of(&cluster.node(node).await);
                demands.exchange(vec![("ann".to_owned(), demand)]).await.unwrap()[0].requests
            };
            assert_eq!([tell(0, 10).await, tell(1, 20).await, tell(2, 40).await], [0, 10, 30]);
            assert_eq!([tell(0, 11).await, tell(3, 80).await], [60, 71]);
            sim.node_env(0).sleep(Duration::from_secs(4)).await;
            assert_eq!(tell(1, 1).await, 0);
        });
    }
}
