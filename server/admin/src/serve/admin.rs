//! The admin listener's core routes: status, health checks and Prometheus metrics. The CLI uses the same versioned JSON
//! API.
//!
//! While security is off, any client that reaches it can change the cluster (see [`super::cluster`] and
//! [`super::authorization`]).

use super::{
    authorization::{Authorizer, Caller, Resources},
    capabilities, certificate_status,
    methods::{Methods, get},
    page,
};
use crate::api::{
    capabilities::{Capability, CapabilityState},
    status::{Health, Status},
};
use axum::{
    Extension, Json, Router,
    extract::{Query, State, connect_info::Connected},
    http::{HeaderMap, StatusCode, Uri, header},
    middleware::map_response,
    response::{IntoResponse, Response},
    serve::{IncomingStream, Listener},
};
use rondel_access::Permission::View;
use rondel_server::Principal;
use serde::Deserialize;
use serde_json::json;
use std::{fmt, future::Future, io, sync::Arc};
use tokio::sync::watch;

/// The node, as the core routes see it.
pub(crate) trait AdminService: Send + Sync + 'static {
    /// Returns the cluster's status from this node or from all nodes. The error describes the progress of the start.
    fn status(&self, of_all: bool) -> impl Future<Output = Result<Status, String>> + Send;

    /// Has every node ping all its peers.
    fn probe_network(&self) -> impl Future<Output = ()> + Send;

    /// Returns the node's health.
    fn health(&self) -> Health;

    /// Returns why an orchestrator must still wait for a node that serves.
    fn unready_reason(&self) -> impl Future<Output = Option<String>> + Send;

    /// Returns the health of each capability that is in use.
    fn capabilities(&self) -> Vec<Capability>;

    /// Renders all metrics in Prometheus' text format.
    fn metrics(&self) -> String;
}

/// The paths that the index lists. From the fifth on, they belong to other modules.
const RESOURCES: [&str; 17] = [
    "/health",
    "/live",
    "/metrics",
    "/v1/status",
    "/v1/cluster",
    "/v1/transfers",
    "/v1/repair",
    "/v1/ring",
    "/v1/history",
    "/v1/staleness",
    "/v1/top",
    "/v1/object",
    "/v1/bucket-types",
    "/v1/search",
    "/v1/s3",
    "/v1/dynamodb",
    "/listeners",
];
/// The media type of Prometheus' text format.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Serves until `stop` turns true or its sender is dropped, then completes the requests in progress.
///
/// # Errors
/// The listener is broken.
pub(crate) async fn serve<L>(
    listener: L,
    resources: Router,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()>
where
    L: Listener<Addr: fmt::Debug>,
    Caller: for<'a> Connected<IncomingStream<'a, L>>,
{
    let stopped = async move {
        // A dropped sender stops the listener too.
        let _ = stop.wait_for(|stop| *stop).await;
    };
    let service =
        resources.layer(map_response(page::confine)).into_make_service_with_connect_info::<Caller>();
    axum::serve(listener, service).with_graceful_shutdown(stopped).await
}

/// Returns the routes that work even before the node has started.
pub(crate) fn router<S: AdminService>(authorizer: &Authorizer, service: Arc<S>) -> Router {
    Resources::of_start(authorizer)
        .route_for_users("/", get(index))
        .route_for_everybody("/page.css", get(page::css))
        .route_for_everybody("/page.js", get(page::js))
        .route_for_everybody("/console/{name}", get(page::module))
        .route_for_everybody("/health", get(health::<S>))
        .route_for_everybody("/live", get(live))
        .route(View, "/v1/status", Methods(get(status::<S>).0.layer(Extension(authorizer.clone()))))
        .merge(Resources::new(authorizer).route(View, "/metrics", get(metrics::<S>)))
        .with_state(service)
        .fallback(unknown)
}

/// Serves the console to browsers, and the list of resources to other clients.
async fn index(headers: HeaderMap) -> Response {
    let answer = match page::is_preferred(&headers) {
        true => page::html().await,
        false => Json(json!({ "resources": RESOURCES })).into_response(),
    };
    ([(header::VARY, "accept")], answer).into_response()
}

/// The query of `GET /health`, whose response is a [`Health`].
#[derive(Deserialize)]
struct HealthQuery {
    /// Also fail while this capability is unavailable.
    capability: Option<String>,
    /// Also fail until the node has its data.
    #[serde(default)]
    complete: bool,
}

async fn health<S: AdminService>(
    State(service): State<Arc<S>>,
    Query(query): Query<HealthQuery>,
) -> Response {
    let mut health = service.health();
    if query.complete && health.serving {
        health.reason = service.unready_reason().await;
        health.serving = health.reason.is_none();
    }

    if let Some(name) = query.capability.map(|name| name.to_ascii_lowercase()) {
        if !capabilities::NAMES.contains(&name.as_str()) {
            let advice = format!("ask for one of: {}", capabilities::NAMES.join(", "));
            let error = json!({ "error": { "message": "there is no such capability", "advice": advice } });
            return (StatusCode::BAD_REQUEST, Json(error)).into_response();
        }

        // A degraded capability is degraded on all nodes, and a load balancer must not drop them all.
        let is_lost = |capability: &Capability| {
            capability.name == name && capability.state == CapabilityState::Unavailable
        };
        if let Some(lost) = service.capabilities().into_iter().find(is_lost) {
            health.serving = false;
            health.reason = lost.reason;
        }
    }

    let status = if health.serving { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(health)).into_response()
}

/// The liveness check. It succeeds even if the node is not ready, since a restart would not help then.
async fn live() -> Response {
    Json(json!({ "live": true })).into_response()
}

async fn metrics<S: AdminService>(State(service): State<Arc<S>>) -> Response {
    ([(header::CONTENT_TYPE, METRICS_TYPE)], super::unused_series::omit(&service.metrics())).into_response()
}

/// The query of `GET /v1/status`, whose response is a [`Status`].
#[derive(Deserialize)]
struct Of {
    /// `all` adds the reports of the other nodes, and the findings of `rondel doctor`.
    of: Option<String>,
    /// Have all nodes ping their peers. A request a few seconds later then also describes the paths that were idle.
    #[serde(default)]
    probe: bool,
}

async fn status<S: AdminService>(
    State(service): State<Arc<S>>,
    Extension(authorizer): Extension<Authorizer>,
    Extension(who): Extension<Principal>,
    Query(Of { of, probe }): Query<Of>,
) -> Response {
    if probe {
        service.probe_network().await;
    }
    match service.status(of.as_deref() == Some("all")).await {
        Ok(mut status) => {
            certificate_status::hide_users(&mut status, &authorizer, &who);
            if !authorizer.shows_keys(&who) {
                status.hide_keys();
            }
            Json(status).into_response()
        }
        Err(why) => {
            let message = format!("the node is starting: {why}");
            let error = json!({ "error": { "message": message, "advice": "wait, or see its log" } });
            (StatusCode::SERVICE_UNAVAILABLE, Json(error)).into_response()
        }
    }
}

async fn unknown(uri: Uri) -> Response {
    let message = format!("there is no endpoint {}", uri.path());
    let error = json!({ "error": { "message": message, "advice": "GET / lists the endpoints" } });
    (StatusCode::NOT_FOUND, Json(error)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        api::status::tests::sample,
        client::{AdminClient, Answer},
        rt,
        serve::{
            bucket_types, cluster, data, discovery, dynamodb, links, listener::AdminListener,
            node::NodeAdmin, s3, search,
        },
    };
    use ::metrics::NoopRecorder;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use rondel_core::{env::Env, node::StartPhase, testing::Sim};
    use rondel_server::tls::{Tls, TlsFiles};

    struct Fake {
        serving: bool,
    }

    impl AdminService for Fake {
        async fn status(&self, _: bool) -> Result<Status, String> {
            if self.serving { Ok(sample()) } else { Err("it opens its store".into()) }
        }

        async fn probe_network(&self) {}

        fn health(&self) -> Health {
            let reason = (!self.serving).then(|| "the store has failed".into());
            Health { serving: self.serving, reason, withdrawn: false, forming: false, warnings: Vec::new() }
        }

        async fn unready_reason(&self) -> Option<String> {
            Some("it is catching up".into())
        }

        fn capabilities(&self) -> Vec<Capability> {
            Vec::new()
        }

        fn metrics(&self) -> String {
            "rondel_core_members 3\n".into()
        }
    }

    /// Asks a listener for each path, then stops it and waits until it has ended.
    fn ask<const N: usize>(serving: bool, paths: [&str; N]) -> [Answer; N] {
        ask_with(|_| Router::new(), serving, &paths).try_into().ok().unwrap()
    }

    fn ask_with(more: impl FnOnce(&Authorizer) -> Router, serving: bool, paths: &[&str]) -> Vec<Answer> {
        rt::single_threaded().unwrap().block_on(async {
            let env = Env::production();
            let listener = env.listen("127.0.0.1:0".parse().unwrap()).unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let tls = Tls::new(&env, TlsFiles::default(), vec!["localhost".into()], &NoopRecorder);
            let listener = AdminListener::new(&env, listener, tls);
            let authorizer = Authorizer::new(&env, false);
            if serving {
                authorizer.guard_with(rondel_server::Guard::open(&env), None);
            }
            let resources = router(&authorizer, Arc::new(Fake { serving })).merge(more(&authorizer));
            let (stop, stopped) = watch::channel(false);
            let asked = async {
                let mut answers = Vec::new();
                for path in paths {
                    answers.push(AdminClient::default().get(&address, path).await.unwrap());
                }
                stop.send_replace(true);
                answers
            };
            let (served, answers) = tokio::join!(serve(listener, resources, stopped), asked);
            served.unwrap();
            answers
        })
    }

    #[test]
    fn only_the_complete_check_waits_for_the_data() {
        let answers = ask(true, ["/health", "/health?complete=true"]);
        assert_eq!(answers.map(|answer| answer.status.as_u16()), [200, 503]);
    }

    #[test]
    fn health_is_200_or_503_with_the_reason() {
        let [well] = ask(true, ["/health"]);
        assert_eq!((well.status.as_u16(), well.text().as_str()), (200, r#"{"serving":true}"#));
        let [ill] = ask(false, ["/health"]);
        assert_eq!(ill.status.as_u16(), 503);
        assert_eq!(ill.text(), r#"{"serving":false,"reason":"the store has failed"}"#);
    }

    #[test]
    fn status_reads_back_as_it_was_and_metrics_are_text() {
        let [status, metrics] = ask(true, ["/v1/status", "/metrics"]);
        assert_eq!(serde_json::from_slice::<Status>(&status.body).unwrap(), sample());
        assert_eq!(metrics.text(), "rondel_core_members 3");
    }

    #[test]
    fn a_node_that_is_starting_has_no_status_or_metrics_and_says_how_far_it_is() {
        let [starting, metrics] = ask(false, ["/v1/status", "/metrics"]);
        assert_eq!((starting.status.as_u16(), metrics.status.as_u16()), (503, 503));
        assert!(starting.text().contains("the node is starting: it opens its store"), "{}", starting.text());
    }

    #[test]
    fn whoever_prefers_html_gets_the_page_and_others_the_resources() {
        let index = |accept: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            rt::single_threaded().unwrap().block_on(index(headers))
        };
        let (page, list) = (index("text/html"), index("*/*"));
        assert_eq!(page.headers()[header::CONTENT_TYPE], "text/html; charset=utf-8");
        assert_eq!(list.headers()[header::CONTENT_TYPE], "application/json");
        let policy = page.headers()[header::CONTENT_SECURITY_POLICY].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
        assert!([&page, &list].iter().all(|answer| answer.headers()[header::VARY] == "accept"));
    }

    #[test]
    fn what_the_page_asks_for_and_the_index_names_is_there() {
        let sim = Sim::new(1);
        let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
        let (_phase, phase) = watch::channel(StartPhase::default());
        let node = Arc::new(NodeAdmin::new(&sim.node_env(0), phase, recorder));
        let paths: Vec<String> = page::asks_for().into_iter().map(|path| format!("/{path}")).collect();
        let paths: Vec<&str> = paths.iter().map(String::as_str).chain(RESOURCES).collect();
        assert!(paths.contains(&"/page.js") && paths.contains(&"/console/ring.js"), "{paths:?}");
        let more = |authorizer: &Authorizer| {
            cluster::router(authorizer, node.clone())
                .merge(bucket_types::router(authorizer, node.clone()))
                .merge(search::router(authorizer, node.clone()))
                .merge(s3::router(authorizer, node.clone()))
                .merge(dynamodb::router(authorizer, node.clone()))
                .merge(data::router(authorizer, node.clone(), Arc::default()))
                .merge(discovery::router(authorizer, node.clone()))
                .merge(links::router(authorizer, node))
        };
        let answers = ask_with(more, true, &paths);
        for (path, answer) in paths.iter().zip(answers) {
            assert_ne!(answer.status, StatusCode::NOT_FOUND, "{path}");
        }
    }

    #[test]
    fn an_unknown_resource_is_told_where_the_known_ones_are() {
        let [unknown, index] = ask(true, ["/v2/status", "/"]);
        assert_eq!(unknown.status.as_u16(), 404);
        assert!(unknown.text().contains("there is no endpoint /v2/status"));
        assert!(index.text().contains("/v1/status"));
    }
}
