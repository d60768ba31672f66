//! Automatic changes of members: removes members that have been down for long, and gives new members their share.
//!
//! The live voter with the lowest id keeps the timers, and the [planner](crate::node::planner) decides. Delays use the
//! monotonic clock, and maintenance has no expiry, so a clock jump can't remove a node that is rebooting. Most of a
//! long delay counts in persisted uptime, or nodes that restart daily would never replace a member.

use super::{downtime::DowntimeRecord, policy::StoredPolicy};
use crate::{
    consensus::{ChangeId, DecidedState, Member, MemberStatus},
    node::{
        ChangeError, Cluster, PlanObstacle,
        planner::{
            MemberChange,
            draft::{self, DraftError},
        },
    },
    worker_names,
};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// A member with automatic rebalancing gossips its configured zone as the address of this listener.
const ZONE_LISTENER: &str = "rebalance-zone";
const LOOK_EVERY: Duration = Duration::from_secs(5);
const LOOK_EVERY_WITH_REBALANCING: Duration = Duration::from_secs(2);
/// Of a longer delay, only this much must pass without a restart of this node. The member may have been up meanwhile.
const UNBROKEN_DELAY_MAX: Duration = Duration::from_mins(10);
/// Nodes that start within this time of each other get their shares from one plan, so that no data moves twice.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// A node that was paused after its survey must not act on it.
const SURVEY_AGE_MAX: Duration = Duration::from_secs(5);

/// Why an automatic change that is due does not begin.
#[derive(Debug, thiserror::Error)]
enum AutomationError {
    #[error("the checks have taken too long, or most voters do not answer")]
    Outdated,
    #[error(transparent)]
    Draft(#[from] DraftError),
    #[error(transparent)]
    Obstacle(#[from] PlanObstacle),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// Finds the members that have been down for the policy's delay.
struct ReplacementTimer {
    policy: StoredPolicy,
    policy_since: Instant,
    record: DowntimeRecord,
}

/// Waits until the inputs of a rebalancing have settled.
#[derive(Default)]
struct RebalancingTimer {
    inputs: Option<RebalancingInputs>,
    due_at: Option<Instant>,
}

#[derive(PartialEq)]
struct RebalancingInputs {
    members: Vec<Member>,
    /// An operator who has just made a plan gets the time to commit it.
    plan: Option<ChangeId>,
    zones: BTreeMap<NodeId, String>,
    first_down: Option<NodeId>,
}

impl Cluster {
    pub(in crate::node) fn announce_rebalancing(&self, zone: &str) {
        self.advertise(ZONE_LISTENER, zone);
    }

    pub(in crate::node) async fn run_automation(self) {
        let env = self.env();
        let record = DowntimeRecord::load(&self.0.shared).await;
        let mut replacement =
            ReplacementTimer { policy: self.stored_policy(), policy_since: env.now(), record };
        let mut rebalancing = RebalancingTimer::default();

        loop {
            env.sleep(if self.0.rebalances { LOOK_EVERY_WITH_REBALANCING } else { LOOK_EVERY }).await;

            let overdue = replacement.overdue_members(&self);
            let has_joiners =
                self.0.members.borrow().members.iter().any(|member| member.status == MemberStatus::Joining);
            let may_rebalance = self.0.rebalances || has_joiners;
            let decides = (may_rebalance || !overdue.is_empty())
                && self.0.shared.topology_for_requests().is_ok()
                && self.0.decides_for_others().await;

            let worker = env.worker(worker_names::AUTO_REPLACE);
            let replaced = match decides && !overdue.is_empty() {
                true => worker.watch(self.replace(overdue, replacement.policy)).await,
                false => Ok(()),
            };
            worker.report(&replaced);

            if decides && may_rebalance {
                self.rebalance_when_due(&mut rebalancing).await;
            } else if rebalancing.inputs.take().is_some() || self.0.rebalances {
                env.worker(worker_names::AUTO_REBALANCE).report_success();
            }
        }
    }

    async fn replace(&self, overdue: Vec<NodeId>, policy: StoredPolicy) -> Result<(), String> {
        let names = self.0.shared.topology().map(|topology| topology.names_of(&overdue)).unwrap_or_default();
        let count = overdue.len() as u64;

        let removed = async {
            let state = self.current_state().await?;
            // The delay has run under that policy.
            if StoredPolicy::of(&state) != policy {
                return Err(AutomationError::Outdated);
            }
            let change = self.draft(&state, move |state, id| draft::removal(state, &overdue, id)).await?;
            self.check(&state, &change).await?;
            self.commit_change(change).await
        };
        removed.await.map_err(|error| format!("{names} is not replaced: {error}"))?;

        self.0.shared.metrics.members_replaced.increment(count);
        tracing::warn!(name = names, "removed a member that was down for too long; rebuilding its replicas");
        Ok(())
    }

    async fn rebalance_when_due(&self, timer: &mut RebalancingTimer) {
        let env = self.env();
        let zones = self.configured_zones();
        if zones.is_empty() {
            return;
        }

        let state = self.0.consensus.driver.state();
        let inputs = RebalancingInputs {
            members: state.topology.members.clone(),
            plan: state.plan().map(|plan| plan.id),
            zones: zones.clone(),
            first_down: self.0.shared.peers().iter().find(|(_, peer)| !peer.up).map(|(node, _)| *node),
        };
        if timer.inputs.as_ref() != Some(&inputs) {
            *timer = RebalancingTimer { inputs: Some(inputs), due_at: Some(env.now() + SETTLE_TIME) };
        }

        if timer.due_at.is_some_and(|due_at| env.now() >= due_at) {
            let outcome = env.worker(worker_names::AUTO_REBALANCE).watch(self.rebalance(&state, zones)).await;
            timer.due_at = outcome.is_err().then(|| env.now() + SETTLE_TIME);

            let outcome = outcome.map_err(|error| format!("the data is not rebalanced: {error}"));
            env.worker(worker_names::AUTO_REBALANCE).report(&outcome);
        }
    }

    async fn rebalance(
        &self,
        state: &Arc<DecidedState>,
        zones: BTreeMap<NodeId, String>,
    ) -> Result<(), AutomationError> {
        let is_enabled = draft::check_rebalancing_is_enabled(state, &zones);
        let drafted = self.draft(state, move |state, id| draft::rebalancing(state, &zones, id)).await?;
        let Some(change) = drafted else { return Ok(()) };

        // This comes first, because a member that has been down since this node's start has gossiped no setting.
        self.check(state, &change).await?;
        is_enabled?;

        self.commit_change(change).await?;
        tracing::info!("rebalancing the data over new members and zones");
        Ok(())
    }

    fn configured_zones(&self) -> BTreeMap<NodeId, String> {
        let facts = self.0.health.facts().into_iter();
        facts
            .filter_map(|(node, facts)| {
                Some((node, facts.addrs.into_iter().find(|address| address.listener == ZONE_LISTENER)?.addr))
            })
            .collect()
    }

    async fn current_state(&self) -> Result<Arc<DecidedState>, AutomationError> {
        match self.catch_up().await {
            true => Ok(self.0.consensus.driver.state()),
            false => Err(AutomationError::Outdated),
        }
    }

    /// Drafts on a blocking thread, since the claim of a large ring takes long.
    async fn draft<T: Send + 'static>(
        &self,
        state: &Arc<DecidedState>,
        draft: impl FnOnce(&DecidedState, ChangeId) -> Result<T, DraftError> + Send + 'static,
    ) -> Result<T, AutomationError> {
        let state = state.clone();
        let id = ChangeId(self.env().random_u128());
        let drafted = self.env().block(move || draft(&state, id)).await;
        Ok(drafted.map_err(|_| AutomationError::Outdated)??)
    }

    async fn check(&self, state: &Arc<DecidedState>, change: &MemberChange) -> Result<(), AutomationError> {
        let room = self.0.survey_room().await;
        let surveyed_at = self.env().now();
        let description = self.0.describe(state.clone(), room).await;

        if let Some(obstacle) = description.obstacles(change).into_iter().next() {
            return Err(obstacle.into());
        }
        match self.env().now() - surveyed_at > SURVEY_AGE_MAX {
            true => Err(AutomationError::Outdated),
            false => Ok(()),
        }
    }

    async fn commit_change(&self, change: MemberChange) -> Result<(), AutomationError> {
        Ok(self.0.propose(ChangeId(self.env().random_u128()), change.deltas).await?)
    }
}

impl ReplacementTimer {
    fn overdue_members(&mut self, cluster: &Cluster) -> Vec<NodeId> {
        let shared = &cluster.0.shared;
        let now = shared.env.now();

        let policy = cluster.stored_policy();
        if policy != self.policy {
            self.policy = policy;
            self.policy_since = now;
        }
        let Some(delay) = policy.active_delay() else { return Vec::new() };
        if delay > UNBROKEN_DELAY_MAX && shared.topology_for_requests().is_ok() {
            self.record.update(shared, policy.nonce);
        }

        let is_overdue = |node: NodeId, down_since: Instant| {
            now - down_since.max(self.policy_since) >= delay.min(UNBROKEN_DELAY_MAX)
                && (delay <= UNBROKEN_DELAY_MAX || self.record.downtime(shared, node) >= delay)
        };
        let peers = shared.peers();
        let overdue =
            peers.iter().filter(|(node, peer)| peer.down_since.is_some_and(|at| is_overdue(**node, at)));
        overdue.map(|(node, _)| *node).collect()
    }
}
