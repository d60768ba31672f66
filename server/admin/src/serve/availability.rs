//! The routes for safe stops, automatic replacement and an operator's confirmations, and the health of replicas as the status reports it.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, Names, running},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::api::availability::{
    MissingData, OutboundHold, Replacement, ReplicaCause, Replication, StopVerdict,
};
use axum::{
    Json,
    extract::{Query, State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::Permission::{Administer, Operate, View};
use rondel_core::{
    Cluster,
    node::{OutboundHeldError, UnsafeStopError},
};
use rondel_proto::id::NodeId;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The probe needs no login and asks every member, so a node leaves this much time between two surveys.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// The probe's latest survey.
pub(super) struct StopSurvey {
    began: Instant,
    verdict: StopVerdict,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StopQuery {
    node: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DelayChange {
    after_s: Option<u64>,
}

#[derive(Deserialize)]
struct MaintenanceChange {
    maintenance: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CopyConfirmation {
    #[serde(default)]
    deliver: bool,
}

#[derive(Deserialize)]
struct TimeConfirmation {
    unix_ms: u64,
}

pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    Resources::new(authorizer)
        .route_for_everybody("/may-stop", get(probe))
        .route(View, "/v1/cluster/may-stop", get(may_stop))
        .route(View, "/v1/cluster/auto-replace", get(policy))
        .route(Operate, "/v1/cluster/auto-replace", post(set_delay))
        .route(Operate, "/v1/cluster/maintenance", post(set_maintenance))
        // Like a link, these decide where all data goes.
        .route(Administer, "/v1/cluster/confirm-move", post(confirm_move))
        .route(Administer, "/v1/cluster/confirm-copy", post(confirm_copy))
        // A wrong time can end retentions.
        .route(Administer, "/v1/cluster/confirm-time", post(confirm_time))
}

/// Returns the health of the replicas, once the cluster has formed.
pub(super) fn replication(cluster: &Cluster) -> Option<Replication> {
    let health = cluster.operator().replica_health();
    let causes = health.impaired.iter().map(|member| ReplicaCause {
        node: member.name.clone(),
        cause: member.fault.name().to_owned(),
        slots: member.slots as u64,
        text: member.to_string(),
    });

    Some(Replication {
        healthy_min: *health.partitions.keys().next()? as u64,
        degraded_partitions: health.degraded as u64,
        causes: causes.collect(),
        replacement: replacement(cluster),
    })
}

pub(super) fn missing_data(cluster: &Cluster) -> Vec<MissingData> {
    let describe = |missing: rondel_core::node::MissingData| MissingData {
        node: missing.member.name,
        sole_partitions: missing.sole_partitions as u64,
        awaited: missing.is_awaited,
        returned: missing.has_returned,
    };
    cluster.operator().missing_data().into_iter().map(describe).collect()
}

pub(super) fn outbound_hold(cluster: &Cluster) -> Option<OutboundHold> {
    cluster.check_outbound().err().map(|held| match held {
        OutboundHeldError::Copy => OutboundHold::Copy,
        _ => OutboundHold::Undecided,
    })
}

pub(super) fn has_outbound(node: &NodeAdmin, cluster: &Cluster) -> bool {
    cluster.operator().has_links() || node.services().is_some_and(|services| !services.targets.is_empty())
}

async fn confirm_move(State(node): State<Arc<NodeAdmin>>) -> Answer<Value> {
    running(&node)?.operator().confirm_move().await?;
    Ok(Json(json!({})))
}

async fn confirm_copy(
    State(node): State<Arc<NodeAdmin>>,
    request: Result<Json<CopyConfirmation>, JsonRejection>,
) -> Answer<Value> {
    running(&node)?.operator().confirm_copy(request?.deliver).await?;
    Ok(Json(json!({})))
}

async fn confirm_time(
    State(node): State<Arc<NodeAdmin>>,
    request: Result<Json<TimeConfirmation>, JsonRejection>,
) -> Answer<Value> {
    let confirmed = running(&node)?.operator().confirm_time(request?.unix_ms).await;
    confirmed
        .map_err(|error| ErrorResponse { advice: "`rondel doctor` shows what is wrong", ..error.into() })?;
    Ok(Json(json!({})))
}

async fn probe(State(node): State<Arc<NodeAdmin>>) -> Result<(StatusCode, Json<StopVerdict>), ErrorResponse> {
    let cluster = running(&node)?;
    let arrived = cluster.env().now();
    let mut latest = node.stop_probe.lock().await;

    // All probes that have arrived before a survey share it, so a flood of them delays none.
    let survey = match latest.take().filter(|survey| survey.began > arrived) {
        Some(survey) => survey,
        None => {
            cluster.env().sleep(PROBE_PAUSE).await;
            StopSurvey { began: cluster.env().now(), verdict: verdict(cluster, cluster.node()).await }
        }
    };
    let verdict = latest.insert(survey).verdict.clone();
    Ok((if verdict.may_stop { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(verdict)))
}

async fn may_stop(State(node): State<Arc<NodeAdmin>>, Query(query): Query<StopQuery>) -> Answer<StopVerdict> {
    let cluster = running(&node)?;
    let member = query.node.map_or(Ok(cluster.node()), |name| Names::of_members(cluster).node(&name))?;
    Ok(Json(verdict(cluster, member).await))
}

async fn verdict(cluster: &Cluster, member: NodeId) -> StopVerdict {
    let refusal = cluster.operator().may_stop(member).await.err();
    StopVerdict {
        node: Names::of_members(cluster).of(member),
        may_stop: refusal.is_none(),
        no_redundancy: refusal == Some(UnsafeStopError::NoRedundancy),
        reason: refusal.map(|refusal| refusal.to_string()),
    }
}

async fn policy(State(node): State<Arc<NodeAdmin>>) -> Answer<Replacement> {
    Ok(Json(replacement(running(&node)?)))
}

async fn set_delay(
    State(node): State<Arc<NodeAdmin>>,
    change: Result<Json<DelayChange>, JsonRejection>,
) -> Answer<Replacement> {
    let cluster = running(&node)?;
    cluster.operator().replace_members_after(change?.after_s.map(Duration::from_secs)).await?;
    Ok(Json(replacement(cluster)))
}

async fn set_maintenance(
    State(node): State<Arc<NodeAdmin>>,
    change: Result<Json<MaintenanceChange>, JsonRejection>,
) -> Answer<Replacement> {
    let cluster = running(&node)?;
    cluster.operator().set_maintenance(change?.maintenance).await?;
    Ok(Json(replacement(cluster)))
}

fn replacement(cluster: &Cluster) -> Replacement {
    let policy = cluster.operator().replacement_policy();
    Replacement { after_s: policy.after.map(|after| after.as_secs()), maintenance: policy.is_maintenance }
}
