//! A replicated vnode whose commands change other keys than their own: a series has one entry for each point.

use super::SECOND;
use rondel_core::{
    node::Builder,
    prelude::*,
    ring::{Position, position_of},
    testing::TestCluster,
};
use std::collections::BTreeMap;

/// The key `NAME/POINT` holds the time at which the point expires.
pub(super) struct Series(BTreeMap<Vec<u8>, Greatest<u64>>);

fn position_of_name(key: &[u8]) -> Position {
    position_of(&[key.split(|byte| *byte == b'/').next().unwrap_or(key)])
}

#[vnode("series", state = Memory, n = 3, position = position_of_name)]
impl Series {
    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self(BTreeMap::new()))
    }

    #[event]
    fn event(&mut self, _: VnodeEvent, ctx: &mut Ctx) {
        let now_ms = ctx.passed_ms();
        let expired = Vec::from_iter(self.0.extract_if(.., |_, expiry_ms| *expiry_ms.get() < now_ms));
        ctx.touch(expired.iter().map(|(key, _)| key));
        ctx.tick_in(60 * SECOND);
    }

    /// Sets the points from `first` on, and returns how many the series had.
    #[ask(1)]
    pub(super) fn record(&mut self, first: u32, count: u32, lifetime_s: u32, ctx: &mut Ctx) -> u64 {
        let before = self.points(ctx);
        for point in first..first + count {
            let key = [&ctx.key()[..], format!("/{point:06}").as_bytes()].concat();
            ctx.touch([&key]);
            self.0.entry(key).or_default().put(ctx.passed_ms() + u64::from(lifetime_s) * 1_000);
        }
        before
    }

    #[ask(2)]
    pub(super) fn points(&self, ctx: &Ctx) -> u64 {
        let prefix = [&ctx.key()[..], b"/"].concat();
        self.0.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)).count() as u64
    }

    #[partition(3)]
    pub(super) fn all_points(&self) -> u64 {
        self.0.len() as u64
    }
}

impl Handoff for Series {
    type Value = Greatest<u64>;

    fn export(&self, from: &[u8], page: &mut ExportPage<Self::Value>) -> Result<(), BoxError> {
        page.fill(self.0.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], expiry_ms: Option<Self::Value>) -> Result<(), BoxError> {
        match expiry_ms {
            Some(expiry_ms) => self.0.insert(key.to_vec(), expiry_ms),
            None => self.0.remove(key),
        };
        Ok(())
    }
}

/// A lifetime that outlasts every test.
pub(super) const DAY_S: u32 = 86_400;
pub(super) const NAMES: u64 = 40;

pub(super) fn add_series(node: Builder) -> Builder {
    node.service::<Series>(())
}

pub(super) fn names() -> impl Iterator<Item = String> {
    (0..NAMES).map(|number| format!("s{number}"))
}

/// Runs `write` through node 0 while node 2 is down, and then loses the hints with node 0's disk. Only node 1 has the writes.
pub(super) async fn lose_hints(cluster: &TestCluster, write: impl AsyncFnOnce(&Cluster)) {
    cluster.stop(2).await;
    cluster.control().sleep(15 * SECOND).await;
    write(&cluster.node(0).await).await;
    cluster.control().sleep(5 * SECOND).await;

    cluster.wipe(0);
    cluster.start(2);
}

/// Returns how many entries anti-entropy has brought a node.
pub(super) async fn repaired_entries(cluster: &TestCluster, node: u32) -> u64 {
    let node = cluster.node(node).await;
    node.operator().repairs().await.members[&node.node()].rows
}

/// Returns the points on one node of a cluster of three, which it cuts off so that nothing repairs it.
pub(super) async fn points_alone(cluster: &TestCluster, node: u32) -> u64 {
    cluster.isolate(node);
    cluster.control().sleep(15 * SECOND).await;
    let series = cluster.node(node).await.service::<Series>();
    series.all_points().cover().await.unwrap().iter().sum()
}
