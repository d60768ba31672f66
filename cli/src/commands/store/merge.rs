//! `rondel store merge`: runs a full merge on running nodes, which removes deleted values from their disks.

use super::missed_deletes;
use crate::{
    admin_client,
    commands::{cluster, times, wait::Wait},
    failure::{Kind, advice, failure, failure_of, kind},
    output::{Output, Report, counted, message},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use indicatif::HumanBytes;
use rondel_admin::{
    api::{cluster::Members, store::FullMerge},
    client::Answer,
};
use serde::Serialize;
use serde_json::json;
use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

const PATH: &str = "/v1/store/merge";
const POLL_EVERY: Duration = Duration::from_millis(250);
/// The pause between two notes on a node's progress.
const NOTE_EVERY: Duration = Duration::from_secs(10);

/// Which nodes merge.
///
/// Each node that --admin names rewrites all its data files and its log while it serves. It continues if this command is
/// interrupted, and after a restart.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Do not wait for the result
    #[arg(long)]
    no_wait: bool,
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds, conflicts_with = "no_wait")]
    timeout: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Starts the merges, and reports their outcome.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        // The addresses of a local cluster leave out its stopped nodes, which keep their deleted values.
        let not_running = |name| {
            failure_of(
                Kind::Unavailable,
                format!("{name} does not run"),
                "start it, and run the command again",
            )
        };
        let mut errors: Vec<_> = options.hosts.stopped()?.into_iter().map(not_running).collect();

        let hosts = options.hosts.resolve()?;
        let mut wait = Wait::begin(options.timeout, "rondel doctor", output);
        let lagging = missed_deletes::find(&hosts, (!options.no_wait).then_some(&mut wait)).await?;
        errors.extend(lagging);

        // By name, because two addresses may lead to one node.
        let mut started = BTreeMap::new();
        for host in hosts {
            match decode(&host, admin_client::post(&host, PATH, &json!({})).await) {
                Ok(merge) => _ = started.insert(merge.node.clone(), (host, merge)),
                Err(error) => errors.push(error),
            }
        }
        if !started.is_empty() {
            warn_of_other_members(&options.hosts, |name| started.contains_key(name), output).await;
        }

        let mut nodes = Vec::new();
        for (host, merge) in started.into_values() {
            let outcome =
                if options.no_wait { Ok(merge) } else { until_merged(&host, merge, &wait, output).await };
            match outcome {
                Ok(merge) => nodes.push(merge),
                Err(error) => errors.push(error),
            }
        }

        let report = MergeReport { nodes };
        if !report.nodes.is_empty() {
            output.report_outcome(&report)?;
        }
        check_all_answered(errors)?;
        report.check_all_rewritten()
    })
}

fn decode(host: &str, answer: anyhow::Result<Answer>) -> anyhow::Result<FullMerge> {
    let answer = answer.map_err(|error| {
        let advice = advice(&error).unwrap_or("run the command again when the node is up");
        failure_of(Kind::Unavailable, message(&error), advice)
    })?;
    if !answer.status.is_success() {
        return Err(cluster::refused(host, &answer));
    }
    admin_client::decode(&answer, host, PATH)
}

async fn warn_of_other_members(hosts: &AdminHosts, is_merging: impl Fn(&str) -> bool, output: Output) {
    let Ok(Members { members, .. }) = cluster::get(hosts, "/v1/cluster").await else { return };
    let others: Vec<_> =
        members.into_iter().map(|member| member.name).filter(|name| !is_merging(name)).collect();
    if !others.is_empty() {
        output.warn(format!("deleted values stay on {}; name all members with --admin", others.join(", ")));
    }
}

/// Polls a node until its merge has ended.
async fn until_merged(
    host: &str,
    mut merge: FullMerge,
    wait: &Wait,
    output: Output,
) -> anyhow::Result<FullMerge> {
    let name = merge.node.clone();
    let mut note_at = rt::now() + NOTE_EVERY;
    while merge.running {
        if rt::now() >= note_at {
            output.note(describe(&merge));
            note_at = rt::now() + NOTE_EVERY;
        }
        rt::sleep(POLL_EVERY).await;

        merge = decode(host, admin_client::get(host, PATH).await)?;
        if merge.node != name {
            return Err(failure(
                format!("{host} has answered as both {name} and {}", merge.node),
                "give --admin the nodes' own addresses, not that of a load balancer",
            ));
        }
        if merge.running {
            wait.check_timeout(&describe(&merge))?;
        }
    }

    if merge.completed == 0 {
        return Err(failure(format!("{name} has restarted during its merge"), "run the command again"));
    }
    Ok(merge)
}

fn check_all_answered(mut errors: Vec<anyhow::Error>) -> anyhow::Result<()> {
    if errors.len() <= 1 {
        return errors.pop().map_or(Ok(()), Err);
    }
    let messages: Vec<_> = errors.iter().map(message).collect();
    Err(failure_of(
        errors.first().map_or(Kind::Unavailable, kind),
        format!("not every node has removed its deleted values: {}", messages.join("; ")),
        "check `rondel status` and the admin listeners that --admin names, and run the command again",
    ))
}

fn describe(merge: &FullMerge) -> String {
    let node = &merge.node;
    match merge {
        FullMerge { running: false, retained_files: 0, .. } => format!("{node}: merged"),
        FullMerge { running: false, retained_files, .. } => {
            format!("{node}: merged, except for {}", counted(*retained_files, "file"))
        }
        FullMerge { lacking_bytes: 1.., .. } => {
            format!("{node}: waiting until {} more are free on its disk", HumanBytes(merge.lacking_bytes))
        }
        FullMerge { left_bytes: 0, .. } => format!("{node}: merging"),
        FullMerge { left_bytes, .. } => format!("{node}: merging, {} left", HumanBytes(*left_bytes)),
    }
}

#[derive(Serialize)]
struct MergeReport {
    nodes: Vec<FullMerge>,
}

impl MergeReport {
    fn check_all_rewritten(&self) -> anyhow::Result<()> {
        let incomplete = self.nodes.iter().filter(|merge| !merge.running && merge.retained_files > 0);
        let names: Vec<_> = incomplete.map(|merge| merge.node.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(failure(
            format!(
                "deleted values may remain on {}, in files that could not be rewritten",
                names.join(", ")
            ),
            "run the command again once `rondel doctor` reports no corruption; the node's log has details",
        ))
    }
}

impl Report for MergeReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.nodes.iter().try_for_each(|merge| writeln!(out, "{}", describe(merge)))
    }
}
