//! Admin routes for backup and restore. They are for administrators only, since a backup includes all data and the
//! password hashes.
//!
//! Only `rondel backup` calls these routes. Rows travel as binary frames, and [`crate::api`] has the queries and the
//! JSON bodies. A node refuses a client whose query does not say that it can store all the cluster's kinds of data,
//! since that client would omit them silently.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    methods::{Methods, get, post},
    node::NodeAdmin,
};
use crate::api::backup::{
    Adopted, BackupPart, Belated, ChangeNotice, ChangesRequest, Members, Notice, Origin, OwnOrigin, Rewound,
    RowsQuery, Since, SkipQuery, TablesQuery, Taken, Tokens, Trial, Within,
};
use axum::{
    Json, Router,
    body::{Body, to_bytes},
    extract::{Query, State, rejection::JsonRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use rondel_access::Permission::Administer;
use rondel_core::{
    env::Env,
    request::{MERGED_ITEM_BYTES_MAX, RequestError},
};
use rondel_kv::Restored;
use rondel_server::{
    backup::{
        Backups, Cursors, Frame, RestoreError, RewindOptions, RewindVerdict, RingRange, Row, Rows, Settings,
        TableRecord, s3::BucketOutcome,
    },
    links::consistent_types,
    services::RestoreOptions,
};
use std::{io, sync::Arc, time::Duration};

/// Rows are sent in chunks of about this size.
const PIECE_BYTES: usize = 256 << 10;
/// A chunk is sent at least this often, even without rows, so that the client can tell a long scan from a dead node.
const PIECE_EVERY: Duration = Duration::from_secs(5);
/// The longest body of a request about S3 buckets.
pub(super) const REQUEST_BYTES_MAX: usize = 96 << 20;
/// The longest body with rows. A batch of a few megabytes may end with the two largest rows of a rewind's step.
const ROWS_BYTES_MAX: usize = 2 * MERGED_ITEM_BYTES_MAX + (8 << 20);

/// The backups of the node that serves a request, once it runs.
#[derive(Clone)]
pub(super) struct BackupSource(Arc<dyn Fn() -> Result<Backups, ErrorResponse> + Send + Sync>);

impl BackupSource {
    pub(super) fn get(&self) -> Result<Backups, ErrorResponse> {
        (self.0)()
    }
}

/// Returns the routes.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    let writes = super::backup_s3::router(authorizer, Arc::clone(&node));
    let source = BackupSource(Arc::new(move || backups(&node)));

    let add = |resources: Resources<_>, (path, methods)| resources.route(Administer, path, methods);
    routes().fold(Resources::new(authorizer), add).with_state(source).merge(writes)
}

/// Returns the routes without authorization, and without those that write to S3 buckets. It is for simulations.
#[doc(hidden)]
#[deprecated(since = "0.1.7", note = "use `simulated_router`")]
pub fn unguarded_backup_router(backups: Backups) -> Router {
    let router = routes().fold(Router::new(), |router, (path, methods)| router.route(path, methods.0));
    router.with_state(BackupSource(Arc::new(move || Ok(backups.clone()))))
}

fn routes() -> impl Iterator<Item = (&'static str, Methods<BackupSource>)> {
    let own = [
        ("/v1/backup/settings", get(settings).post(adopt)),
        ("/v1/backup/belated", get(belated)),
        ("/v1/backup/members", get(members)),
        // A `POST` would be audited as a change.
        ("/v1/backup/cursors", get(cursors)),
        ("/v1/backup/changes", get(changes)),
        ("/v1/backup/rows", get(rows).post(restore)),
        // Earlier releases would ignore a parameter of `rows`, and send everything.
        ("/v1/backup/range", get(range)),
        ("/v1/backup/rest", get(rest)),
        // Earlier releases ignore `keep_history`, and lack this route. So a client that depends on it posts here.
        ("/v1/backup/history", post(restore)),
        ("/v1/backup/rewind", post(rewind)),
        // Earlier releases would ignore a parameter of `rewind`, and write.
        ("/v1/backup/rewind-check", get(check_rewind)),
        ("/v1/backup/origin", get(own_origin).post(origin)),
        ("/v1/backup/tokens", get(tokens).post(raise_tokens)),
        ("/v1/backup/tables", get(has_table).post(restore_table)),
    ];
    own.into_iter().chain(super::backup_s3::reading_routes())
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

async fn settings(State(node): State<BackupSource>) -> Answer<Settings> {
    Ok(Json(node.get()?.settings()))
}

async fn adopt(
    State(node): State<BackupSource>,
    settings: Result<Json<Settings>, JsonRejection>,
) -> Answer<Adopted> {
    let (backups, Json(Settings { sets, .. })) = (node.get()?, settings?);
    Ok(Json(Adopted { new: backups.adopt(&sets).await? }))
}

async fn own_origin(State(node): State<BackupSource>) -> Answer<OwnOrigin> {
    let backups = node.get()?;
    let origin = Origin { lineage: backups.settings().lineage, began_ms: backups.synced_ms().await };
    let passed_ms = Some(backups.cluster().env().passed_ms());
    Ok(Json(OwnOrigin { origin, passed_ms, restored_from: backups.restored_lineages() }))
}

async fn origin(
    State(node): State<BackupSource>,
    origin: Result<Json<Origin>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let (backups, Json(Origin { lineage, began_ms })) = (node.get()?, origin?);
    backups.record_origin(&lineage, began_ms).await?;
    Ok(Json(serde_json::json!({})))
}

async fn tokens(State(node): State<BackupSource>) -> Answer<Tokens> {
    let backups = node.get()?;
    let cluster = backups.cluster();
    Ok(Json(Tokens {
        highest_token: cluster.operator().register_token_bound(),
        uses_transactions: cluster.uses_transactions(),
        ..Tokens::default()
    }))
}

async fn raise_tokens(
    State(node): State<BackupSource>,
    tokens: Result<Json<Tokens>, JsonRejection>,
) -> Answer<serde_json::Value> {
    let backups = node.get()?;
    let Json(Tokens { highest_token, types, in_place, for_s3, dry_run, .. }) = tokens?;
    match in_place {
        _ if for_s3 && !dry_run => backups.raise_s3_sequencers(highest_token).await?,
        true => backups.raise_tokens_in_place(&types, highest_token, dry_run).await?,
        false => backups.raise_tokens(&types, highest_token, dry_run).await?,
    }
    Ok(Json(serde_json::json!({})))
}

async fn belated() -> Json<Belated> {
    Json(Belated { written_ms: Some(0) })
}

async fn cursors(State(node): State<BackupSource>) -> Answer<Option<Cursors>> {
    Ok(Json(node.get()?.take_cursors().await))
}

/// As [`range`] or [`rest`], for the rows that have changed.
async fn changes(
    State(node): State<BackupSource>,
    request: Result<Json<ChangesRequest>, JsonRejection>,
) -> Result<Response, ErrorResponse> {
    let backups = node.get()?;
    let Json(ChangesRequest { since, part }) = request?;

    let rows = backups.rows(0).changed_since(since).with_gaps().skipping_damaged();
    let rows = match part {
        BackupPart::Range(range) => rows.in_range(range),
        BackupPart::Rest => rows.outside_ranges(),
        BackupPart::S3Keys => rows.s3_keys(),
    };
    let env = backups.cluster().env().clone();
    Ok(respond(BackupStream { rows, notices: true, announces_gap: true, is_of_changes: true, sent: 0, env }))
}

async fn members(
    State(node): State<BackupSource>,
    Query(Within { within_ms }): Query<Within>,
) -> Answer<Members> {
    let backups = node.get()?;
    let cluster = backups.cluster();
    let away = cluster.operator().down_within(Duration::from_millis(within_ms)).await;
    let members = cluster.members().borrow().members.iter().map(|member| member.node.to_string()).collect();
    Ok(Json(Members { members, away: away.iter().map(ToString::to_string).collect() }))
}

/// Streams all rows and an end marker. A stream without the marker has failed.
async fn rows(
    State(node): State<BackupSource>,
    Query(RowsQuery { since_ms, notices, consistent, s3 }): Query<RowsQuery>,
    Query(SkipQuery { skip_damaged }): Query<SkipQuery>,
    Query(TablesQuery { tables, .. }): Query<TablesQuery>,
) -> Result<Response, ErrorResponse> {
    check_client_stores_tables(&node, tables).await?;
    let backups = node.get()?;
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
    if !consistent && !consistent_types(node.get()?.cluster()).is_empty() {
        return Err(ErrorResponse {
            status: StatusCode::CONFLICT,
            message: "the cluster has strongly consistent bucket types, which this client can't back up"
                .to_owned(),
            advice: "run `rondel backup` of the same release as the nodes",
        });
    }
    let rows = if notices { rows.with_gaps() } else { rows };
    let rows = if skip_damaged { rows.skipping_damaged() } else { rows };
    let env = node.get()?.cluster().env().clone();
    Ok(respond(BackupStream { rows, notices, announces_gap: false, is_of_changes: false, sent: 0, env }))
}

/// As [`rows`], for the objects and CRDTs of one range of the ring.
async fn range(
    State(node): State<BackupSource>,
    Query(Since { since_ms }): Query<Since>,
    range: Result<Json<RingRange>, JsonRejection>,
) -> Result<Response, ErrorResponse> {
    let rows = node.get()?.rows(since_ms).in_range(range?.0).with_gaps().skipping_damaged();
    let env = node.get()?.cluster().env().clone();
    Ok(respond(BackupStream { rows, notices: true, announces_gap: true, is_of_changes: false, sent: 0, env }))
}

/// As [`rows`], for those that no [`range`] has.
async fn rest(
    State(node): State<BackupSource>,
    Query(Since { since_ms }): Query<Since>,
    Query(TablesQuery { tables, .. }): Query<TablesQuery>,
) -> Result<Response, ErrorResponse> {
    check_client_stores_tables(&node, tables).await?;
    let rows = node.get()?.rows(since_ms).outside_ranges().with_gaps().skipping_damaged();
    let env = node.get()?.cluster().env().clone();
    Ok(respond(BackupStream {
        rows,
        notices: true,
        announces_gap: false,
        is_of_changes: false,
        sent: 0,
        env,
    }))
}

/// Refuses a client that would write tables in a format from which no release restores them.
async fn check_client_stores_tables(node: &BackupSource, stores_tables: bool) -> Result<(), ErrorResponse> {
    if stores_tables || !node.get()?.has_table(None).await.map_err(unavailable)? {
        return Ok(());
    }
    Err(ErrorResponse {
        status: StatusCode::CONFLICT,
        message: "the cluster has DynamoDB tables, which this client can't back up".to_owned(),
        advice: "run `rondel backup` of the same release as the nodes",
    })
}

async fn has_table(
    State(node): State<BackupSource>,
    Query(query): Query<TablesQuery>,
) -> Answer<serde_json::Value> {
    let backups = node.get()?;
    let answer = match query.name.as_deref() {
        Some(name) if query.keys => backups.key_attributes(name).await.map(Into::into),
        name => backups.has_table(name).await.map(Into::into),
    };
    Ok(Json(answer.map_err(unavailable)?))
}

async fn restore_table(
    State(node): State<BackupSource>,
    Query(trial): Query<Trial>,
    Query(query): Query<TablesQuery>,
    record: Result<Json<TableRecord>, JsonRejection>,
) -> Answer<BucketOutcome> {
    let mut options = RestoreOptions::default();
    options.replace = trial.replace;
    options.dry_run = trial.dry_run;
    Ok(Json(node.get()?.restore_table(&record?.0, options, !query.unnamed).await?))
}

fn respond(sending: BackupStream) -> Response {
    let pieces = stream::unfold(Some(sending), move |sending: Option<BackupStream>| async move {
        let mut sending = sending?;
        let reason = match sending.piece().await {
            Ok((piece, goes_on)) => return Some((Ok(piece), goes_on.then_some(sending))),
            Err(RequestError::Refused(reason)) if sending.is_of_changes => {
                let mut notice = BytesMut::new();
                ChangeNotice::Untracked(reason).put(&mut notice);
                return Some((Ok(notice.freeze()), None));
            }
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
    /// Whether the client understands a [`ChangeNotice`].
    is_of_changes: bool,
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
            let absent = self.rows.take_absent();
            if !absent.is_empty() {
                ChangeNotice::Absent(absent).put(&mut out);
            }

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
    State(node): State<BackupSource>,
    Query(Trial { replace, dry_run, keep_history }): Query<Trial>,
    body: Body,
) -> Answer<Taken> {
    let backups = node.get()?;
    let rows = read_rows(body).await?;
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

/// Applies the steps of a rewind. Each is two rows: what its key must have, and what it gets.
async fn rewind(
    State(node): State<BackupSource>,
    Query(options): Query<RewindOptions>,
    body: Body,
) -> Answer<Rewound> {
    let backups = node.get()?;
    let rows = read_rows(body).await?;

    let verdict = |is_applied| if is_applied { RewindVerdict::Due } else { RewindVerdict::Changed };
    let outcomes = backups.rewind_all(rows.as_chunks().0, options).await;
    Ok(Json(rewound(outcomes.into_iter().map(|outcome| outcome.map(verdict)))))
}

/// Reports what [`rewind`] would do, also for S3 keys.
async fn check_rewind(
    State(node): State<BackupSource>,
    Query(options): Query<RewindOptions>,
    body: Body,
) -> Answer<Rewound> {
    let backups = node.get()?;
    let rows = read_rows(body).await?;
    Ok(Json(rewound(backups.check_rewinds(rows.as_chunks().0, options).await)))
}

fn rewound(outcomes: impl IntoIterator<Item = Result<RewindVerdict, RestoreError>>) -> Rewound {
    let mut rewound = Rewound::default();
    for (index, outcome) in outcomes.into_iter().enumerate() {
        match outcome {
            Ok(RewindVerdict::Due) => {}
            Ok(RewindVerdict::Reached) => _ = rewound.reached.insert(index),
            Ok(RewindVerdict::Changed) => _ = rewound.conflicts.insert(index),
            Err(error) if error.may_pass() => _ = rewound.left.insert(index, error.to_string()),
            Err(error) => _ = rewound.refused.insert(index, error.to_string()),
        }
    }
    rewound
}

async fn read_rows(body: Body) -> Result<Vec<Row>, ErrorResponse> {
    let bad = |message: String| ErrorResponse {
        status: StatusCode::BAD_REQUEST,
        message,
        advice: "send what `rondel backup restore` sends",
    };
    let body = to_bytes(body, ROWS_BYTES_MAX).await.map_err(|error| bad(error.to_string()))?;
    let (mut body, mut rows) = (BytesMut::from(body), Vec::<Row>::new());
    while let Some(frame) = Frame::take(&mut body).map_err(|error| bad(error.to_string()))? {
        if let Frame::Row(row) = frame {
            rows.push(row);
        }
    }
    Ok(rows)
}
