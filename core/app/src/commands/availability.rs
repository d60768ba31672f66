//! The commands for safe restarts and automatic replacement.

use crate::Result;
use clap::{Subcommand, ValueEnum};
use rondel_core::{
    Cluster,
    node::{MemberNames, UnsafeStopError},
    proto::id::NodeId,
};
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Subcommand, Debug, PartialEq, Eq)]
pub(crate) enum AvailabilityCommand {
    /// Succeed only if every partition keeps a healthy majority without a member
    MayStop {
        /// The member's name or id [default: this node]
        node: Option<String>,
        /// Wait until the member may be stopped
        #[arg(long)]
        wait: bool,
    },
    /// Show or set when a member that is down is removed, and its replicas are rebuilt
    AutoReplace {
        /// Remove a member after it has been down for this many seconds
        #[arg(long, value_name = "SECONDS", conflicts_with = "off")]
        after: Option<u64>,
        /// Never remove a member automatically
        #[arg(long)]
        off: bool,
    },
    /// Suspend or resume automatic replacement
    Maintenance { step: MaintenanceStep },
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MaintenanceStep {
    Begin,
    End,
}

impl AvailabilityCommand {
    pub(super) async fn run(self, cluster: &Cluster) -> Result<String> {
        match self {
            Self::MayStop { node, wait } => {
                let node =
                    node.map_or(Ok(cluster.node()), |name| MemberNames::of_members(cluster).node(&name))?;
                return may_stop(cluster, node, wait).await;
            }
            Self::AutoReplace { after: None, off: false } => {}
            Self::AutoReplace { after, .. } => {
                cluster.operator().replace_members_after(after.map(Duration::from_secs)).await?
            }
            Self::Maintenance { step } => {
                cluster.operator().set_maintenance(step == MaintenanceStep::Begin).await?
            }
        }

        let policy = cluster.operator().replacement_policy();
        let suspension =
            if policy.is_maintenance { "; maintenance is declared, so no member is removed" } else { "" };
        Ok(match policy.after {
            Some(after) => format!("automatic replacement begins after {} s{suspension}\n", after.as_secs()),
            None => format!("automatic replacement is off{suspension}\n"),
        })
    }
}

async fn may_stop(cluster: &Cluster, node: NodeId, waits: bool) -> Result<String> {
    loop {
        match cluster.operator().may_stop(node).await {
            Ok(()) => return Ok("the node may be stopped\n".into()),
            Err(UnsafeStopError::NotYet(_)) if waits => cluster.env().sleep(RETRY_PAUSE).await,
            Err(error) => return Err(format!("the node is needed: {error}").into()),
        }
    }
}
