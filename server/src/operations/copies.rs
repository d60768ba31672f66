//! Replication factor changes: adds or removes replicas of existing keys after an `n_val` has changed.
//!
//! Core moves the replicas, by the records of `rondel-buckets`.
//!
//! After a decrease has ended, one node removes the surplus replicas, and records that in the properties. It waits until all
//! members have been up for a while, so that no request can still look for them.

use crate::services::{RegistryEntry, ServiceRegistry};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
};
use rondel_core::{
    Cluster,
    env::Env,
    node::{ChangeError, MemberState, ReplicaMove, ReplicaMoves},
};
use rondel_kv::{Bucket, Client, ListError, ListOptions, SurplusCopies};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The pause between two checks of the properties.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// The number of keys that are read concurrently. It is low, so that clients take priority.
const KEYS_AT_ONCE: usize = 8;
/// The most reads of one key in a round. A key that is still incomplete waits for the next round.
const READS_MAX: usize = 5;
/// The pause between two reads of a key, while an owner can't confirm its row.
const PAUSE: Duration = Duration::from_millis(50);
/// The timeout for processing one bucket.
const BUCKET_MAX: Duration = Duration::from_secs(24 * 3600);

/// Adds missing replicas and removes surplus ones after each change of an `n_val`, for as long as the node runs.
///
/// Covers objects and CRDTs. [`run_with_registry`] covers further services.
pub async fn run(cluster: Cluster, client: Client) {
    run_with_registry(ServiceRegistry::new(&cluster, client)).await;
}

/// Adjusts the replicas of all registered services after each change of an `n_val`, for as long as the node runs.
pub async fn run_with_registry(registry: ServiceRegistry) {
    let cluster = registry.cluster().clone();
    cluster.move_replicas(Arc::new(BucketMoves(registry.clone())));

    let (env, name) = (cluster.env().clone(), cluster.name().to_owned());
    let copier = Copier { env: env.clone(), client: registry.kv().clone(), registry };
    // Surplus replicas are removed only after all members have been up this long. By then every member has learned the
    // lower `n_val`, and every request that it began earlier has passed its deadline.
    let grace = cluster.deadline_max() * 2;
    // The buckets and types with surplus replicas, each with the time since which all members have been up.
    let mut surplus_since: Vec<(SurplusCopies, Instant)> = Vec::new();
    loop {
        env.sleep(LOOK_EVERY).await;
        let surplus = copier.client.surplus_copies();
        let all_are_up = cluster.status().members.iter().all(|member| member.state == MemberState::Up);
        surplus_since.retain(|(known, _)| all_are_up && surplus.contains(known));
        for surplus in surplus {
            let known = surplus_since.iter().find(|(known, _)| *known == surplus);
            match known.map(|(_, since)| env.now().saturating_duration_since(*since)) {
                None => surplus_since.push((surplus, env.now())),
                Some(heard) if heard < grace => {}
                Some(_) if copier.is_for(&surplus.kind, surplus.bucket.as_ref(), &name) => {
                    copier.remove(&surplus).await;
                }
                Some(_) => {}
            }
        }
    }
}

/// The changes of `n_val`, for all registered services.
struct BucketMoves(ServiceRegistry);

impl ReplicaMoves for BucketMoves {
    fn pending(&self) -> Vec<ReplicaMove> {
        self.0.kv().buckets().replica_moves()
    }

    fn concerns(&self, service: &str) -> bool {
        self.0.named(service.as_bytes()).is_some()
    }

    fn slots(&self, _service: &str, key: &[u8]) -> Option<u8> {
        Some(self.0.kv().buckets().props_of_row(key)?.stored_n_val())
    }

    fn complete<'a>(&'a self, of: &'a ReplicaMove) -> BoxFuture<'a, Result<(), ChangeError>> {
        Box::pin(async move {
            let buckets = self.0.kv().buckets();
            buckets.complete_move(of).await?;
            if buckets.replica_moves().iter().all(|pending| pending.subject != of.subject) {
                tracing::info!(of = of.subject, "every object has n_val replicas");
            }
            Ok(())
        })
    }

    fn abandon<'a>(&'a self, of: &'a ReplicaMove) -> BoxFuture<'a, Result<(), ChangeError>> {
        Box::pin(self.0.kv().buckets().abandon_move(of))
    }
}

struct Copier {
    env: Env,
    client: Client,
    registry: ServiceRegistry,
}

impl Copier {
    /// Whether this node is responsible: the one that serves a fixed key of the bucket or type is.
    fn is_for(&self, kind: &Bytes, bucket: Option<&Bucket>, name: &str) -> bool {
        let of_type = || Bucket::typed(kind.clone(), kind.clone()).ok();
        let bucket = bucket.cloned().or_else(of_type);
        let slots = bucket.and_then(|bucket| self.client.preference_list(&bucket, bucket.name()).ok());
        slots.is_some_and(|slots| slots.first().is_some_and(|slot| slot.name == name))
    }

    async fn remove(&self, surplus: &SurplusCopies) {
        let what = name_of(&surplus.kind, surplus.bucket.as_ref());
        match self.each(&surplus.kind, surplus.bucket.as_ref()).await {
            Ok(0) => match self.client.note_no_surplus(surplus).await {
                Ok(()) => tracing::info!(of = what, "no object has more than n_val replicas"),
                Err(error) => {
                    tracing::warn!(of = what, %error, "replicas were removed, but that cannot be recorded")
                }
            },
            Ok(left) => {
                tracing::info!(of = what, left, "some objects still have too many replicas; retrying");
            }
            Err(error) => {
                tracing::warn!(of = what, %error, "cannot remove replicas now; retrying");
            }
        }
    }

    /// Removes the surplus replicas of every key in a bucket or type. Returns the number of keys that are not done yet.
    async fn each(&self, kind: &Bytes, bucket: Option<&Bucket>) -> Result<usize, ListError> {
        let within = || ListOptions { timeout: Some(BUCKET_MAX) };
        let mut left = 0;
        if let Some(bucket) = bucket {
            return self.each_key(bucket, within()).await;
        }
        let mut buckets = self.registry.list_buckets(kind, within());
        while let Some(names) = buckets.next().await.transpose()? {
            for name in names {
                left += self.each_key(&Bucket::typed(kind.clone(), name)?, within()).await?;
            }
        }
        Ok(left)
    }

    async fn each_key(&self, bucket: &Bucket, within: ListOptions) -> Result<usize, ListError> {
        let mut left = 0;
        for registered in self.registry.serving(bucket) {
            let mut keys = registered.service.list_keys(bucket, within);
            while let Some(keys) = keys.next().await.transpose()? {
                for some in keys.chunks(KEYS_AT_ONCE) {
                    let done = some
                        .iter()
                        .map(|key| self.is_nowhere_else(bucket.clone(), key.clone(), registered.clone()));
                    left += join_all(done).await.into_iter().filter(|is_done| !is_done).count();
                }
            }
        }
        Ok(left)
    }

    /// Removes a key's surplus replicas, with a few retries. Returns whether none remain.
    async fn is_nowhere_else(&self, bucket: Bucket, key: Bytes, registered: RegistryEntry) -> bool {
        for _ in 0..READS_MAX {
            if registered.service.remove_surplus(&bucket, &key).await {
                return true;
            }
            self.env.sleep(PAUSE).await;
        }
        false
    }
}

fn name_of(kind: &Bytes, bucket: Option<&Bucket>) -> String {
    bucket.map_or(kind, Bucket::name).escape_ascii().to_string()
}
