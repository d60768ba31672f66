//! Deletes the change feeds with which release 0.1.4 found the heads to deliver from, one for each destination.

use super::BucketOrigin;
use crate::{Error, Owner, Store, head::Head};
use rondel_core::{feed::Feed, register::Register as _};
use serde::Deserialize;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
struct FeedMetadata {
    bucket: String,
    bucket_id: u64,
    owner: String,
    owner_id: u64,
}

impl Store {
    /// While this node leads the background work, deletes the feeds once the cluster state has excluded that release.
    pub(super) async fn retire_feeds(&self) {
        loop {
            if self.is_leader() && self.keeps_records() {
                for (feed, id, origin) in self.earlier_feeds() {
                    let retired =
                        self.env().worker("s3-feed-cleanup").watch(self.retire_feed(&feed, id, origin)).await;
                    let retired = retired.map_err(|error| format!("feed {}: {error}", feed.name()));
                    self.env().worker("s3-feed-cleanup").report(&retired);
                }
            }
            self.env().sleep(INTERVAL).await;
        }
    }

    pub(super) fn has_earlier_feeds(&self) -> bool {
        self.earlier_feeds().next().is_some()
    }

    pub(super) fn origin_in_feeds(&self, bucket: u64) -> Option<BucketOrigin> {
        self.earlier_feeds().find(|(_, id, _)| *id == bucket).map(|(_, _, origin)| origin)
    }

    fn earlier_feeds(&self) -> impl Iterator<Item = (Feed, u64, BucketOrigin)> + use<> {
        let feeds =
            self.0.cluster.feeds().list().into_iter().filter(|feed| feed.definition().service == Head::NAME);
        feeds.filter_map(|feed| {
            let FeedMetadata { bucket, bucket_id, owner, owner_id } =
                serde_json::from_slice(&feed.definition().metadata).ok()?;
            Some((feed, bucket_id, BucketOrigin { name: bucket, owner: Owner { name: owner, id: owner_id } }))
        })
    }

    async fn retire_feed(&self, feed: &Feed, bucket: u64, origin: BucketOrigin) -> Result<(), Error> {
        if self.bucket_by_id(bucket).await?.is_none() {
            self.store_origin(bucket, origin).await?;
        }
        feed.delete().await.map_err(|error| Error::Unavailable(error.to_string()))
    }
}
