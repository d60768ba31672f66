//! The API to stage changes of the ring as a whole: a split, and the bound on fallbacks.

use crate::{
    consensus::{Change, ChangeId, FORMAT_OF_SCALE, RingChange},
    node::{ChangeError, Operator},
};
use rondel_proto::id::NodeId;

/// The bound on fallbacks that is in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FallbackBound {
    /// The most fallbacks of a partition.
    pub count: u8,
    /// The members that may still hold data of a partition that no longer lists them. All partitions query them.
    pub draining: Vec<NodeId>,
}

impl Operator<'_> {
    /// Stages a split of the ring into `count` partitions, for the next [plan](Operator::plan). To unstage it, stage the
    /// current count. Staging permanently excludes releases that can't read [`FORMAT_OF_SCALE`].
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` unless `count` is a power of two above the current count and at most 32,768, and all
    /// members are upgraded.
    #[doc(alias = "split")]
    pub async fn stage_partitions(self, count: u32) -> Result<(), ChangeError> {
        self.stage_ring_change(RingChange::Partitions(count)).await
    }

    /// Stages a bound on the fallbacks of each partition, or with `None` the removal of the bound. To unstage it, stage
    /// the current value. Staging permanently excludes releases that can't read [`FORMAT_OF_SCALE`].
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` unless `count` is from 1 to [`FALLBACKS_MAX`](crate::consensus::FALLBACKS_MAX) and
    /// differs from the current bound, and all members are upgraded.
    pub async fn stage_fallbacks(self, count: Option<u8>) -> Result<(), ChangeError> {
        self.stage_ring_change(RingChange::Fallbacks(count)).await
    }

    /// Stages either kind of ring change.
    ///
    /// # Errors
    /// As [`Operator::stage_partitions`] and [`Operator::stage_fallbacks`].
    pub async fn stage_ring_change(self, change: RingChange) -> Result<(), ChangeError> {
        let node = self.0;
        node.consensus
            .driver
            .state()
            .judge_ring(change)
            .map_err(|why| ChangeError::Refused(why.to_string()))?;
        node.raise_format(FORMAT_OF_SCALE).await?;
        let id = ChangeId(node.shared.env.random_u128());
        node.propose(id, vec![Change::StageRing(change.into()).into()]).await
    }

    /// Returns the staged ring changes. A plan includes them, besides its [`wishes`](crate::node::PlanView::wishes).
    pub async fn staged_ring_changes(self) -> Vec<RingChange> {
        self.0.consensus.driver.state().ring_changes()
    }

    /// Returns the bound on fallbacks, or `None` if every member is a fallback of every partition.
    #[must_use]
    pub fn fallback_bound(self) -> Option<FallbackBound> {
        let topology = self.0.shared.topology()?;
        Some(FallbackBound { count: topology.fallback_count()?, draining: topology.draining().collect() })
    }
}
