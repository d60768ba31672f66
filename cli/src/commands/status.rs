//! `rondel status`: the cluster as one of its nodes sees it.

use crate::{
    admin_client,
    failure::{Kind, failure, failure_of},
    output::{Output, Report, message},
    reports::workers::WorkerListing,
    rt,
    targets::AdminHosts,
};
use clap::Args;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_admin::api::status::{Health, Status};
use std::{
    io::{self, Write},
    time::Duration,
};

/// The status endpoint.
const PATH: &str = "/v1/status";
/// The same, but the node also queries its peers. An older release reports only itself.
const PATH_OF_ALL: &str = "/v1/status?of=all";
const HEALTH_PATH: &str = "/health";
/// Timeout per node, so that a hung node does not delay the rest.
pub(super) const STATUS_WITHIN: Duration = Duration::from_secs(2);

/// How much longer a node may take that the cluster has marked down. It may only be cut off from the others.
const DOWN_NODE_WAIT: Duration = Duration::from_millis(400);

/// Whom to ask for what.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Only check whether the first node that answers is ready, and fail if it is not
    #[arg(long)]
    health: bool,
    /// List the background workers, such as hinted handoff, with their panics and errors
    #[arg(long, conflicts_with = "health")]
    workers: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Fetches and prints the status.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let hosts = options.hosts.resolve()?;
    rt::single_threaded()?.block_on(async {
        if options.health {
            let (host, health) = first_health(&hosts).await?;
            output.report_outcome(&health)?;
            return match health.reason {
                Some(reason) if !health.serving => {
                    Err(failure(format!("{host} is not ready: {reason}"), "see its log"))
                }
                _ => Ok(()),
            };
        }

        let status = status_of(&options.hosts).await?;
        if options.workers {
            return Ok(output.report(&WorkerListing::of(&status))?);
        }
        Ok(output.report(&status)?)
    })
}

/// Returns the cluster's status, including the stopped nodes of a local cluster.
pub(super) async fn status_of(hosts: &AdminHosts) -> anyhow::Result<Status> {
    let mut status = status(&hosts.resolve()?).await?;
    for name in hosts.stopped()? {
        // A node that `rondel dev` has stopped may have been started by hand.
        if !status.reports().any(|node| node.name == name) {
            status.mark_down(&name);
        }
    }

    status.evaluate_rules();
    Ok(status)
}

/// Combines the first ready node's view with each queried node's own status. Gossip lags by a second or two, and "no
/// hints" must be accurate.
async fn status(hosts: &[String]) -> anyhow::Result<Status> {
    let ask = async |host: &String| {
        let answer = admin_client::get_within(host, PATH, STATUS_WITHIN).await?;
        match answer.refusal() {
            Some(refusal) if matches!(answer.status.as_u16(), 401 | 403) => {
                Err(DeniedError(format!("{host}: {refusal}")).into())
            }
            Some(refusal) => Err(anyhow::anyhow!("{host}: {refusal}")),
            None => admin_client::decode::<Status>(&answer, host, PATH),
        }
    };
    let mut pending = FuturesUnordered::from_iter(
        hosts.iter().enumerate().map(async |(index, host)| (index, ask(host).await)),
    );
    let mut answers =
        Vec::from_iter(hosts.iter().map(|host| Err(anyhow::anyhow!("{host} did not answer in time"))));
    let mut limit = Duration::MAX;
    while let Ok(Some((index, answer))) = rt::timeout(limit, pending.next()).await {
        answers[index] = answer;
        if are_others_down(&answers) {
            limit = DOWN_NODE_WAIT;
        }
    }

    let (mut statuses, mut problems) = (Vec::new(), Vec::new());
    for (host, answer) in hosts.iter().zip(answers) {
        match answer {
            Ok(status) => statuses.push((host, status)),
            Err(error) => problems.push(error),
        }
    }
    let serving = statuses.iter().position(|(_, status)| status.node.serving).unwrap_or(0);
    if statuses.is_empty() {
        return Err(nobody(&problems));
    }
    let (host, mut base) = statuses.swap_remove(serving);
    for (_, other) in &statuses {
        base.merge(other);
    }
    // Most admin listeners are reachable only from their own machine.
    if let Ok(answer) = admin_client::get_within(host, PATH_OF_ALL, STATUS_WITHIN).await
        && let Ok(whole) = admin_client::decode::<Status>(&answer, host, PATH_OF_ALL)
    {
        base.cluster.set_aside_items = whole.cluster.set_aside_items;
        base.cluster.large_groups = whole.cluster.large_groups;
        base.cluster.feed_problems = whole.cluster.feed_problems;
        base.cluster.s3_backlogs = whole.cluster.s3_backlogs;
        base.cluster.dynamodb_lag_s = whole.cluster.dynamodb_lag_s;
        base.cluster.delegation_problems = whole.cluster.delegation_problems;
        whole.others.into_iter().for_each(|node| base.add_report(node));
    }
    base.unanswered = problems.iter().map(message).collect();
    Ok(base)
}

/// Whether some members are marked down, and all others have answered.
fn are_others_down(answers: &[anyhow::Result<Status>]) -> bool {
    let statuses = Vec::from_iter(answers.iter().flatten());
    let Some(first) = statuses.first() else { return false };
    let has_answered = |name: &str| statuses.iter().any(|status| status.node.name == name);
    let absent = Vec::from_iter(first.members.iter().filter(|member| !has_answered(&member.name)));
    !absent.is_empty() && absent.iter().all(|member| member.down_ms.is_some())
}

/// Returns the first host that answers, and its health.
pub(super) async fn first_health(hosts: &[String]) -> anyhow::Result<(String, Health)> {
    let mut problems = Vec::new();
    for host in hosts {
        match admin_client::get(host, HEALTH_PATH).await {
            Ok(answer) => return Ok((host.clone(), admin_client::decode(&answer, host, HEALTH_PATH)?)),
            Err(error) => problems.push(error),
        }
    }
    Err(nobody(&problems))
}

/// A node has answered, but has refused the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DeniedError(String);

fn nobody(problems: &[anyhow::Error]) -> anyhow::Error {
    if let Some(denied) = problems.iter().find(|problem| problem.is::<DeniedError>()) {
        return failure_of(
            Kind::Failed,
            message(denied),
            "log in as a user with `rondel.view`, or run the command as root on a node",
        );
    }
    failure_of(
        Kind::Unavailable,
        format!("no node answers: {}", problems.iter().map(message).collect::<Vec<_>>().join("; ")),
        "start one with `rondel start` or `rondel dev`, or name an admin listener with --admin",
    )
}

impl Report for Health {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.serving {
            writeln!(out, "serving")?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))
    }
}
