//! The outbox's transport: events go to the journal, and versions to a cluster of one node. It has outages, delays
//! requests, and loses some requests and replies.

use super::{
    ArchiveState, bucket_documents, owner,
    requests::{download, serial_of},
};
use crate::sim::combined::workloads::{Failure, s3::body};
use futures_util::future::BoxFuture;
use rondel_core::vnode::BoxError;
use rondel_s3::{Bucket, Error, EventBatch, EventKind, OutboxTransport, Replication, Store, Version};
use std::{sync::Arc, time::Duration};

const DELAY_MAX: Duration = Duration::from_millis(200);
/// The share of requests that are lost, and the share of replies.
const LOSS_CHANCE: f64 = 0.04;

pub(super) struct LossyTransport {
    pub(super) source: Store,
    pub(super) state: Arc<ArchiveState>,
}

impl OutboxTransport for LossyTransport {
    fn send_events<'a>(
        &'a self,
        _: Option<&'a Bucket>,
        batch: &'a EventBatch,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(self.deliver(async {
            let key = batch.key.parse().map_err(Failure::wrong)?;
            let expiries =
                batch.events.iter().filter(|it| it.kind == EventKind::LifecycleDeleteMarkerCreated);
            self.state.expiry_markers.lock().extend(expiries.map(|event| (key, serial_of(event.version))));

            let mut journal = self.state.journal.lock();
            batch.events.iter().try_for_each(|event| journal.receive(key, event)).map_err(Failure::Wrong)
        }))
    }

    fn send_version<'a>(
        &'a self,
        bucket: &'a Bucket,
        _: &'a Replication,
        key: &'a str,
        version: &'a Version,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(self.deliver(self.copy(bucket, key, version)))
    }
}

impl LossyTransport {
    async fn deliver(&self, request: impl Future<Output = Result<(), Failure>>) -> Result<(), BoxError> {
        let mut rng = self.state.rng();
        self.state.control.sleep(rng.between(Duration::ZERO, DELAY_MAX)).await;

        let outage_end = *self.state.outage_end.lock();
        let loss_chance = if outage_end.is_some() { LOSS_CHANCE } else { 0.0 };
        if outage_end.is_some_and(|end| self.state.now() < end) || rng.chance(loss_chance) {
            return Err("the target is unreachable".into());
        }

        let response = request.await;
        if let Err(Failure::Wrong(problem)) = &response {
            self.state.journal.lock().violation.get_or_insert(format!("in a delivery, {problem}"));
        }
        if rng.chance(loss_chance) {
            return Err("the reply is lost".into());
        }
        response.map_err(|failure| format!("{failure:?}").into())
    }

    async fn copy(&self, bucket: &Bucket, key: &str, version: &Version) -> Result<(), Failure> {
        let record = self.source.record(bucket, key, version).await?;
        // The outbox may have read the version before a rotation removed its master key. The retry reads it again.
        let bytes = download(&self.source, bucket, key, version).await.map_err(Failure::refused)?;
        let state = version.state();
        let key = key.to_owned();
        let name = self.state.replica.clone();
        let store = self.state.remote.s3().clone();

        self.state
            .remote
            .call(async move {
                if let Err(Error::NoSuchBucket) = store.bucket(&name).await {
                    store
                        .create_bucket(&name, owner(), bucket_documents())
                        .await
                        .map_err(Failure::refused)?;
                }

                let replica = store.bucket(&name).await?;
                if !store.update_replica(&replica, &key, &record, state).await? {
                    store.put_replica(&replica, &key, record, state, &mut body(&bytes)).await?;
                }
                Ok(())
            })
            .await
    }
}
