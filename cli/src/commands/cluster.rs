//! `rondel cluster`: cluster membership. Lists members, and stages, plans and commits changes.

use crate::{
    admin_client,
    failure::{Kind, failure, failure_of, kind},
    irreversible,
    output::{Output, Report, message},
    reports::cluster::{FinalizeReport, write_plan},
    rt,
    targets::AdminHosts,
};
use clap::{Args, Subcommand};
use hyper::StatusCode;
use rondel_admin::{
    api::cluster::{self as api, Commit, Finalized, Members, Plan, Recovered, Token, Wish},
    api::forks::{self, ForkResolution},
    api::registers::{LossAcceptance, VoterConfirmation},
    client::Answer,
    releases::downgrade_notice,
};
use rondel_core::consensus::FORMAT_OF_FINALIZE;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use std::io::{self, Write};

/// What to do with the members.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// List the members and the staged changes
    #[command(visible_aliases = ["status", "list", "ls"])]
    Members(Hosts),
    /// Generate a join token for `rondel start --join TOKEN`. The previous token becomes invalid
    Token(Hosts),
    /// Show the transfers that staged changes and joined nodes would cause; nothing changes yet
    Plan(Hosts),
    /// Commit the plan; fails if the cluster has changed since it was made
    Commit(CommitOptions),
    /// Discard all staged changes
    Clear(Hosts),
    /// Stage the decommissioning of a node: it hands off its data and leaves
    Leave(Leave),
    /// Decommission nodes in one step, and wait until they have handed off their data and left
    Decommission(super::decommission::DecommissionOptions),
    /// Stage the replacement of a node: the new node takes over all its data
    Replace(Replace),
    /// Stage a change of a node's capacity, which sets its share of the data
    Capacity(Capacity),
    /// Stage a change of a node's zone (failure domain)
    Zone(Zone),
    /// Stage an increase of the cluster's replication factor
    Replicas(Replicas),
    /// Stage a split of the ring into more partitions; it can never shrink
    Partitions(Partitions),
    /// Stage a bound on the fallbacks of each partition, so that a failure concerns few nodes of a large cluster
    Fallbacks(Fallbacks),
    /// Stop waiting for the data of a force-removed node that is permanently lost
    Forget(Forget),
    /// Restore consensus among the remaining nodes after a majority of the voters is permanently lost
    Recover(Recover),
    /// Let restarted nodes vote while another voter is down, in a cluster with consistent keys
    Confirm(Confirm),
    /// Make consistent keys available again after most of their replicas are permanently lost; recent writes may be missing
    AcceptLoss(AcceptLoss),
    /// Resolve a fork of the cluster state: keep one node's users, bucket types and members, and list what is dropped
    ResolveFork(ResolveFork),
    /// Complete an upgrade once all members run this release: the cluster begins to use the new formats
    #[command(after_help = downgrade_notice("Finalizing", FORMAT_OF_FINALIZE))]
    Finalize(Hosts),
    /// Switch transactions from the protocol of release 0.1.4 to the faster one now. The cluster also does so by itself
    UpgradeTransactions(Hosts),
    #[command(flatten)]
    Availability(super::availability::AvailabilityCommand),
    #[command(flatten)]
    Confirmation(super::confirmations::ConfirmationCommand),
}

#[derive(Args, Debug)]
pub(crate) struct ResolveFork {
    /// The node whose state the cluster keeps
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// List what would be dropped, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Recover {
    /// Confirm that the unreachable nodes are permanently lost, with any changes that only they have committed
    #[arg(long)]
    r#unsafe: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Confirm {
    /// Confirm that no node's data directory was restored from a snapshot or copy
    #[arg(long)]
    r#unsafe: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct AcceptLoss {
    /// Show what is lost, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Forget {
    /// The name of the node
    node: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Hosts {
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct CommitOptions {
    /// The name of the plan [default: the latest plan]
    plan: Option<String>,
    /// Commit even if consistent keys lose most of their replicas. Recent writes may be missing, and deleted values may
    /// return
    #[arg(long)]
    give_up_consistent: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Leave {
    /// The name of the node
    node: String,
    /// Remove a permanently lost node without handoff. Its replicas are rebuilt from other nodes; data that only it had
    /// is lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Replace {
    /// The node to replace
    old: String,
    /// The node that replaces it
    new: String,
    /// The old node is permanently lost. Its replicas are rebuilt from other nodes; data that only it had is lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Capacity {
    /// The name of the node
    node: String,
    /// Its weight relative to other nodes: 200 gets twice as much data as 100
    capacity: u32,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Zone {
    /// The name of the node
    node: String,
    /// The new zone
    zone: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Replicas {
    /// The new number of replicas
    replicas: u8,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Partitions {
    /// The new number of partitions: a power of two, up to 32768
    partitions: u32,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Fallbacks {
    /// The number of fallbacks, from 1 to 32, or `all`
    #[arg(value_parser = fallback_count)]
    fallbacks: FallbackCount,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// A bound on fallbacks, or `None` for all members.
#[derive(Debug, Clone, Copy)]
struct FallbackCount(Option<u8>);

fn fallback_count(text: &str) -> Result<FallbackCount, &'static str> {
    let count = (!text.eq_ignore_ascii_case("all")).then(|| text.parse()).transpose();
    count.map(FallbackCount).map_err(|_| "give a number from 1 to 32, or `all`")
}

/// The result of staging a change.
#[derive(Serialize)]
struct StageReport {
    staged: Wish,
    /// The request named the present value, so it withdrew an earlier change and staged nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    withdrawn: bool,
}

impl Report for StageReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.withdrawn {
            return writeln!(out, "the staged change is withdrawn: the cluster has this value already");
        }
        writeln!(out, "staged: {}", self.staged)?;
        writeln!(out, "`rondel cluster plan` previews the transfers, `rondel cluster commit` starts them")
    }
}

/// A committed plan.
#[derive(Serialize)]
struct CommitReport {
    committed: Plan,
}

impl Report for CommitReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        write_plan(&self.committed, out)?;
        writeln!(out, "`rondel transfers --wait` shows the progress")
    }
}

/// The result of a commit with `--give-up-consistent`.
#[derive(Serialize)]
struct LossyCommitReport {
    done: &'static str,
    #[serde(flatten)]
    acceptance: LossAcceptance,
}

impl Report for LossyCommitReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.acceptance.loss.is_some() {
            self.acceptance.text(out)?;
        }
        writeln!(out, "{}", self.done)
    }
}

/// The confirmation of a command without other output.
#[derive(Serialize)]
pub(super) struct Confirmation {
    pub(super) done: &'static str,
}

impl Report for Confirmation {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.done)
    }
}

/// Runs a `rondel cluster` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Members(Hosts { hosts }) => {
                Ok(output.report(&get::<Members>(&hosts, "/v1/cluster").await?)?)
            }
            Command::Token(Hosts { hosts }) => {
                Ok(output.report(&change::<Token>(&hosts, "/v1/cluster/token", &json!({})).await?)?)
            }
            Command::Plan(Hosts { hosts }) => {
                Ok(output.report(&change::<Plan>(&hosts, "/v1/cluster/plan", &json!({})).await?)?)
            }
            Command::Availability(command) => command.run(output).await,
            Command::Confirmation(command) => command.run(output).await,
            Command::Decommission(options) => options.run(output).await,
            Command::Commit(options) => commit(options, output).await,
            Command::Confirm(options) => confirm(options, output).await,
            Command::AcceptLoss(options) => accept_loss(options, output).await,
            Command::Finalize(Hosts { hosts }) => finalize(&hosts, output).await,
            Command::UpgradeTransactions(Hosts { hosts }) => upgrade_transactions(&hosts, output).await,
            Command::Clear(Hosts { hosts }) => {
                change::<serde_json::Value>(&hosts, "/v1/cluster/clear", &json!({})).await?;
                Ok(output.report(&Confirmation { done: "the staged changes are discarded" })?)
            }
            Command::Leave(Leave { node, force: forced, hosts }) => {
                stage(&hosts, Wish::Leave { node, forced }, output).await
            }
            Command::Replace(Replace { old, new, force: forced, hosts }) => {
                stage(&hosts, Wish::Replace { old, new, forced }, output).await
            }
            Command::Capacity(Capacity { node, capacity, hosts }) => {
                stage(&hosts, Wish::Capacity { node, capacity }, output).await
            }
            Command::Zone(Zone { node, zone, hosts }) => {
                stage(&hosts, Wish::Zone { node, zone }, output).await
            }
            Command::Replicas(Replicas { replicas, hosts }) => {
                stage(&hosts, Wish::Replicas { replicas }, output).await
            }
            Command::Partitions(Partitions { partitions, hosts }) => {
                stage(&hosts, Wish::Partitions { partitions }, output).await
            }
            Command::Fallbacks(Fallbacks { fallbacks: FallbackCount(fallbacks), hosts }) => {
                stage(&hosts, Wish::Fallbacks { fallbacks }, output).await
            }
            Command::Forget(Forget { node, hosts }) => {
                irreversible::confirm(&format!("the cluster gives up the data that only the removed {node} has"), output)?;
                let gone = api::Forget { node };
                change::<serde_json::Value>(&hosts, "/v1/cluster/forget", &gone).await?;
                Ok(output.report(&Confirmation { done: "the cluster no longer waits for its data" })?)
            }
            Command::Recover(Recover { r#unsafe: true, hosts }) => {
                irreversible::confirm("the cluster drops the changes that only the lost voters have", output)?;
                Ok(output.report(&change::<Recovered>(&hosts, "/v1/cluster/recover", &json!({})).await?)?)
            }
            Command::ResolveFork(ResolveFork { keep, dry_run, hosts }) => {
                if !dry_run {
                    irreversible::confirm(&format!("the cluster drops the changes that {keep} lacks"), output)?;
                }
                let request = forks::ResolveFork { keep, dry_run };
                Ok(output.report(&change::<ForkResolution>(&hosts, "/v1/cluster/resolve-fork", &request).await?)?)
            }
            Command::Recover(_) => Err(failure(
                "recovery is only for a cluster that has permanently lost a majority of its voters: their latest \
                 commits, and data that only they had, are lost",
                "if they can be restarted, start them; otherwise add --unsafe. `rondel cluster members` shows \
                 the voters",
            )),
        }
    })
}

async fn commit(options: CommitOptions, output: Output) -> anyhow::Result<()> {
    let CommitOptions { plan, give_up_consistent, hosts } = options;
    // A user may have the permission to commit, but not to view.
    let staged =
        get::<Members>(&hosts, "/v1/cluster").await.map(|members| members.staged).unwrap_or_default();
    let permanent: Vec<String> =
        staged.iter().filter(|wish| is_permanent(wish)).map(Wish::to_string).collect();
    if !permanent.is_empty() {
        irreversible::confirm(&permanent.join("; "), output)?;
    }

    let (request, done) = (Commit { plan }, "the plan is committed; `rondel transfers` shows the progress");
    if !give_up_consistent {
        change::<serde_json::Value>(&hosts, "/v1/cluster/commit", &request).await?;
        return Ok(output.report(&Confirmation { done })?);
    }
    let acceptance = change(&hosts, "/v1/cluster/commit-accepting-loss", &request).await;
    let acceptance = acceptance.map_err(|error| unsupported(error, "--give-up-consistent"))?;
    Ok(output.report(&LossyCommitReport { done, acceptance })?)
}

fn is_permanent(wish: &Wish) -> bool {
    match wish {
        Wish::Leave { forced, .. } | Wish::Replace { forced, .. } => *forced,
        _ => matches!(wish, Wish::Replicas { .. } | Wish::Partitions { .. }),
    }
}

async fn confirm(Confirm { r#unsafe, hosts }: Confirm, output: Output) -> anyhow::Result<()> {
    if !r#unsafe {
        return Err(failure(
            "confirming asserts that no node's data directory was restored from a snapshot or copy: if one was, the \
             cluster state may fork, and consistent keys may lose writes",
            "if the voters that are down can be restarted, start them; otherwise check the data directories, and add \
             --unsafe. `rondel doctor` names the nodes",
        ));
    }
    let confirmation = change::<VoterConfirmation>(&hosts, "/v1/cluster/confirm", &json!({})).await;
    Ok(output.report(&confirmation.map_err(|error| unsupported(error, "`cluster confirm`"))?)?)
}

async fn accept_loss(AcceptLoss { dry_run, hosts }: AcceptLoss, output: Output) -> anyhow::Result<()> {
    if !dry_run {
        irreversible::confirm(
            "consistent keys that have lost most replicas continue with the values that are left",
            output,
        )?;
    }

    let path = "/v1/cluster/accept-loss";
    let acceptance: anyhow::Result<LossAcceptance> =
        if dry_run { get(&hosts, path).await } else { change(&hosts, path, &json!({})).await };
    Ok(output.report(&acceptance.map_err(|error| unsupported(error, "`cluster accept-loss`"))?)?)
}

async fn finalize(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    let status = get::<rondel_admin::api::status::Status>(hosts, "/v1/status").await;
    if !status.as_ref().is_ok_and(|status| status.cluster.finalized == Some(true)) {
        irreversible::confirm("finalizing rules out a downgrade", output)?;
    }

    let finalized = change::<Finalized>(hosts, "/v1/cluster/finalize", &json!({})).await;
    let finalized = finalized.map_err(|error| unsupported_release(error, "finalize"))?;
    for failure in &finalized.failed_switches {
        output.warn(format!("{failure}; finalize again once all members are up"));
    }

    let decisions = status.map(|status| status.upgrade_decisions()).unwrap_or_default();
    Ok(output.report(&FinalizeReport { finalized, decisions })?)
}

/// Explains a 404 from the route of a `cluster` subcommand, which only a release without that route returns.
pub(super) fn unsupported_release(error: anyhow::Error, command: &str) -> anyhow::Error {
    if kind(&error) != Kind::NotFound {
        return error;
    }
    failure(
        format!("the node runs an earlier release, which lacks `cluster {command}`; nothing was changed"),
        "upgrade all members first; `rondel doctor` shows their releases",
    )
}

async fn upgrade_transactions(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    let upgraded = change::<serde_json::Value>(hosts, "/v1/cluster/upgrade-transactions", &json!({})).await;
    upgraded.map_err(|error| unsupported(error, "`cluster upgrade-transactions`"))?;
    Ok(output.report(&Confirmation { done: "transactions use the current protocol" })?)
}

/// Explains a 404 from a route for consistent keys, which only a release without that route returns.
fn unsupported(error: anyhow::Error, feature: &str) -> anyhow::Error {
    if kind(&error) != Kind::NotFound {
        return error;
    }
    failure(
        format!("the node runs an earlier release, which lacks {feature}; nothing was changed"),
        "a cluster with such a member has no consistent keys, and does not need it; check --admin",
    )
}

/// Plans and commits the joining nodes, and prints the plan. If an operator has staged other changes, or consistent keys
/// would be lost, it only plans.
pub(super) async fn plan_and_commit(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    let plan: Plan = change(hosts, "/v1/cluster/plan", &json!({})).await?;
    if !plan.staged.is_empty() {
        output.note("other changes are staged, and would be committed with this one: review them first");
        return Ok(output.report(&plan)?);
    }
    if plan.register_loss.is_some() {
        output.note("the plan is not committed, because consistent keys would lose most of their replicas");
        return Ok(output.report(&plan)?);
    }
    change::<serde_json::Value>(hosts, "/v1/cluster/commit", &Commit { plan: Some(plan.plan.clone()) })
        .await?;
    Ok(output.report(&CommitReport { committed: plan })?)
}

async fn stage(hosts: &AdminHosts, staged: Wish, output: Output) -> anyhow::Result<()> {
    let answer: serde_json::Value = change(hosts, "/v1/cluster/stage", &staged).await?;
    Ok(output.report(&StageReport { staged, withdrawn: answer["withdrawn"] == true })?)
}

/// Sends a GET request, with failover between the hosts.
pub(super) async fn get<T: DeserializeOwned>(hosts: &AdminHosts, path: &str) -> anyhow::Result<T> {
    first(hosts, path, async |host: &str| admin_client::get(host, path).await).await
}

/// Sends a POST request, with failover between the hosts.
pub(super) async fn change<T: DeserializeOwned>(
    hosts: &AdminHosts,
    path: &str,
    body: &impl Serialize,
) -> anyhow::Result<T> {
    first(hosts, path, async |host: &str| admin_client::post(host, path, body).await).await
}

/// Tries the hosts in order, since a node that is starting or partitioned cannot answer.
pub(super) async fn first<T: DeserializeOwned>(
    hosts: &AdminHosts,
    path: &str,
    ask: impl AsyncFn(&str) -> anyhow::Result<Answer>,
) -> anyhow::Result<T> {
    let (mut unable, mut problems) = (None, Vec::new());
    for host in hosts.resolve()? {
        match ask(&host).await {
            Ok(answer) if answer.status == StatusCode::SERVICE_UNAVAILABLE => {
                unable.get_or_insert_with(|| refused(&host, &answer));
            }
            Ok(answer) if answer.status.is_success() => return admin_client::decode(&answer, &host, path),
            Ok(answer) => return Err(refused(&host, &answer)),
            Err(error) => problems.push(message(&error)),
        }
    }
    Err(unable.unwrap_or_else(|| nobody(&problems)))
}

pub(super) fn refused(host: &str, answer: &Answer) -> anyhow::Error {
    let refusal = answer.refusal().unwrap_or_else(|| format!("{host} answers {}", answer.status));
    let advice = answer.advice().unwrap_or_else(|| "check that the node runs this release".into());
    let kind = match answer.status {
        StatusCode::NOT_FOUND => Kind::NotFound,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => Kind::Unavailable,
        _ => Kind::Failed,
    };
    failure_of(kind, refusal, advice)
}

fn nobody(problems: &[String]) -> anyhow::Error {
    failure_of(
        Kind::Unavailable,
        format!("no node answers: {}", problems.join("; ")),
        "start one with `rondel start` or `rondel dev`, or name a node with --url, or its admin listener with --admin",
    )
}
