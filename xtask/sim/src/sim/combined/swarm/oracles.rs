//! The oracles that apply to every action.
//!
//! * *Truth:* a look at the processes and stores must agree with what a command or a status says.
//! * *Progress:* a command that the cluster has accepted ends once the faults stop, under load.
//! * *Redundancy:* when nothing is reported as pending, each key has its N equal replicas, without a read.
//!
//! The statuses that belong to one command are judged by that command.

use super::{
    data::DataKind,
    operator::{Operator, elements},
};
use crate::sim::combined::{
    convergence::UNREADABLE,
    site::{CheckResult, eventually, failed, poll_until_ok},
    workloads::KEYS,
};
use rondel_admin::api::repair::Repairs;
use rondel_core::testing::TestCluster;
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

/// How often the operator looks at the cluster while the actions run.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// A repair of a few rows takes a round or two of anti-entropy.
const REPAIR_MAX: Duration = Duration::from_secs(90);

/// A rule whose judgements a sweep counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Oracle {
    Progress,
    Redundancy,
    VnodeRedundancy,
    MayStop,
    Property,
    Replacement,
    Backup,
    Restore,
    Rewind,
    Undo,
    LinkLag,
    LinkPause,
}

impl Oracle {
    pub(super) const ALL: [Self; 12] = [
        Self::Progress,
        Self::Redundancy,
        Self::VnodeRedundancy,
        Self::MayStop,
        Self::Property,
        Self::Replacement,
        Self::Backup,
        Self::Restore,
        Self::Rewind,
        Self::Undo,
        Self::LinkLag,
        Self::LinkPause,
    ];
}

impl Operator<'_> {
    /// Judges statuses until one is wrong.
    pub(super) async fn keep_watching(&self) -> CheckResult {
        let members = async {
            loop {
                self.see_off_leavers();
                self.control.sleep(WATCH_EVERY / 4).await;
            }
        };
        let statuses = async {
            loop {
                self.control.sleep(WATCH_EVERY).await;
                self.check_may_stop().await?;
                self.check_link_lag().await?;
            }
        };
        tokio::select! {
            biased;
            violation = statuses => violation,
            never = members => never,
        }
    }

    /// Waits until the cluster reports nothing as pending, and then compares the replicas at once. No client may run.
    pub(super) async fn check_at_rest(&self) -> CheckResult {
        self.until_nothing_moves().await?;
        self.site.settle().await?;

        self.check_redundancy().await?;
        if self.plan.data.contains(&DataKind::Groups) {
            self.compare_vnodes()?;
        }
        self.until_link_catches_up().await
    }

    /// Waits until `rondel transfers` shows nothing, and the members that are to leave have left.
    pub(super) async fn until_nothing_moves(&self) -> CheckResult {
        eventually(self.control, async || {
            let transfers = self.get("/v1/transfers").await?;
            let members = self.get("/v1/cluster").await?;
            self.see_off_leavers();

            let stays = |member: &Value| member["status"] == "valid" || member["status"] == "joining";
            match is_idle(&transfers) && elements(&members["members"]).iter().all(stays) {
                true => Ok(()),
                false => Err(format!("the moves do not end: {transfers}, {members}")),
            }
        })
        .await
    }

    async fn check_redundancy(&self) -> CheckResult {
        self.repair().await?;
        // The owners of a tombstone collect it one after another.
        if self.site.run.scenario.collects_tombstones {
            return Ok(());
        }

        self.judged(Oracle::Redundancy);
        let compared = self.site.compare_replicas(&self.site.wanted_replicas().await?).await;

        // A repair compares hashes, and only a read finds a flipped bit. The checkpoint waits for the scrubber.
        let has_rot = self.plan.has_action("rot") || self.plan.has_action("rot-items");
        match compared {
            Err(problem) if has_rot && problem.starts_with(UNREADABLE) => Ok(()),
            compared => {
                compared.map_err(|problem| format!("the repair has found all replicas equal, but {problem}"))
            }
        }
    }

    /// Does what `rondel repair now` does.
    async fn repair(&self) -> CheckResult {
        let began = self.now();
        self.post("/v1/repair/now", json!({})).await?;

        poll_until_ok(self.control, WATCH_EVERY, REPAIR_MAX, async || {
            let status = self.get("/v1/repair").await?;
            let repairs: Repairs = serde_json::from_value(status).map_err(failed("reading a status"))?;
            let since_ms = u64::try_from((self.now() - began).as_millis()).unwrap_or(u64::MAX);
            match repairs.are_equal_within(since_ms, None) {
                true => Ok(()),
                false => Err(format!("the repair does not end\n{repairs:?}")),
            }
        })
        .await
    }

    fn compare_vnodes(&self) -> CheckResult {
        self.judged(Oracle::VnodeRedundancy);
        for key in 0..KEYS {
            let disputed = self.site.run.groups.disputed(key);
            if !disputed.is_empty() {
                return Err(format!("the vnodes of group {key} stay different in the members {disputed:?}"));
            }
        }
        Ok(())
    }

    /// Asks whether a random member may stop, and compares the answer with the processes that run.
    async fn check_may_stop(&self) -> CheckResult {
        let cluster = &self.site.cluster;
        let Some(&node) = self.rng().choose(&cluster.nodes()) else { return Ok(()) };
        let name = TestCluster::name_of(node);
        let stopped = || {
            let stopped = cluster.nodes().into_iter().filter(|node| !self.control.is_running(*node));
            BTreeSet::from_iter(stopped.map(|node| (node, self.control.starts(node))))
        };

        let stopped_before = stopped();
        let Ok(ring) = self.get("/v1/ring").await else { return Ok(()) };
        let Ok(verdict) = self.get(&format!("/v1/cluster/may-stop?node={name}")).await else { return Ok(()) };
        let is_same_ring = self.get("/v1/ring").await.is_ok_and(|later| later == ring);
        let down =
            Vec::from_iter((&stopped_before & &stopped()).into_iter().map(|it| TestCluster::name_of(it.0)));
        // A node that is out of service may always stop.
        if !is_same_ring || !cluster.is_serving(node) {
            return Ok(());
        }

        self.judged(Oracle::MayStop);
        let partitions = Vec::from_iter(elements(&ring["partitions"]).iter().map(|slots| {
            BTreeSet::from_iter(elements(slots).iter().take(3).filter_map(|slot| slot["owner"].as_str()))
        }));
        let needs_node = |owners: &BTreeSet<&str>| {
            owners.contains(&*name) && down.iter().any(|other| owners.contains(&**other))
        };

        if verdict["may_stop"] == true && partitions.iter().any(needs_node) {
            return Err(format!("at {:.3?}, {name} may stop, although {down:?} is down: {ring}", self.now()));
        }
        if verdict["no_redundancy"] == true && partitions.iter().all(|owners| owners.len() == 3) {
            return Err(format!(
                "at {:.3?}, the cluster calls itself too small to spare {name}: {ring}",
                self.now()
            ));
        }
        Ok(())
    }
}

/// Whether the response of `/v1/transfers` says that nothing moves.
pub(super) fn is_idle(transfers: &Value) -> bool {
    ["running", "waiting", "silent"].iter().all(|part| elements(&transfers[part]).is_empty())
        && transfers["n_val_changes"].is_null()
}
