//! The way from one cluster's outbox to the other cluster. It has outages, and delays or loses requests and replies.

use super::BUCKET;
use crate::sim::combined::{
    archive::download,
    node::Node,
    site::Site,
    workloads::{Failure, s3::body},
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rondel_core::{env::Rng, testing::Control, vnode::BoxError};
use rondel_s3::{Bucket, CurrentRecord, EventBatch, OutboxTransport, Replication, Store, Version};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

/// The share of requests that are lost, that of lost replies, and that of requests that outlast their sender's patience.
const MISHAP_CHANCE: f64 = 0.06;
const LATE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteState {
    Reliable,
    Lossy,
    Cut,
}

pub(in crate::sim::combined) struct Route {
    control: Control,
    destination: Weak<Site>,
    rng: Mutex<Rng>,
    pub(super) state: Mutex<RouteState>,
}

struct Sender {
    source: Store,
    route: Arc<Route>,
}

impl Route {
    /// Starts the outboxes of `source`, now and in each new process.
    pub(super) fn connect(source: &Site, destination: &Arc<Site>, rng: Rng) -> Arc<Self> {
        let running: Vec<_> =
            source.cluster.nodes().into_iter().filter_map(|number| source.running(number)).collect();
        let route = source.route.get_or_init(|| {
            Arc::new(Self {
                control: source.run.control.clone(),
                destination: Arc::downgrade(destination),
                rng: Mutex::new(rng),
                state: Mutex::new(RouteState::Reliable),
            })
        });

        running.iter().for_each(|node| route.attach(node));
        route.clone()
    }

    pub(in crate::sim::combined) fn attach(self: &Arc<Self>, node: &Node) {
        node.s3().use_small_pages();
        let sender = Sender { source: node.s3().clone(), route: self.clone() };
        node.cluster.env().spawn("s3-outbox", node.s3().clone().deliver_outbox(Arc::new(sender)));
    }

    /// Returns whether the next mishap occurs.
    fn draws_mishap(&self) -> bool {
        *self.state.lock() == RouteState::Lossy && self.rng.lock().chance(MISHAP_CHANCE)
    }
}

impl Sender {
    async fn send(
        &self,
        bucket: &Bucket,
        key: &str,
        version: Option<&Version>,
        current: CurrentRecord,
    ) -> Result<(), Failure> {
        let route = &self.route;
        let mut rng = route.rng.lock().fork();
        let is_lost = route.draws_mishap() || *route.state.lock() == RouteState::Cut;
        let node =
            route.destination.upgrade().and_then(|site| site.any_serving(&mut rng)).filter(|_| !is_lost);
        let node = node.ok_or_else(|| Failure::refused("the destination is unreachable"))?;

        let mut parcel = None;
        if let Some(version) = version {
            let mut state = version.state();
            state.current = Some(current);
            let bytes = download(&self.source, bucket, key, version).await?;
            parcel = Some((self.source.record(bucket, key, version).await?, state, bytes));
        }

        let is_late = route.draws_mishap();
        let delay = node.cluster.env().clone();
        let store = node.s3().clone();
        let key = key.to_owned();
        let request = async move {
            delay.sleep(if is_late { rng.between(Duration::ZERO, LATE_MAX) } else { Duration::ZERO }).await;
            let replica = store.bucket(BUCKET).await?;
            let Some((record, state, bytes)) = parcel else {
                return Ok(store.mirror_record(&replica, &key, current).await?);
            };

            if !store.update_replica(&replica, &key, &record, state).await? {
                store.put_replica(&replica, &key, record, state, &mut body(&bytes)).await?;
            }
            Ok(())
        };

        tokio::select! {
            biased;
            response = node.call(request) => response?,
            () = route.control.sleep(Duration::from_millis(1)), if is_late => return Err(Failure::refused("a timeout")),
        }
        if route.draws_mishap() { Err(Failure::refused("the reply is lost")) } else { Ok(()) }
    }
}

impl OutboxTransport for Sender {
    fn send_events<'a>(
        &'a self,
        _: Option<&'a Bucket>,
        _: &'a EventBatch,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        unreachable!("the bucket has no notifications")
    }

    fn send_version<'a>(
        &'a self,
        _: &'a Bucket,
        _: &'a Replication,
        _: &'a str,
        _: &'a Version,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        unreachable!("the bucket mirrors deletes, so each request carries the current record")
    }

    fn mirror<'a>(
        &'a self,
        bucket: &'a Bucket,
        _: &'a Replication,
        key: &'a str,
        version: Option<&'a Version>,
        record: CurrentRecord,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            self.send(bucket, key, version, record).await.map_err(|failure| format!("{failure:?}").into())
        })
    }
}
