//! Delivery of events and replicated versions from the outboxes of heads.
//!
//! Each key has one node as its *courier*. A write sends it a hint, and a scan of the heads' index finds the keys whose hints
//! were lost. So only the heads are durable, and a destination without a backlog costs nothing.

mod backlog;
mod courier;
mod deprecated;
mod destination;
mod earlier_feeds;
mod event;
mod hints;
mod notify;
mod replicate;
mod scan;
mod service;

pub use backlog::Backlog;
#[expect(deprecated, reason = "a released name")]
pub use deprecated::Transport;
pub(crate) use destination::{BucketOrigin, KeepOrigin};
pub use event::{Event, EventBatch, EventKind};
pub use replicate::ReplicationStatus;
pub(crate) use service::CourierVnode;

use crate::{
    Bucket, CurrentRecord, Error, Replication, Store, Version,
    head::{Command, Context, HeadKey, OutboxChange},
};
use futures_util::future::{BoxFuture, join4};
use parking_lot::Mutex;
use rondel_core::{Cluster, proto::boxed, request::Service, vnode::BoxError};
use std::{collections::BTreeMap, sync::Arc};

/// Carries events and versions out of the cluster.
///
/// Delivery is at least once: after an error it is repeated without limit. A call **must** fail when it makes no progress.
/// The backlog shows only the `Display` text of an error, so that text **must** include the cause.
pub trait OutboxTransport: Send + Sync {
    /// Sends events to their webhook. `bucket` is `None` if the bucket of the events has been deleted.
    fn send_events<'a>(
        &'a self,
        bucket: Option<&'a Bucket>,
        batch: &'a EventBatch,
    ) -> BoxFuture<'a, Result<(), BoxError>>;

    /// Gives a version to [`Store::update_replica`] or [`Store::put_replica`] in the remote cluster.
    fn send_version<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        key: &'a str,
        version: &'a Version,
    ) -> BoxFuture<'a, Result<(), BoxError>>;

    /// As [`OutboxTransport::send_version`], with `record` as the version's [`current`](crate::VersionState::current). Without a
    /// version it gives the record to [`Store::mirror_record`]. Only buckets that
    /// [mirror deletes](Store::set_mirror_deletes) need it, and by default it fails.
    fn mirror<'a>(
        &'a self,
        bucket: &'a Bucket,
        to: &'a Replication,
        key: &'a str,
        version: Option<&'a Version>,
        record: CurrentRecord,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        let _ = (bucket, to, key, version, record);
        Box::pin(std::future::ready(Err("this program's transport can't mirror deletes".into())))
    }
}

/// What a node keeps in memory for the outbox.
pub(crate) struct State {
    couriers: Service<CourierVnode>,
    hints: hints::PendingHints,
    /// The names of buckets by their ids, which never change.
    names: Mutex<BTreeMap<u64, String>>,
}

impl State {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self { couriers: cluster.service(), hints: hints::PendingHints::default(), names: Mutex::default() }
    }
}

impl Store {
    /// Delivers this node's share of all events and replicated versions until the future is dropped. Every node must run it.
    #[boxed]
    pub async fn deliver_outbox(self, transport: Arc<dyn OutboxTransport>) {
        let mut feeds = self.0.cluster.feeds();
        while !self.has_excluded_earlier_releases() {
            feeds.changed().await;
        }
        join4(self.run_courier(transport), self.send_hints(), self.run_scans(), self.retire_feeds()).await;
    }

    pub(crate) async fn change_outbox(&self, key: &HeadKey, change: OutboxChange) -> Result<(), Error> {
        self.execute(key, Command::Outbox(change), Context::default()).await.map(drop)
    }
}
