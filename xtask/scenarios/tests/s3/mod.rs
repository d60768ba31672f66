//! Object storage on simulated clusters.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod buckets;
mod clocks;
mod counterexamples;
mod encryption;
mod fixture;
mod gc;
mod large;
mod listings;
mod lock;
mod losses;
mod objects;
mod outbox;
mod receiver;
mod replication;
mod restore;
mod script;
mod split;
mod versions;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use rondel_core::{
    node::Builder,
    testing::{Shape, Sim, TestCluster},
};
use rondel_s3::{
    Attributes, Body, Bucket, Completion, Conditions, Config, Error, ListRequest, Owner, Store, UploadId,
    Version, VersionId, WriteOptions,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const CHUNK: usize = 512;
const KEEP_REPLACED: Duration = Duration::from_secs(20);
/// Long enough for the collector to delete a replaced object.
const COLLECTED: Duration = Duration::from_secs(35);
const DAY: Duration = Duration::from_secs(86_400);

fn config() -> Config {
    Config {
        chunk_bytes: CHUNK.try_into().unwrap(),
        inline_bytes: 256,
        part_bytes_min: 100,
        keep_replaced: KEEP_REPLACED,
        ..Config::default()
    }
}

/// A node's store, and the bucket that a test uses.
#[derive(Clone)]
struct Client {
    store: Store,
    bucket: Arc<Bucket>,
}

impl Client {
    async fn put_if(&self, key: &str, data: &[u8], options: WriteOptions) -> Result<Version, Error> {
        let staged = self.store.stage(&self.bucket, key, data.len() as u64, &mut body(data), options).await?;
        self.store.commit(staged, Attributes::default()).await
    }

    async fn put(&self, key: &str, data: &[u8]) -> Result<Version, Error> {
        self.put_if(key, data, WriteOptions::default()).await
    }

    async fn put_part(
        &self,
        key: &str,
        upload: UploadId,
        number: u16,
        data: &[u8],
    ) -> Result<(u16, String), Error> {
        let staged = self
            .store
            .stage_part(&self.bucket, key, (upload, number), data.len() as u64, &mut body(data))
            .await?;
        Ok((number, self.store.commit_part(staged, None).await?.etag()))
    }

    async fn begin(&self, key: &str) -> Result<UploadId, Error> {
        self.store.create_upload(&self.bucket, key, Attributes::default()).await
    }

    async fn complete(&self, key: &str, upload: UploadId, parts: &[(u16, String)]) -> Result<Version, Error> {
        match self.store.prepare_completion(&self.bucket, key, upload, parts).await? {
            Completion::Done(version) => Ok(version),
            Completion::Pending(pending) => {
                self.store.complete(&self.bucket, pending, None, WriteOptions::default()).await
            }
        }
    }

    async fn put_in_parts(&self, key: &str, data: &[u8], part_bytes: usize) -> Result<Version, Error> {
        let (upload, mut parts) = (self.begin(key).await?, Vec::new());
        for (number, part) in (1..).zip(data.chunks(part_bytes)) {
            parts.push(self.put_part(key, upload, number, part).await?);
        }
        self.complete(key, upload, &parts).await
    }

    async fn read(
        &self,
        key: &str,
        version: &Version,
        range: std::ops::Range<u64>,
    ) -> Result<Vec<u8>, Error> {
        let download = self.store.read(&self.bucket, key, version, range).await?;
        download.map_ok(|bytes| bytes.to_vec()).try_concat().await
    }

    async fn get_version(&self, key: &str, id: Option<VersionId>) -> Result<Vec<u8>, Error> {
        let version = self.store.version(&self.bucket, key, id).await?;
        self.read(key, &version, 0..version.object.as_ref().map_or(0, |object| object.size)).await
    }

    async fn get(&self, key: &str) -> Result<Vec<u8>, Error> {
        self.get_version(key, None).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.store.delete(&self.bucket, key, None, Conditions::default()).await.map(drop)
    }

    async fn configure(&mut self, change: impl Fn(&mut Bucket)) {
        self.store.update_bucket(&self.bucket, change).await.unwrap();
        self.bucket = self.store.bucket(&self.bucket.name).await.unwrap();
    }

    /// Returns the number of chunks in the cluster, all of which must have a head that knows of them.
    async fn chunks(&self) -> u64 {
        let report = self.store.sweep(false).await.unwrap();
        assert_eq!(report.stray_chunks, 0);
        report.chunks
    }
}

/// Returns a body whose frames don't align with chunks.
fn body(data: &[u8]) -> impl Body + use<> {
    stream::iter(data.chunks(300).map(|frame| Ok(Bytes::copy_from_slice(frame))).collect::<Vec<_>>())
}

fn data(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

fn everything() -> ListRequest {
    ListRequest { limit: usize::MAX, ..ListRequest::default() }
}

fn if_absent() -> WriteOptions {
    WriteOptions {
        conditions: Conditions { if_none_match: Some("*".into()), ..Conditions::default() },
        request: None,
    }
}

fn owner() -> Owner {
    Owner { name: "ada".into(), id: 1 }
}

/// Runs a scenario on a cluster with one bucket, and a client on each node.
fn simulate<T>(
    seed: u64,
    nodes: u32,
    config: &Config,
    scenario: impl AsyncFnOnce(&TestCluster, Vec<Client>) -> T,
) -> T {
    simulate_with(seed, nodes, config, rondel_s3::add_services, scenario)
}

fn simulate_with<T>(
    seed: u64,
    nodes: u32,
    config: &Config,
    application: fn(Builder) -> Builder,
    scenario: impl AsyncFnOnce(&TestCluster, Vec<Client>) -> T,
) -> T {
    let sim = Sim::new(seed);
    let cluster = TestCluster::new(&sim, Shape::of(nodes), application);
    let result = sim.run_until(async {
        cluster.form().await;
        let mut stores = Vec::new();
        for node in 0..nodes {
            stores.push(Store::start(&cluster.node(node).await, config.clone()));
        }
        assert!(matches!(stores[0].bucket("photos").await, Err(Error::NotEnabled)));
        stores[0].enable().await.unwrap();
        let bucket = stores[0].create_bucket("photos", owner(), BTreeMap::new()).await.unwrap();
        scenario(&cluster, stores.into_iter().map(|store| Client { store, bucket: bucket.clone() }).collect())
            .await
    });
    assert_eq!(sim.panicked_work(), 0);
    result
}
