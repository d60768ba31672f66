//! Admin routes for backup and restore. They are for administrators only, since a backup includes all data and the
//! password hashes.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    node::NodeAdmin,
};
use crate::api::backup::{
    Adopted, Belated, Members, Notice, Origin, OwnOrigin, RowsQuery, Since, SkipQuery, TablesQuery, Taken,
    Tokens, Trial, Within,
};
use axum::{
    Json, Router,
    body::{Body, to_bytes},
    extract::{Query, State, rejection::JsonRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use rondel_access::Permission::Administer;
use rondel_core::{env::Env, request::RequestError};
use rondel_kv::Restored;
use rondel_server::{
    backup::{Backups, Frame, RingRange, Row, Rows, Settings, TableRecord, s3::BucketOutcome},
    links::consistent_types,
    services::RestoreOptions,
};
use std::{io, sync::Arc, time::Duration};

/// Rows are sent in chunks of about this size.
const PIECE_BYTES: usize = 256 << 10;
/// A chunk is sent at least this often, even without rows, so that the client can tell a long scan from a dead node.
const PIECE_EVERY: Duration = Duration::from_secs(5);
/// The most bytes of rows in one restore request. A single row may be larger.
pub(super) const REQUEST_BYTES_MAX: usize = 96 << 20;

/// Returns the routes.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(Administer, "/v1/backup/settings", get(settings))
        .route(Administer, "/v1/backup/settings", post(adopt))
        .route(Administer, "/v1/backup/belated", get(belated))
        .route(Administer, "/v1/backup/members", get(members))
        .route(Administer, "/v1/backup/rows", get(rows))
        // Earlier releases would ignore a parameter of `rows`, and send everything.
        .route(Administer, "/v1/backup/range", get(range))
        .route(Administer, "/v1/backup/rest", get(rest))
        .route(Administer, "/v1/backup/rows", post(restore))
        // Earlier releases ignore `keep_history`, and lack this route. So a client that depends on it posts here.
        .route(Administer, "/v1/backup/history", post(restore))
        .route(Administer, "/v1/backup/origin", get(own_origin))
        .route(Administer, "/v1/backup/origin", post(origin))
        .route(Administer, "/v1/backup/tokens", get(tokens))
        .route(Administer, "/v1/backup/tokens", post(raise_tokens))
        .route(Administer, "/v1/backup/tables", get(has_table))
        .route(Administer, "/v1/backup/tables", post(restore_table))
        .with_state(node.clone())
        .merge(super::backup_s3::router(authorizer, node))
}

pub(super) fn backups(node: &NodeAdmin) -> Result<Backups, ErrorResponse> {
    running(node)?;
    let registry = node.registry().ok_or_else(|| unavailable("the node is starting"))?;
    Ok(Backups::from_registry(registry))
}

pub(super) fn unavailable(message: impl ToString) -> ErrorResponse {
    let advice = "try again once `rondel status` shows that all nodes are up";
    ErrorResponse { status: StatusCode::SERVICE_UNAVAILABLE, message: message.to_string(), advice }
}

async fn settings(State(node): State<Arc<NodeAdmin>>) -> Answer<Settings> {
    Ok(Json(backups(&node)?.settings()))
}

async fn adopt(
    State(node): State<Arc<NodeAdmin>>,
    settings: Result<Json<Settings>, JsonRejection>,
) -> Answer<Adopted> {
    let (backups, Json(Settings { sets, .. })) = (backups(&node)?, settings?);
    Ok(Json(Adopted { new: backups.adopt(&sets).await? }))
}

async fn own_origin(State(node): State<Arc<NodeAdmin>>) -> Answer<OwnOrigin> {
    let backups = backups(&node)?;
    let origin = Origin { lineage: backups.settings().lineage, began_ms: backups.synced_ms().await };
    Ok(Json(OwnOrigin { origin, passed_ms: Some(running(&node)?.env().passed_ms()) }))
}

async fn origin(
    State(node): State<Arc<NodeAdmin>>,
    origin: Result<Json<Origin>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (backups, Json(Origin { lineage, began_ms })) = (backups(&node)?, origin?);
    backups.record_origin(&lineage, began_ms).await?;
    Ok(Json(serde_json::json!({})))
}

async fn tokens(State(node): State<Arc<NodeAdmin>>) -> Answer<Tokens> {
    let cluster = running(&node)?;
    Ok(Json(Tokens {
        highest_token: cluster.operator().register_token_bound(),
        uses_transactions: cluster.uses_transactions(),
        ..Tokens::default()
    }))
}

async fn raise_tokens(
    State(node): State<Arc<NodeAdmin>>,
    tokens: Result<Json<Tokens>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let backups = backups(&node)?;
    let Json(Tokens { highest_token, types, in_place, for_s3, dry_run, .. }) = tokens?;
    match in_place {
        _ if for_s3 && !dry_run => backups.raise_s3_sequencers(highest_token).await?,
        true => backups.raise_tokens_in_place(&types, highest_token, dry_run).await?,
        false => backups.raise_tokens(&types, highest_token, dry_run).await?,
    }
    Ok(Json(serde_json::json!({})))
}

async fn belated(
    State(node): State<Arc<NodeAdmin>>,
    Query(Since { since_ms }): Query<Since>,
) -> Answer<Belated> {
    Ok(Json(Belated { written_ms: backups(&node)?.late_writes_since(since_ms).await }))
}

async fn members(
    State(node): State<Arc<NodeAdmin>>,
    Query(Within { within_ms }): Query<Within>,
) -> Answer<Members> {
    let cluster = running(&node)?;
    let away = cluster.operator().down_within(Duration::from_millis(within_ms)).await;
    let members = cluster.members().borrow().members.iter().map(|member| member.node.to_string()).collect();
    Ok(Json(Members { members, away: away.iter().map(ToString::to_string).collect() }))
}

/// Streams all rows and an end marker. A stream without the marker has failed.
async fn rows(
    State(node): State<Arc<NodeAdmin>>,
    Query(RowsQuery { since_ms, notices, consistent, s3 }): Query<RowsQuery>,
    Query(SkipQuery { skip_damaged }): Query<SkipQuery>,
    Query(TablesQuery { tables, .. }): Query<TablesQuery>,
) -> Result<Response, ErrorResponse> {
    check_client_stores_tables(&node, tables).await?;
    let backups = backups(&node)?;
    let rows = backups.rows(since_ms);
    if let Some(storage) = backups.s3().filter(|_| !s3)
        && storage.has_buckets().await?
    {
        return Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message: "the cluster has S3 buckets, which this client can't back up".to_owned(),
            advice: "run `rondel backup` of the same release as the nodes",
        });
    }
    if !consistent && !consistent_types(running(&node)?).is_empty() {
        return Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message: "the cluster has strongly consistent bucket types, which this client can't back up"
                .to_owned(),
            advice: "run `rondel backup` of the same release as the nodes",
        });
    }
    let rows = if notices { rows.with_gaps() } else { rows };
    let rows = if skip_damaged { rows.skipping_damaged() } else { rows };
    let env = running(&node)?.env().clone();
    Ok(respond(BackupStream { rows, notices, announces_gap: false, sent: 0, env }))
}

/// As [`rows`], for the objects and CRDTs of one range of the ring.
async fn range(
    State(node): State<Arc<NodeAdmin>>,
    Query(Since { since_ms }): Query<Since>,
    range: Result<Json<RingRange>, JsonRejection>,
) -> Result<Response, ErrorResponse> {
    let rows = backups(&node)?.rows(since_ms).in_range(range?.0).with_gaps().skipping_damaged();
    let env = running(&node)?.env().clone();
    Ok(respond(BackupStream { rows, notices: true, announces_gap: true, sent: 0, env }))
}

/// As [`rows`], for those that no [`range`] has.
async fn rest(
    State(node): State<Arc<NodeAdmin>>,
    Query(Since { since_ms }): Query<Since>,
    Query(TablesQuery { tables, .. }): Query<TablesQuery>,
) -> Result<Response, ErrorResponse> {
    check_client_stores_tables(&node, tables).await?;
    let rows = backups(&node)?.rows(since_ms).outside_ranges().with_gaps().skipping_damaged();
    let env = running(&node)?.env().clone();
    Ok(respond(BackupStream { rows, notices: true, announces_gap: false, sent: 0, env }))
}

/// Refuses a client that would write tables in a format from which no release restores them.
async fn check_client_stores_tables(node: &NodeAdmin, stores_tables: bool) -> Result<(), ErrorResponse> {
    if stores_tables || !backups(node)?.has_table(None).await.map_err(unavailable)? {
        return Ok(());
    }
    Err(ErrorResponse {
        status: StatusCode::CONFLICT,
        message: "the cluster has DynamoDB tables, which this client can't back up".to_owned(),
        advice: "run `rondel backup` of the same release as the nodes",
    })
}

async fn has_table(State(node): State<Arc<NodeAdmin>>, Query(query): Query<TablesQuery>) -> Answer<bool> {
    Ok(Json(backups(&node)?.has_table(query.name.as_deref()).await.map_err(unavailable)?))
}

async fn restore_table(
    State(node): State<Arc<NodeAdmin>>,
    Query(trial): Query<Trial>,
    Query(query): Query<TablesQuery>,
    record: Result<Json<TableRecord>, JsonRejection>,
) -> Answer<BucketOutcome> {
    let mut options = RestoreOptions::default();
    options.replace = trial.replace;
    options.dry_run = trial.dry_run;
    Ok(Json(backups(&node)?.restore_table(&record?.0, options, !query.unnamed).await?))
}

fn respond(sending: BackupStream) -> Response {
    let pieces = stream::unfold(Some(sending), move |sending: Option<BackupStream>| async move {
        let mut sending = sending?;
        let reason = match sending.piece().await {
            Ok((piece, goes_on)) => return Some((Ok(piece), Some(sending).filter(|_| goes_on))),
            Err(error) => sending.rows.explain(&error),
        };
        tracing::warn!(error = reason, "the backup cannot continue");
        if !sending.notices {
            return Some((Err(io::Error::other(reason)), None));
        }
        let mut notice = BytesMut::new();
        Notice::Failed(reason).put(&mut notice);
        Some((Ok(notice.freeze()), None))
    });
    Body::from_stream(Box::pin(pieces)).into_response()
}

/// A backup stream in progress.
struct BackupStream {
    rows: Rows,
    /// Whether the client understands a [`Notice`].
    notices: bool,
    /// Whether the next gap must precede the rows after it, because the client may resume behind them.
    announces_gap: bool,
    sent: u64,
    env: Env,
}

impl BackupStream {
    /// Returns the next chunk, and whether more follow.
    async fn piece(&mut self) -> Result<(Bytes, bool), RequestError> {
        let mut out = BytesMut::with_capacity(2 * PIECE_BYTES);
        let until = self.env.now() + PIECE_EVERY;
        // The scan may return empty pages for a long time.
        while out.len() < PIECE_BYTES && self.env.now() < until {
            let Ok(page) = self.env.timeout_at(until, self.rows.next()).await else { break };
            let Some(page) = page else {
                if self.notices {
                    Notice::Gaps(self.rows.gaps()).put(&mut out);
                }
                Frame::End(self.sent).put(&mut out);
                return Ok((out.freeze(), false));
            };
            let page = page?;
            if self.announces_gap && !self.rows.gaps().is_empty() {
                Notice::Gaps(self.rows.gaps()).put(&mut out);
                self.announces_gap = false;
            }

            self.sent += page.len() as u64;
            page.into_iter().for_each(|row| Frame::Row(row).put(&mut out));
            self.rows.take_skipped().iter().for_each(|skipped| out.extend_from_slice(&skipped.encode()));
        }
        if out.is_empty() {
            Frame::Alive.put(&mut out);
        }
        Ok((out.freeze(), true))
    }
}

async fn restore(
    State(node): State<Arc<NodeAdmin>>,
    Query(Trial { replace, dry_run, keep_history }): Query<Trial>,
    body: Body,
) -> Answer<Taken> {
    let backups = backups(&node)?;
    let bad = |message: String| ErrorResponse {
        status: StatusCode::BAD_REQUEST,
        message,
        advice: "send what `rondel backup restore` sends",
    };
    let body = to_bytes(body, REQUEST_BYTES_MAX).await.map_err(|error| bad(error.to_string()))?;
    let (mut body, mut rows) = (BytesMut::from(body), Vec::<Row>::new());
    while let Some(frame) = Frame::take(&mut body).map_err(|error| bad(error.to_string()))? {
        if let Frame::Row(row) = frame {
            rows.push(row);
        }
    }
    let mut options = RestoreOptions::default();
    (options.replace, options.dry_run, options.keep_history) = (replace, dry_run, keep_history);
    let mut taken = Taken::default();
    for (at, restored) in backups.restore_all(&rows, options).await.into_iter().enumerate() {
        match restored {
            Ok(Restored::Done) => taken.tally.restored += 1,
            Ok(Restored::Stays) => taken.tally.stayed += 1,
            Ok(Restored::Nothing) => taken.tally.deleted += 1,
            Err(error) if error.may_pass() => {
                taken.left.insert(at);
                taken.why = Some(error.to_string());
            }
            Err(error) => taken.refused.push(format!("{}: {error}", rows[at].told())),
        }
    }
    Ok(Json(taken))
}
