//! One HTTP connection: hyper implements the protocol, and this module adds timeouts.

use super::{
    HttpLimits, attempt,
    disconnect::{Cancellation, DisconnectStream},
    login::ConnectionIdentity,
    offload::{Offload, SMALL_BODY_BYTES_MAX},
};
use crate::{
    connection_limit::{SEE_OFF_MAX, observed, see_off},
    guard::Guard,
    impairment::CONNECTION_AGE_MAX,
    shutdown::{Phase, Shutdown},
    timeouts::TimeoutStream,
};
use bytes::Bytes;
use futures_util::FutureExt as _;
use hyper::{
    HeaderMap, Request, Response,
    body::{Body, Incoming},
    header::{CONNECTION, HeaderValue},
    rt::{Sleep, Timer},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use metrics::Counter;
use parking_lot::Mutex;
use rondel_core::{
    env::{BoxFuture, Env, Stream},
    request::{ClientConnection, RequestOrigin},
};
use rondel_spool::Crowd;
use std::{
    error::Error,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

/// A connection's buffers are this much larger than the longest header. A paused transfer holds one of them.
const BUFFER_SLACK_BYTES: usize = 64 << 10;

/// Returns whether the node is impaired, given the headers of a response.
pub(crate) type ImpairmentCheck = Box<dyn Fn(&HeaderMap) -> bool + Send + Sync>;

/// The settings that the connections of one listener share.
pub(crate) struct Connections {
    pub(crate) env: Env,
    pub(crate) is_impaired: ImpairmentCheck,
    pub(crate) guard: Guard,
    pub(crate) limits: HttpLimits,
    pub(crate) crowd: Crowd,
    /// Whether header names are sent in title case, as Riak sends them, or in lower case.
    pub(crate) has_title_case: bool,
    /// Whether a request moves much data although its bodies are small.
    pub(crate) is_bulk: fn(&HeaderMap) -> bool,
    /// Connections that ended because the client broke the protocol or timed out.
    pub(crate) broken: Counter,
}

impl Connections {
    /// Serves a client until either side closes. A stopping or impaired node asks it to reconnect.
    pub(crate) async fn converse<R, F, B, E>(
        self: Arc<Self>,
        stream: Stream,
        client: ClientConnection,
        shutdown: Shutdown,
        respond: R,
    ) where
        R: Fn(ConnectionIdentity, Request<Incoming>) -> F + Send + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes, Error = E> + Send + 'static,
        E: Error + Send + Sync + 'static,
    {
        let offload = Arc::new(Offload::default());
        let connection =
            Box::pin(Arc::clone(&self).serve(Arc::clone(&offload), stream, client, shutdown, respond));
        offload.run(&self.env, connection).await;
    }

    async fn serve<R, F, B>(
        self: Arc<Self>,
        offload: Arc<Offload>,
        stream: Stream,
        client: ClientConnection,
        shutdown: Shutdown,
        respond: R,
    ) where
        R: Fn(ConnectionIdentity, Request<Incoming>) -> F,
        F: Future<Output = Response<B>>,
        B: Body<Data = Bytes, Error: Error + Send + Sync> + 'static,
    {
        let (limits, from) = (self.limits, stream.peer_addr().ok());
        let line = tokio::select! {
            biased;
            met = self.env.timeout(limits.idle, observed(&client, self.guard.tls().meet(stream), |_| 1)) => match met {
                Ok(Ok(line)) => line,
                _ => return,
            },
            () = shutdown.reaches(Phase::Closing) => return,
        };
        let met = ConnectionIdentity {
            guest: self.guard.guest(&line, from),
            certificate: line.client_certificate().cloned(),
            is_tls: line.is_tls(),
            cancellation: Cancellation::default(),
        };
        let mut stream = TimeoutStream::new(line, &self.env, limits.transfer);
        let watched = DisconnectStream::new(
            &mut stream,
            &self.env,
            met.cancellation.clone(),
            client.clone(),
            self.crowd.clone(),
        );
        let offload = &*offload;
        let is_bulk = self.is_bulk;
        let env = &self.env;
        let met = &met;
        let cancellation = &met.cancellation;
        let opened_at = env.now();
        let is_last = &|headers: &HeaderMap| {
            shutdown.has_begun() || (self.is_impaired)(headers) && env.now() >= opened_at + CONNECTION_AGE_MAX
        };
        let service = service_fn(move |request: Request<Incoming>| {
            let may_write = !request.method().is_safe();
            cancellation.allow(false);
            cancellation.watch(may_write);
            let origin = match may_write {
                true => attempt::identify(RequestOrigin::new(&client, env.now()), request.headers()),
                false => RequestOrigin::default(),
            };

            let is_bulk = is_bulk(request.headers());
            let is_upload = request.body().size_hint().upper().is_none_or(|len| len > SMALL_BODY_BYTES_MAX);
            // Boxed, because the block below would hold this large future twice.
            let response = Box::pin(respond(met.clone(), request));

            async move {
                offload.switch(is_bulk || is_upload).await;
                let mut response = origin.scope(response).await;
                cancellation.watch(false);
                if is_last(response.headers()) {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }

                let is_download = response.body().size_hint().lower() > SMALL_BODY_BYTES_MAX;
                offload.switch(is_bulk || is_download).await;
                response
            }
            .never_error()
        });
        let connection = http1::Builder::new()
            .timer(Clock(self.env.clone()))
            .header_read_timeout(limits.idle)
            .max_headers(limits.header_lines_max)
            .max_header_size(limits.header_bytes_max)
            .max_buf_size(limits.header_bytes_max + BUFFER_SLACK_BYTES)
            .title_case_headers(self.has_title_case)
            .half_close(true)
            .serve_connection(TokioIo::new(watched), service);
        let (ended, is_stopping) = {
            let mut connection = pin!(connection);
            tokio::select! {
                biased;
                ended = connection.as_mut() => (ended, false),
                () = shutdown.reaches(Phase::Closing) => {
                    connection.as_mut().graceful_shutdown();
                    (connection.await, true)
                }
            }
        };
        // The client may still be sending after a response that closes the connection.
        if !is_stopping && ended.as_ref().map_or_else(hyper::Error::is_parse, |()| true) {
            tokio::select! {
                biased;
                () = see_off(&self.env, &mut stream.line, SEE_OFF_MAX) => {}
                () = shutdown.reaches(Phase::Closing) => {}
            }
        }
        if let Err(error) = ended {
            if is_clients_fault(&error) {
                self.broken.increment(1);
            }
            tracing::debug!(%error, "an HTTP connection has ended");
        }
    }
}

/// Hyper's timer, on the node's clock, which may be simulated.
struct Clock(Env);

impl Timer for Clock {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.0.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(SyncSleep(Mutex::new(self.0.sleep_until(deadline))))
    }

    fn now(&self) -> Instant {
        self.0.now()
    }
}

/// Makes a sleep `Sync`, as hyper requires. Only one thread polls it.
struct SyncSleep(Mutex<BoxFuture>);

impl Future for SyncSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.get_mut().as_mut().poll(cx)
    }
}

impl Sleep for SyncSleep {}

/// Whether the client broke the protocol or timed out, as opposed to disconnecting.
fn is_clients_fault(error: &hyper::Error) -> bool {
    let source = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    error.is_parse() || source.is_some_and(|source| source.kind() == io::ErrorKind::TimedOut)
}
