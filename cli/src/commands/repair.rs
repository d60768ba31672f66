//! `rondel repair`: shows and triggers anti-entropy, manages quarantined items, and salvages removed nodes.

use super::{
    cluster,
    s3::{WORK_GOES_ON, post_long},
    times,
    wait::{Wait, WaitArgs},
};
use crate::{
    failure::{Kind, failure, failure_of},
    irreversible,
    output::Output,
    rt,
    targets::AdminHosts,
};
use clap::{Args, Subcommand};
use rondel_admin::api::repair::{AsideFate, RepairScope, Repairs, SalvageReport, SalvageRequest, SetAside};
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

/// Polling interval while waiting for anti-entropy.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What to do about the replicas.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show when anti-entropy last found each partition's replicas in sync, and what it repaired
    Status(Status),
    /// Run anti-entropy now, and wait until all replicas are in sync
    Now(Start),
    /// Show the quarantined items: those from a stale data directory that may have been deleted since
    #[command(visible_alias = "quarantine")]
    SetAside(Aside),
    /// Copy the writes that only removed nodes have from their data directories. Deleted keys may return
    Salvage(Salvage),
}

/// The directories to salvage.
#[derive(Args, Debug)]
pub(crate) struct Salvage {
    /// The data directories of all removed nodes, on the machine of the member that --admin names
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// What to show.
#[derive(Args, Debug)]
pub(crate) struct Status {
    #[command(flatten)]
    hosts: AdminHosts,
}

/// What to compare.
#[derive(Args, Debug)]
pub(crate) struct Start {
    /// Only this partition
    #[arg(long, value_name = "NUMBER")]
    partition: Option<u16>,
    /// Do not wait for the result
    #[arg(long)]
    no_wait: bool,
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds, conflicts_with = "no_wait")]
    timeout: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// What becomes of items that were set aside.
#[derive(Args, Debug)]
pub(crate) struct Aside {
    /// Restore the items: they were not deleted
    #[arg(long, conflicts_with = "discard")]
    restore: bool,
    /// Discard the items: they were deleted
    #[arg(long)]
    discard: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Runs a `rondel repair` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Status(Status { hosts }) => {
                let repairs: Repairs = cluster::get(&hosts, "/v1/repair").await?;
                Ok(output.report(&repairs)?)
            }
            Command::Now(start) => now(&start, output).await,
            Command::Salvage(options) => salvage(&options, output).await,
            Command::SetAside(aside) => {
                if aside.discard {
                    irreversible::confirm("the quarantined items are deleted", output)?;
                }
                let items: SetAside = match (aside.restore, aside.discard) {
                    (false, false) => cluster::get(&aside.hosts, "/v1/repair/set-aside").await?,
                    (restore, _) => {
                        let fate = AsideFate { restore };
                        cluster::change(&aside.hosts, "/v1/repair/set-aside", &fate).await?
                    }
                };
                let mut remaining = 0;
                if aside.restore {
                    remaining = cluster::get::<SetAside>(&aside.hosts, "/v1/repair/set-aside")
                        .await?
                        .members
                        .values()
                        .sum();
                }

                // The report on no restored item would say that the quarantine is empty.
                if remaining > 0 && items.members.values().all(|restored| *restored == 0) {
                    return Err(failure_of(
                        Kind::Conflict,
                        unrestorable(remaining),
                        "remove them with --discard",
                    ));
                }
                output.report_outcome(&items)?;
                check_all_answered(&items)?;
                if remaining > 0 {
                    output.warn(unrestorable(remaining));
                }
                Ok(())
            }
        }
    })
}

fn unrestorable(count: u64) -> String {
    format!(
        "items that stay in quarantine, because they are unreadable or their counters were folded since: {count}"
    )
}

async fn salvage(options: &Salvage, output: Output) -> anyhow::Result<()> {
    let directories = options.directories.iter().map(std::path::absolute).collect::<Result<_, _>>()?;
    let request = SalvageRequest::new(directories);
    let work = post_long::<SalvageReport>(&options.hosts, "/v1/repair/salvage", &request);
    let advice = format!("keep the directories: {WORK_GOES_ON}");
    let report = options.wait.until("the salvage of the directories", &advice, output, work).await?;

    output.report_outcome(&report)?;
    if report.unreadable > 0 {
        return Err(failure(
            "some data is corrupt or incomplete, and was not salvaged",
            "the node's log names the S3 objects. Give the directories of all removed nodes in one command. If you did, or \
             `rondel s3 gc --force` has deleted the data, restore a backup or use the copies of `rondel s3 lost-found`",
        ));
    }
    Ok(())
}

/// Fails if `--restore` or `--discard` did not reach every member.
fn check_all_answered(items: &SetAside) -> anyhow::Result<()> {
    if !items.settled || items.silent.is_empty() {
        return Ok(());
    }
    Err(failure_of(
        Kind::Unavailable,
        format!("no answer from {}, where items may still be quarantined", items.silent.join(", ")),
        "start the members that are down, and run the command again",
    ))
}

async fn now(start: &Start, output: Output) -> anyhow::Result<()> {
    let began = rt::now();
    let partition = start.partition;
    let mut wait = Wait::begin(start.timeout, "rondel repair status", output);

    let mut repairs: Repairs =
        cluster::change(&start.hosts, "/v1/repair/now", &RepairScope { partition }).await?;
    while !start.no_wait && !repairs.are_equal_within(millis_since(began), partition) {
        let awaited = awaited(&repairs, millis_since(began), partition);
        wait.check_timeout(&awaited)?;
        match repairs.silent.is_empty() {
            true => wait.note_if_long(&awaited),
            false => wait.note(&awaited),
        }

        rt::sleep(LOOK_EVERY).await;
        repairs = cluster::get(&start.hosts, "/v1/repair").await?;
    }
    Ok(output.report(&repairs)?)
}

/// Names the members that hold up a repair.
fn awaited(repairs: &Repairs, within_ms: u64, only: Option<u16>) -> String {
    if !repairs.silent.is_empty() {
        return format!("{}, which must be up", repairs.silent.join(", "));
    }
    format!("equal replicas on {}", repairs.unequal_members(within_ms, only).join(", "))
}

fn millis_since(began: Instant) -> u64 {
    u64::try_from((rt::now() - began).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn restoring_or_discarding_fails_if_a_member_did_not_answer() {
        let check = |settled: bool, silent: &[&str]| {
            let items = json!({ "members": { "node1": 0 }, "settled": settled, "silent": silent });
            check_all_answered(&serde_json::from_value(items).unwrap())
        };
        assert!(check(true, &["node2"]).unwrap_err().to_string().contains("no answer from node2"));
        assert!(check(true, &[]).is_ok() && check(false, &["node2"]).is_ok());
    }
}
