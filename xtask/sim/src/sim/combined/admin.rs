//! The operator's way to a cluster: the product's admin client, whose requests the admin routes of the nodes serve.

use super::{
    node::spawn_request,
    site::{CheckResult, Site, eventually, within},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};
use http_body_util::Full;
use hyper::{Request, StatusCode};
use rondel_admin::client::{AdminClient, AdminError, Answer, Sink, Transport};
use rondel_backup::{Cluster, Endpoints};
use rondel_core::env::Rng;
use serde_json::Value;
use std::{io, sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tower_service::Service as _;

/// As that of the real client.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// What a node says to a request of the operator.
#[derive(Debug, Clone)]
pub(super) enum AdminReply {
    Done(Value),
    Refused(String),
    /// The request has failed, and may have had an effect.
    Unknown(String),
}

impl AdminReply {
    pub(super) fn done(self) -> Option<Value> {
        if let Self::Done(body) = self { Some(body) } else { None }
    }
}

impl Site {
    /// Sends one request to a node: a `POST` if it has a body, and otherwise a `GET`.
    pub(super) async fn admin_request(
        self: &Arc<Self>,
        node: u32,
        path: &str,
        body: Option<&Value>,
    ) -> AdminReply {
        let client = self.admin_client();
        let address = node.to_string();
        let answer = match body {
            Some(body) => client.post(&address, path, body).await,
            None => client.get(&address, path).await,
        };

        let reply = match answer {
            Ok(answer) if answer.status.is_success() => {
                AdminReply::Done(serde_json::from_slice(&answer.body).unwrap_or_default())
            }
            Ok(answer) if lacks_only_members_that_are_down(&answer) => AdminReply::Done(Value::Null),
            Ok(answer)
                if matches!(answer.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) =>
            {
                AdminReply::Unknown(answer.text())
            }
            Ok(answer) => AdminReply::Refused(answer.text()),
            Err(error) => AdminReply::Unknown(error.to_string()),
        };
        if let Some(body) = body {
            self.run.control.note(&format!("the operator posts {body} to {path} of node {node}: {reply:?}"));
        }
        reply
    }

    /// Sends a request to a random node that serves.
    pub(super) async fn ask_any(
        self: &Arc<Self>,
        rng: &mut Rng,
        path: &str,
        body: Option<&Value>,
    ) -> AdminReply {
        let mut nodes = self.cluster.nodes();
        nodes.retain(|node| self.cluster.is_serving(*node) && !self.run.control.is_paused(*node));
        match rng.choose(&nodes) {
            Some(node) => self.admin_request(*node, path, body).await,
            None => AdminReply::Unknown("no node serves".into()),
        }
    }

    /// Posts a command until a node accepts or refuses it. That must happen once the faults have ended.
    pub(super) async fn command(
        self: &Arc<Self>,
        rng: &mut Rng,
        path: &str,
        body: Value,
    ) -> CheckResult<AdminReply> {
        eventually(&self.run.control, async || match self.ask_any(rng, path, Some(&body)).await {
            AdminReply::Unknown(why) => Err(format!("{path} keeps failing: {why}")),
            reply => Ok(reply),
        })
        .await
    }

    /// Returns the cluster as `rondel backup` sees it, with its nodes in a random order.
    pub(super) fn for_backup_command(self: &Arc<Self>, rng: &mut Rng) -> Cluster<'static> {
        let first = rng.index(1 << 16);
        let client = self.admin_client();
        let site = Arc::clone(self);

        let discover = move || {
            let mut addresses: Vec<String> = site.cluster.nodes().iter().map(ToString::to_string).collect();
            let first = first % addresses.len().max(1);
            addresses.rotate_left(first);
            Ok(Endpoints { client: client.clone(), addresses })
        };
        Cluster::new(discover).with_env(self.run.operator_env())
    }

    fn admin_client(self: &Arc<Self>) -> AdminClient {
        AdminClient::default().with_transport(Arc::new(AdminRoutes(Arc::clone(self))))
    }
}

/// Whether an error says that all members that are up have applied the change. The operator does not repeat such a one.
fn lacks_only_members_that_are_down(answer: &Answer) -> bool {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    body["error"]["lagging"].as_array().is_some_and(Vec::is_empty)
}

/// Serves the requests of the operator in the processes of the nodes, whose numbers are their addresses.
struct AdminRoutes(Arc<Site>);

impl Transport for AdminRoutes {
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        request: Request<Full<Bytes>>,
        mut sink: Option<Sink<'a>>,
    ) -> BoxFuture<'a, Result<Answer, AdminError>> {
        let Self(site) = self;
        let broken =
            move |kind: io::ErrorKind| AdminError::Connect { address: address.into(), source: kind.into() };
        Box::pin(async move {
            let number = address.parse().ok().filter(|number| site.cluster.is_serving(*number));
            let node = number
                .and_then(|number| site.running(number))
                .ok_or_else(|| broken(io::ErrorKind::ConnectionRefused))?;

            let mut router = node.admin_router();
            let (sender, mut chunks) = mpsc::channel(1);
            let (announce, status) = tokio::sync::oneshot::channel();
            drop(spawn_request(&node.cluster, async move {
                let Ok(response) = router.call(request).await;
                let _ = announce.send(response.status());
                let mut body = response.into_body().into_data_stream();
                while let Some(Ok(chunk)) = body.next().await {
                    sender.send(Some(chunk)).await.ok()?;
                }
                sender.send(None).await.ok()
            }));
            drop(node);

            let control = &site.run.control;
            let status = within(control, SILENCE_MAX, status).await.and_then(Result::ok);
            let status = status.ok_or_else(|| broken(io::ErrorKind::ConnectionReset))?;
            let mut body = Vec::new();
            loop {
                let chunk = within(control, SILENCE_MAX, chunks.recv()).await.flatten();
                match (chunk.ok_or_else(|| broken(io::ErrorKind::ConnectionReset))?, &mut sink) {
                    (None, _) => return Ok(Answer { status, body: body.into() }),
                    (Some(chunk), Some(sink)) if status.is_success() => {
                        sink(chunk).map_err(AdminError::Sink)?
                    }
                    (Some(chunk), _) => body.extend(chunk),
                }
            }
        })
    }
}
