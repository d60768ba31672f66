//! The bank as a program, with a route for everything that the tests of real processes observe.

#[path = "mod.rs"]
mod bank;
mod bugs;
mod cards;

use bank::{Job, Visits, VisitsCalls as _};
use cards::{Card, CardCalls as _};
use futures_util::{StreamExt as _, stream};
use metrics_exporter_prometheus::PrometheusBuilder;
use rondel_app::{
    Flag,
    axum::{
        Router,
        body::Body,
        extract::{ConnectInfo, Path, State, WebSocketUpgrade},
        response::{IntoResponse, Sse, sse::Event},
        routing::get,
    },
    metrics::counter,
    prelude::*,
};
use std::{convert::Infallible, net::SocketAddr, time::Duration};

type Node = State<Running>;

fn main() -> ExitCode {
    let api = Flag::new("api", 0_u16, "The port of the API");
    let own_recorder = Flag::switch("own-recorder", "Install a global recorder, and show it at /own");
    let importer = Flag::switch("importer", "Start background work that panics");
    let has_bugs = Flag::switch("bugs", "Add handlers that block or crash");
    let has_cards = Flag::switch("cards", "Add an entity whose sends fail");
    // The flag's value is needed before `run` reads it.
    let is_impatient = std::env::args().any(|arg| arg == "--impatient");
    let impatient = Flag::switch("impatient", "Wait for no request at a stop");

    app()
        .flag(&api)
        .flag(&own_recorder)
        .flag(&impatient)
        .http_grace(if is_impatient { Duration::ZERO } else { Duration::from_hours(1) })
        .flag(&importer)
        .flag(&has_bugs)
        .flag(&has_cards)
        .with(bank::add_services)
        .with(move |node| if has_cards.get() { node.entity::<Card>() } else { node })
        .with(move |node| if has_bugs.get() { bugs::add(node) } else { node })
        .with(move |node| if importer.get() { node.background("importer", |_| bug()) } else { node })
        .run(async |node| {
            let mut routes = routes().with_state(node.clone());
            if own_recorder.get() {
                let handle = PrometheusBuilder::new().install_recorder()?;
                routes = routes.route("/own", get(async move || handle.render()));
            }
            counter!("bank_starts_total").increment(1);
            node.serve_http(SocketAddr::from(([127, 0, 0, 1], api.get())), routes).await
        })
}

fn routes() -> Router<Running> {
    Router::new()
        .route("/open", get(async |node: Node| format!("{:?}", bank::open_accounts(&node).await)))
        .route("/transfer", get(async |node: Node| bank::transfer_at_random(&node).await.to_string()))
        .route("/total", get(async |node: Node| format!("{:?}", bank::total(&node).await)))
        .route("/fail/{name}", get(schedule))
        .route("/visits/{name}", get(visits))
        .route("/visit/{name}", get(visit))
        .route("/pay", get(async |node: Node| format!("{:?}", node.entities::<Card>().pay_bob("ada").await)))
        .route("/bob", get(async |node: Node| format!("{:?}", node.entities::<Card>().cents("bob").await)))
        .route("/block", get(async |node: Node| format!("{:?}", bugs::block(&node).await)))
        .route("/overflow", get(async |node: Node| format!("{:?}", bugs::overflow_stack(&node).await)))
        .route("/isolated", get(async |node: Node| node.0.isolate("socket", bug()).await))
        .route("/release", get(async |node: Node| bugs::release(&node)))
        .route("/peer", get(async |peer: ConnectInfo<SocketAddr>| peer.ip().to_string()))
        .route("/bug", get(bug))
        .route("/events", get(async || Sse::new(stream::pending::<Result<Event, Infallible>>())))
        .route("/endless", get(async || Body::from_stream(stream::pending::<Result<String, Infallible>>())))
        .route("/short", get(short))
        .route("/socket", get(socket))
}

async fn schedule(node: Node, Path(name): Path<String>) -> String {
    counter!("bank_jobs_total").increment(1);
    format!("{:?}", node.tasks().schedule(&name, &Job::Fails, 0).await)
}

async fn visit(node: Node, Path(name): Path<String>) -> String {
    format!("{:?}", node.table::<Visits>().add(name, 1).await)
}

async fn visits(node: Node, Path(name): Path<String>) -> String {
    format!("{:?}", node.table::<Visits>().count(name).await)
}

async fn bug() {
    panic!("the ledger is upside down");
}

/// A response that ends a moment after the request to stop.
async fn short(node: Node) -> Body {
    let end = async move {
        node.stopping().await;
        node.env().sleep(Duration::from_millis(300)).await;
        format!("{:?}", node.table::<Visits>().add("last", 1).await)
    };
    Body::from_stream(stream::once(end).map(Ok::<_, Infallible>))
}

async fn socket(upgrade: WebSocketUpgrade) -> impl IntoResponse {
    upgrade.on_upgrade(async |mut socket| {
        if socket.send("welcome".into()).await.is_ok() {
            socket.recv().await;
        }
    })
}
