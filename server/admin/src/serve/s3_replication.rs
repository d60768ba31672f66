//! Admin routes for the replication of S3 buckets: resyncs, mirrored deletes, and undoing those.

use super::{
    cluster::Answer,
    s3::{PageRequest, find_bucket, store},
    security::{JsonBody, Node, bad},
};
use crate::api::s3::{MirrorDeletes, ReinstatePage, ResyncPage};
use axum::{Extension, Json, extract::State};
use rondel_s3::ListRequest;
use rondel_server::Principal;
use serde::Deserialize;
use serde_json::json;

/// The body of `POST /v1/s3/reinstate`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReinstateRequest {
    bucket: String,
    #[serde(default)]
    prefix: String,
    /// Only the objects that were set aside at this Unix time or later.
    #[serde(default)]
    since_ms: u64,
    #[serde(default)]
    after: String,
}

pub(super) async fn resync(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<PageRequest>,
) -> Answer<ResyncPage> {
    let store = store(&node)?;
    let Json(PageRequest { bucket: name, after }) = request?;
    let bucket = find_bucket(store, &name).await?;
    if bucket.settings().replication.is_none() {
        return Err(bad(
            format!("the S3 bucket `{name}` is not replicated"),
            "add a rule with `aws s3api put-bucket-replication`",
        ));
    }

    let page = store.resync(&bucket, &after).await?;
    node.audit(&who, "s3-resync", format!("s3/{name}"), json!({ "after": after, "queued": page.changed }));
    Ok(Json(ResyncPage { keys: page.keys, queued: page.changed, next: page.next }))
}

pub(super) async fn mirror_deletes(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<MirrorDeletes>,
) -> Answer<MirrorDeletes> {
    let store = store(&node)?;
    let Json(MirrorDeletes { bucket: name, enabled, .. }) = request?;
    let bucket = find_bucket(store, &name).await?;

    store.set_mirror_deletes(&bucket, enabled).await?;
    node.audit(&who, "s3-mirror-deletes", format!("s3/{name}"), json!({ "enabled": enabled }));

    let rules = bucket.settings().replication.map(|to| to.rules).unwrap_or_default();
    let has_effect = !enabled || rules.iter().any(|rule| rule.replicates_delete_markers);
    let warning = (!has_effect)
        .then(|| "it has no effect until the bucket has an enabled rule with DeleteMarkerReplication".into());
    Ok(Json(MirrorDeletes { bucket: name, enabled, warning }))
}

pub(super) async fn reinstate(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<ReinstateRequest>,
) -> Answer<ReinstatePage> {
    let store = store(&node)?;
    let Json(ReinstateRequest { bucket: name, prefix, since_ms, after }) = request?;
    let bucket = find_bucket(store, &name).await?;

    let keys = ListRequest { prefix, after, ..ListRequest::default() };
    let page = store.reinstate(&bucket, &keys, since_ms).await?;
    let details = json!({ "prefix": keys.prefix, "after": keys.after, "since_ms": since_ms, "reinstated": page.changed });
    node.audit(&who, "s3-reinstate", format!("s3/{name}"), details);

    let settings = bucket.settings();
    let stays_local =
        page.changed > 0 && settings.replication.is_some() && settings.mirrors_deletes_since_ms.is_none();
    let warning = stays_local.then(|| {
        format!("the bucket's destination follows only after `rondel s3 mirror-deletes {name} on` and `rondel s3 resync {name}`")
    });
    Ok(Json(ReinstatePage { keys: page.keys, reinstated: page.changed, warning, next: page.next }))
}
