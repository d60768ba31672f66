//! Passes an admin command to core, and returns the text to print.

use super::{ClusterCommand, Command, feeds, registers, report, tasks, upgrades};
use crate::{Result, program::Program};
use rondel_core::{
    Cluster,
    consensus::{ChangeId, Member, RingChange, Wish},
    node::{
        ChangeError, CommandError, CommandExecutor, MemberNames, MemberState, PlanView, StageOutcome,
        StagedChange,
    },
};

/// Returns the output of `command`. Output and errors may still name commands of `rondel`.
pub(crate) async fn execute(cluster: &Cluster, program: &Program, command: Command) -> Result<String> {
    let runner = CommandRunner { cluster, program, executor: CommandExecutor::new(cluster) };
    runner.run(command).await.map_err(|error| {
        let of_change = match error.downcast_ref() {
            Some(CommandError::Change(error)) => Some(error),
            _ => error.downcast_ref(),
        };
        let advice = match of_change {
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

struct CommandRunner<'a> {
    cluster: &'a Cluster,
    program: &'a Program,
    executor: CommandExecutor<'a>,
}

impl CommandRunner<'_> {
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
            Command::Commit => self.plan_and_commit().await,
            Command::Leave => self.leave_itself().await,
            Command::Cluster(command) => self.run_on_members(command).await,
        }
    }

    async fn run_on_members(&self, command: ClusterCommand) -> Result<String> {
        let Self { cluster, program, .. } = *self;
        match command {
            ClusterCommand::Members => Ok(report::members(cluster, program).await),
            ClusterCommand::Token => self.token().await,
            ClusterCommand::Plan => self.plan().await,
            ClusterCommand::Commit { plan, give_up_consistent } => {
                self.commit(plan, give_up_consistent).await
            }
            ClusterCommand::Clear => {
                let staged = self.executor.staged().await.len();
                // Clear even if nothing seems staged: this node may not have received the latest change yet.
                cluster.operator().clear_staged().await?;
                Ok(format!("nothing is staged now; changes discarded: {staged}\n"))
            }
            ClusterCommand::Leave { node, force: forced } => {
                self.stage(StagedChange::Leave { node, forced }).await
            }
            ClusterCommand::Replace { old, new, force: forced } => {
                self.stage(StagedChange::Replace { old, new, forced }).await
            }
            ClusterCommand::Capacity { node, capacity } => {
                self.stage(StagedChange::Capacity { node, capacity }).await
            }
            ClusterCommand::Zone { node, zone } => self.stage(StagedChange::Zone { node, zone }).await,
            ClusterCommand::Replicas { replicas } => self.stage(StagedChange::Replicas(replicas)).await,
            ClusterCommand::Partitions { partitions } => {
                self.stage(StagedChange::Ring(RingChange::Partitions(partitions))).await
            }
            ClusterCommand::Fallbacks { change } => self.stage(StagedChange::Ring(change)).await,
            ClusterCommand::Forget { node } => {
                self.executor.forget(node.clone()).await?;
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
                let kept = MemberNames::of_members(cluster).node(&keep)?;
                let resolution = cluster.operator().resolve_fork(kept, dry_run).await?;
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

    async fn stage(&self, change: StagedChange) -> Result<String> {
        if self.executor.stage(change.clone()).await? == StageOutcome::Withdrawn {
            return Ok(format!("already in effect, so the staged change is discarded: {change}\n"));
        }

        let program = self.program;
        let warning = self.warning(&change).unwrap_or_default();
        Ok(format!(
            "staged: {change}\n{warning}`{program} cluster plan` shows what would move, and `{program} cluster commit` does it\n"
        ))
    }

    /// Returns a line of warning if `--force` does not fit the state of the member that leaves.
    fn warning(&self, change: &StagedChange) -> Option<String> {
        let (StagedChange::Leave { node, forced } | StagedChange::Replace { old: node, forced, .. }) = change
        else {
            return None;
        };
        let node = MemberNames::of_members(self.cluster).node(node).ok()?;
        let member = self.cluster.status().members.into_iter().find(|member| member.node == node)?;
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
        let Self { cluster, program, executor } = *self;
        let plan = executor.plan().await?;
        let mut text = report::plan(cluster, &plan.view, &plan.changes);
        text.extend(plan.obstacles.iter().map(|obstacle| format!("warning: {obstacle}\n")));

        let mut flag = "";
        if !plan.register_loss.is_empty() {
            text += &format!("warning: {}", registers::loss(cluster, &plan.register_loss, "will have"));
            flag = " --give-up-consistent";
        }
        Ok(format!(
            "{text}nothing has changed yet: `{program} cluster commit {}{flag}` does it\n",
            plan.view.id
        ))
    }

    async fn commit(&self, id: Option<ChangeId>, give_up_consistent: bool) -> Result<String> {
        let Self { cluster, program, .. } = *self;
        let plan = cluster.operator().planned().await.filter(|plan| id.is_none_or(|id| id == plan.id));
        let plan = plan.ok_or_else(|| {
            format!("there is no such plan, or the cluster has changed since: run `{program} cluster plan`")
        })?;
        self.commit_plan(&plan, give_up_consistent).await
    }

    async fn plan_and_commit(&self) -> Result<String> {
        let plan = self.cluster.operator().plan().await?;
        self.commit_plan(&plan, false).await
    }

    async fn commit_plan(&self, plan: &PlanView, give_up_consistent: bool) -> Result<String> {
        let Self { cluster, program, executor } = *self;
        let moves = report::plan(cluster, plan, &executor.changes_of(plan).await);

        let outcome = match give_up_consistent {
            true => executor.commit_accepting_loss(Some(plan.id)).await,
            false => executor.commit(Some(plan.id)).await.map(|()| Vec::new()),
        };
        let accepted = match outcome {
            Ok(lost) if lost.is_empty() => String::new(),
            Ok(lost) => self.accepted(&lost),
            Err(CommandError::LosesRegisters { partitions, .. }) => {
                return Err(ChangeError::Refused(format!(
                    "{}nothing was committed: `{program} cluster commit --give-up-consistent` accepts this loss",
                    registers::loss(cluster, &partitions, "will have")
                ))
                .into());
            }
            Err(CommandError::Change(error)) => return Err(error.into()),
            Err(error) => return Err(error.into()),
        };
        Ok(format!("{moves}committed: `{program} cluster members` shows the progress\n{accepted}"))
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
        let names = MemberNames::of_members(self.cluster).sorted(&confirmed);
        Ok(format!("confirmed, and voting again: {}\n", names.join(", ")))
    }

    async fn accept_loss(&self, is_dry_run: bool) -> Result<String> {
        let Self { cluster, program, .. } = *self;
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

    /// Decommissions this node. Commits no other staged change, and tries to unstage its own if it is refused.
    async fn leave_itself(&self) -> Result<String> {
        let Self { cluster, program, .. } = *self;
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
        let error = match self.plan_and_commit().await {
            Ok(committed) => {
                return Ok(format!(
                    "{committed}then this node stops, and its data directory can be deleted\n"
                ));
            }
            Err(error) => error,
        };

        let is_withdrawn = matches!(error.downcast_ref(), Some(ChangeError::Refused(_)))
            && cluster.operator().staged().await == [leave]
            && cluster.operator().clear_staged().await.is_ok();
        if is_withdrawn {
            return Err(error);
        }
        Err(format!("{error}\nthe leave may still be staged: see `{program} cluster members`").into())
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
}

#[cfg(test)]
mod tests;
