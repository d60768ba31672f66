//! `rondel cluster decommission`: stages, plans and commits the leaving of nodes, and waits for it. It can be repeated.

use super::{
    cluster::{change, get},
    times,
    wait::Wait,
};
use crate::{
    failure::{Kind, failure_of, kind},
    output::{Output, Report, message},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use rondel_admin::api::{
    cluster::{Commit, Member, Members, Plan, Wish},
    status::{DOWN, Status},
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    io::{self, Write},
    time::Duration,
};

const POLL_EVERY: Duration = Duration::from_secs(1);
const FIRST_PROBE_MAX: Duration = Duration::from_secs(10);
const MEMBERS_PATH: &str = "/v1/cluster";

#[derive(Args, Debug)]
pub(crate) struct DecommissionOptions {
    /// The names of the nodes
    #[arg(required = true)]
    nodes: Vec<String>,
    /// Skip the names that no member has, such as those of nodes that have left
    #[arg(long)]
    ignore_missing: bool,
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds)]
    timeout: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Serialize)]
struct DecommissionReport {
    left: Vec<String>,
}

impl DecommissionOptions {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<()> {
        let cluster: Members = get(&self.hosts, MEMBERS_PATH).await?;
        let is_missing = |name: &&String| !cluster.members.iter().any(|member| member.name == **name);
        if let Some(name) = self.nodes.iter().find(is_missing).filter(|_| !self.ignore_missing) {
            let advice =
                "`rondel cluster members` lists the names; if the node has left, add --ignore-missing";
            return Err(failure_of(Kind::NotFound, format!("there is no member `{name}`"), advice));
        }

        let status: Status = get(&self.hosts, "/v1/status").await?;
        if self.nodes.contains(&status.node.name) && self.hosts.resolve()?.len() <= 1 {
            let problem = format!("{} can't report on its own removal", status.node.name);
            return Err(failure_of(Kind::Usage, problem, "ask a node that stays, with --admin"));
        }

        // One of the named nodes may join only while the others hand off their data.
        let mut left = Vec::new();
        let mut wait = Wait::begin(self.timeout, "rondel transfers", output);
        loop {
            let Members { mut members, staged, .. } = get(&self.hosts, MEMBERS_PATH).await?;
            members.retain(|member| self.nodes.contains(&member.name));
            if members.is_empty() {
                return Ok(output.report(&DecommissionReport { left })?);
            }

            self.begin(&members, &staged, output).await?;
            self.wait_until_gone(&members, &mut wait).await?;
            left.extend(members.into_iter().map(|member| member.name));
        }
    }

    async fn begin(&self, leavers: &[Member], staged: &[Wish], output: Output) -> anyhow::Result<()> {
        let wishes: Vec<Wish> = leavers
            .iter()
            .filter(|member| !matches!(member.status.as_str(), "leaving" | "exiting"))
            .map(|member| Wish::Leave { node: member.name.clone(), forced: false })
            .collect();
        if wishes.is_empty() {
            return Ok(());
        }
        refuse_other_changes(staged, &wishes)?;
        self.wait_until_all_are_up().await?;

        let committed = self.commit(&wishes, staged, output).await;
        // Otherwise the next commit of an operator would remove the nodes after all.
        if committed.is_err() && self.unstage(&wishes).await.is_err() {
            output.warn("the nodes may still be staged to leave: see `rondel cluster members`");
        }
        committed
    }

    /// A member that has just joined or restarted counts as down until its first probe has succeeded.
    async fn wait_until_all_are_up(&self) -> anyhow::Result<()> {
        let deadline = rt::now() + FIRST_PROBE_MAX;
        loop {
            match check_members_are_up(&get(&self.hosts, "/v1/status").await?) {
                Err(_) if rt::now() < deadline => rt::sleep(POLL_EVERY).await,
                checked => return checked,
            }
        }
    }

    async fn commit(&self, wishes: &[Wish], staged: &[Wish], output: Output) -> anyhow::Result<()> {
        for wish in wishes.iter().filter(|wish| !staged.contains(wish)) {
            change::<Value>(&self.hosts, "/v1/cluster/stage", wish).await?;
        }
        let plan = self.settled_plan().await?;
        refuse_other_changes(&plan.staged, wishes)?;
        if let Some(obstacle) = plan.all_obstacles().first() {
            let problem = format!("{obstacle}; nothing was changed");
            return Err(failure_of(Kind::Conflict, problem, "remove the cause, and run the command again"));
        }

        plan.risks.iter().for_each(|risk| output.warn(risk));
        change::<Value>(&self.hosts, "/v1/cluster/commit", &Commit { plan: Some(plan.plan) }).await?;
        Ok(())
    }

    /// A plan reports the worst that any member knows, and some member may not have probed a newcomer yet.
    async fn settled_plan(&self) -> anyhow::Result<Plan> {
        let deadline = rt::now() + FIRST_PROBE_MAX;
        loop {
            let plan: Plan = change(&self.hosts, "/v1/cluster/plan", &json!({})).await?;
            if plan.all_obstacles().is_empty() || rt::now() >= deadline {
                return Ok(plan);
            }
            rt::sleep(POLL_EVERY).await;
        }
    }

    async fn unstage(&self, wishes: &[Wish]) -> anyhow::Result<()> {
        let staged = get::<Members>(&self.hosts, MEMBERS_PATH).await?.staged;
        refuse_other_changes(&staged, wishes)?;
        if !staged.is_empty() {
            change::<Value>(&self.hosts, "/v1/cluster/clear", &json!({})).await?;
        }
        Ok(())
    }

    async fn wait_until_gone(&self, leavers: &[Member], wait: &mut Wait) -> anyhow::Result<()> {
        loop {
            let awaited = match get::<Members>(&self.hosts, MEMBERS_PATH).await {
                Ok(Members { mut members, .. }) => {
                    members.retain(|member| leavers.iter().any(|leaver| leaver.id == member.id));
                    if members.is_empty() {
                        return Ok(());
                    }
                    let slots: u64 = members.iter().map(|member| member.leaving).sum();
                    let names = Vec::from_iter(members.into_iter().map(|member| member.name)).join(", ");
                    format!("{names} to leave; slots to hand off: {slots}")
                }
                Err(error) if kind(&error) == Kind::Unavailable => format!("an answer: {}", message(&error)),
                Err(error) => return Err(error),
            };

            wait.check_timeout(&awaited)?;
            wait.note(&awaited);
            rt::sleep(POLL_EVERY).await;
        }
    }
}

impl Report for DecommissionReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match &self.left[..] {
            [] => writeln!(out, "none of these nodes is a member"),
            names => writeln!(out, "decommissioned: {}", names.join(", ")),
        }
    }
}

fn check_members_are_up(status: &Status) -> anyhow::Result<()> {
    match status.members.iter().find(|member| member.state == DOWN) {
        Some(member) => Err(failure_of(
            Kind::Conflict,
            format!("{} is down, so the handoff could not finish; nothing was changed", member.name),
            "start it, or remove it with `rondel cluster leave --force` if it is permanently lost",
        )),
        None => Ok(()),
    }
}

/// A commit would also apply whatever else is staged.
fn refuse_other_changes(staged: &[Wish], own: &[Wish]) -> anyhow::Result<()> {
    match staged.iter().find(|wish| !own.contains(wish)) {
        Some(other) => Err(failure_of(
            Kind::Conflict,
            format!("another change is staged: {other}"),
            "commit it, or discard it with `rondel cluster clear`",
        )),
        None => Ok(()),
    }
}
