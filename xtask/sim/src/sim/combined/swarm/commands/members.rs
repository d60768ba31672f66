//! Commands that change the members or the ring.

use crate::sim::combined::{
    site::{CheckResult, eventually, failed, within},
    swarm::{
        Knob,
        operator::{Operator, elements},
        oracles::Oracle,
        plan::Step,
    },
};
use rondel_core::testing::TestCluster;
use serde_json::{Value, json};
use std::time::Duration;

/// How long the operator waits for a join token, whose node may die meanwhile.
const TOKEN_MAX: Duration = Duration::from_secs(30);
/// Another command may clear or replace a forced removal, so that the moves wait for the dead node. The operator then forces it again.
const FORCE_AGAIN_AFTER: Duration = Duration::from_secs(90);
/// How often the operator plans again after another command has outdated the plan.
const PLANS_MAX: usize = 4;
/// A cluster keeps at least this many members, one for each replica.
const MEMBERS_MIN: u32 = 3;

pub(crate) async fn join(operator: &Operator<'_>, _: &Step) -> CheckResult<bool> {
    operator.admit().await?;
    operator.commit().await
}

pub(crate) async fn leave(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    if !operator.has_spare_member() {
        operator.admit().await?;
    }
    operator.leavers.borrow_mut().insert(step.node);
    operator.change(json!({ "change": "leave", "node": TestCluster::name_of(step.node) })).await
}

/// Names a member and a new node in either order, or two members.
pub(crate) async fn replace(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let (old, new) = match step.rng().below(6) {
        0 if operator.has_spare_member() => {
            (step.node, (step.node + 1) % operator.plan.knobs.get(Knob::Nodes))
        }
        1 => (operator.admit().await?, step.node),
        _ => (step.node, operator.admit().await?),
    };
    operator.leavers.borrow_mut().insert(old);

    let [old, new] = [old, new].map(TestCluster::name_of);
    operator.change(json!({ "change": "replace", "old": old, "new": new })).await
}

/// Kills a member, and removes or replaces it by force.
pub(crate) async fn force_out(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let cluster = &operator.site.cluster;
    if !cluster.nodes().contains(&step.node) {
        return Ok(false);
    }
    cluster.give_up(step.node);

    let mut rng = step.rng();
    let old = TestCluster::name_of(step.node);
    let removal = json!({ "change": "leave", "node": old, "forced": true });
    if !operator.has_spare_member() || rng.chance(0.5) {
        let new = TestCluster::name_of(operator.admit().await?);
        operator.force(json!({ "change": "replace", "old": old, "new": new, "forced": true })).await?;
    }

    // Another command may have cleared the change, or committed the new node by itself.
    eventually(operator.control, async || {
        let members = operator.get("/v1/cluster").await?;
        if !elements(&members["members"]).iter().any(|member| member["name"] == old) {
            return Ok(Ok(()));
        }
        match operator.force(removal.clone()).await {
            Ok(()) => Err(format!("{old} stays a member: {members}")),
            Err(violation) => Ok(Err(violation)),
        }
    })
    .await??;
    operator.until_nothing_moves().await?;

    if rng.chance(0.5) {
        operator.post("/v1/cluster/forget", json!({ "node": old })).await?;
    }
    Ok(true)
}

pub(crate) async fn capacity(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let capacity = [20, 100, 400][step.rng().index(3)];
    operator
        .change(
            json!({ "change": "capacity", "node": TestCluster::name_of(step.node), "capacity": capacity }),
        )
        .await
}

pub(crate) async fn zone(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let zone = format!("rack-{}", step.rng().below(3));
    operator.change(json!({ "change": "zone", "node": TestCluster::name_of(step.node), "zone": zone })).await
}

pub(crate) async fn replicas(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    operator.change(json!({ "change": "replicas", "replicas": 4 + step.rng().below(2) })).await
}

pub(crate) async fn split(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    operator.change(json!({ "change": "partitions", "partitions": 16 << step.rng().below(2) })).await
}

pub(crate) async fn fallbacks(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let is_bounded =
        operator.change(json!({ "change": "fallbacks", "fallbacks": 1 + step.rng().below(2) })).await?;
    operator.control.sleep(step.lasts).await;
    operator.change(json!({ "change": "fallbacks", "fallbacks": null })).await?;
    Ok(is_bounded)
}

pub(crate) async fn clear(operator: &Operator<'_>, _: &Step) -> CheckResult<bool> {
    operator.is_accepted("/v1/cluster/clear", json!({})).await
}

impl Operator<'_> {
    /// Stops counting the nodes that have left as members. They do not return.
    pub(crate) fn see_off_leavers(&self) {
        let cluster = &self.site.cluster;
        for leaver in self.leavers.borrow().iter().filter(|node| cluster.nodes().contains(node)) {
            // A member that does not know a new node yet has not seen it leave.
            let name = TestCluster::name_of(*leaver);
            let mut others = self.site.all_but(&[*leaver]).into_iter().map(|other| cluster.running(other));
            let has_left = others.all(|other| {
                other.is_some_and(|other| {
                    other.members().borrow().members.iter().all(|member| member.name != name)
                })
            });
            if has_left {
                cluster.give_up(*leaver);
            }
        }
    }

    fn has_spare_member(&self) -> bool {
        self.plan.knobs.get(Knob::Nodes) > MEMBERS_MIN
    }

    /// Joins a new node, which gets its slots with the next commit.
    async fn admit(&self) -> CheckResult<u32> {
        let cluster = &self.site.cluster;
        let number = self.new_node();
        eventually(self.control, async || {
            cluster.operator().ok_or("no node serves")?;
            let admitted = within(self.control, TOKEN_MAX, cluster.admit(number)).await;
            admitted.ok_or("no member issues a token")?.map_err(failed("a join"))
        })
        .await?;

        self.site.node(number).await?;
        Ok(number)
    }

    async fn change(&self, wish: Value) -> CheckResult<bool> {
        Ok(self.is_accepted("/v1/cluster/stage", wish).await? && self.commit().await?)
    }

    /// Makes a change that removes a dead node, and waits only briefly for the moves.
    async fn force(&self, wish: Value) -> CheckResult {
        within(self.control, FORCE_AGAIN_AFTER, self.change(wish)).await.transpose().map(drop)
    }

    /// Commits what is staged, and waits for the moves. Clears it if it has no plan, since it would block all other changes.
    async fn commit(&self) -> CheckResult<bool> {
        for _ in 0..PLANS_MAX {
            let Some(plan) = self.post("/v1/cluster/plan", json!({})).await?.done() else { break };
            self.check_replacement(&plan)?;

            if self.is_accepted("/v1/cluster/commit", json!({ "plan": plan["plan"] })).await? {
                self.until_nothing_moves().await?;
                return Ok(true);
            }
        }
        self.post("/v1/cluster/clear", json!({})).await?;
        Ok(false)
    }

    /// Checks that a plan for one replacement gives the new node exactly the slots of the old one, or warns.
    fn check_replacement(&self, plan: &Value) -> CheckResult {
        let [wish] = elements(&plan["staged"]) else { return Ok(()) };
        let members = elements(&plan["members"]);
        let others_join = members.iter().any(|member| {
            member["becomes"] == "joins" && member["name"] != wish["new"] && member["name"] != wish["old"]
        });
        let has_warning = !elements(&plan["risks"]).is_empty() || !elements(&plan["obstacles"]).is_empty();
        if wish["change"] != "replace" || others_join || has_warning {
            return Ok(());
        }

        self.judged(Oracle::Replacement);
        let member =
            |role: &str| members.iter().find(|member| member["name"] == wish[role]).unwrap_or(&Value::Null);
        let [old, new] = ["old", "new"].map(member);
        let problem = match new["slots_before"].as_u64() {
            // An earlier plan has given the old node's slots away.
            Some(0) if old["slots_before"] == 0 => return Ok(()),
            // In another zone, the new node can't take the same slots.
            Some(0) if new["slots_after"] == old["slots_before"] || new["zone"] != old["zone"] => {
                return Ok(());
            }
            Some(0) => "although the new node gets other slots",
            _ => "although the new node has slots",
        };
        Err(format!("a replacement is planned without a warning, {problem}: {plan}"))
    }
}
