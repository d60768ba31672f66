//! The reachability matrix of `rondel doctor`: how each node reaches the two listeners of its peers.

use crate::output::Table;
use rondel_admin::api::{
    network::{NetworkPath, PathState},
    status::{DOWN, Status},
};
use serde::Serialize;
use std::io::{self, Write};

/// The paths from one member to another. A node of an earlier release reports none.
#[derive(Serialize)]
pub(crate) struct MemberPaths {
    from: String,
    to: String,
    cluster: Option<NetworkPath>,
    bulk: Option<NetworkPath>,
    #[serde(skip)]
    is_target_down: bool,
}

impl MemberPaths {
    /// Returns the paths that the nodes have reported, sorted by name.
    pub(crate) fn all(status: &Status) -> Vec<Self> {
        let mut all = Vec::new();
        for node in status.reports() {
            for to in &node.connections {
                let Some(member) = status.members.iter().find(|member| member.name == to.member) else {
                    continue;
                };
                all.push(Self {
                    from: node.name.clone(),
                    to: to.member.clone(),
                    cluster: to.cluster.clone(),
                    bulk: to.bulk.clone(),
                    is_target_down: member.state == DOWN,
                });
            }
        }

        all.sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
        all
    }

    /// Whether a member that is up does not answer directly.
    pub(crate) fn is_impaired(&self) -> bool {
        !self.is_target_down && (self.has(PathState::Relayed) || self.has(PathState::Unreachable))
    }

    pub(crate) fn has(&self, state: PathState) -> bool {
        self.cluster.iter().chain(&self.bulk).any(|path| path.state == state)
    }
}

pub(crate) fn write_paths(all: &[MemberPaths], out: &mut dyn Write) -> io::Result<()> {
    let mut table = Table::new(["FROM", "TO", "REQUESTS", "BULK TRANSFERS"]);
    for paths in all {
        table.row([
            paths.from.clone(),
            paths.to.clone(),
            cell(paths.cluster.as_ref()),
            cell(paths.bulk.as_ref()),
        ]);
    }
    table.write(out)
}

fn cell(path: Option<&NetworkPath>) -> String {
    let Some(path) = path else { return "not reported".to_owned() };
    let route = match (path.state, &path.relay) {
        (PathState::Direct, _) => "direct".to_owned(),
        (PathState::Relayed, Some(relay)) => format!("via {relay}"),
        (PathState::Unreachable, _) => return format!("unreachable at {}", path.address),
        _ => return "unknown".to_owned(),
    };

    let rtt_ms = path.rtt_us.unwrap_or(0) as f64 / 1e3;
    format!("{route}, {rtt_ms:.1} ms, {:.1} % lost", path.loss_percent())
}
