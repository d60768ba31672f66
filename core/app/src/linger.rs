//! Delays the closing of idle HTTP connections at a stop, because a request may be on its way on any of them.
//!
//! The port closes first, so that a load balancer takes another node. Open connections then end with their next response.

use crate::Running;
use axum::serve::Listener;
use parking_lot::Mutex;
use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::net::{TcpListener, TcpStream};

/// Idle connections are closed once no client has been active for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const LINGER_MAX: Duration = Duration::from_secs(3);

/// When a client last connected or got a response.
#[derive(Clone)]
pub(crate) struct Activity {
    node: Running,
    latest: Arc<Mutex<Option<Instant>>>,
}

impl Activity {
    pub(crate) fn new(node: &Running) -> Self {
        Self { node: node.clone(), latest: Arc::default() }
    }

    pub(crate) fn record(&self) {
        *self.latest.lock() = Some(self.node.env().now());
    }

    /// Completes when the program must stop, and its clients have fallen quiet.
    pub(crate) async fn ended(self) {
        self.node.stopping().await;

        let env = self.node.env();
        let deadline = env.now() + LINGER_MAX;
        let quiet_at = || self.latest.lock().map(|latest| deadline.min(latest + QUIET_PERIOD));
        while let Some(quiet_at) = quiet_at().filter(|at| *at > env.now()) {
            env.sleep_until(quiet_at).await;
        }
    }
}

/// A listener that closes its port as soon as the program must stop.
pub(crate) struct ClosingListener {
    pub(crate) socket: Option<TcpListener>,
    pub(crate) address: SocketAddr,
    pub(crate) node: Running,
}

impl Listener for ClosingListener {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        if let Some(socket) = &mut self.socket {
            // Closing the socket would reset the connections in its queue.
            tokio::select! {
                biased;
                accepted = Listener::accept(socket) => return accepted,
                () = self.node.stopping() => self.socket = None,
            }
        }
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
