//! The accept loop and connection limit of a client listener. Clients beyond the limit get an error message.

use crate::shutdown::{Phase, Shutdown, linger};
use bytes::Bytes;
use futures_util::FutureExt as _;
use metrics::{Counter, Gauge};
use rondel_core::{
    env::{Env, Listener, Stream},
    request::ClientConnection,
};
use rondel_spool::Crowd;
use std::{
    future::{Future, poll_fn},
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
    task::coop::unconstrained,
};

/// The pause after a failed `accept`, for example when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The most connections that a stopping listener still takes from its queue, which has this length.
const LATE_ACCEPTS_MAX: usize = 1024;
/// The most rejected clients that are given time to read the error. Further ones are closed at once.
const SEEN_OFF_MAX: usize = 32;
/// How long a rejected client has to read the error.
pub(super) const SEE_OFF_MAX: Duration = Duration::from_secs(5);
/// How long a new client waits for an idle connection to be evicted.
const MAKE_ROOM_MAX: Duration = Duration::from_secs(1);
/// The idle time before TCP keepalive probes, which free the connections of dead machines.
const ASKED_AFTER: Duration = Duration::from_secs(300);
/// The buffer size for draining a closing connection.
const SEE_OFF_READ_BYTES: usize = 16 << 10;

/// Long-idle connections. They are evicted only when the limit is reached, because some Riak clients terminate their
/// program when they are disconnected.
#[derive(Default)]
pub(super) struct Idlers {
    count: AtomicUsize,
    go: Notify,
}

impl Idlers {
    /// Waits until this connection is evicted for a new one.
    pub(super) async fn are_to_go(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let _counted = CountGuard(&self.count);
        self.go.notified().await;
    }

    /// Evicts the connection that has been idle longest. Returns false if there is none.
    fn send_one(&self) -> bool {
        let is_any = self.count.load(Ordering::Relaxed) > 0;
        if is_any {
            self.go.notify_one();
        }
        is_any
    }
}

/// Decrements a count when dropped.
struct CountGuard<'a>(&'a AtomicUsize);

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A listener with its connection limit.
pub(super) struct ConnectionLimit {
    pub(super) env: Env,
    pub(super) listener: Listener,
    /// The name of its connections in tasks and logs.
    pub(super) name: &'static str,
    /// The most concurrent connections.
    pub(super) connections_max: usize,
    /// The idle connections that may be evicted.
    pub(super) idlers: Arc<Idlers>,
    /// Counts the connections with those of the other listeners.
    pub(super) crowd: Crowd,
    /// The response to a client beyond the limit.
    pub(super) no_place: Bytes,
    /// Open connections.
    pub(super) connections: Gauge,
    /// Connections refused at the limit.
    pub(super) refused: Counter,
}

impl ConnectionLimit {
    /// Accepts clients until `stop` turns true or its sender is dropped, then waits for all connections to end. They go
    /// through the phases of a [`Shutdown`], but linger only as long as the sender lives.
    pub(super) async fn serve<F: Future<Output = ()> + Send + 'static>(
        mut self,
        mut stop: watch::Receiver<bool>,
        converse: impl Fn(Stream, ClientConnection, Shutdown) -> F,
    ) {
        let places = Arc::new(Semaphore::new(self.connections_max));
        let exits = Arc::new(Semaphore::new(SEEN_OFF_MAX));
        let backlog = ClientConnection::new(&self.env);
        let (phase, shutdown) = Shutdown::new();
        let mut late_accepts = 0..LATE_ACCEPTS_MAX;
        loop {
            let accepted = tokio::select! {
                biased;
                _ = stop.wait_for(|&stop| stop) => None,
                accepted = observed(&backlog, self.listener.accept(), |_| 1) => Some(accepted),
            };
            // Closing the socket would reset the connections in its queue.
            let queued = || {
                late_accepts.next()?;
                unconstrained(self.listener.accept()).now_or_never().filter(Result::is_ok)
            };
            let Some(accepted) = accepted.or_else(queued) else { break };
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a {}", self.name);
                    self.env.sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(place) = self.place(&places).await else {
                self.turn_away(&exits, stream);
                continue;
            };
            if let Err(error) = stream.set_nodelay().and_then(|()| stream.keep_alive(ASKED_AFTER)) {
                tracing::debug!(%error, "a {} was lost before its first request", self.name);
                continue;
            }
            let connections = self.connections.clone();
            let member = self.crowd.join();
            let served = converse(stream, backlog.accepted(), shutdown.clone());
            self.env.spawn(self.name, async move {
                connections.increment(1);
                served.await;
                connections.decrement(1);
                drop((member, place));
            });
        }

        // The port closes first, so that the clients who are asked to reconnect go to another node.
        drop(self.listener);
        phase.send_replace(Phase::Lingering);
        let all = u32::try_from(self.connections_max).unwrap_or(u32::MAX);
        tokio::select! {
            biased;
            _ = stop.wait_for(|_| false) => {}
            () = linger(&self.env, &places, all) => {}
        }

        phase.send_replace(Phase::Closing);
        // The semaphore is never closed, so this only waits.
        let _ = places.acquire_many(all).await;
    }

    /// Returns a permit for one more connection, evicting an idle one if necessary.
    async fn place(&self, places: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        if let Ok(place) = Arc::clone(places).try_acquire_owned() {
            return Some(place);
        }
        if !self.idlers.send_one() {
            return None;
        }
        self.env.timeout(MAKE_ROOM_MAX, Arc::clone(places).acquire_owned()).await.ok()?.ok()
    }

    /// Sends the error response and closes the connection.
    fn turn_away(&self, exits: &Arc<Semaphore>, mut stream: Stream) {
        self.refused.increment(1);
        let _: io::Result<usize> = stream.try_write(&self.no_place);
        if let Ok(exit) = Arc::clone(exits).try_acquire_owned() {
            let env = self.env.clone();
            self.env.spawn("client without a place", async move {
                see_off(&env, &mut stream, SEE_OFF_MAX).await;
                drop(exit);
            });
        }
    }
}

/// Awaits a socket's input, and reports each poll to `connection`. `amount` returns 0 for the end of input.
pub(super) async fn observed<T>(
    connection: &ClientConnection,
    input: impl Future<Output = io::Result<T>>,
    amount: fn(&T) -> usize,
) -> io::Result<T> {
    let mut input = pin!(input);
    poll_fn(|cx| {
        let polled = input.as_mut().poll(cx);
        connection.observe(match &polled {
            Poll::Ready(outcome) => Poll::Ready(outcome.as_ref().map(amount)),
            Poll::Pending => Poll::Pending,
        });
        polled
    })
    .await
}

/// Lingering close: discards the client's input until it closes or `limit` passes. Closing a socket with unread bytes
/// resets it, and the client might lose the last response.
pub(super) async fn see_off(env: &Env, stream: &mut (impl AsyncRead + AsyncWrite + Unpin), limit: Duration) {
    let seen_off = async {
        stream.shutdown().await?;
        let mut ignored = vec![0; SEE_OFF_READ_BYTES];
        while stream.read(&mut ignored).await? > 0 {}
        io::Result::Ok(())
    };
    // However it ends, the connection is over.
    let _ = env.timeout(limit, seen_off).await;
}
