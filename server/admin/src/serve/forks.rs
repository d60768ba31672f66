//! The admin route that resolves a fork of the cluster state. It is for administrators only, since keeping a branch may
//! bring back removed users.

use super::{
    cluster::{Answer, Names, running},
    node::NodeAdmin,
};
use crate::api::forks::{Difference, DroppedBranch, ForkResolution, ResolveFork};
use axum::{
    Json,
    extract::{State, rejection::JsonRejection},
};
use rondel_core::consensus;
use std::sync::Arc;

/// Name prefixes of the parts of the cluster state, with their labels for operators.
const KINDS: [(&str, &str); 5] = [
    ("access/role/", "user or group "),
    ("kv/type/", "bucket type "),
    ("kv/bucket/", "properties of the bucket "),
    ("rondel-links/", "link "),
    ("member/", "member "),
];

pub(super) async fn resolve(
    State(node): State<Arc<NodeAdmin>>,
    request: Result<Json<ResolveFork>, JsonRejection>,
) -> Answer<ForkResolution> {
    let (cluster, Json(ResolveFork { keep, dry_run })) = (running(&node)?, request?);
    let resolution =
        cluster.operator().resolve_fork(Names::of_members(cluster).node(&keep)?, dry_run).await?;
    let dropped = resolution.dropped.into_iter().map(|branch| DroppedBranch {
        nodes: branch.nodes,
        entries: branch.entries,
        differences: branch.differences.iter().map(difference).collect(),
    });
    let (to_restart, pending) = (resolution.to_restart, resolution.pending);
    Ok(Json(ForkResolution { kept: keep, dry_run, dropped: dropped.collect(), to_restart, pending }))
}

fn difference(consensus::Difference { name, kept, dropped, .. }: &consensus::Difference) -> Difference {
    let named = KINDS.iter().find_map(|(prefix, kind)| Some(format!("{kind}{}", name.strip_prefix(prefix)?)));
    let what = named.unwrap_or_else(|| match name.as_str() {
        "ring" => "ownership of the ring".to_owned(),
        "staged" => "staged changes".to_owned(),
        "access/switch" => "whether security is on".to_owned(),
        _ => format!("setting {name}"),
    });
    // Other sets hold password hashes and keys.
    let json = dropped.as_ref().filter(|_| name.starts_with("kv/"));
    let json = json.and_then(|json| serde_json::from_slice::<serde_json::Value>(json).ok());
    let dropped_properties = json.and_then(|json| json.get("props").cloned());
    Difference { what, in_kept: kept.is_some(), in_dropped: dropped.is_some(), dropped_properties }
}
