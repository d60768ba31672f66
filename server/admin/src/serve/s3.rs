//! Admin routes for S3 object storage: enabling it, its state, checks, repairs, garbage collection and bucket ownership.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    confirmation::{Confirmation, ConfirmedAnswer},
    delegations::Inventory,
    master_keys,
    methods::{get, post},
    node::NodeAdmin,
    quotas::{kept, unable, usage_by_owner, usage_of},
    s3_backlogs, s3_replication,
    security::{JsonBody, Node, bad},
    status_rpc::{self, AskStatus, RepeatSweep},
};
use crate::api::{
    s3::{
        Bucket, BucketNames, CheckPage, Defect, Enabled, ForgetLostReport, GcReport, GcRequest,
        LostFoundReport, LostFoundRequest, NodeReport, Overview, RetentionLimit, SetOwner, Sweep, UserAccess,
    },
    status::NodeStatus,
};
use axum::{
    Extension, Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    http::StatusCode,
};
use rondel_access::{
    Access, AccessError, On,
    Permission::{self, Administer, Operate, View},
    S3_PERMISSIONS, S3_TYPE, Target,
};
use rondel_core::{Cluster, request::Total};
use rondel_s3::{BucketSummary, Error, Owner, Store, SweepReport};
use rondel_server::{Principal, delegation::set_bucket_owner};
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

/// The longest name of an S3 bucket.
const BUCKET_NAME_BYTES_MAX: usize = 63;

/// Returns the routes. Those that name users or keys are for administrators.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(View, "/v1/s3", get(overview))
        .route(Administer, "/v1/s3/enable", post(enable))
        .route(Administer, "/v1/s3/buckets", get(bucket_names))
        .route(Administer, "/v1/s3/check", get(check))
        .route(Operate, "/v1/s3/gc", post(collect))
        .route(Administer, "/v1/s3/lost-found", post(copy_unreferenced))
        .route(Administer, "/v1/s3/set-owner", post(set_owner))
        .route(Administer, "/v1/s3/retention-limit", post(set_retention_limit))
        .route(Administer, "/v1/s3/resync", post(s3_replication::resync))
        .route(Administer, "/v1/s3/mirror-deletes", post(s3_replication::mirror_deletes))
        .route(Administer, "/v1/s3/reinstate", post(s3_replication::reinstate))
        .route(Administer, "/v1/s3/forget-lost", post(forget_lost))
        .route(View, "/v1/s3/keys", get(master_keys::status))
        .route(Administer, "/v1/s3/keys/rotate", post(master_keys::rotate))
        .with_state(Node { authorizer: authorizer.clone(), node })
}

/// Returns this node's report.
pub(super) fn report(node: &NodeAdmin, cluster: &Cluster, store: &Store) -> NodeReport {
    let status = store.status();
    NodeReport {
        node: cluster.name().to_owned(),
        is_leader: status.is_leader,
        gc_lag_ms: u64::try_from(status.gc_lag.as_millis()).unwrap_or(u64::MAX),
        gc_error: status.gc_error,
        last_sweep: status.last_sweep.map(sweep),
        missing_chunks: status.missing_chunks,
        is_gc_paused: store.is_gc_paused(),
        master_keys: Some(master_keys::report(node, store)),
        replicates_as_previous_release: store.delivers_as_previous_release(),
        ended_retention_bucket: store.ended_retention_within(std::time::Duration::from_hours(24)),
    }
}

/// Returns the reports of the members that answer, and the names of the others, both sorted by name.
pub(super) async fn member_reports(
    node: &NodeAdmin,
    cluster: &Cluster,
    store: &Store,
) -> (Vec<NodeReport>, Vec<String>) {
    let others = status_rpc::of_others::<NodeStatus, _>(cluster, AskStatus {}).await;

    let members = cluster.status().members.into_iter();
    let missing =
        members.filter(|member| member.node != cluster.node() && !others.contains_key(&member.node));
    let mut missing: Vec<String> = missing.map(|member| member.name).collect();
    missing.sort();

    // A cached status may be from just before S3 was enabled.
    let others =
        others.into_values().map(|other| NodeReport { node: other.name, ..other.s3.unwrap_or_default() });
    let mut nodes: Vec<NodeReport> = others.chain([report(node, cluster, store)]).collect();
    nodes.sort_by(|a, b| a.node.cmp(&b.node));
    (nodes, missing)
}

/// Sweeps again if this node's last sweep has stopped. Its alarm would otherwise last until the next scheduled sweep.
pub(super) async fn repeat_stopped_sweep(store: Store) {
    if store.status().last_sweep.is_some_and(|last| last.is_stopped)
        && let Err(error) = store.sweep(false).await
    {
        tracing::warn!(%error, "the S3 sweep has failed");
    }
}

fn sweep(report: SweepReport) -> Sweep {
    let SweepReport { chunks, stray_chunks, orphaned_keys, deleted_chunks, is_stopped, .. } = report;
    Sweep { chunks, stray_chunks, orphaned_keys, deleted_chunks, is_stopped }
}

async fn overview(State(node): State<Node>, Extension(who): Extension<Principal>) -> Answer<Overview> {
    let (cluster, access, usage) = (running(&node.node)?, node.access()?, usage_of(&node.node)?);
    let Some(store) = node.node.s3() else { return Ok(Json(Overview::default())) };
    let (buckets, backlogs, (nodes, missing)) = tokio::join!(
        usage.of_s3_buckets(),
        s3_backlogs::all(store),
        member_reports(&node.node, cluster, store)
    );

    let backlogs_error = backlogs.as_ref().err().map(ToString::to_string);
    let mut backlogs = backlogs.unwrap_or_default();
    if access.may(&who, &[Administer], On::Cluster).is_err() {
        backlogs.iter_mut().for_each(|backlog| backlog.last_error = None);
    }

    let buckets_error = buckets.as_ref().err().map(ToString::to_string);
    let mut buckets = buckets.unwrap_or_default();
    let total = kept(buckets.iter().fold(Total::default(), |sum, (_, total)| sum.plus(*total)));
    if !node.authorizer.shows_names(&who, On::Type(S3_TYPE)) {
        buckets.clear();
        backlogs.iter_mut().for_each(|backlog| backlog.bucket = None);
    }

    let users = usage_by_owner(&buckets, access);
    let describe = |(bucket, total): (BucketSummary, Total)| Bucket {
        owner_removed: access.user_id(&bucket.owner.name) != Some(bucket.owner.id),
        name: bucket.name,
        owner: bucket.owner.name,
        created_ms: bucket.created_ms,
        stored: kept(total),
    };
    let (replicas, buckets) = (store.replicas().ok(), buckets.into_iter().map(describe).collect());
    Ok(Json(Overview {
        enabled: true,
        replicas,
        total,
        buckets,
        users,
        buckets_error,
        nodes,
        missing,
        backlogs,
        backlogs_error,
        retention_limit_days: store.retention_limit_days(),
    }))
}

async fn enable(State(node): State<Node>) -> Answer<Enabled> {
    let access = node.access()?;
    let (Some(store), Some(client)) =
        (node.node.registry().and_then(|registry| registry.s3()), node.node.client())
    else {
        return Err(ErrorResponse {
            status: StatusCode::NOT_IMPLEMENTED,
            message: "this node has no object storage".into(),
            advice: "ask a node that `rondel start` has started",
        });
    };
    let was_enabled = store.is_enabled();
    if !was_enabled && client.types().iter().any(|kind| kind.name == S3_TYPE) {
        return Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message:
                "the cluster has a bucket type `s3`, whose grants and quotas would apply to S3 buckets too"
                    .into(),
            advice: "bucket types can't be renamed or deleted: use another cluster for S3",
        });
    }
    store.enable().await?;
    Ok(Json(Enabled { was_enabled, replicas: store.replicas()?, access: access_by_any(access) }))
}

/// Lists the users that have permissions in S3 and on tables because of a grant on `any`, their own or inherited.
pub(super) fn access_by_any(access: &Access) -> Vec<UserAccess> {
    let users = access.roles().into_iter().filter(|(name, _)| access.user_id(name).is_some());
    let of_user = |(user, _): (String, _)| {
        let is_granted = |permission: &&Permission| {
            let grants = access.grants_reaching(&user, **permission, &Target::Any);
            grants.iter().any(|(_, target)| *target == Target::Any)
        };
        let permissions: Vec<String> =
            S3_PERMISSIONS.iter().filter(is_granted).map(ToString::to_string).collect();
        (!permissions.is_empty()).then_some(UserAccess { user, permissions })
    };
    users.filter_map(of_user).collect()
}

async fn bucket_names(State(node): State<Node>) -> Answer<BucketNames> {
    let buckets = store(&node)?.list_buckets(None).await?;
    Ok(Json(BucketNames { buckets: buckets.into_iter().map(|bucket| bucket.name).collect() }))
}

/// The query of `GET /v1/s3/check`, and the body of `POST /v1/s3/resync`.
#[derive(Deserialize)]
pub(super) struct PageRequest {
    pub(super) bucket: String,
    #[serde(default)]
    pub(super) after: String,
}

async fn check(
    State(node): State<Node>,
    query: Result<Query<PageRequest>, QueryRejection>,
) -> Answer<CheckPage> {
    let Query(query) = query.map_err(|error| bad(error.body_text(), "name a bucket: `?bucket=NAME`"))?;
    let store = store(&node)?;
    let bucket = find_bucket(store, &query.bucket).await?;
    let page = store.check(&bucket, &query.after).await?;
    let defects = page.defects.into_iter().map(|defect| Defect {
        bucket: bucket.name.clone(),
        key: defect.key,
        version: defect.version.to_string(),
        problem: defect.problem,
    });
    Ok(Json(CheckPage {
        versions: page.versions,
        bytes: page.bytes,
        defects: defects.collect(),
        next: page.next,
    }))
}

async fn collect(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<GcRequest>,
) -> Answer<GcReport> {
    let (cluster, store, Json(GcRequest { now, force })) = (running(&node.node)?, store(&node)?, request?);
    let expired_keys = store.apply_lifecycle().await?;
    let collected_chunks = store.collect_garbage(now).await?.chunks;
    let report = GcReport { expired_keys, collected_chunks, sweep: sweep(store.sweep(force).await?) };
    if !report.sweep.is_stopped {
        status_rpc::of_others::<bool, _>(cluster, RepeatSweep {}).await;
    }
    node.audit(&who, "s3-gc", "s3".into(), json!({ "now": now, "force": force, "report": report }));
    Ok(Json(report))
}

async fn copy_unreferenced(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<LostFoundRequest>,
) -> Answer<LostFoundReport> {
    let store = store(&node)?;
    let Json(LostFoundRequest { bucket }) = request?;

    let copied = store.copy_unreferenced(&find_bucket(store, &bucket).await?).await?;
    let report = LostFoundReport { objects: copied.objects, unreadable: copied.unreadable };
    node.audit(&who, "s3-lost-found", bucket, json!(report));
    Ok(Json(report))
}

async fn set_owner(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<SetOwner>,
) -> Answer<SetOwner> {
    let (store, Json(request)) = (store(&node)?, request?);
    let bucket = find_bucket(store, &request.bucket).await?;
    let access = node.access()?;
    let id = access.user_id(&request.user);
    let id = id.ok_or_else(|| AccessError::Unknown("user", request.user.clone()))?;
    store
        .update_bucket(&bucket, |held| {
            set_bucket_owner(held, Owner { name: request.user.clone(), id }, access)
        })
        .await?;

    let on = format!("s3/{}", bucket.name);
    let mut rules = Inventory::take(&node.node).await.describe_all();
    rules.retain(|work| work.on == on);
    node.audit(
        &who,
        "s3-set-owner",
        on,
        json!({ "from": bucket.owner.name, "to": request.user, "rules": rules }),
    );
    Ok(Json(SetOwner { rules, ..request }))
}

async fn set_retention_limit(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<RetentionLimit>,
) -> ConfirmedAnswer<RetentionLimit> {
    let store = store(&node)?;
    let Json(limit) = request?;

    store.set_retention_limit_days(limit.days).await?;
    node.audit(&who, "s3-retention-limit", "s3".into(), json!(limit));
    Ok(Confirmation::new(limit.days.is_some()).of(limit))
}

/// The body of `POST /v1/s3/forget-lost`.
#[derive(Deserialize)]
struct ForgetLostRequest {
    bucket: String,
    key: String,
}

async fn forget_lost(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<ForgetLostRequest>,
) -> Answer<ForgetLostReport> {
    let store = store(&node)?;
    let Json(ForgetLostRequest { bucket: name, key }) = request?;
    let bucket = find_bucket(store, &name).await?;

    let versions = store.forget_lost_versions(&bucket, &key).await? as u64;
    node.audit(&who, "s3-forget-lost", format!("s3/{name}"), json!({ "key": key, "versions": versions }));
    Ok(Json(ForgetLostReport { versions }))
}

pub(super) fn store(node: &Node) -> Result<&Store, ErrorResponse> {
    running(&node.node)?;
    node.node.s3().ok_or_else(|| Error::NotEnabled.into())
}

pub(super) async fn find_bucket(store: &Store, name: &str) -> Result<Arc<rondel_s3::Bucket>, ErrorResponse> {
    if name.is_empty() || name.len() > BUCKET_NAME_BYTES_MAX {
        return Err(bad(
            format!("the name of an S3 bucket has at most {BUCKET_NAME_BYTES_MAX} bytes, and is not empty"),
            SEE_BUCKETS,
        ));
    }
    store.bucket(name).await.map_err(|error| match error {
        Error::NoSuchBucket => {
            ErrorResponse { message: format!("there is no S3 bucket `{name}`"), ..error.into() }
        }
        other => other.into(),
    })
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        let (status, message, advice) = match error {
            Error::NotEnabled => {
                (StatusCode::CONFLICT, "S3 is not enabled in this cluster".into(), "run `rondel s3 enable`")
            }
            Error::NoSuchBucket => (StatusCode::NOT_FOUND, error.to_string(), SEE_BUCKETS),
            _ if error.is_missing_key() => {
                (StatusCode::SERVICE_UNAVAILABLE, error.to_string(), "see `rondel s3 key status`")
            }
            Error::Invalid(_) | Error::KeyTooLong => return bad(error, "correct the request"),
            _ => return unable(error),
        };
        Self { status, message, advice }
    }
}

const SEE_BUCKETS: &str = "`rondel s3 status` lists the buckets";
