//! S3 buckets, folders and versions. These routes return no object's content.
//!
//! An administrator may list every bucket, since a backup reveals all of it anyway. Another user may list what S3 would let
//! that user list: a policy's deny wins, and otherwise ownership, a grant, the policy or a public ACL allows it.

use super::{DataQuery, QueryResult, invalid};
use crate::serve::{
    admission::Admitted,
    cluster::{Answer, ErrorResponse, running},
    s3::{find_bucket, store},
    s3_backlogs,
    security::{Node, bad},
};
use axum::{Extension, Json, extract::State, http::StatusCode};
use bytes::Bytes;
use rondel_access::{Access, Denied, On, Permission, Principal, S3_PERMISSIONS, S3_TYPE, Target};
use rondel_s3::{
    Bucket, Error, KEY_BYTES_MAX, ListRequest, Period, Retention, RetentionMode, Settings, Version, VersionId,
};
use rondel_server::{admission::RequestContext, audit::Event};
use serde_json::{Value, json};
use std::sync::{Arc, OnceLock};

/// Evaluates a bucket's policy and ACL for a user and that user's id, a prefix, and whether versions are listed. Returns
/// `None` if they neither allow nor deny the listing.
pub type ListingPolicy = fn(&Bucket, &Principal, u64, &str, bool) -> Option<bool>;

type Policy = Extension<Arc<OnceLock<ListingPolicy>>>;

pub(super) async fn buckets(State(node): State<Node>, Extension(admitted): Admitted) -> Answer<Value> {
    running(&node.node)?;
    admitted.authorize(&[], On::Type(S3_TYPE))?;
    let Some(store) = node.node.s3() else { return Ok(Json(json!({ "enabled": false, "buckets": [] }))) };

    let viewer = Viewer { access: node.access()?, who: admitted.principal() };
    let mut buckets = store.list_buckets(None).await?;
    if !viewer.is_administrator() {
        let (user, id) = viewer.user()?;
        buckets.retain(|bucket| {
            bucket.owner.id == id || viewer.is_granted(user, S3_PERMISSIONS, S3_TYPE, &bucket.name)
        });
    }

    let buckets =
        buckets.iter().map(|bucket| json!({ "name": bucket.name, "created_ms": bucket.created_ms }));
    Ok(Json(json!({ "enabled": true, "buckets": Value::from_iter(buckets) })))
}

pub(super) async fn objects(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    Extension(policy): Policy,
    query: QueryResult,
) -> Answer<Value> {
    let query = DataQuery::parse(query)?;
    let request = ListRequest {
        prefix: text(query.prefix()?)?,
        delimiter: "/".into(),
        after: query.after.clone().unwrap_or_default(),
        limit: query.limit()?,
    };
    let listing = Listing { prefix: &request.prefix, has_versions: false, policy: policy.get().copied() };
    let bucket = listing.authorize(&node, &admitted, &query).await?;

    let page = store(&node)?.list_objects(&bucket, &request).await?;
    let objects = page.items.iter().map(|object| {
        json!({ "key": object.key, "bytes": object.size, "modified_ms": object.modified_ms, "etag": object.etag })
    });
    Ok(Json(json!({ "folders": page.prefixes, "objects": Value::from_iter(objects), "next": page.next })))
}

pub(super) async fn versions(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    Extension(policy): Policy,
    query: QueryResult,
) -> Answer<Value> {
    let query = DataQuery::parse(query)?;
    let key = text(query.key()?)?;
    let after = query.after.as_deref().filter(|after| !after.is_empty()).map(str::parse::<VersionId>);
    let after =
        after.transpose().map_err(|_| bad("`after` is not a version id", "begin with the first page"))?;
    let listing = Listing { prefix: &key, has_versions: true, policy: policy.get().copied() };
    let bucket = listing.authorize(&node, &admitted, &query).await?;

    let viewer = Viewer { access: node.access()?, who: admitted.principal() };
    let shows_state = viewer.manages(&bucket);

    let store = store(&node)?;
    let limit = query.limit()?;
    let below = match after {
        None => None,
        Some(VersionId::Unique(serial)) => Some(serial),
        Some(VersionId::Null) => match store.version(&bucket, &key, after).await {
            // A deleted null version has no known place, so the listing starts again.
            Err(Error::NoSuchVersion | Error::NoSuchKey) => None,
            version => Some(version?.serial()),
        },
    };

    // One version beyond the limit shows that another page follows.
    let mut page = store.version_page(&bucket, &key, below).await?;
    while page.versions.len() <= limit && page.next.is_some() {
        let older = store.version_page(&bucket, &key, page.next).await?;
        page.versions.extend(older.versions);
        page.lost += older.lost;
        page.next = older.next;
    }

    let next = (page.versions.len() > limit).then(|| page.versions[limit - 1].id().to_string());
    let current = store.current_serial(&bucket, &key).await?;
    let describe = |version: &Version| version_json(version, Some(version.serial()) == current, shows_state);
    let versions = page.versions.iter().take(limit).map(describe);
    Ok(Json(json!({ "versions": Value::from_iter(versions), "next": next, "lost": page.lost })))
}

pub(super) async fn settings(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    Extension(policy): Policy,
    query: QueryResult,
) -> Answer<Value> {
    let query = DataQuery::parse(query)?;
    let listing = Listing { prefix: "", has_versions: false, policy: policy.get().copied() };
    let bucket = listing.authorize(&node, &admitted, &query).await?;
    let viewer = Viewer { access: node.access()?, who: admitted.principal() };
    if !viewer.manages(&bucket) {
        return Ok(Json(json!({ "settings": null, "backlogs": [] })));
    }

    let settings = bucket.settings();
    let mut backlogs = Vec::new();
    if settings.replication.is_some() || !settings.notifications.is_empty() {
        backlogs = s3_backlogs::all(store(&node)?).await?;
        backlogs.retain(|backlog| backlog.bucket.as_ref() == Some(&bucket.name));
    }
    Ok(Json(json!({ "settings": settings_json(&settings), "backlogs": backlogs })))
}

/// What a request lists in its bucket.
struct Listing<'a> {
    prefix: &'a str,
    has_versions: bool,
    policy: Option<ListingPolicy>,
}

impl Listing<'_> {
    /// Returns the query's bucket if the client may list it, and audits a denial.
    async fn authorize(
        &self,
        node: &Node,
        admitted: &RequestContext,
        query: &DataQuery,
    ) -> Result<Arc<Bucket>, ErrorResponse> {
        let viewer = Viewer { access: node.access()?, who: admitted.principal() };
        let user = if viewer.is_administrator() { None } else { Some(viewer.user()?) };

        // As in S3, the request is billed even if the bucket is missing or its policy denies.
        let name = text(query.bucket_name()?)?;
        let target = rondel_kv::Bucket::typed(S3_TYPE, name.clone()).map_err(invalid)?;
        admitted.authorize(&[], On::Bucket(&target))?;
        let bucket = find_bucket(store(node)?, &name).await?;

        if let Some((user, id)) = user {
            let is_allowed = self.policy_allows(&bucket, viewer.who, id).unwrap_or_else(|| {
                bucket.owner.id == id
                    || viewer.is_granted(user, &[Permission::ListKeys], S3_TYPE, &bucket.name)
            });
            if !is_allowed {
                return Err(deny(node, viewer.who, &bucket));
            }
        }
        Ok(bucket)
    }

    fn policy_allows(&self, bucket: &Bucket, who: &Principal, user_id: u64) -> Option<bool> {
        match self.policy {
            Some(evaluate) => evaluate(bucket, who, user_id, self.prefix, self.has_versions),
            // A policy that this node can't evaluate may contain a deny.
            None => bucket.documents.contains_key("policy").then_some(false),
        }
    }
}

/// The client of a request, with the cluster's users and grants.
pub(super) struct Viewer<'a> {
    pub(super) access: &'a Access,
    pub(super) who: &'a Principal,
}

impl Viewer<'_> {
    pub(super) fn is_administrator(&self) -> bool {
        self.access.may(self.who, &[Permission::Administer], On::Cluster).is_ok()
    }

    /// Whether the client sees a bucket's settings and its versions' locks, which a listing in S3 does not reveal.
    fn manages(&self, bucket: &Bucket) -> bool {
        self.is_administrator() || self.user().is_ok_and(|(_, id)| id == bucket.owner.id)
    }

    /// Returns the name and id of the user. S3 and tables have no guests, whatever the security mode.
    pub(super) fn user(&self) -> Result<(&str, u64), Denied> {
        let name = self.who.user().filter(|_| self.who.is_private).ok_or(Denied::NeedsLogin)?;
        Ok((name, self.access.user_id(name).ok_or(Denied::NeedsLogin)?))
    }

    /// Whether a user has a grant for one of the permissions. [`Access::may`] would also admit users without one while
    /// security is open.
    pub(super) fn is_granted(
        &self,
        user: &str,
        permissions: &[Permission],
        kind: &'static [u8],
        bucket: &str,
    ) -> bool {
        let Ok(bucket) = rondel_kv::Bucket::typed(kind, bucket.to_owned()) else { return false };
        let target = Target::Bucket(bucket);

        // On the type, `SetBucket` only allows creating buckets.
        let reaches = |permission: &Permission| {
            let grants = self.access.grants_reaching(user, *permission, &target);
            grants
                .iter()
                .any(|(_, on)| *permission != Permission::SetBucket || !matches!(on, Target::Type(_)))
        };
        permissions.iter().any(reaches)
    }
}

fn deny(node: &Node, who: &Principal, bucket: &Bucket) -> ErrorResponse {
    let on = format!("s3/{}", bucket.name);
    let permission = Permission::ListKeys;
    let message = format!(
        "the user {who} may not list {on}: that takes `{permission}`, and no deny in the bucket's policy"
    );

    if let Some(guard) = node.authorizer.guard() {
        guard.note(&Event { who, what: "s3:ListBucket", on: Some(on), result: "denied", more: None });
    }
    ErrorResponse {
        status: StatusCode::FORBIDDEN,
        message,
        advice: "an administrator can allow it with `rondel security grant`",
    }
}

fn text(name: Bytes) -> Result<String, ErrorResponse> {
    let name = String::from_utf8(name.into()).ok().filter(|name| name.len() <= KEY_BYTES_MAX);
    name.ok_or_else(|| {
        bad(format!("names in S3 are UTF-8 of at most {KEY_BYTES_MAX} bytes"), "correct the query")
    })
}

fn version_json(version: &Version, is_latest: bool, shows_state: bool) -> Value {
    let mut json = json!({
        "id": version.id().to_string(),
        "is_latest": is_latest,
        "is_delete_marker": version.object.is_none(),
        "bytes": version.object.as_ref().map(|object| object.size),
        "modified_ms": version.modified_ms,
        "etag": version.object.as_ref().map(|object| &object.etag),
    });

    if shows_state {
        let state = version.state();
        let retention = state.lock.retention;
        json["is_encrypted"] = state.is_encrypted.into();
        json["is_replica"] = state.is_replica.into();
        json["has_legal_hold"] = state.lock.has_legal_hold.into();
        json["retention"] = retention
            .map(|Retention { mode, until_ms }| json!({ "mode": mode_name(mode), "until_ms": until_ms }))
            .into();
    }
    json
}

fn settings_json(settings: &Settings) -> Value {
    let default_retention = settings.default_retention.map(|retention| match retention.period {
        Period::Days(days) => json!({ "mode": mode_name(retention.mode), "period": days, "unit": "day" }),
        Period::Years(years) => json!({ "mode": mode_name(retention.mode), "period": years, "unit": "year" }),
    });
    let notifications = settings.notifications.iter().map(|rule| {
        json!({ "target": rule.target, "events": rule.events, "prefix": rule.prefix, "suffix": rule.suffix })
    });
    let replication = settings.replication.as_ref().map(|replication| {
        let rules = replication.rules.iter().map(|rule| {
            json!({ "prefix": rule.prefix, "tags": rule.tags, "delete_markers": rule.replicates_delete_markers })
        });
        json!({ "target": replication.target, "bucket": replication.bucket, "rules": Value::from_iter(rules),
            "mirror_deletes": settings.mirrors_deletes_since_ms.is_some() })
    });

    json!({
        "encrypts": settings.encrypts,
        "has_object_lock": settings.has_object_lock,
        "default_retention": default_retention,
        "notifications": Value::from_iter(notifications),
        "replication": replication,
    })
}

fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "governance",
        RetentionMode::Compliance => "compliance",
    }
}
