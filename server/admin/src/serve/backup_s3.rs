//! Admin routes for the backup and restore of S3 buckets. They are for administrators only, and ignore bucket policies.

use super::{
    authorization::{Authorizer, Resources},
    backup::{BackupSource, REQUEST_BYTES_MAX, backups, unavailable},
    cluster::{Answer, ErrorResponse, running},
    methods::{Methods, get, post},
    node::NodeAdmin,
};
use crate::api::backup::{S3BucketsQuery, S3KeysQuery, S3RestoreQuery, S3VersionsQuery, SkipQuery};
use axum::{
    Extension, Json, Router,
    body::{Body, BodyDataStream, to_bytes},
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use rondel_access::Permission::Administer;
use rondel_core::{env::Env, vnode::BoxError};
use rondel_server::{
    Principal,
    audit::Event,
    backup::s3::{
        BucketOutcome, BucketRecord, KeyPage, S3BackupError, S3Backups, S3Frame, S3Rewind, VersionAccess,
        VersionOutcome, VersionRecord,
    },
    backup::{Backups, RewindOptions},
};
use serde::de::DeserializeOwned;
use std::{convert::Infallible, sync::Arc, time::Duration};

/// The longest pause within a streamed version. A client that has lost power would otherwise hold the upload's memory.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// More than the records of two versions with 10,000 parts take.
const REWIND_BYTES_MAX: usize = 4 << 20;

const UPGRADE_ADVICE: &str = "run `rondel backup` of the same release as the nodes";

/// Returns the routes that restore.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(Administer, "/v1/backup/s3/enable", post(enable))
        .route(Administer, "/v1/backup/s3/extend", post(extend))
        .route(Administer, "/v1/backup/s3/buckets", post(restore_bucket))
        .route(Administer, "/v1/backup/s3/revive-access", post(revive_access))
        .route(Administer, "/v1/backup/s3/present-bucket", post(present_bucket))
        .route(Administer, "/v1/backup/s3/present-versions", post(present_versions))
        .route(Administer, "/v1/backup/s3/match", post(match_versions))
        .route(Administer, "/v1/backup/s3/versions", post(restore_versions))
        .route(Administer, "/v1/backup/s3/version", post(restore_version))
        .route(Administer, "/v1/backup/s3/rewind", post(rewind))
        .with_state(node)
}

pub(super) fn reading_routes() -> [(&'static str, Methods<BackupSource>); 3] {
    [
        ("/v1/backup/s3/buckets", get(buckets)),
        ("/v1/backup/s3/keys", get(keys)),
        ("/v1/backup/s3/versions", get(read)),
    ]
}

/// The part of a restore's query that identifies its backup. Clients of earlier releases send none.
#[derive(serde::Deserialize)]
struct BackupIdQuery {
    backup_id: Option<u64>,
}

impl BackupIdQuery {
    fn apply_to(&self, s3: S3Backups) -> S3Backups {
        match self.backup_id {
            Some(id) => s3.restoring(id),
            None => s3,
        }
    }
}

impl From<S3BackupError> for ErrorResponse {
    fn from(error: S3BackupError) -> Self {
        match error {
            S3BackupError::Refused(message) => {
                Self { status: StatusCode::CONFLICT, message, advice: "fix this, and run the command again" }
            }
            other => unavailable(other),
        }
    }
}

fn s3(node: &NodeAdmin) -> Result<S3Backups, ErrorResponse> {
    s3_of(&backups(node)?)
}

fn s3_of(backups: &Backups) -> Result<S3Backups, ErrorResponse> {
    backups.s3().ok_or_else(|| ErrorResponse {
        status: StatusCode::NOT_FOUND,
        message: "this node has no S3 storage".to_owned(),
        advice: "run `rondel` of the same release on all nodes",
    })
}

fn bad_request(message: impl ToString) -> ErrorResponse {
    let advice = "send what `rondel backup` sends";
    ErrorResponse { status: StatusCode::BAD_REQUEST, message: message.to_string(), advice }
}

async fn json<T: DeserializeOwned>(body: Body) -> Result<T, ErrorResponse> {
    serde_json::from_slice(&to_bytes(body, REQUEST_BYTES_MAX).await.map_err(bad_request)?)
        .map_err(bad_request)
}

async fn buckets(
    State(node): State<BackupSource>,
    Query(S3BucketsQuery { after, extended }): Query<S3BucketsQuery>,
) -> Answer<Vec<BucketRecord>> {
    let buckets = s3_of(&node.get()?)?.buckets(&after).await?;
    if !extended && let Some(bucket) = buckets.iter().find(|bucket| bucket.is_extended()) {
        let message = format!("s3/{} has settings that this client can't back up", bucket.name);
        return Err(ErrorResponse { status: StatusCode::CONFLICT, message, advice: UPGRADE_ADVICE });
    }
    Ok(Json(buckets))
}

async fn keys(
    State(node): State<BackupSource>,
    Query(S3KeysQuery { bucket, id, after }): Query<S3KeysQuery>,
) -> Answer<KeyPage> {
    Ok(Json(s3_of(&node.get()?)?.keys(&bucket, id, after).await?))
}

/// Streams the versions of the keys in the body. It is a `GET`, because every other method is audited as a change.
async fn read(
    State(node): State<BackupSource>,
    Query(SkipQuery { skip_damaged }): Query<SkipQuery>,
    Query(S3VersionsQuery { extended, current, below, limit }): Query<S3VersionsQuery>,
    body: Body,
) -> Result<Response, ErrorResponse> {
    let s3 = s3_of(&node.get()?)?;
    let request = json(body).await?;

    let frames = match skip_damaged {
        true => s3.read_page(request, below, limit.unwrap_or(usize::MAX)).boxed(),
        false => s3.read(request).map(Ok).boxed(),
    };
    let encoded = frames.map(move |frame| match frame {
        Ok(S3Frame::Version(mut record)) => {
            let is_storable =
                (current || record.remove_current_record()) && (extended || !record.is_extended());
            if is_storable {
                return S3Frame::Version(record).encode();
            }
            let reason = "this client can't back up locked, encrypted or replicated S3 objects";
            S3Frame::Failed(format!("{reason}: {UPGRADE_ADVICE}")).encode()
        }
        Ok(frame) => frame.encode(),
        Err(skipped) => skipped.encode(),
    });
    Ok(Body::from_stream(encoded.map(Ok::<_, Infallible>)).into_response())
}

async fn enable(
    State(node): State<Arc<NodeAdmin>>,
    Query(query): Query<S3RestoreQuery>,
) -> Answer<serde_json::Value> {
    s3(&node)?.enable(query.dry_run).await?;
    Ok(Json(serde_json::json!({})))
}

/// As [`enable`], for extended records. Releases that would restore them in part lack this route.
async fn extend(
    State(node): State<Arc<NodeAdmin>>,
    Query(query): Query<S3RestoreQuery>,
) -> Answer<serde_json::Value> {
    let s3 = s3(&node)?;
    if query.master_key && !s3.has_master_key() {
        return Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message: "the backup has encrypted S3 buckets or objects, and this node has no master key"
                .to_owned(),
            advice: "set s3.key_file on all nodes; a new cluster can use a new key from `rondel s3 key generate FILE`",
        });
    }

    s3.enable(query.dry_run).await?;
    if !query.dry_run {
        s3.exclude_earlier_releases().await?;
    }
    Ok(Json(serde_json::json!({})))
}

async fn restore_bucket(
    Extension(who): Extension<Principal>,
    State(node): State<Arc<NodeAdmin>>,
    Query(S3RestoreQuery { replace, dry_run, targets, unnamed, .. }): Query<S3RestoreQuery>,
    body: Body,
) -> Answer<BucketOutcome> {
    let (s3, record): (_, BucketRecord) = (s3(&node)?, json(body).await?);
    let replace = replace && (!unnamed || s3.has_same_bucket(&record).await?);
    let mut outcome = s3.restore_bucket(&record, replace, dry_run).await?;
    let mut has_changed = outcome == BucketOutcome::Created;

    if targets && outcome == BucketOutcome::Differs {
        outcome = s3.restore_targets(&record, dry_run).await?;
        has_changed = outcome == BucketOutcome::Equal;
    }
    if has_changed && !dry_run {
        audit_access(&node, &who, record).await?;
    }
    Ok(Json(outcome))
}

async fn revive_access(
    Extension(who): Extension<Principal>,
    State(node): State<Arc<NodeAdmin>>,
    Query(S3RestoreQuery { dry_run, .. }): Query<S3RestoreQuery>,
    body: Body,
) -> Answer<bool> {
    let record: BucketRecord = json(body).await?;
    let has_changed = s3(&node)?.revive_access(&record, dry_run).await?;

    if has_changed && !dry_run {
        audit_access(&node, &who, record).await?;
    }
    Ok(Json(has_changed))
}

/// Records who gets the data of a bucket whose settings a restore has written.
async fn audit_access(node: &NodeAdmin, who: &Principal, record: BucketRecord) -> Result<(), ErrorResponse> {
    let stored = s3(node)?.present_bucket(&record.name).await.ok().flatten().unwrap_or(record);
    if let Some(guard) = node.guard() {
        let on = Some(format!("s3/{}", stored.name));
        guard.audit(&Event {
            who,
            what: "s3-restore",
            on,
            result: "ok",
            more: Some(stored.describe_access()),
        });
    }
    Ok(())
}

async fn present_bucket(
    State(node): State<Arc<NodeAdmin>>,
    Query(S3RestoreQuery { bucket, .. }): Query<S3RestoreQuery>,
) -> Answer<Option<BucketRecord>> {
    Ok(Json(s3(&node)?.present_bucket(&bucket).await?))
}

async fn present_versions(
    State(node): State<Arc<NodeAdmin>>,
    Query(S3RestoreQuery { bucket, .. }): Query<S3RestoreQuery>,
    body: Body,
) -> Answer<Vec<Option<VersionAccess>>> {
    let records: Vec<VersionRecord> = json(body).await?;
    Ok(Json(s3(&node)?.present_versions(&bucket, &records).await?))
}

async fn match_versions(
    State(node): State<Arc<NodeAdmin>>,
    Query(S3RestoreQuery { bucket, replace, dry_run, revive_access, .. }): Query<S3RestoreQuery>,
    Query(backup): Query<BackupIdQuery>,
    body: Body,
) -> Answer<Vec<VersionOutcome>> {
    let s3 = backup.apply_to(s3(&node)?);
    let s3 = if revive_access { s3.reviving_acls() } else { s3 };
    let records: Vec<VersionRecord> = json(body).await?;
    Ok(Json(s3.match_versions(&bucket, &records, replace, dry_run).await?))
}

/// Restores small versions. Each is a [`S3Frame::Version`] and one [`S3Frame::Data`].
async fn restore_versions(
    State(node): State<Arc<NodeAdmin>>,
    Query(query): Query<S3RestoreQuery>,
    Query(backup): Query<BackupIdQuery>,
    body: Body,
) -> Answer<Vec<VersionOutcome>> {
    let s3 = backup.apply_to(writer(&node, &query)?);
    let mut body = BytesMut::from(to_bytes(body, REQUEST_BYTES_MAX).await.map_err(bad_request)?);
    let mut versions = Vec::new();
    while !body.is_empty() {
        match (S3Frame::take(&mut body), S3Frame::take(&mut body)) {
            (Ok(Some(S3Frame::Version(record))), Ok(Some(S3Frame::Data(data)))) => {
                versions.push((*record, data))
            }
            _ => return Err(bad_request("the body does not consist of versions and their data")),
        }
    }
    Ok(Json(s3.restore_versions(&query.bucket, &versions, query.replace).await?))
}

/// Restores one version of any size. The body is a [`S3Frame::Version`], and then the plain data.
async fn restore_version(
    State(node): State<Arc<NodeAdmin>>,
    Query(query): Query<S3RestoreQuery>,
    Query(backup): Query<BackupIdQuery>,
    body: Body,
) -> Answer<VersionOutcome> {
    let s3 = backup.apply_to(writer(&node, &query)?);
    let env = running(&node)?.env().clone();
    let (mut chunks, mut buffer) =
        (Box::pin(stream::unfold((env, body.into_data_stream()), next_chunk)), BytesMut::new());
    let record = loop {
        match S3Frame::take(&mut buffer).map_err(bad_request)? {
            Some(S3Frame::Version(record)) => break record,
            Some(_) => return Err(bad_request("the body does not begin with a version")),
            None => {}
        }
        let chunk = chunks.next().await.ok_or_else(|| bad_request("the body ends within its version"))?;
        buffer.extend_from_slice(&chunk.map_err(bad_request)?);
    };
    let mut data = stream::iter([Ok(buffer.freeze())]).chain(chunks);
    Ok(Json(s3.restore_version(&query.bucket, &record, &mut data, query.replace).await?))
}

/// Rewinds one key. The body is an [`S3Rewind`] in one line of JSON, and then the data of its target.
async fn rewind(
    State(node): State<Arc<NodeAdmin>>,
    Query(query): Query<S3RestoreQuery>,
    Query(options): Query<RewindOptions>,
    body: Body,
) -> Answer<bool> {
    let s3 = writer(&node, &query)?;
    let env = running(&node)?.env().clone();
    let mut chunks = Box::pin(stream::unfold((env, body.into_data_stream()), next_chunk));

    let mut buffer = BytesMut::new();
    let line = loop {
        match buffer.iter().position(|byte| *byte == b'\n') {
            Some(end) => break buffer.split_to(end + 1),
            None if buffer.len() > REWIND_BYTES_MAX => return Err(bad_request("the first line is too long")),
            None => {}
        }
        let chunk = chunks.next().await.ok_or_else(|| bad_request("the body ends within its first line"))?;
        buffer.extend_from_slice(&chunk.map_err(bad_request)?);
    };
    let step: S3Rewind = serde_json::from_slice(&line).map_err(bad_request)?;

    let mut data = stream::iter([Ok(buffer.freeze())]).chain(chunks).fuse();
    let rewound = s3.rewind(&query.bucket, &step, &mut data, options).await;
    // A client that is still sending would get a broken connection instead of the response.
    while data.next().await.is_some_and(|chunk| chunk.is_ok()) {}
    Ok(Json(rewound?))
}

/// As [`s3`], for the routes that always write.
fn writer(node: &NodeAdmin, query: &S3RestoreQuery) -> Result<S3Backups, ErrorResponse> {
    if query.dry_run { Err(bad_request("this route has no dry run")) } else { s3(node) }
}

async fn next_chunk(
    (env, mut body): (Env, BodyDataStream),
) -> Option<(Result<Bytes, BoxError>, (Env, BodyDataStream))> {
    let chunk = match env.timeout(SILENCE_MAX, body.next()).await {
        Ok(chunk) => chunk?.map_err(BoxError::from),
        Err(_) => Err("the client has stopped sending".into()),
    };
    Some((chunk, (env, body)))
}
