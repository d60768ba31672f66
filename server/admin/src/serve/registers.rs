//! Admin routes that confirm restarted voters, accept the loss of consistent keys, and upgrade transactions.
//!
//! The audit log records the path of each change, so committing with a loss has its own route and a dry run is a `GET`.
//! An earlier release also refuses an unknown route, whereas it would ignore an unknown field.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, Names, explained, plan_id, refused, running},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::api::{
    cluster::Commit,
    registers::{LossAcceptance, RegisterLoss, RegisterStatus, TransactionStatus, VoterConfirmation},
};
use axum::{
    Json,
    extract::{State, rejection::JsonRejection},
};
use rondel_access::Permission::Operate;
use rondel_core::{Cluster, node::CommandExecutor};
use std::sync::Arc;

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    Resources::new(authorizer)
        .route(Operate, "/v1/cluster/confirm", post(confirm))
        .route(Operate, "/v1/cluster/accept-loss", get(preview_loss).post(accept_loss))
        .route(Operate, "/v1/cluster/commit-accepting-loss", post(commit_accepting_loss))
        .route(Operate, "/v1/cluster/upgrade-transactions", post(upgrade_transactions))
}

/// Returns the state of the consistent keys, or `None` if the cluster has none.
pub(super) fn status(cluster: &Cluster, names: &Names) -> Option<RegisterStatus> {
    let status = Some(cluster.operator().register_status()).filter(|status| status.is_enabled)?;
    let missing = names.sorted(&status.missing);
    Some(RegisterStatus {
        unavailable: status.unavailable,
        missing,
        rebuilding: status.rebuilding,
        lost: status.lost,
        transactions: transaction_status(cluster),
    })
}

fn transaction_status(cluster: &Cluster) -> Option<TransactionStatus> {
    let status = cluster.operator().transaction_status();
    status.is_enabled.then(|| TransactionStatus {
        intents: status.intents,
        oldest_intent_ms: status
            .oldest_intent
            .map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        before_images: status.before_images,
        committed_records: status.committed_records,
        upgraded: Some(status.is_upgraded),
        lagging_record_n: status.lagging_record_n,
    })
}

/// Describes the loss of these partitions, or returns `None` if there are none.
pub(super) fn loss(node: &NodeAdmin, cluster: &Cluster, mut partitions: Vec<u16>) -> Option<RegisterLoss> {
    if partitions.is_empty() {
        return None;
    }
    partitions.sort_unstable();
    let types = node.client().map(|client| client.types()).unwrap_or_default();
    let consistent = types.iter().filter(|kind| kind.active && kind.props.is_consistent());
    let names = consistent.map(|kind| String::from_utf8_lossy(&kind.name).into_owned());
    Some(RegisterLoss {
        partitions,
        ring_partitions: cluster.status().partitions as u64,
        // S3 keeps its buckets and the metadata of its objects in registers too.
        bucket_types: names.chain(node.s3().map(|_| "s3".to_owned())).collect(),
        uses_transactions: cluster.uses_transactions(),
    })
}

async fn confirm(State(node): State<Arc<NodeAdmin>>) -> Answer<VoterConfirmation> {
    let cluster = running(&node)?;
    let confirmed = cluster.operator().confirm_voters().await?;
    Ok(Json(VoterConfirmation { confirmed: Names::of_members(cluster).sorted(&confirmed) }))
}

async fn upgrade_transactions(State(node): State<Arc<NodeAdmin>>) -> Answer<TransactionStatus> {
    let cluster = running(&node)?;
    explained(&node, cluster, cluster.operator().upgrade_transactions().await).await?;
    Ok(Json(transaction_status(cluster).unwrap_or_default()))
}

async fn preview_loss(State(node): State<Arc<NodeAdmin>>) -> Answer<LossAcceptance> {
    let cluster = running(&node)?;
    let partitions = cluster.operator().lost_registers().await;
    Ok(Json(LossAcceptance { dry_run: true, loss: loss(&node, cluster, partitions) }))
}

async fn accept_loss(State(node): State<Arc<NodeAdmin>>) -> Answer<LossAcceptance> {
    let cluster = running(&node)?;
    let partitions = explained(&node, cluster, cluster.operator().accept_register_loss().await).await?;
    Ok(Json(LossAcceptance { dry_run: false, loss: loss(&node, cluster, partitions) }))
}

async fn commit_accepting_loss(
    State(node): State<Arc<NodeAdmin>>,
    commit: Result<Json<Commit>, JsonRejection>,
) -> Answer<LossAcceptance> {
    let (cluster, Json(Commit { plan })) = (running(&node)?, commit?);
    let plan = plan.map(plan_id).transpose()?;
    let outcome = CommandExecutor::new(cluster).commit_accepting_loss(plan).await;
    let partitions = refused(&node, cluster, outcome).await?;
    Ok(Json(LossAcceptance { dry_run: false, loss: loss(&node, cluster, partitions) }))
}
