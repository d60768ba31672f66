//! One of the two clusters of a failover: its bucket, its user's requests and its faults.

use super::{
    BUCKET, KEYS, Shown,
    route::{Route, RouteState},
};
use crate::sim::combined::{
    archive::download,
    ledger::{Key, Version},
    site::{CheckResult, LIVENESS_MAX, Site, eventually, failed, within},
    workloads::{Failure, s3},
};
use parking_lot::Mutex;
use rondel_core::{env::Rng, testing::CrashMode};
use rondel_s3::{
    Attributes, Bucket, Conditions, Error, Expiry, LifecycleRule, Replication, ReplicationRule, Store,
    VersionId, Versioning, WriteOptions,
};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
    time::Duration,
};

const FAULT_MAX: Duration = Duration::from_secs(8);

pub(super) struct Side {
    pub(super) name: &'static str,
    pub(super) site: Arc<Site>,
    /// The key whose current object this cluster's lifecycle rule expires.
    pub(super) expiring_key: Key,
    pub(super) route: Arc<Route>,
    pub(super) rng: Mutex<Rng>,
}

impl Side {
    pub(super) async fn create_bucket(&self) -> CheckResult {
        let store = self.site.first_node().await?.s3().clone();
        store.enable().await.map_err(failed("enabling S3"))?;
        let bucket = store
            .create_bucket(BUCKET, s3::owner(), BTreeMap::new())
            .await
            .map_err(failed("a new bucket"))?;

        let cleaning =
            LifecycleRule { noncurrent_days: Some(1), removes_expired_markers: true, ..<_>::default() };
        let expiry = LifecycleRule {
            prefix: self.expiring_key.to_string(),
            expiry: Some(Expiry::Days(1)),
            ..<_>::default()
        };
        let configure = |bucket: &mut Bucket| {
            bucket.versioning = Versioning::Enabled;
            bucket.lifecycle = vec![cleaning.clone(), expiry.clone()];
        };
        store.update_bucket(&bucket, configure).await.map_err(failed("setting lifecycle rules"))
    }

    /// Makes the bucket replicate everything, and queues what it has.
    pub(super) async fn replicate(&self) -> CheckResult {
        let add_rule = |bucket: &mut Bucket| {
            let mut rule = ReplicationRule::default();
            rule.replicates_delete_markers = true;
            bucket.change_settings(|settings| {
                settings.replication.insert(Replication::default()).rules.push(rule)
            });
        };

        self.insist("a resync", move |store, bucket| async move {
            store.set_mirror_deletes(&bucket, true).await?;
            store.update_bucket(&bucket, add_rule).await?;
            store.resync(&*store.bucket(BUCKET).await?, "").await.map(drop)
        })
        .await
    }

    pub(super) async fn put(&self, key: Key, number: Version) -> CheckResult {
        self.insist(&format!("a put of {number} to key {key}"), move |store, bucket| async move {
            let options = WriteOptions::default();
            s3::put(
                &store,
                &bucket,
                &key.to_string(),
                &payload(number),
                false,
                Attributes::default(),
                options,
            )
            .await
        })
        .await
        .map(drop)
    }

    /// Adds a delete marker, or removes the version with this serial.
    pub(super) async fn delete(&self, key: Key, serial: Option<u128>) -> CheckResult {
        self.insist(&format!("a delete of {serial:x?} in key {key}"), move |store, bucket| async move {
            match store
                .delete(&bucket, &key.to_string(), serial.map(VersionId::Unique), Conditions::default())
                .await
            {
                Err(Error::NoSuchVersion) => Ok(()),
                deleted => deleted.map(drop),
            }
        })
        .await
    }

    /// Removes the current object or delete marker by its id.
    pub(super) async fn undo(&self, key: Key) -> CheckResult {
        let read = move |store: Store, bucket: Arc<Bucket>| async move {
            store.current_serial(&bucket, &key.to_string()).await
        };
        match self.insist(&format!("a read of the current id of key {key}"), read).await? {
            Some(serial) => self.delete(key, Some(serial)).await,
            None => Ok(()),
        }
    }

    pub(super) async fn read(&self, key: Key) -> CheckResult<Shown> {
        let read = move |store: Store, bucket: Arc<Bucket>| async move {
            let bytes = match store.version(&bucket, &key.to_string(), None).await {
                Err(Error::NoSuchKey) => Vec::new(),
                version => download(&store, &bucket, &key.to_string(), &version?).await?,
            };
            let number = bytes.first_chunk().copied().map(Version::from_le_bytes);
            Ok((number, number.map(payload).unwrap_or_default() == bytes))
        };

        match self.insist(&format!("a get of key {key}"), read).await? {
            (shown, true) => Ok(shown),
            (shown, false) => Err(format!("{} has wrong data for {shown:?}", self.name)),
        }
    }

    /// Returns the serials of the objects that mirrored deletes have set aside.
    pub(super) async fn set_aside(&self) -> CheckResult<BTreeSet<u128>> {
        self.insist("a listing of versions", |store, bucket| async move {
            let mut serials = BTreeSet::new();
            for key in 0..KEYS {
                let mut page = store.version_page(&bucket, &key.to_string(), None).await?;
                while page.next.is_some() {
                    let older = store.version_page(&bucket, &key.to_string(), page.next).await?;
                    page.versions.extend(older.versions);
                    page.next = older.next;
                }

                let objects =
                    page.versions.iter().filter(|it| it.object.is_some()).map(rondel_s3::Version::serial);
                serials.extend(
                    objects.filter(|serial| page.current.is_some_and(|record| record.sets_aside(*serial))),
                );
            }
            Ok(serials)
        })
        .await
    }

    pub(super) async fn apply_lifecycle(&self) -> CheckResult {
        self.insist("a lifecycle pass", |store, _| async move { store.apply_lifecycle().await })
            .await
            .map(drop)
    }

    /// Waits until the other cluster has acknowledged everything.
    pub(super) async fn drain(&self) -> CheckResult {
        self.set_route(RouteState::Reliable);
        self.insist("draining the outbox", |store, _| async move {
            match store.pending_backlogs().await?.first() {
                Some(backlog) => Err(Error::Unavailable(format!("{backlog:?}"))),
                None => Ok(()),
            }
        })
        .await
    }

    pub(super) fn set_route(&self, state: RouteState) {
        *self.route.state.lock() = state;
    }

    /// Kills, crashes, pauses or isolates one node after another, until `is_over`.
    pub(super) async fn suffer_faults(&self, is_over: &Cell<bool>) {
        let cluster = &self.site.cluster;
        let mut rng = self.rng.lock().fork();

        while !is_over.get() {
            let nodes = cluster.nodes();
            let node = nodes[rng.index(nodes.len())];
            let kind = rng.index(4);
            match kind {
                0 => cluster.kill(node),
                1 => cluster.crash(node, CrashMode::TornSectors),
                2 => cluster.pause(node),
                _ => cluster.isolate(node),
            }

            cluster.control().sleep(rng.between(Duration::ZERO, FAULT_MAX)).await;
            match kind {
                0 | 1 => cluster.start(node),
                2 => cluster.resume(node),
                _ => cluster.heal(),
            }
            cluster.control().sleep(rng.between(Duration::ZERO, FAULT_MAX)).await;
        }
    }

    /// Repeats a request on random nodes until it succeeds. Lost data ends the run.
    async fn insist<T, F>(
        &self,
        what: &str,
        request: impl Fn(Store, Arc<Bucket>) -> F + Copy + Send + 'static,
    ) -> CheckResult<T>
    where
        T: Debug + Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let control = &self.site.run.control;
        eventually(control, async || {
            let node = self.site.any_serving(&mut self.rng.lock()).ok_or("no node serves")?;
            let store = node.s3().clone();
            let call = node.call(Box::pin(async move {
                let bucket = store.bucket(BUCKET).await?;
                Ok(request(store, bucket).await?)
            }));

            let response = within(control, LIVENESS_MAX, call).await;
            let report = format!("{what} in {} through node {} gives {response:x?}", self.name, node.number);
            control.note(&format!("failover: {report}"));
            match response {
                Some(Ok(value)) => Ok(Ok(value)),
                None | Some(Err(Failure::Wrong(_) | Failure::Damaged(_))) => Ok(Err(report)),
                Some(Err(_)) => Err(report),
            }
        })
        .await?
    }
}

/// Every third object has chunks.
fn payload(number: Version) -> Vec<u8> {
    s3::sized_payload(number, if number.is_multiple_of(3) { 600 } else { 8 })
}
