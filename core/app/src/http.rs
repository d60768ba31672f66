//! HTTP endpoints for monitoring: `/metrics`, `/live`, `/ready` and `/status`.

use crate::{gauges, program::Program, recorder};
use axum::{Router, http::StatusCode, http::header::CONTENT_TYPE, response::IntoResponse, routing::get};
use metrics_exporter_prometheus::PrometheusRecorder;
use rondel_core::{
    Cluster,
    node::{MemberState, NodeState, NodeStatus},
};
use serde_json::{Value, json};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

pub(crate) const AWAITS_RESTORE: &str =
    "the program waits for a restore: run `rondel cluster backup restore FILE`";

/// The state that the endpoints report. It exists before the node has started.
#[derive(Clone)]
pub(crate) struct Told {
    pub(crate) program: Program,
    pub(crate) cluster: Arc<OnceLock<Cluster>>,
    pub(crate) is_stopping: Arc<AtomicBool>,
}

impl Told {
    pub(crate) fn new(program: Program) -> Self {
        Self { program, cluster: Arc::default(), is_stopping: Arc::default() }
    }

    /// Returns why the node is not ready, or `None` if it is.
    pub(crate) fn unready(&self) -> Option<String> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Some("it is stopping".into());
        }
        let Some(cluster) = self.cluster.get() else { return Some("it is starting".into()) };
        let state = cluster.state();
        let state = state.borrow();
        if *state == NodeState::Serving && cluster.awaits_restore() {
            return Some(self.program.reword(AWAITS_RESTORE));
        }
        (*state != NodeState::Serving).then(|| self.program.reword(&said(&state)))
    }

    fn status(&self) -> Value {
        let Some(cluster) = self.cluster.get() else { return json!({ "state": "it is starting" }) };
        let awaits_restore = cluster.awaits_restore();
        let NodeStatus { name, state, cluster, mut members, hints, .. } = cluster.status();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let members = members.into_iter().map(|member| {
            json!({
                "name": member.name,
                "addr": member.addr.to_string(),
                "state": state_of(member.state),
                "slots": member.slots,
                "hints": member.hints,
                "trouble": member.trouble.map(|trouble| self.program.reword(&trouble)),
            })
        });
        json!({
            "name": name,
            "state": self.program.reword(&said(&state)),
            "cluster": cluster,
            "members": members.collect::<Vec<_>>(),
            "hints": hints.into_iter().map(|(_, count)| count).sum::<u64>(),
            "awaits_restore": awaits_restore,
        })
    }
}

/// Describes a node's state for humans.
pub(crate) fn said(state: &NodeState) -> String {
    match state {
        NodeState::Serving => "it serves".into(),
        NodeState::Starting => "it is starting".into(),
        NodeState::Forming { .. } => "it waits for the other nodes that form its cluster".into(),
        NodeState::Meeting { .. } => "it is warming up: waiting for the other members".into(),
        NodeState::Failed(why) => format!("it does not serve: {why}"),
        NodeState::Stopped => "it has stopped".into(),
    }
}

/// A member's state in a word.
pub(crate) fn state_of(state: MemberState) -> &'static str {
    match state {
        MemberState::Up => "up",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
    }
}

pub(crate) fn routes(told: &Told, metrics: Arc<PrometheusRecorder>) -> Router {
    let [for_metrics, for_ready, for_status] = [told.clone(), told.clone(), told.clone()];
    let ready = async move || match for_ready.unready() {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    };
    let scrape = async move || {
        if let Some(cluster) = for_metrics.cluster.get() {
            cluster.refresh_metrics();
            gauges::set_backup_age(cluster, &metrics);
        }
        if for_metrics.unready().is_none() {
            recorder::install();
        }

        let metrics = metrics.handle();
        metrics.run_upkeep();
        ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics.render()).into_response()
    };
    Router::new()
        .route("/live", get(async || "live\n"))
        .route("/ready", get(ready))
        .route("/metrics", get(scrape))
        .route("/status", get(async move || axum::Json(for_status.status())))
}
