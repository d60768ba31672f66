//! Episodes that endanger the cluster state: voter rollback, and recovery from the loss of most voters.
//!
//! Each episode commits *markers*, which are property sets with unique names. A node's markers show which branch of the
//! state it follows. In the end all nodes must have the same markers, and may lack only those of a dropped branch.

use crate::sim::combined::{
    driver::{Driver, plain},
    node::Node,
    site::{CheckResult, DETECTION, eventually, failed},
};
use rondel_core::{Cluster, consensus::PropertySet, node::ChangeError};
use rondel_kv::{Content, PutOptions};
use std::collections::BTreeSet;

/// The service under which markers are committed.
const MARKERS: &str = "markers";

type Markers = BTreeSet<String>;

impl Driver {
    /// The rolled-back voter and the voters that have missed a decision form a majority, and must not decide.
    pub(super) async fn witnessed_rollback(&mut self) -> CheckResult {
        let (majority, witnesses) = self.split_voters().await?;
        let (voter, informed) = (majority[0], self.site.all_but(&witnesses));
        self.site.kill(&[voter]);
        let image = self.control.disk(voter).snapshot();
        for _ in 0..1 + self.rng.below(2) {
            self.site.cluster.restart(voter);
            self.site.settle().await?;
        }
        self.write(&self.site.cluster.nodes(), 2).await?;
        self.site.settle().await?;

        self.site.cluster.partition(&[&informed, &witnesses]);
        self.control.sleep(DETECTION).await;
        let decided = self.decide(&majority).await?;
        self.site.kill(&informed);
        self.site.cluster.heal();
        self.control.disk(voter).restore(&image);
        self.site.start(&[voter]);

        let proposer = self.node_among(&witnesses).await?;
        for _ in 0..2 {
            self.pause(DETECTION).await;
            if propose(&proposer.cluster, &self.unique("marker")).await.is_ok() {
                return Err(format!(
                    "a change was decided with the vote of node {voter}, which was rolled back"
                ));
            }
            self.restart_if_told(voter).await;
        }
        self.site.start(&self.site.all_but(&[&witnesses[..], &[voter]].concat()));
        self.settle_after_rollback().await?;
        self.agree(&decided, &Markers::new()).await
    }

    /// A rolled-back majority cannot detect the rollback, and may commit. Every node must then report the fork until it
    /// is resolved.
    pub(super) async fn unwitnessed_rollback(&mut self) -> CheckResult {
        let (majority, stale) = self.split_voters().await?;
        let (voter, informed) = (majority[0], self.site.all_but(&stale));
        let second_majority = [&stale[..], &[voter]].concat();
        self.site.kill(&second_majority);
        let image = self.control.disk(voter).snapshot();
        self.site.start(&[voter]);
        self.control.sleep(DETECTION).await;
        let first = self.decide(&majority).await?;
        self.site.kill(&informed);
        self.control.disk(voter).restore(&image);
        self.site.start(&second_majority);
        self.control.sleep(DETECTION).await;
        let second = self.decide(&second_majority).await?;
        self.site.start(&self.site.all_but(&second_majority));

        self.expect_fork().await?;
        if self.rng.chance(0.5) {
            let node = self.pick(&self.site.cluster.nodes());
            self.site.cluster.restart(node);
            self.expect_fork().await?;
        }
        let (keeper, kept, dropped) =
            if self.rng.chance(0.5) { (majority[1], first, second) } else { (stale[0], second, first) };
        let operator = self.any_node().await?;
        self.resolve(&operator, keeper, &dropped).await?;
        self.settle_after_rollback().await?;
        self.agree(&kept, &dropped).await
    }

    pub(super) async fn recover(&mut self) -> CheckResult {
        let lost_are_ahead = self.rng.chance(0.5);
        let (lost, _) = self.split_voters().await?;
        let (survivors, mut dropped) = (self.site.all_but(&lost), Markers::new());
        let mut kept = self.decide(&survivors).await?;
        if lost_are_ahead {
            self.site.cluster.partition(&[&lost, &survivors]);
            self.control.sleep(DETECTION).await;
            dropped = self.decide(&lost).await?;
        }
        self.site.kill(&lost);
        self.site.cluster.heal();
        self.control.sleep(DETECTION).await;
        let operator = self.node_among(&survivors).await?;
        operator.cluster.operator().recover().await.map_err(failed("the recovery"))?;
        if self.rng.chance(0.7) {
            kept.extend(self.decide(&survivors).await?);
        }

        // One at a time: together the lost voters are a majority of the old lineage, which may go on.
        for (index, number) in lost.into_iter().enumerate() {
            self.site.start(&[number]);
            if lost_are_ahead && index == 0 {
                self.expect_withdrawal(number).await?;
                self.resolve(&operator, survivors[0], &dropped).await?;
                self.site.cluster.restart(number);
            }
            eventually(&self.control, async || {
                if self.site.cluster.refusal(number).is_some_and(|why| why.contains("Start this node again"))
                {
                    self.site.cluster.restart(number);
                }
                let node = self.site.cluster.running(number).filter(|_| self.site.cluster.is_serving(number));
                match node.is_some_and(|node| node.status().lineage == operator.cluster.status().lineage) {
                    true => Ok(()),
                    false => {
                        Err(format!("node {number} does not rejoin: {:?}", self.site.cluster.refusal(number)))
                    }
                }
            })
            .await?;
        }
        self.agree(&kept, &dropped).await?;

        // With registers, the nodes of a dropped branch distrust their stores. They still have every write.
        if lost_are_ahead && self.run.scenario.has_registers {
            self.accept_lost_ranges().await?;
            self.accept_lost_registers().await?;
        }
        Ok(())
    }

    /// A rolled-back node can't rebuild the bucket with one replica, and reports its ranges as lost. No client has written
    /// to that bucket since the snapshot, so the ledger still holds once the operator has accepted the loss.
    async fn settle_after_rollback(&self) -> CheckResult {
        if !self.run.scenario.has_registers {
            self.control.sleep(DETECTION).await;
            self.accept_lost_ranges().await?;
        }
        self.site.settle().await
    }

    /// Restarts a node that has withdrawn because the others know a later run of it, as its message advises.
    pub(super) async fn restart_if_told(&self, number: u32) {
        self.control.sleep(DETECTION).await;
        if self.site.cluster.refusal(number).is_some_and(|why| why.contains("know a later run")) {
            self.site.cluster.restart(number);
        }
    }

    /// Returns a random smallest majority of the voters, and the other voters.
    async fn split_voters(&mut self) -> CheckResult<(Vec<u32>, Vec<u32>)> {
        let (ids, mut voters) =
            (self.site.first_node().await?.cluster.members().borrow().voters.clone(), Vec::new());
        for number in self.site.cluster.nodes() {
            if ids.contains(&self.site.node(number).await?.cluster.node()) {
                voters.insert(self.rng.index(voters.len() + 1), number);
            }
        }
        let minority = voters.split_off(voters.len() / 2 + 1);
        Ok((voters, minority))
    }

    /// Decides one or two markers through one of `nodes`, so that branches are of equal or of different length.
    async fn decide(&mut self, nodes: &[u32]) -> CheckResult<Markers> {
        let node = self.node_among(nodes).await?;
        let markers: Markers = (0..1 + self.rng.below(2)).map(|_| self.unique("marker")).collect();
        for marker in &markers {
            let attempt =
                async || propose(&node.cluster, marker).await.map_err(failed("a change with a majority"));
            eventually(&self.control, attempt).await?;
        }
        Ok(markers)
    }

    /// Waits until every node reports a fork, and checks that each refuses changes.
    async fn expect_fork(&mut self) -> CheckResult {
        for number in self.site.cluster.nodes() {
            let node = self.site.node(number).await?;
            let reported = async || {
                node.cluster.operator().fork().ok_or(format!("node {number} does not detect the fork"))
            };
            eventually(&self.control, reported).await?;
            if propose(&node.cluster, &self.unique("marker")).await.is_ok() {
                return Err(format!("node {number} decides a change during a fork"));
            }
        }
        Ok(())
    }

    /// Waits until a node withdraws, and checks that it acknowledges no write, also after a restart.
    async fn expect_withdrawal(&mut self, number: u32) -> CheckResult {
        let cluster = &self.site.cluster;
        let withdrawn =
            async || cluster.refusal(number).ok_or(format!("node {number} is ahead, and does not withdraw"));
        eventually(&self.control, withdrawn).await?;
        if self.rng.chance(0.5) {
            cluster.restart(number);
            self.control.sleep(self.rng.between(DETECTION / 100, DETECTION)).await;
        }
        let Some(node) = self.site.running(number) else { return Ok(()) };
        let content = Content::text("unacknowledged");
        match node.kv.put(&plain(), Some(b"probe"), content, PutOptions::default()).await {
            Ok(_) => Err(format!("node {number} has withdrawn, and acknowledges a write")),
            Err(_) => Ok(()),
        }
    }

    /// Resolves a fork in favour of `keeper`, and checks that a dry run and the real one list the dropped markers.
    async fn resolve(&self, operator: &Node, keeper: u32, dropped: &Markers) -> CheckResult {
        let keep = self.site.node(keeper).await?.cluster.node();
        for is_dry_run in [true, false] {
            let resolution = operator.cluster.operator().resolve_fork(keep, is_dry_run).await;
            let branches = resolution.map_err(failed("resolving the fork"))?.dropped;
            let listed: Vec<&str> =
                branches.iter().flat_map(|it| &it.differences).map(|it| &*it.name).collect();
            if let Some(marker) = dropped.iter().find(|marker| !listed.iter().any(|it| it.ends_with(*marker)))
            {
                return Err(format!("the resolution drops {marker}, and lists only {listed:?}"));
            }
        }
        Ok(())
    }

    /// Waits until all nodes vote and have one state, with all of `kept` and none of `dropped`, and can change it.
    async fn agree(&mut self, kept: &Markers, dropped: &Markers) -> CheckResult {
        let mut nodes = Vec::new();
        for number in self.site.cluster.nodes() {
            nodes.push((number, self.site.node(number).await?.cluster.clone()));
        }
        eventually(&self.control, async || {
            let first = state_of(&nodes[0].1);
            for (number, node) in &nodes {
                let state @ (_, markers) = &state_of(node);
                if node.operator().fork().is_some() || node.operator().is_unconfirmed() || !node.operator().on_other_lineage().is_empty() {
                    let (fork, is_unconfirmed) = (node.operator().fork(), node.operator().is_unconfirmed());
                    return Err(format!("node {number} has not healed: {fork:?}, unconfirmed: {is_unconfirmed}"));
                }
                if *state != first || !kept.is_subset(markers) || !dropped.is_disjoint(markers) {
                    return Err(format!(
                        "node {number} has {state:?}, the first has {first:?}; kept: {kept:?}, dropped: {dropped:?}"
                    ));
                }
            }
            Ok(())
        })
        .await?;
        self.decide(&self.site.cluster.nodes()).await.map(drop)
    }
}

async fn propose(node: &Cluster, marker: &str) -> Result<(), ChangeError> {
    node.properties_of(MARKERS).change(marker, |_| Ok(Some(PropertySet::new(1, vec![1])))).await
}

/// Returns a node's lineage and markers.
fn state_of(node: &Cluster) -> (Option<String>, Markers) {
    let markers = node.properties_of(MARKERS).current().iter().map(|(name, _)| name.to_owned()).collect();
    (node.status().lineage.map(|lineage| lineage.to_string()), markers)
}
