//! Admin routes for quotas and usage.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    confirmation::{Confirmation, ConfirmedAnswer},
    methods::{get, post},
    node::NodeAdmin,
    security::{Node, bad},
};
use crate::api::quotas::{
    BucketUsage, Line, Month, Quota, QuotaScope, QuotaUsage, Quotas, Totals, Usage, UserUsage,
};
use axum::{
    Extension, Json, Router,
    extract::{Path, Query, State, rejection::JsonRejection},
    http::StatusCode,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rondel_access::{
    Access, DYNAMODB_TYPE, Limited, On,
    Permission::{Administer, View},
    Principal, S3_TYPE, Target,
};
use rondel_core::request::Total;
use rondel_s3::BucketSummary;
use rondel_server::usage;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

/// Returns the routes.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(View, "/v1/quotas", get(quotas))
        .route(Administer, "/v1/quotas", post(set))
        .route(View, "/v1/usage", get(usage))
        .route(View, "/v1/usage/{month}", get(month))
        .with_state(Node { authorizer: authorizer.clone(), node })
}

pub(super) fn usage_of(node: &NodeAdmin) -> Result<usage::Usage, ErrorResponse> {
    running(node)?;
    let registry = node.registry().ok_or_else(|| unable("the node is starting"))?;
    Ok(usage::Usage::from_registry(registry))
}

pub(super) fn unable(why: impl ToString) -> ErrorResponse {
    let advice = "try again once `rondel status` shows that all nodes are up";
    ErrorResponse { status: StatusCode::SERVICE_UNAVAILABLE, message: why.to_string(), advice }
}

pub(super) fn kept(total: Total) -> Totals {
    Totals { objects: total.items, bytes: total.bytes }
}

/// Sums S3 buckets by owner, largest first. Buckets whose owner has been removed count for nobody.
pub(super) fn usage_by_owner(buckets: &[(BucketSummary, Total)], access: &Access) -> Vec<UserUsage> {
    let mut sums: BTreeMap<&String, (u64, Total)> = BTreeMap::new();
    for (BucketSummary { owner, .. }, total) in buckets {
        if access.user_id(&owner.name) == Some(owner.id) {
            let (count, sum) = sums.entry(&owner.name).or_default();
            (*count, *sum) = (*count + 1, sum.plus(*total));
        }
    }
    let users = sums.into_iter().map(|(user, (buckets, sum))| UserUsage {
        user: user.clone(),
        buckets,
        stored: kept(sum),
    });
    let mut users: Vec<UserUsage> = users.collect();
    users.sort_by_key(|user| Reverse(user.stored.bytes));
    users
}

/// Lists the quotas, without those of users and buckets whose names the client may not see.
async fn quotas(State(node): State<Node>, Extension(who): Extension<Principal>) -> Answer<Quotas> {
    let all = node.access()?.quotas();
    let is_shown = |of: &Limited| match of {
        Limited::On(Target::Bucket(it)) => node.authorizer.shows_names(&who, On::Type(it.kind())),
        Limited::On(_) => true,
        Limited::User(_) => node.authorizer.shows_names(&who, On::Cluster),
    };
    let limit_storage = all.iter().filter(|(_, quota)| quota.bytes.or(quota.objects).is_some());
    let scopes: Vec<Limited> = limit_storage.map(|(of, _)| of.clone()).collect();
    // The limits are returned even if the usage is unavailable.
    let totals = usage_of(&node.node)?.of_quotas(&scopes, Some(node.access()?)).await;
    let totals: BTreeMap<_, _> = scopes.iter().zip(totals).collect();
    let used = |of: &Limited| totals.get(of)?.as_ref().ok().copied().map(kept);
    let told = |(of, quota): (&Limited, &rondel_access::Quota)| {
        let rondel_access::Quota { bytes, objects, requests, bandwidth } = *quota;
        QuotaUsage { quota: Quota { of: told_of(of), bytes, objects, requests, bandwidth }, used: used(of) }
    };
    let quotas: Vec<_> = all.iter().filter(|(of, _)| is_shown(of)).map(told).collect();
    let hidden = Some((all.len() - quotas.len()) as u64).filter(|count| *count > 0);
    Ok(Json(Quotas { quotas, hidden }))
}

fn told_of(of: &Limited) -> QuotaScope {
    let text = |name: &[u8]| Some(String::from_utf8_lossy(name).into_owned());
    match of {
        Limited::User(name) => QuotaScope { user: Some(name.clone()), ..QuotaScope::default() },
        Limited::On(Target::Any) => QuotaScope { r#type: Some("any".to_owned()), ..QuotaScope::default() },
        Limited::On(Target::Type(kind)) => QuotaScope { r#type: text(kind), ..QuotaScope::default() },
        Limited::On(Target::Bucket(it)) => {
            QuotaScope { r#type: text(it.kind()), bucket: text(it.name()), user: None }
        }
    }
}

async fn set(State(node): State<Node>, wanted: Result<Json<Quota>, JsonRejection>) -> ConfirmedAnswer<Value> {
    let Json(Quota { of, bytes, objects, requests, bandwidth }) = wanted?;
    let is_of_user = of.user.is_some();
    let of = match of {
        QuotaScope { user: Some(user), r#type: None, bucket: None } => Limited::User(user),
        QuotaScope { user: None, r#type: Some(kind), bucket } => {
            let target = Target::of(&kind, bucket.as_deref());
            Limited::On(target.map_err(|error| bad(error, "name a bucket type, and a bucket of it"))?)
        }
        _ => return Err(bad("it is not clear whose quota this is", "name a user, or a type and a bucket")),
    };
    if let Limited::User(user) = &of
        && bytes.or(objects).is_some()
    {
        if node.node.s3().is_none() && node.node.tables().is_none() {
            return Err(bad(
                "without S3 or tables, a user has rate limits, not a storage quota",
                "limit the bucket",
            ));
        }
        if user == "guest" {
            return Err(bad(
                "guests own no S3 buckets or tables, and so have no storage quota",
                "limit the bucket",
            ));
        }
    }
    if !is_of_user && (requests.is_some() || bandwidth.is_some()) {
        return Err(bad("requests and bandwidth are limited by user", "name a user, or `guest`"));
    }
    let quota = rondel_access::Quota { bytes, objects, requests, bandwidth };
    // An earlier release may have stored a quota for a type that does not exist, so a removal skips the checks.
    if quota == rondel_access::Quota::default() {
        return remove(&node, &of).await;
    }

    let before = node.access()?.quotas().get(&of).copied();
    match &of {
        Limited::On(Target::Type(kind)) => check_type(&node.node, kind)?,
        Limited::On(Target::Bucket(bucket)) => check_type(&node.node, bucket.kind())?,
        Limited::On(Target::Any) | Limited::User(_) => {}
    }
    node.access()?.set_quota(&of, quota).await?;
    let lifted = before.map(|before| lifted(before, quota)).unwrap_or_default();

    let restricts = !before.is_some_and(|before| only_loosens(before, quota));
    let caveats = lifted.iter().map(|limit| format!("the earlier limit on {limit} is lifted"));
    Ok(Confirmation::new(restricts).with_caveats(caveats).of(json!({ "lifted": lifted })))
}

async fn remove(node: &Node, of: &Limited) -> ConfirmedAnswer<Value> {
    let existed = node.access()?.remove_quota(of).await?;
    if !existed {
        return Err(ErrorResponse {
            status: StatusCode::NOT_FOUND,
            message: "there is no such quota".into(),
            advice: "`rondel quota list` shows all quotas",
        });
    }
    Ok(Confirmation::new(false).of(json!({ "lifted": [] })))
}

/// Whether `after` raises or lifts a limit of `before`, and lowers or adds none.
fn only_loosens(before: rondel_access::Quota, after: rondel_access::Quota) -> bool {
    let limits = |quota: rondel_access::Quota| {
        [quota.bytes, quota.objects, quota.requests, quota.bandwidth].map(|limit| limit.unwrap_or(u64::MAX))
    };
    before != after && limits(before).into_iter().zip(limits(after)).all(|(before, after)| before <= after)
}

/// The names of the limits that `before` has and `after` lacks.
fn lifted(before: rondel_access::Quota, after: rondel_access::Quota) -> Vec<&'static str> {
    let limits = [
        ("bytes", before.bytes, after.bytes),
        ("objects", before.objects, after.objects),
        ("requests", before.requests, after.requests),
        ("bandwidth", before.bandwidth, after.bandwidth),
    ];
    limits
        .into_iter()
        .filter(|(_, before, after)| before.is_some() && after.is_none())
        .map(|(name, ..)| name)
        .collect()
}

fn check_type(node: &NodeAdmin, kind: &[u8]) -> Result<(), ErrorResponse> {
    let client = node.client().ok_or_else(|| unable("the node is starting"))?;
    let is_reserved = node.registry().is_some_and(|registry| registry.is_reserved_type(kind));
    if is_reserved || client.types().iter().any(|known| known.name == kind) {
        return Ok(());
    }
    Err(ErrorResponse {
        status: StatusCode::NOT_FOUND,
        message: format!("there is no bucket type `{}`", String::from_utf8_lossy(kind)),
        advice: "`rondel bucket-type list` shows all types",
    })
}

#[derive(Deserialize)]
struct Of {
    r#type: Option<String>,
}

async fn usage(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    Query(Of { r#type }): Query<Of>,
) -> Answer<Usage> {
    let usage = usage_of(&node.node)?;
    let client = node.node.client().ok_or_else(|| unable("the node is starting"))?;
    let kinds: Vec<Bytes> = match r#type {
        Some(kind) => {
            check_type(&node.node, kind.as_bytes())?;
            vec![kind.into()]
        }
        None => {
            let active = client.types().into_iter().filter(|kind| kind.active).map(|kind| kind.name);
            active
                .chain(node.node.s3().map(|_| S3_TYPE.into()))
                .chain(node.node.tables().map(|_| DYNAMODB_TYPE.into()))
                .collect()
        }
    };
    let mut users = Vec::new();
    if kinds.iter().any(|kind| kind == S3_TYPE) && node.authorizer.shows_names(&who, On::Type(S3_TYPE)) {
        users = usage_by_owner(&usage.of_s3_buckets().await?, node.access()?);
    }
    let mut buckets = Vec::new();
    for kind in kinds {
        let some = usage.of_buckets(&kind).await.map_err(unable)?;
        if !node.authorizer.shows_names(&who, On::Type(&kind)) {
            let all = some.iter().fold(Total::default(), |all, (_, total)| all.plus(*total));
            let r#type = String::from_utf8_lossy(&kind).into_owned();
            buckets.push(BucketUsage { r#type, bucket: String::new(), kept: kept(all) });
            continue;
        }
        buckets.extend(some.into_iter().map(|(bucket, total)| BucketUsage {
            r#type: String::from_utf8_lossy(bucket.kind()).into_owned(),
            bucket: String::from_utf8_lossy(bucket.name()).into_owned(),
            kept: kept(total),
        }));
    }
    buckets.sort_by_key(|bucket| (Reverse(bucket.kept.bytes), bucket.bucket.clone()));
    Ok(Json(Usage { buckets, users }))
}

async fn month(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    Path(month): Path<String>,
) -> Answer<Month> {
    let month: rondel_access::Month = month.parse().map_err(|error| bad(error, "name a year and a month"))?;
    if !node.authorizer.shows_names(&who, On::Cluster) {
        return Err(ErrorResponse {
            status: StatusCode::FORBIDDEN,
            message:
                "the usage of a month names users and buckets, which needs `riak_kv.list_buckets` on any"
                    .into(),
            advice: "an administrator can allow it with `rondel security grant`",
        });
    }
    let guard = node.authorizer.guard().ok_or_else(|| unable("the node is starting"))?;
    let lines = guard.usage_of(month).await.map_err(unable)?;
    Ok(Json(Month { month: month.to_string(), lines: lines.into_iter().map(line).collect() }))
}

fn line(line: rondel_access::Line) -> Line {
    let named = |name: Option<&[u8]>| match name.map(|name| (str::from_utf8(name), name)) {
        None => (None, None),
        Some((Ok(text), _)) => (Some(text.to_owned()), None),
        Some((Err(_), bytes)) => (None, Some(BASE64_STANDARD.encode(bytes))),
    };
    let (kind, bucket) = match &line.on {
        Target::Any => (None, None),
        Target::Type(kind) => (Some(&kind[..]), None),
        Target::Bucket(it) => (Some(&it.kind()[..]), Some(&it.name()[..])),
    };
    let ((r#type, type_base64), (bucket, bucket_base64)) = (named(kind), named(bucket));
    let rondel_access::Traffic { requests, bytes_in, bytes_out } = line.asked;
    let (user, kept) = (line.user, kept(line.held));
    Line { user, r#type, type_base64, bucket, bucket_base64, requests, bytes_in, bytes_out, kept }
}
