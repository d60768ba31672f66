//! Collects the requests of an import's workers into batches.
//!
//! There is no timer: a batch takes the requests that have queued up while earlier batches were in flight. Each request
//! gets one attempt, and its worker decides what follows a failure.

use futures_util::future::join_all;
use rondel_client::Error;
use rondel_proto::riak::batch::BULK_ITEMS_MAX;
use std::{convert::Infallible, future::pending};
use tokio::sync::{Mutex, mpsc, oneshot};

/// The batches in flight. Several keep the servers busy while one waits for its slowest key.
const IN_FLIGHT: usize = 4;

type Queued<Q, A> = (Q, oneshot::Sender<Result<A, Error>>);

/// A queue of requests of type `Q`. It holds at most one for each worker.
pub(super) struct Batches<Q, A> {
    queue: mpsc::UnboundedSender<Queued<Q, A>>,
    queued: Mutex<mpsc::UnboundedReceiver<Queued<Q, A>>>,
}

impl<Q, A> Batches<Q, A> {
    pub(super) fn new() -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        Self { queue, queued: Mutex::new(queued) }
    }

    /// Sends a request with the next batch. It completes only while [`Self::send_with`] runs.
    pub(super) async fn call(&self, request: Q) -> Result<A, Error> {
        let (sender, result) = oneshot::channel();
        // The receiver is a field of `self`, so sending succeeds.
        let _ = self.queue.send((request, sender));
        result.await.expect("a batch has a result for each request")
    }

    /// Passes the queued requests to `send`, which returns their results in order.
    pub(super) async fn send_with(&self, send: impl AsyncFn(&[Q]) -> Vec<Result<A, Error>>) -> Infallible {
        let sender = async || {
            let mut batch = Vec::new();
            while self.queued.lock().await.recv_many(&mut batch, BULK_ITEMS_MAX).await > 0 {
                let (requests, workers): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
                for (worker, result) in workers.into_iter().zip(send(&requests).await) {
                    // An interrupted import may have dropped the worker.
                    let _ = worker.send(result);
                }
            }
        };
        join_all((0..IN_FLIGHT).map(|_| sender())).await;
        pending().await
    }
}
