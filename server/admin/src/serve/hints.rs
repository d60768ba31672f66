//! The delivery rate of hinted handoff, from which its remaining time is estimated.

use parking_lot::Mutex;
use rondel_core::Cluster;
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

/// How often hints are counted.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// The number of samples that a rate covers. Older ones predict little.
const COUNTS_MAX: usize = 11;

/// Recent samples of the hint backlog.
#[derive(Debug, Clone, Default)]
pub(super) struct Rates(Arc<Mutex<VecDeque<Count>>>);

#[derive(Debug)]
struct Count {
    at: Instant,
    hints: BTreeMap<NodeId, u64>,
}

impl Rates {
    /// Samples the backlog for as long as the node runs.
    pub(super) async fn keep(self, cluster: Cluster) {
        let env = cluster.env().clone();
        loop {
            self.note(env.now(), cluster.hints().into_iter().collect());
            env.sleep_to_tick(COUNT_EVERY).await;
        }
    }

    fn note(&self, at: Instant, hints: BTreeMap<NodeId, u64>) {
        let mut counts = self.0.lock();
        counts.push_back(Count { at, hints });
        if counts.len() > COUNTS_MAX {
            counts.pop_front();
        }
    }

    /// Returns the hints per second by which the backlog for a node has shrunk since its peak; 0 if it has not.
    pub(super) fn per_s(&self, node: NodeId) -> u64 {
        let counts = self.0.lock();
        let hints = |count: &Count| count.hints.get(&node).copied().unwrap_or(0);
        let most = counts.iter().max_by_key(|count| (hints(count), count.at));
        let (Some(most), Some(last)) = (most, counts.back()) else { return 0 };
        let millis =
            u64::try_from(last.at.saturating_duration_since(most.at).as_millis()).unwrap_or(u64::MAX);
        ((hints(most) - hints(last)) * 1000).checked_div(millis).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any moment will do")]
    fn the_rate_is_that_of_the_last_seconds_and_begins_where_the_node_came_back() {
        let (rates, began) = (Rates::default(), Instant::now());
        let mut second = 0;
        let mut count = |hints: u64| {
            second += 1;
            rates.note(began + Duration::from_secs(second), BTreeMap::from([(NodeId(7), hints)]));
            rates.per_s(NodeId(7))
        };
        assert_eq!(count(1_000), 0, "one count says nothing");
        assert_eq!((count(5_000), count(9_000)), (0, 0), "they become more");
        assert_eq!((count(8_000), count(6_000)), (1_000, 1_500));
        let fast: Vec<u64> = (0..20).map(|_| count(100)).collect();
        assert_eq!(fast.last(), Some(&0), "nothing has been handed over for long");
        assert_eq!(rates.per_s(NodeId(8)), 0);
    }
}
