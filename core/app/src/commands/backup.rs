//! The commands for backups. The node reads and writes the files, except that `verify` needs no node.

use super::{GROUP, report};
use crate::{Result, backup_file, escape::escape_controls, socket};
use clap::Subcommand;
use rondel_core::{
    Cluster,
    backup::{self, BackupSummary, RestoreError},
    env::Env,
    node::MemberState,
    vnode::BoxError,
};
use std::path::{Path, PathBuf};

#[derive(Subcommand, Debug, PartialEq, Eq)]
pub(crate) enum BackupCommand {
    /// Save the whole cluster's data to a file on this node's machine
    Create {
        /// The new file
        file: PathBuf,
        /// Replace the file if it exists, once the new backup is complete
        #[arg(long)]
        force: bool,
    },
    /// Check that a backup is complete and undamaged, and list its contents. This needs no node
    Verify {
        /// The backup
        file: PathBuf,
    },
    /// Load a backup into a new cluster that was founded with --for-restore, and then start the program
    Restore {
        /// The backup
        file: PathBuf,
        /// Leave out this table, or this type of entity, register or task. May be repeated
        #[arg(long, value_name = "NAME")]
        without: Vec<String>,
        /// Only check that the node's program can read every value. This works in any cluster
        #[arg(long)]
        dry_run: bool,
    },
}

impl BackupCommand {
    /// Runs in the operator's process, whose working directory is not the node's.
    pub(crate) async fn send(self, env: &Env, dir: &Path) -> Result<String> {
        let (verb, file, switch, without) = match self {
            Self::Verify { file } => return verify(env, &file).await,
            Self::Create { file, force } => ("create", file, force.then_some("--force"), Vec::new()),
            Self::Restore { file, without, dry_run } => {
                ("restore", file, dry_run.then_some("--dry-run"), without)
            }
        };
        let file = std::path::absolute(file)?;
        let file = file.to_str().ok_or("the file's path is not valid UTF-8: use another directory")?;

        let mut words: Vec<String> =
            [GROUP, "backup", verb, file].into_iter().chain(switch).map(str::to_owned).collect();
        words.extend(without.iter().map(|name| format!("--without={name}")));
        socket::send(env, dir, &words).await
    }

    pub(super) async fn run(self, cluster: &Cluster) -> Result<String> {
        match self {
            Self::Create { file, force } => create(cluster, &file, force).await,
            Self::Verify { file } => verify(cluster.env(), &file).await,
            Self::Restore { file, without, dry_run: false } => restore(cluster, &file, &without).await,
            Self::Restore { file, without, dry_run: true } => {
                let mut file = backup_file::open(&file).await?;
                let summary = cluster.check_backup(&mut file, &without).await.map_err(with_advice)?;
                Ok(contents(cluster.env(), &summary)
                    + "this program can restore the backup; nothing was changed\n")
            }
        }
    }
}

async fn create(cluster: &Cluster, file: &Path, may_replace: bool) -> Result<String> {
    let summary = backup_file::create(cluster, file, may_replace).await?;
    tracing::info!(file = %file.display(), "a backup is complete");

    let mut warning = match cluster.record_backup(&summary).await {
        Ok(()) => String::new(),
        Err(error) => format!("warning: the metrics may not show this backup: {error}\n"),
    };
    // Core knows of such keys only if the member has lived to gossip about them.
    let down = cluster.status().members.into_iter().filter(|member| member.state == MemberState::Down);
    warning.extend(down.map(|member| {
        format!("warning: {} is down, so any keys with one replica that it holds are missing\n", member.name)
    }));

    Ok(format!("{}{warning}saved to {}\n", contents(cluster.env(), &summary), file.display()))
}

async fn verify(env: &Env, file: &Path) -> Result<String> {
    let summary = backup::verify(&mut backup_file::open(file).await?).await?;
    Ok(contents(env, &summary) + "the backup is complete and undamaged\n")
}

async fn restore(cluster: &Cluster, file: &Path, without: &[String]) -> Result<String> {
    let outcome = cluster.restore(&mut backup_file::open(file).await?, without).await.map_err(with_advice)?;
    if outcome.was_complete {
        return Ok("this backup was restored before; nothing was changed\n".into());
    }

    tracing::info!(file = %file.display(), "a restore is complete");
    Ok(contents(cluster.env(), &outcome.backup) + "restored: the program now starts on all nodes\n")
}

/// Adds the flags, which core does not know.
fn with_advice(error: RestoreError) -> BoxError {
    let advice = match &error {
        RestoreError::NotAwaited => "start its first node with an empty --data, --found and --for-restore",
        RestoreError::UnknownService { .. } | RestoreError::UnknownShape { .. } => {
            "--without NAME leaves a type out"
        }
        _ => return error.into(),
    };
    format!("{error}\nnothing was changed; {advice}").into()
}

fn contents(env: &Env, summary: &BackupSummary) -> String {
    let age = report::span(env.unix_ms().saturating_sub(summary.began_ms));
    let rows = summary
        .services
        .iter()
        .map(|service| [escape_controls(&service.name), service.kind.to_string(), service.keys.to_string()]);
    format!(
        "backup {:032x}, begun {age} ago\n{}",
        summary.id,
        report::table(["NAME", "KIND", "KEYS"], rows.collect())
    )
}
