//! Moves a connection to the [bulk threads](Env::bulk) while it transfers a large body.
//!
//! The whole connection moves, and with it TLS, system calls, signatures and checksums. Its small requests stay on the
//! request threads, where they don't wait for other clients' transfers.

use rondel_core::env::{BoxFuture, Env};
use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
};
use tokio::sync::oneshot;

/// A longer body is worth two switches of threads.
pub(super) const SMALL_BODY_BYTES_MAX: u64 = 128 << 10;

/// The choice of threads for one connection.
#[derive(Default)]
pub(super) struct Offload {
    wants_bulk: AtomicBool,
    is_on_bulk: AtomicBool,
}

impl Offload {
    /// Runs a connection to its end. Dropping this future drops the connection, on whichever threads it is.
    pub(super) async fn run(self: Arc<Self>, env: &Env, mut connection: BoxFuture) {
        while self.until_switch(&mut connection).await {
            let offload = Arc::clone(&self);
            let (mut sender, returned) = oneshot::channel();
            env.bulk().spawn("bulk connection", async move {
                let is_open = tokio::select! {
                    biased;
                    () = sender.closed() => false,
                    is_open = offload.until_switch(&mut connection) => is_open,
                };
                drop(sender.send(is_open.then_some(connection)));
            });

            let Ok(Some(returned)) = returned.await else { return };
            connection = returned;
        }
    }

    /// Continues on the bulk threads, or on the request threads. Only the connection itself may await this.
    pub(super) async fn switch(&self, to_bulk: bool) {
        self.wants_bulk.store(to_bulk, Relaxed);
        // No waker is needed, because `run` polls the connection after each switch.
        poll_fn(|_| if self.is_on_bulk.load(Relaxed) == to_bulk { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    /// Polls a connection until it asks for the other threads. Returns `false` if it has ended instead.
    async fn until_switch(&self, connection: &mut BoxFuture) -> bool {
        let is_on_bulk = self.wants_bulk.load(Relaxed);
        self.is_on_bulk.store(is_on_bulk, Relaxed);

        poll_fn(|cx| match connection.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(false),
            Poll::Pending if self.wants_bulk.load(Relaxed) != is_on_bulk => Poll::Ready(true),
            Poll::Pending => Poll::Pending,
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn a_connection_runs_on_the_threads_that_it_asks_for_until_it_is_dropped() {
        const WANTED: [bool; 5] = [false, true, true, false, true];
        let requests = Builder::new_current_thread().build().unwrap();
        let bulk = Builder::new_multi_thread().worker_threads(1).thread_name("bulk").build().unwrap();

        let offload = Arc::new(Offload::default());
        let (sender, mut on_bulk) = tokio::sync::mpsc::unbounded_channel();
        let own = Arc::clone(&offload);
        let connection = Box::pin(async move {
            for to_bulk in WANTED {
                own.switch(to_bulk).await;
                sender.send(std::thread::current().name() == Some("bulk")).unwrap();
            }
            std::future::pending::<()>().await;
        });

        requests.block_on(async {
            let env = Env::production_with_bulk(|| (), bulk.handle().clone());
            let task = env.clone().spawn("connection", async move { offload.run(&env, connection).await });
            for wanted in WANTED {
                assert_eq!(on_bulk.recv().await, Some(wanted));
            }

            task.abort();
            assert_eq!(on_bulk.recv().await, None);
        });
    }
}
