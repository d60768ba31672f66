//! Draining: a member that was taken off a partition's list hands off what it holds of that partition, and then has itself
//! released. Until then, all partitions query it.

use crate::{
    consensus::{Change, ChangeId, Release},
    gc::tombstones,
    node::Node,
    reply::{Failure, FailureCode},
    ring::Partition,
    store::{RangeQuery, StoreError},
    topology::Topology,
    vnode::service::{hints_table, items_table},
    worker_names,
};
use futures_util::future::try_join_all;
use rondel_proto::id::{Epoch, Position};
use std::{sync::Arc, time::Duration};

/// How often a draining member checks whether it still holds anything.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The timeout of a lane barrier.
const PASSED_WITHIN: Duration = Duration::from_secs(10);
/// The barriers in flight, far below the capacity of a lane's mailbox.
const PASSED_AT_ONCE: usize = 64;

impl Node {
    /// Proposes this node's release whenever it is draining and holds nothing, for as long as the node runs.
    pub(crate) async fn run_draining(self: Arc<Self>) {
        let (mut topologies, mut announced) = (self.shared.topologies(), None);
        let since_of = |topology: &Topology| topology.draining_since(self.shared.me);
        loop {
            let drains = topologies.wait_for(|now| now.as_deref().and_then(since_of).is_some());
            if drains.await.is_err() {
                return;
            }
            self.shared.env.sleep(LOOK_EVERY).await;
            let Some(topology) = self.shared.topology() else { continue };
            let Some(since) = since_of(&topology) else { continue };

            let worker = self.shared.env.worker(worker_names::DRAINING);
            let released = worker.run_pass(self.try_release(&topology, since)).await;
            if matches!(released, Ok(false)) && announced.replace(since) != Some(since) {
                self.shared.handoff.hints_due.notify_one();
            }
        }
    }

    /// Has this node released. Returns false if it still holds rows or hints of a partition that does not list it.
    async fn try_release(self: &Arc<Self>, topology: &Topology, since: Epoch) -> Result<bool, Failure> {
        let (shared, progress) = (&self.shared, &self.shared.gc.progress);
        if progress.is_in_doubt() || progress.is_old_copy() || shared.has_withdrawn() {
            return Err(Failure::new(FailureCode::NotServing));
        }
        let unlisted: Vec<Partition> = topology
            .placement()
            .bits
            .partitions()
            .filter(|partition| !topology.is_listed(*partition))
            .collect();
        if self.holds_any(&unlisted).await? {
            return Ok(false);
        }
        // A lane with an older topology may still store a hint. After the barrier, every lane refuses it.
        for partitions in unlisted.chunks(PASSED_AT_ONCE) {
            let deadline = shared.env.now() + PASSED_WITHIN;
            try_join_all(partitions.iter().map(|partition| shared.master.pass(*partition, deadline))).await?;
        }
        if self.holds_any(&unlisted).await? {
            return Ok(false);
        }
        // This also syncs the removals, so that no row reappears after a crash.
        let count = tombstones::count_release(shared, topology.me().store).await?;
        let release = Change::Release(Release { member: topology.me(), since, count });
        let proposed = self.propose(ChangeId(shared.env.random_u128()), vec![release.into()]).await;
        proposed.map(|()| true).map_err(|error| Failure::because(FailureCode::NotReady, error))
    }

    /// Whether this node has a row or a hint in any of these partitions, which are in ring order. It must not be released
    /// while it does, because reads and garbage collection would no longer ask it.
    async fn holds_any(&self, partitions: &[Partition]) -> Result<bool, Failure> {
        for run in partitions.chunk_by(|one, next| one.index() + 1 == next.index()) {
            let holds = self.holds_between(run[0].first(), run[run.len() - 1].last()).await;
            if holds.map_err(|error| Failure::because(FailureCode::StoreFailed, error))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn holds_between(&self, first: Position, last: Position) -> Result<bool, StoreError> {
        for service in self.shared.master.services.iter().filter(|service| !service.is_former()) {
            for table in [hints_table(service.code), items_table(service.code)] {
                let query = RangeQuery { table, first, last, after: None, rows_max: 1, bytes_max: 1 };
                if !self.shared.store(service.storage).range(query).await?.rows.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
