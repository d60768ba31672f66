//! Admin routes that predict staleness from sampled writes, and check the prediction by a probe.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, Names, running},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::{
    api::staleness::{
        Observed, PROBE_SECONDS_DEFAULT, PROBE_SECONDS_MAX, ProbeResult, QuorumStaleness, StaleAfter,
        Staleness, StartProbe,
    },
    escape::visible,
};
use axum::{
    Json,
    extract::{
        Query, State,
        rejection::{JsonRejection, QueryRejection},
    },
    http::StatusCode,
};
use bytes::Bytes;
use rondel_access::Permission::{Operate, View};
use rondel_core::{
    Cluster,
    node::Probe,
    request::{Need, RequestError},
    staleness::{DELAYS, QuorumPrediction, Selection, WINDOW},
    vnode::Vnode,
};
use rondel_kv::{
    Bucket, Buckets, Condition, Content, DEFAULT_TYPE, KvVnode, Props, Put, PutReply, SyncOnWrite,
};
use serde::Deserialize;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// The services whose writes are sampled: objects and CRDTs.
pub(super) const SAMPLED: [&str; 2] = [<KvVnode as Vnode>::NAME, <rondel_dt::DtVnode as Vnode>::NAME];

/// The bucket to which a probe writes.
const PROBE_BUCKET: &str = "rondel-staleness-probe";
/// How long a probe's keys live, in milliseconds.
const PROBE_TTL_MS: u64 = 60_000;
/// How many names a trial tries for a key that this node owns.
const PROBE_NAMES_MAX: usize = 128;
/// The timeout of a probe's write.
const PROBE_WRITE_WITHIN: Duration = Duration::from_secs(2);

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    let probing = Arc::new(Mutex::new(()));
    let probe = move |node, asked| probe(probing.clone(), node, asked);
    Resources::new(authorizer).route(View, "/v1/staleness", get(predict)).route(
        Operate,
        "/v1/staleness/probe",
        post(probe),
    )
}

#[derive(Deserialize)]
struct TypeQuery {
    #[serde(rename = "type")]
    kind: Option<String>,
}

/// The writes that a request is about.
struct Subject<'a> {
    cluster: &'a Cluster,
    buckets: &'a Buckets,
    kind: Option<String>,
    props: Arc<Props>,
    selection: Selection,
}

async fn predict(
    State(node): State<Arc<NodeAdmin>>,
    asked: Result<Query<TypeQuery>, QueryRejection>,
) -> Answer<Staleness> {
    let Query(TypeQuery { kind }) = asked.map_err(|rejection| wrong_type(rejection.body_text()))?;
    Ok(Json(Subject::new(&node, kind)?.predict().await?))
}

async fn probe(
    probing: Arc<Mutex<()>>,
    State(node): State<Arc<NodeAdmin>>,
    asked: Result<Json<StartProbe>, JsonRejection>,
) -> Answer<Staleness> {
    let Json(StartProbe { kind, seconds }) = asked?;
    let seconds = seconds.unwrap_or(PROBE_SECONDS_DEFAULT);
    if !(1..=PROBE_SECONDS_MAX).contains(&seconds) {
        return Err(ErrorResponse {
            status: StatusCode::BAD_REQUEST,
            message: format!("a probe runs for 1 to {PROBE_SECONDS_MAX} seconds, not {seconds}"),
            advice: "choose a duration in that range",
        });
    }
    let subject = Subject::new(&node, kind)?;
    let _probing = probing.try_lock().map_err(|_| ErrorResponse {
        status: StatusCode::CONFLICT,
        message: "this node is already running a probe".into(),
        advice: "wait until it has ended, which takes at most a minute",
    })?;
    let Probe { observations, failed, error, .. } = subject.probe(Duration::from_secs(seconds)).await?;
    // Predict afterwards, so that even an idle cluster has samples.
    let staleness = subject.predict().await?;
    let observations = observations.into_iter().map(|seen| Observed {
        r: seen.r,
        w: seen.w,
        after_us: micros(seen.delay),
        real_after_us: micros(seen.real_delay),
        reads: seen.reads,
        stale: seen.stale,
        predicted: seen.predicted,
    });
    let probe = Some(ProbeResult { observations: observations.collect(), failed, error });
    Ok(Json(Staleness { probe, ..staleness }))
}

impl<'a> Subject<'a> {
    fn new(node: &'a NodeAdmin, kind: Option<String>) -> Result<Self, ErrorResponse> {
        let cluster = running(node)?;
        let starting = || unavailable(RequestError::NotServing("it is starting".into()));
        let buckets = node.client().ok_or_else(starting)?.buckets();
        let name = kind.as_ref().map_or(DEFAULT_TYPE, String::as_bytes);
        let props = buckets.type_props(name).map_err(|error| wrong_type(error.to_string()))?;
        if props.is_consistent() {
            let message =
                format!("the bucket type `{}` is consistent, so its reads are never stale", visible(name));
            return Err(wrong_type(message));
        }
        let mut selection = Selection::new(props.n_val);
        if props.sync_on_write == SyncOnWrite::One {
            selection = selection.with_durable_max(1);
        }
        if kind.is_some() {
            selection = selection.with_prefix(buckets.place(&rondel_buckets::type_prefix(name)));
        }
        Ok(Self { cluster, buckets, kind, props, selection })
    }

    async fn predict(&self) -> Result<Staleness, ErrorResponse> {
        let prediction =
            self.cluster.operator().predict_staleness(self.selection.clone()).await.map_err(unavailable)?;
        Ok(Staleness {
            kind: self.kind.clone(),
            n: self.props.n_val,
            window_s: WINDOW.as_secs(),
            samples: prediction.samples,
            writes: prediction.writes,
            hinted_share: prediction.hinted_share,
            quorums: prediction.quorums.iter().map(|quorum| self.described(quorum)).collect(),
            missing: Names::of_members(self.cluster).sorted(&prediction.silent),
            probe: None,
        })
    }

    fn described(&self, quorum: &QuorumPrediction) -> QuorumStaleness {
        let (r, w) = (quorum.r(), quorum.w());
        let point = |delay| StaleAfter { after_us: micros(delay), probability: quorum.stale_after(delay) };
        let plotted = (0..=40).map(|step| Duration::from_secs_f64(10_f64.powf(f64::from(step) / 8.0 - 5.0)));
        QuorumStaleness {
            r,
            w,
            dw: self.selection.durable(w),
            write_p50_us: micros(quorum.write_latency(0.5)),
            write_p99_us: micros(quorum.write_latency(0.99)),
            visibility_p999_us: micros(quorum.visibility(0.999)),
            stale: DELAYS.map(point).into(),
            curve: plotted.filter(|_| r + w <= self.props.n_val).map(point).collect(),
        }
    }

    /// Writes through the service and not the client, so that the type's commit hooks do not run.
    async fn probe(&self, duration: Duration) -> Result<Probe, ErrorResponse> {
        // The buckets of a CRDT type hold no plain objects.
        let kind = self.kind.clone().filter(|_| self.props.datatype.is_none());
        let bucket = Bucket::typed(kind.map_or(Bytes::from_static(DEFAULT_TYPE), Bytes::from), PROBE_BUCKET);
        let bucket = bucket.map_err(|error| wrong_type(error.to_string()))?;
        let (env, objects, n) = (self.cluster.env(), self.cluster.service::<KvVnode>(), self.props.n_val);
        let run = env.random_u64();
        let is_owned = |row: &Bytes| {
            let slots = self.cluster.serves_key::<KvVnode>(row, n);
            slots.iter().any(|slot| slot.is_owner && slot.node == self.cluster.node())
        };
        let write = |trial: usize, w: u8| {
            let row = |name| self.buckets.row(&bucket, format!("{run:016x}-{trial}-{name}").as_bytes());
            let row = (0..PROBE_NAMES_MAX)
                .map_while(|name| row(name).ok())
                .find(is_owned)
                .map_or_else(|| row(0), Ok);
            let (objects, durable) = (objects.clone(), self.selection.durable(w));
            async move {
                let row = row.map_err(|error| RequestError::Refused(error.to_string()))?;
                let put = objects.update(&row, expiring(env.unix_ms())).n(n).strict();
                let put = put.need(Need::Count(w)).durable(Need::Count(durable)).deadline(PROBE_WRITE_WITHIN);
                match put.await? {
                    PutReply::Refused(why) => {
                        Err(RequestError::Refused(format!("the put was refused: {why:?}")))
                    }
                    _ => Ok(row),
                }
            }
        };
        self.cluster
            .probe_staleness::<KvVnode, _>(self.selection.clone(), duration, write)
            .await
            .map_err(unavailable)
    }
}

fn expiring(now_ms: u64) -> Put {
    Put {
        context: Default::default(),
        seen: Default::default(),
        content: Content { expires_at_ms: Some(now_ms + PROBE_TTL_MS), ..Content::text("probe") },
        condition: Condition::Always,
        allow_mult: true,
        return_body: false,
        siblings_max: u32::MAX,
        object_bytes_max: u64::MAX,
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn wrong_type(message: String) -> ErrorResponse {
    ErrorResponse {
        status: StatusCode::BAD_REQUEST,
        message,
        advice: "name an active, eventually consistent type: `rondel bucket-type list` shows them",
    }
}

fn unavailable(error: RequestError) -> ErrorResponse {
    ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: error.to_string(),
        advice: "wait, or ask another node",
    }
}
