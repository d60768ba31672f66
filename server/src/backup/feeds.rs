//! The definitions of change feeds, as settings of a backup.
//!
//! A backup has no marks, so a restored feed can't know what its consumer has missed, and starts out expired. Core's own
//! records are never copied: they would claim that the feed is active.

use super::Setting;
use crate::feeds::BucketFeed;
use rondel_core::{
    Cluster,
    feed::{FeedDefinition, FeedError, Start},
    node::ChangeError,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Releases without feeds ignore the settings of this service, so they need no new backup format.
const SERVICE: &str = "change-feeds";

/// The JSON of a [`FeedDefinition`] in a backup.
#[derive(Serialize, Deserialize)]
struct SavedFeed {
    service: String,
    prefix: Vec<u8>,
    starts_now: bool,
    retention_s: u64,
    owner: String,
    metadata: Vec<u8>,
}

impl Setting {
    /// Whether the setting defines a change feed.
    #[must_use]
    pub fn is_feed(&self) -> bool {
        self.service == SERVICE
    }
}

pub(super) fn settings(cluster: &Cluster) -> impl Iterator<Item = Setting> {
    BucketFeed::list(cluster).into_iter().map(|BucketFeed { feed, .. }| {
        let FeedDefinition { service, prefix, start, retention, owner, metadata, .. } =
            feed.definition().clone();
        let starts_now = start == Start::Now;
        let saved =
            SavedFeed { service, prefix, starts_now, retention_s: retention.as_secs(), owner, metadata };

        let properties = serde_json::json!(saved).to_string();
        Setting { service: SERVICE.into(), name: feed.name().into(), n_val: 0, properties }
    })
}

/// Creates the feed as expired unless its name is taken, and returns whether it did.
pub(super) async fn restore(cluster: &Cluster, setting: &Setting) -> Result<bool, ChangeError> {
    let saved: SavedFeed = serde_json::from_str(&setting.properties)
        .map_err(|error| ChangeError::Refused(format!("a feed's definition is malformed: {error}")))?;

    let mut definition = FeedDefinition::new(&saved.service);
    definition.prefix = saved.prefix;
    definition.start = if saved.starts_now { Start::Now } else { Start::Beginning };
    definition.retention = Duration::from_secs(saved.retention_s);
    definition.owner = saved.owner;
    definition.metadata = saved.metadata;

    let created =
        cluster.feeds().create_expired(&setting.name, &definition, "it was restored from a backup").await;
    created.map_err(|error| match error {
        FeedError::Unavailable(why) => ChangeError::Undecided(why),
        other => ChangeError::Refused(other.to_string()),
    })
}
