//! Executes an admin command on the running node, and returns the text to print.

use super::{ClusterCommand, Command, feeds, registers, report, tasks, upgrades};
use crate::{Result, program::Program};
use rondel_core::{
    Cluster,
    consensus::{ChangeId, Member, RingChange, Wish},
    node::{ChangeError, MemberState, PlanView},
    proto::id::NodeId,
};

/// Returns the output of `command`. Output and errors may still name commands of `rondel`.
pub(crate) async fn execute(cluster: &Cluster, program: &Program, command: Command) -> Result<String> {
    let executor = Executor { cluster, program };
    executor.run(command).await.map_err(|error| {
        let advice = match error.downcast_ref::<ChangeError>() {
            Some(ChangeError::Refused(_)) => report::lost_majority(cluster, program),
            Some(ChangeError::Undecided(_)) => report::lost_majority(cluster, program)
                .or_else(|| registers::unconfirmed_voters(cluster, program)),
            None => None,
        };
        match advice {
            Some(advice) => format!("{error}\n{advice}").into(),
            None => error,
        }
    })
}

struct Executor<'a> {
    cluster: &'a Cluster,
    program: &'a Program,
}

impl Executor<'_> {
    async fn run(&self, command: Command) -> Result<String> {
        match command {
            Command::Status => {
                let tasks = tasks::alerts(self.cluster, self.program).await;
                Ok(report::status(self.cluster, self.program)
                    + &feeds::alerts(self.cluster, self.program)
                    + &upgrades::progress(self.cluster, self.program)
                    + &upgrades::reminder(self.cluster, self.program).unwrap_or_default()
                    + &tasks)
            }
            Command::Token => self.token().await,
            Command::Commit => {
                Ok(self.ring_changes().await + &self.committed(&self.plan_and_commit().await?))
            }
            Command::Leave => self.leave_itself().await,
            Command::Cluster(command) => self.run_on_members(command).await,
        }
    }

    async fn run_on_members(&self, command: ClusterCommand) -> Result<String> {
        let Self { cluster, program } = *self;
        match command {
            ClusterCommand::Members => Ok(report::members(cluster, program).await),
            ClusterCommand::Token => self.token().await,
            ClusterCommand::Plan => self.plan().await,
            ClusterCommand::Commit { plan, give_up_consistent } => {
                self.commit(plan, give_up_consistent).await
            }
            ClusterCommand::Clear => {
                let staged = cluster.operator().staged().await.len()
                    + cluster.operator().staged_ring_changes().await.len();
                // Clear even if nothing seems staged: this node may not have received the latest change yet.
                cluster.operator().clear_staged().await?;
                Ok(format!("nothing is staged now; changes discarded: {staged}\n"))
            }
            ClusterCommand::Leave { node, force: forced } => {
                self.stage(Wish::Leave { node: self.member(&node)?, forced }).await
            }
            ClusterCommand::Replace { old, new, force: forced } => {
                self.stage(Wish::Replace { old: self.member(&old)?, new: self.member(&new)?, forced }).await
            }
            ClusterCommand::Capacity { node, capacity } => {
                self.stage(Wish::SetCapacity { node: self.member(&node)?, capacity }).await
            }
            ClusterCommand::Zone { node, zone } => {
                self.stage(Wish::SetZone { node: self.member(&node)?, zone }).await
            }
            ClusterCommand::Replicas { replicas } => self.stage(Wish::SetReplicas { replicas }).await,
            ClusterCommand::Partitions { partitions } => {
                self.stage_ring(RingChange::Partitions(partitions)).await
            }
            ClusterCommand::Fallbacks { change } => self.stage_ring(change).await,
            ClusterCommand::Forget { node } => {
                cluster
                    .operator()
                    .forget_removed(find(&cluster.operator().forgettable().await, &node, "removed member")?)
                    .await?;
                Ok(format!("the cluster no longer waits for the data of {node}\n"))
            }
            ClusterCommand::ForgetVnodes { service } => {
                cluster.operator().forget_vnodes(&service).await?;
                Ok(format!(
                    "the cluster has given up `{service}`: delete vnodes/{service} in every data directory\n"
                ))
            }
            ClusterCommand::Recover { is_confirmed: false } => {
                Err("this is only for a cluster that has permanently lost most of its voters: their latest \
                 committed changes, and writes that only they had, are lost. If they can come back, start \
                 them; if not, add --unsafe"
                    .into())
            }
            ClusterCommand::Recover { is_confirmed: true } => {
                Ok(report::recovered(cluster, program, &cluster.operator().recover().await?))
            }
            ClusterCommand::Confirm { is_confirmed } => self.confirm(is_confirmed).await,
            ClusterCommand::AcceptLoss { dry_run } => self.accept_loss(dry_run).await,
            ClusterCommand::ResolveFork { keep, dry_run } => {
                let resolution = cluster.operator().resolve_fork(self.member(&keep)?, dry_run).await?;
                Ok(report::fork_resolution(&keep, dry_run, &resolution))
            }
            ClusterCommand::Availability(command) => command.run(cluster).await,
            ClusterCommand::Feed(command) => command.run(cluster).await,
            ClusterCommand::Backup(command) => command.run(cluster).await,
            ClusterCommand::Upgrade(command) => command.run(cluster, self.program).await,
            ClusterCommand::Finalize => upgrades::finalize(cluster).await,
            ClusterCommand::Task(command) => command.run(cluster).await,
            ClusterCommand::SetAside { restore, discard } => self.set_aside(restore, discard).await,
        }
    }

    async fn token(&self) -> Result<String> {
        // The bootstrap token expires at the first commit, and never lets a wiped node rejoin in its old place.
        if self.cluster.status().cluster.is_some() {
            return Ok(self.cluster.operator().new_join_token().await? + "\n");
        }
        // A new token would lock out the initial members that have not joined yet.
        let token = self.cluster.join_token();
        Ok(token.ok_or("the cluster is still bootstrapping: ask the node that was started with --found")?
            + "\n")
    }

    async fn stage(&self, wish: Wish) -> Result<String> {
        let Self { cluster, program } = *self;
        cluster.operator().stage(wish.clone()).await?;
        let change = report::wish(&report::Names::of(cluster), &wish);
        if !cluster.operator().staged().await.contains(&wish) {
            return Ok(format!("already in effect, so the staged change is discarded: {change}\n"));
        }
        let warning = self.warning(&wish).unwrap_or_default();
        Ok(format!(
            "staged: {change}\n{warning}`{program} cluster plan` shows what would move, and `{program} cluster commit` does it\n"
        ))
    }

    async fn stage_ring(&self, change: RingChange) -> Result<String> {
        let Self { cluster, program } = *self;
        cluster.operator().stage_ring_change(change).await?;
        if !cluster.operator().staged_ring_changes().await.contains(&change) {
            return Ok("already in effect, so the staged change is discarded\n".to_owned());
        }
        Ok(format!(
            "staged: {change}\n`{program} cluster plan` shows what would move, and `{program} cluster commit` does it\n"
        ))
    }

    /// Returns a line for each staged ring change.
    async fn ring_changes(&self) -> String {
        self.cluster
            .operator()
            .staged_ring_changes()
            .await
            .iter()
            .map(|change| change.to_string() + "\n")
            .collect()
    }

    /// Returns a line of warning if `--force` does not fit the state of the member that leaves.
    fn warning(&self, wish: &Wish) -> Option<String> {
        let (Wish::Leave { node, forced } | Wish::Replace { old: node, forced, .. }) = wish else {
            return None;
        };
        let member = self.cluster.status().members.into_iter().find(|member| member.node == *node)?;
        let problem = match (member.state, forced) {
            (MemberState::Up, true) => "is up: without --force it hands off its data first",
            (MemberState::Down, false) => {
                "is down, and cannot leave until it is back: if it is permanently lost, add --force"
            }
            _ => return None,
        };
        Some(format!("warning: {} {problem}\n", member.name))
    }

    async fn plan(&self) -> Result<String> {
        let Self { cluster, program } = *self;
        let plan = cluster.operator().plan().await?;
        let (moves, id) = (self.ring_changes().await + &report::plan(self.cluster, &plan), plan.id);
        let obstacles = cluster.operator().planned_obstacles().await;
        let moves = obstacles.iter().fold(moves, |text, obstacle| format!("{text}warning: {obstacle}\n"));
        let (warning, flag) = match self.planned_loss().await {
            Some(loss) => (format!("warning: {loss}"), " --give-up-consistent"),
            None => (String::new(), ""),
        };
        Ok(format!(
            "{moves}{warning}nothing has changed yet: `{program} cluster commit {id}{flag}` does it\n"
        ))
    }

    /// Describes the registers that the current plan would leave without a majority, if there are any.
    async fn planned_loss(&self) -> Option<String> {
        let partitions = self.cluster.operator().planned_register_loss().await;
        (!partitions.is_empty()).then(|| registers::loss(self.cluster, &partitions, "will have"))
    }

    async fn commit(&self, id: Option<ChangeId>, give_up_consistent: bool) -> Result<String> {
        let Self { cluster, program } = *self;
        let plan = cluster.operator().planned().await.filter(|plan| id.is_none_or(|id| id == plan.id));
        let plan = plan.ok_or_else(|| {
            format!("there is no such plan, or the cluster has changed since: run `{program} cluster plan`")
        })?;
        let ring_changes = self.ring_changes().await;
        if !give_up_consistent {
            self.commit_without_loss(plan.id).await?;
            return Ok(ring_changes + &self.committed(&plan));
        }
        let lost = cluster.operator().commit_accepting_loss(Some(plan.id)).await?;
        let accepted = if lost.is_empty() { String::new() } else { self.accepted(&lost) };
        Ok(format!("{ring_changes}{}{accepted}", self.committed(&plan)))
    }

    /// Commits a plan, or refuses with the registers that it would lose. Core's own refusal gives no details.
    async fn commit_without_loss(&self, id: ChangeId) -> Result<(), ChangeError> {
        match self.planned_loss().await {
            Some(loss) => Err(ChangeError::Refused(format!(
                "{loss}nothing was committed: `{} cluster commit --give-up-consistent` accepts this loss",
                self.program
            ))),
            None => self.cluster.operator().commit(Some(id)).await,
        }
    }

    async fn confirm(&self, is_confirmed: bool) -> Result<String> {
        if !is_confirmed {
            return Err("this asserts that no member's data directory was restored from a snapshot or copy: if one \
                was, the cluster state may fork, and registers may lose writes. If the voters that are down can come \
                back, start them; if not, check the data directories, and add --unsafe"
                .into());
        }
        let confirmed = self.cluster.operator().confirm_voters().await?;
        if confirmed.is_empty() {
            return Ok("no member that is up was unconfirmed; nothing was changed\n".into());
        }
        Ok(format!("confirmed, and voting again: {}\n", report::Names::of(self.cluster).list(&confirmed)))
    }

    async fn accept_loss(&self, is_dry_run: bool) -> Result<String> {
        let Self { cluster, program } = *self;
        let lost = if is_dry_run {
            cluster.operator().lost_registers().await
        } else {
            cluster.operator().accept_register_loss().await?
        };
        if lost.is_empty() {
            return Ok(
                "no registers have lost most of their replicas; a member that is down counts as lost only \
                once it is removed with --force\n"
                    .into(),
            );
        }
        if !is_dry_run {
            return Ok(self.accepted(&lost));
        }
        let loss = registers::loss(cluster, &lost, "have");
        Ok(format!("{loss}nothing was changed: `{program} cluster accept-loss` accepts this loss\n"))
    }

    fn accepted(&self, partitions: &[u16]) -> String {
        let loss = registers::loss(self.cluster, partitions, "have");
        format!("{loss}the loss is accepted: the registers are available as soon as they are rebuilt\n")
    }

    async fn plan_and_commit(&self) -> Result<PlanView, ChangeError> {
        let plan = self.cluster.operator().plan().await?;
        self.commit_without_loss(plan.id).await?;
        Ok(plan)
    }

    fn committed(&self, plan: &PlanView) -> String {
        format!(
            "{}committed: `{} cluster members` shows the progress\n",
            report::plan(self.cluster, plan),
            self.program
        )
    }

    /// Decommissions this node. Commits no other staged change, and tries to unstage its own if it is refused.
    async fn leave_itself(&self) -> Result<String> {
        let Self { cluster, program } = *self;
        let leave = Wish::Leave { node: cluster.node(), forced: false };
        let has_ring_changes = !cluster.operator().staged_ring_changes().await.is_empty();
        if has_ring_changes || cluster.operator().staged().await.iter().any(|staged| *staged != leave) {
            return Err(format!(
                "other changes are staged, and would be committed too: see `{program} cluster plan`, and commit or clear \
                 them first"
            )
            .into());
        }
        cluster.operator().stage(leave.clone()).await?;
        match self.plan_and_commit().await {
            Ok(plan) => Ok(format!(
                "{}then this node stops, and its data directory can be deleted\n",
                self.committed(&plan)
            )),
            Err(error) => {
                let is_withdrawn = matches!(error, ChangeError::Refused(_))
                    && cluster.operator().staged().await == [leave]
                    && cluster.operator().clear_staged().await.is_ok();
                if is_withdrawn {
                    return Err(error.into());
                }
                Err(format!("{error}\nthe leave may still be staged: see `{program} cluster members`").into())
            }
        }
    }

    async fn set_aside(&self, restore: bool, discard: bool) -> Result<String> {
        let (counts, outcome) = match (restore, discard) {
            (true, _) => (self.cluster.operator().restore_quarantined().await, "restored"),
            (_, true) => (self.cluster.operator().discard_quarantined().await, "discarded"),
            _ => (self.cluster.operator().quarantined().await, "set aside"),
        };
        let members = self.cluster.members().borrow().members.clone();
        let line = |member: &Member| match counts.get(&member.node) {
            Some(count) => format!("{}: {count} items {outcome}\n", member.name),
            None => format!("{}: no answer\n", member.name),
        };
        let lines: String = members.iter().map(line).collect();
        if members.iter().all(|member| counts.contains_key(&member.node)) {
            return Ok(lines);
        }
        Err(format!("not all members have answered: start them, and repeat the command\n{lines}").into())
    }

    fn member(&self, name: &str) -> Result<NodeId> {
        find(&self.cluster.members().borrow().members, name, "member")
    }
}

/// Finds a member by its name or id. `kind` describes `members` in error messages.
pub(super) fn find(members: &[Member], name: &str, kind: &str) -> Result<NodeId> {
    let is_meant = |member: &&Member| member.name == name || member.node.to_string() == name;
    let list = |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(", ") };
    match members.iter().filter(is_meant).collect::<Vec<_>>()[..] {
        [member] => Ok(member.node),
        [] => {
            let names = list(members.iter().map(|member| member.name.clone()).collect());
            Err(format!("there is no {kind} `{name}`; there are: {names}").into())
        }
        ref several => {
            let ids = list(several.iter().map(|member| member.node.to_string()).collect());
            Err(format!("more than one {kind} is called `{name}`; give one of these ids: {ids}").into())
        }
    }
}

#[cfg(test)]
mod tests;
