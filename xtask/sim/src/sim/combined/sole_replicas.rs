//! The script in which a node is removed by force with the only replicas of some keys.
//!
//! Until the operator gives that data up, every node knows that a listing would lack keys. It must say so before the first
//! name, since a response that has begun can no longer carry an error.

use super::{
    driver::Driver,
    node::Node,
    site::{CheckResult, DETECTION, eventually, failed},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use rondel_kv::{Bucket, Content, ListError, ListOptions, PropsChange, PutOptions};
use serde_json::json;
use std::{collections::BTreeSet, pin::pin};

/// Enough that most partitions have one.
const KEYS: usize = 32;

impl Driver {
    pub(super) async fn lose_sole_replicas(&mut self) -> CheckResult {
        let nodes = self.shuffled_nodes();
        let operator = self.site.node(nodes[0]).await?;
        let lost = self.site.node(nodes[1]).await?.cluster.node();
        let bucket = Bucket::typed("cache", "pages").map_err(failed("naming a bucket"))?;
        let survivors = self.write_sole_replicas(&operator, &bucket, nodes[1]).await?;

        // The members learn by gossip that sole replicas exist.
        self.control.sleep(DETECTION).await;
        self.site.cluster.give_up(nodes[1]);
        self.control.sleep(DETECTION).await;
        self.remove_by_force(&operator, &[lost]).await?;

        for number in self.site.cluster.nodes() {
            let node = self.site.node(number).await?;
            check_listing(&node, node.kv.list_keys(&bucket, ListOptions::default())).await?;
            check_listing(&node, node.kv.list_buckets(bucket.kind(), ListOptions::default())).await?;
        }

        // After a short grace period, the cluster has given the data up by itself.
        if !operator.cluster.operator().missing_data().is_empty() {
            let forgotten = operator.cluster.operator().forget_removed(lost).await;
            forgotten.map_err(failed("forgetting a removed node"))?;
        }
        let list = async || {
            operator
                .kv
                .list_keys(&bucket, ListOptions::default())
                .try_concat()
                .await
                .map_err(failed("a listing"))
        };
        let listed = BTreeSet::from_iter(eventually(&self.control, list).await?);
        match listed.is_superset(&survivors) {
            true => Ok(()),
            false => Err(format!("a listing lacks the surviving keys {:?}", &survivors - &listed)),
        }
    }

    /// Fills a bucket of a new type with an `n_val` of 1. Returns the keys that the node `doomed` does not own.
    async fn write_sole_replicas(
        &self,
        node: &Node,
        bucket: &Bucket,
        doomed: u32,
    ) -> CheckResult<BTreeSet<Bytes>> {
        let buckets = node.kv.buckets();
        let props = PropsChange::from_json(&json!({ "n_val": 1 })).expect("the property is valid");
        buckets.create_type(bucket.kind(), &props).await.map_err(failed("creating a type"))?;
        buckets.activate_type(bucket.kind()).await.map_err(failed("activating a type"))?;

        let mut survivors = BTreeSet::new();
        for key in (0..KEYS).map(|number| Bytes::from(number.to_string())) {
            let put = node.kv.put(bucket, Some(&key), Content::text("v"), PutOptions::default()).await;
            put.map_err(failed("a put"))?;

            let position = rondel_core::ring::position_of(&[bucket.kind(), bucket.name(), &key]);
            if self.site.cluster.owners_of_first(1, position) != [doomed] {
                survivors.insert(key);
            }
        }
        Ok(survivors)
    }
}

/// Checks that a listing fails at once while its node misses sole replicas.
async fn check_listing(
    node: &Node,
    listing: impl Stream<Item = Result<Vec<Bytes>, ListError>>,
) -> CheckResult {
    let first = pin!(listing).next().await;
    let missing = node.cluster.operator().missing_data();

    match first {
        Some(Err(_)) => Ok(()),
        _ if missing.iter().all(|missing| missing.sole_partitions == 0) => Ok(()),
        _ => {
            Err(format!("a listing through node {} that is known to fail begins with {first:?}", node.number))
        }
    }
}
