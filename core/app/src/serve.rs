//! The program's own HTTP server: it survives a handler's panic, and no client can keep it from stopping.

use crate::{
    Result, Running,
    linger::{Activity, ClosingListener},
    recorder,
};
use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{
        HeaderValue, StatusCode,
        header::{CONNECTION, CONTENT_TYPE},
    },
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
    serve::ListenerExt as _,
};
use futures_util::{FutureExt as _, StreamExt as _};
use rondel_core::env::Callback;
use std::{fmt::Display, net::SocketAddr, time::Duration};
use tokio::net::{TcpListener, ToSocketAddrs};

/// Leaves most of the 30 s that Kubernetes grants for the node's own shutdown.
pub(crate) const GRACE_DEFAULT: Duration = Duration::from_secs(5);

impl Running {
    /// Serves HTTP until the program must [stop](Self::stopping). Streams of server-sent events then end at once, and
    /// other requests in flight get a [grace period](crate::App::http_grace). Upgraded connections are not waited for.
    /// New connections are refused, and responses say `Connection: close`. Idle connections stay open until the clients
    /// have been quiet for half a second, so that a request that is on its way gets its response.
    ///
    /// A handler gets the client's address as a [`ConnectInfo<SocketAddr>`](axum::extract::ConnectInfo). If it panics,
    /// the panic is logged, and the response has the status 500.
    ///
    /// # Errors
    /// If the address is in use, not local, or not permitted.
    pub async fn serve_http(&self, address: impl ToSocketAddrs + Display, routes: Router) -> Result<()> {
        let listener = TcpListener::bind(&address)
            .await
            .map_err(|error| format!("cannot listen for HTTP at {address}: {error}"))?;
        let address = listener.local_addr()?;
        tracing::info!(%address, "serving HTTP");
        recorder::install();

        let activity = Activity::new(self);
        let accepted = activity.clone();
        let listener = ClosingListener { socket: Some(listener), address, node: self.clone() }
            .tap_io(move |_| accepted.record());
        let routes = routes
            .layer(from_fn_with_state((self.clone(), self.env().callback("http", "handler")), supervise))
            .layer(from_fn_with_state((self.clone(), activity.clone()), close_if_stopping));
        let server = axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>())
            .with_graceful_shutdown(activity.ended());

        tokio::select! {
            biased;
            outcome = server => outcome?,
            () = self.stopping().then(|()| self.env().sleep(self.http_grace)) => {
                tracing::info!(%address, grace = ?self.http_grace, "abandoning the HTTP requests that are still open");
            }
        }
        Ok(())
    }

    /// Runs work that outlives its handler, such as a WebSocket, as a callback with this name. A blocking call in it then
    /// delays nothing else, and a panic is logged and counted.
    ///
    /// WebSockets need this crate's feature `ws`. This handler greets a client with its address:
    ///
    /// ```
    /// use rondel_app::Running;
    /// use rondel_app::axum::{
    ///     extract::{ConnectInfo, State, WebSocketUpgrade},
    ///     response::Response,
    /// };
    /// use std::net::SocketAddr;
    ///
    /// async fn greet(
    ///     State(node): State<Running>,
    ///     upgrade: WebSocketUpgrade,
    ///     ConnectInfo(client): ConnectInfo<SocketAddr>,
    /// ) -> Response {
    ///     upgrade.on_upgrade(move |mut socket| {
    ///         node.isolate("greet", async move {
    ///             let _ = socket.send(format!("hello, {client}").into()).await;
    ///         })
    ///     })
    /// }
    /// ```
    pub async fn isolate(self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        _ = self.env().callback("http", name).run(None, work).await;
    }
}

async fn close_if_stopping(
    State((node, activity)): State<(Running, Activity)>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    activity.record();
    if node.is_stopping() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn supervise(
    State((node, callback)): State<(Running, Callback)>,
    request: Request,
    next: Next,
) -> Response {
    let method = request.method().clone();
    let uri = request.uri().clone();

    match callback.run(None, next.run(request)).await {
        // Clients of an event stream reconnect. Any other body must not end cleanly, or a part would pass for the whole.
        Ok(response) if is_event_stream(&response) => response.map(|body| {
            Body::from_stream(body.into_data_stream().take_until(async move { node.stopping().await }))
        }),
        Ok(response) => response,
        Err(panic) => {
            // The query may hold secrets, and so may the panic's text, which the client therefore does not get.
            tracing::error!(%method, path = uri.path(), panic = panic.message, "an HTTP handler has panicked");
            (StatusCode::INTERNAL_SERVER_ERROR, "the request has failed: see the server's log\n")
                .into_response()
        }
    }
}

fn is_event_stream(response: &Response) -> bool {
    response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
}
