//! How much users ask for on all nodes together: each node tells one of them every second, and hears what came elsewhere.
//!
//! Nothing of it is kept: the node that is told may fail, and another knows all of it a second later.

use rondel_core::{
    Cluster, message,
    proto::{Msg, id::NodeId},
    request::{RequestError, Service},
    ring::Partition,
    vnode::{BoxError, Ctx, Handle, Refusal, Registry, Stateless, Vnode},
    wire,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Which node is told: whoever has this key.
const PLACE: &[u8] = b"demand";
/// What a node has told counts for so long.
const COUNTS_FOR_MS: u64 = 3_000;
/// A node that does not hear by then goes on with what it knows.
const ANSWERED_WITHIN: Duration = Duration::from_millis(800);

/// What a user asks for in a second.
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

/// What a node's users ask for. The reply has, in the same order, what they ask for elsewhere.
#[message(id = 1, reply = Vec<Demand>, released = none)]
pub struct Tell {
    node: NodeId,
    users: Vec<(String, Demand)>,
}

/// Tells and asks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Demands {
    service: Service<DemandVnode>,
    node: NodeId,
}

impl Demands {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self { service: cluster.service(), node: cluster.node() }
    }

    /// Tells what users ask for here, and gives what they ask for elsewhere, in the same order.
    ///
    /// # Errors
    /// [`RequestError`]: nobody knows it now.
    pub async fn exchange(&self, users: Vec<(String, Demand)>) -> Result<Vec<Demand>, RequestError> {
        let tell = Tell { node: self.node, users };
        self.service.one(PLACE, tell).n(1).deadline(ANSWERED_WITHIN).await
    }
}

/// What a node was told, by user and node, and when.
#[derive(Debug, Clone, Default)]
pub struct Told(Arc<Mutex<BTreeMap<String, ByNode>>>);

/// When each node has told what.
type ByNode = BTreeMap<NodeId, (u64, Demand)>;

/// Listens and answers.
#[derive(Debug)]
pub struct DemandVnode(Told);

impl Stateless for DemandVnode {}

impl Vnode for DemandVnode {
    const NAME: &'static str = "demand";
    type Config = Told;

    fn open(told: &Told, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(told.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Tell>();
    }
}

impl Handle<Tell> for DemandVnode {
    fn handle(&mut self, tell: &Msg<Tell>, ctx: &mut Ctx<'_, ()>) -> Result<Vec<Demand>, Refusal> {
        let (Tell { node, users }, now) = (tell.to_owned(), ctx.unix_ms());
        let mut told = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        let cluster =
            TestCluster::new(&sim, Shape::of(4), |node| node.service::<DemandVnode>(Told::default()));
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
