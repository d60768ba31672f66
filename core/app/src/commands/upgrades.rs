//! The commands and the status lines for the types and formats that a release has changed.

use crate::{Result, program::Program};
use clap::Subcommand;
use rondel_core::{Cluster, node::Upgrade};

#[derive(Subcommand, Debug, PartialEq, Eq)]
pub(crate) enum UpgradeCommand {
    /// List the changed types that this node still needs conversions for
    Status,
    /// Use the new types now. Afterwards no node can go back to the previous release
    Commit,
}

impl UpgradeCommand {
    pub(super) async fn run(self, cluster: &Cluster, program: &Program) -> Result<String> {
        if self == Self::Commit {
            let is_needed = !cluster.operator().upgrades().is_empty();
            cluster.operator().use_new_layouts().await?;
            if !is_needed {
                return Err("nothing was committed: this node's release has no unfinished upgrade. If other nodes have a \
                           later release, upgrade this one first".into());
            }
        }

        let lines = progress(cluster, program);
        Ok(if lines.is_empty() { "this node's release has no unfinished upgrade\n".into() } else { lines })
    }
}

pub(super) async fn finalize(cluster: &Cluster) -> Result<String> {
    if cluster.is_finalized() {
        return Ok("the cluster is already finalized\n".into());
    }

    cluster.operator().finalize().await?;
    Ok("the cluster is finalized\n".into())
}

/// Returns a line that asks for [`finalize`], once all members are upgraded.
pub(super) fn reminder(cluster: &Cluster, program: &Program) -> Option<String> {
    cluster.operator().can_finalize().then(|| {
        format!("all members are upgraded: `{program} cluster finalize` enables the new formats, and rules out a downgrade\n")
    })
}

/// Returns a line for each type whose upgrade is unfinished.
pub(super) fn progress(cluster: &Cluster, program: &Program) -> String {
    let members = cluster.status().members;
    let line = |upgrade: Upgrade| {
        let lacking = members.iter().filter(|member| upgrade.lacking.contains(&member.node));
        let mut names: Vec<&str> = lacking.map(|member| member.name.as_str()).collect();
        names.sort_unstable();

        let stage = match &names[..] {
            _ if upgrade.is_decided => "uses its new type; this node still converts stored values".into(),
            [] => format!(
                "keeps its earlier type until the delay ends, or until `{program} cluster upgrade commit`"
            ),
            _ => format!("waits for members that are down or not upgraded: {}", names.join(", ")),
        };
        format!("`{}` {stage}\n", upgrade.service)
    };
    cluster.operator().upgrades().into_iter().map(line).collect()
}
