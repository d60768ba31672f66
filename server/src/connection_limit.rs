//! Lets clients in, as many as there are places for, and tells the others why not.

use bytes::Bytes;
use metrics::{Counter, Gauge};
use rondel_core::env::{Env, Listener, Stream};
use std::{
    future::Future,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
};

/// After the operating system refused to accept (no more file descriptors, say), it is asked again after this.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Clients that are turned away at once and may still read why; further ones are cut off.
const SEEN_OFF_MAX: usize = 32;
/// How long each of them may take.
pub(super) const SEE_OFF_MAX: Duration = Duration::from_secs(5);
/// How long a new client waits for the place of one that is to go.
const MAKE_ROOM_MAX: Duration = Duration::from_secs(1);
/// After a silence of this, clients are asked whether they are still there: one whose machine is gone keeps no place.
const ASKED_AFTER: Duration = Duration::from_secs(300);
/// What is read of their last words at once.
const SEE_OFF_READ_BYTES: usize = 16 << 10;

/// Clients that have asked for nothing for long. They stay as long as there are places for others: some of Riak's
/// clients end their program when they are disconnected.
#[derive(Default)]
pub(super) struct Idlers {
    count: AtomicUsize,
    go: Notify,
}

impl Idlers {
    /// Waits until somebody else needs the place.
    pub(super) async fn are_to_go(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let _counted = Counted(&self.count);
        self.go.notified().await;
    }

    /// Sends away who has been here longest; false if there is nobody.
    fn send_one(&self) -> bool {
        let is_any = self.count.load(Ordering::Relaxed) > 0;
        if is_any {
            self.go.notify_one();
        }
        is_any
    }
}

/// Counts one less when it goes, however that comes about.
struct Counted<'a>(&'a AtomicUsize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A listener, and what happens before a client is served.
pub(super) struct ConnectionLimit {
    pub(super) env: Env,
    pub(super) listener: Listener,
    /// The tasks of its connections, and what logs call them.
    pub(super) name: &'static str,
    /// Connections at once.
    pub(super) connections_max: usize,
    /// Whose places are given to others.
    pub(super) idlers: Arc<Idlers>,
    /// What a client reads for whom there is no place.
    pub(super) no_place: Bytes,
    /// Open connections.
    pub(super) connections: Gauge,
    /// Those without a place.
    pub(super) refused: Counter,
}

impl ConnectionLimit {
    /// Lets clients in until `stop` turns true (or its sender is gone), and then waits until all are served.
    pub(super) async fn serve<F: Future<Output = ()> + Send + 'static>(
        mut self,
        mut stop: watch::Receiver<bool>,
        converse: impl Fn(Stream, watch::Receiver<bool>) -> F,
    ) {
        let places = Arc::new(Semaphore::new(self.connections_max));
        let exits = Arc::new(Semaphore::new(SEEN_OFF_MAX));
        loop {
            let accepted = tokio::select! {
                biased;
                _ = stop.wait_for(|&stop| stop) => break,
                accepted = self.listener.accept() => accepted,
            };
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
            let (connections, served) = (self.connections.clone(), converse(stream, stop.clone()));
            self.env.spawn(self.name, async move {
                connections.increment(1);
                served.await;
                connections.decrement(1);
                drop(place);
            });
        }
        drop(self.listener);
        let all = u32::try_from(self.connections_max).unwrap_or(u32::MAX);
        // The semaphore is never closed, so this only waits.
        let _ = places.acquire_many(all).await;
    }

    /// A place for one more client, if there is one.
    async fn place(&self, places: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        if let Ok(place) = Arc::clone(places).try_acquire_owned() {
            return Some(place);
        }
        if !self.idlers.send_one() {
            return None;
        }
        self.env.timeout(MAKE_ROOM_MAX, Arc::clone(places).acquire_owned()).await.ok()?.ok()
    }

    /// Says why, and closes.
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

/// Reads and drops what a client still sends until it closes, or the time is up. A socket that is closed while bytes are
/// unread is reset, and the client may never see what it was told last.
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
