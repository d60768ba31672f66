//! Admin routes for anti-entropy, quarantined items and salvage.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, Names, running},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::api::repair::{
    AsideFate, Member, Partition, RepairScope, Repairs, SalvageReport, SalvageRequest, SetAside,
};
use axum::{
    Json,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::Permission::{Administer, Operate, View};
use rondel_core::node::{self, Cluster, SalvageError, Salvaged};
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, sync::Arc};

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    Resources::new(authorizer)
        .route(View, "/v1/repair", get(status))
        .route(Operate, "/v1/repair/now", post(now))
        .route(View, "/v1/repair/set-aside", get(set_aside))
        .route(Operate, "/v1/repair/set-aside", post(deal_with_aside))
        .route(Administer, "/v1/repair/salvage", post(salvage))
}

async fn status(State(node): State<Arc<NodeAdmin>>) -> Answer<Repairs> {
    let cluster = running(&node)?;
    let names = Names::of_members(cluster);
    Ok(Json(shown(&names, &cluster.operator().repairs().await)))
}

async fn now(
    State(node): State<Arc<NodeAdmin>>,
    now: Result<Json<RepairScope>, JsonRejection>,
) -> Answer<Repairs> {
    let (cluster, Json(RepairScope { partition })) = (running(&node)?, now?);
    let partitions = cluster.status().partitions;
    if let Some(partition) = partition.filter(|partition| usize::from(*partition) >= partitions) {
        return Err(ErrorResponse {
            status: StatusCode::NOT_FOUND,
            message: format!("there is no partition {partition}"),
            advice: "`rondel repair status --format json` lists them",
        });
    }
    let names = Names::of_members(cluster);
    Ok(Json(shown(&names, &cluster.operator().repair_now(partition).await)))
}

async fn set_aside(State(node): State<Arc<NodeAdmin>>) -> Answer<SetAside> {
    let cluster = running(&node)?;
    Ok(Json(aside(cluster, &cluster.operator().quarantined().await, false)))
}

async fn deal_with_aside(
    State(node): State<Arc<NodeAdmin>>,
    fate: Result<Json<AsideFate>, JsonRejection>,
) -> Answer<SetAside> {
    let (cluster, Json(AsideFate { restore })) = (running(&node)?, fate?);
    let items = match restore {
        true => cluster.operator().restore_quarantined().await,
        false => cluster.operator().discard_quarantined().await,
    };
    Ok(Json(aside(cluster, &items, true)))
}

async fn salvage(
    State(node): State<Arc<NodeAdmin>>,
    request: Result<Json<SalvageRequest>, JsonRejection>,
) -> Answer<SalvageReport> {
    let cluster = running(&node)?;
    let Json(SalvageRequest { directories }) = request?;

    let refusal = |error: SalvageError| ErrorResponse {
        // After a 503 the client would try another node, whose machine may not have the directories.
        status: StatusCode::CONFLICT,
        message: format!("{}: {error}", cluster.name()),
        advice: match error {
            SalvageError::Directory { .. } => {
                "stop the removed node, and mount or copy its data directory where this member can read and write it"
            }
            _ => "stop the removed nodes, start all members, and run the command again on a member",
        },
    };
    let Salvaged { merged, restored, superseded, unreadable, .. } =
        cluster.operator().salvage(directories).await.map_err(refusal)?;
    Ok(Json(SalvageReport { merged, restored, superseded, unreadable }))
}

fn aside(cluster: &Cluster, items: &BTreeMap<NodeId, u64>, settled: bool) -> SetAside {
    let names = Names::of_members(cluster);
    let members = cluster.members().borrow().members.clone();
    let silent = members.into_iter().filter(|member| !items.contains_key(&member.node));
    SetAside {
        members: items.iter().map(|(node, items)| (names.of(*node), *items)).collect(),
        settled,
        silent: silent.map(|member| member.name).collect(),
    }
}

fn shown(names: &Names, repairs: &node::Repairs) -> Repairs {
    let member = |(node, member): (&_, &node::MemberRepair)| {
        let partition = |(partition, of): (&u16, &node::PartitionRepair)| Partition {
            partition: *partition,
            alike_ms: of.alike.map(|alike| u64::try_from(alike.as_millis()).unwrap_or(u64::MAX)),
            differing: of.differing,
        };
        Member {
            node: names.of(*node),
            partitions: member.partitions.iter().map(partition).collect(),
            waits_for: member.waits_for.iter().map(|node| names.of(*node)).collect(),
            fetched_items: member.rows,
            fetched_bytes: member.bytes,
            removed_items: member.removed,
            removable_items: member.removable,
            held_up_by: member.held_up_by.iter().map(|node| names.of(*node)).collect(),
        }
    };
    let mut members: Vec<Member> = repairs.members.iter().map(member).collect();
    members.sort_by(|a, b| a.node.cmp(&b.node));
    Repairs { members, silent: repairs.silent.iter().map(|node| names.of(*node)).collect() }
}
