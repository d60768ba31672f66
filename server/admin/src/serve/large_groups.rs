//! The search for oversized buckets in types with `placement=bucket`, for the doctor rule `group-too-large`.
//!
//! It lists the buckets of each large type, which can take long.

use super::cached_query::CachedQuery;
use crate::api::status::LargeGroups;
use rondel_buckets::Placement;
use rondel_core::{env::Env, request::Total};
use rondel_kv::Client;
use rondel_server::{services::ServiceRegistry, usage::Usage};
use std::time::Duration;

/// The advised maximum size of a group (docs/operating/tuning.md).
const GROUP_MAX: Total = Total { items: 100_000, bytes: 1 << 30 };
/// The minimum pause between two searches.
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// The pause after a search is at least this multiple of its duration.
const PAUSE_FACTOR: u32 = 100;

/// The latest search of one node.
#[derive(Debug, Default)]
pub(super) struct GroupSearch(CachedQuery<Vec<LargeGroups>>);

impl GroupSearch {
    /// Returns the latest result, after starting a search if one is due.
    pub(super) async fn latest(
        &self,
        env: &Env,
        client: &Client,
        registry: &ServiceRegistry,
    ) -> Vec<LargeGroups> {
        let mut types = client.types();
        types.retain(|kind| kind.active && kind.props.placement() == Placement::Bucket);
        if types.is_empty() {
            return Vec::new();
        }

        let usage = Usage::from_registry(registry);
        let query = |previous: Vec<LargeGroups>| async move {
            let mut found = Vec::new();
            for kind in types {
                found.extend(search(&usage, &kind.name, previous.clone()).await);
            }
            found
        };
        self.0.latest(env, |duration| PAUSE_MIN.max(duration * PAUSE_FACTOR), query).await
    }
}

/// Searches one type. If that fails, the type keeps its entry of the `previous` result.
async fn search(usage: &Usage, kind: &[u8], previous: Vec<LargeGroups>) -> Option<LargeGroups> {
    let bucket_type = String::from_utf8_lossy(kind).into_owned();
    match usage.of_buckets_above(kind, GROUP_MAX).await {
        Ok(large) => Some(LargeGroups {
            bucket_type,
            buckets: large.len() as u64,
            objects_max: large.iter().map(|(_, total)| total.items).max()?,
            bytes_max: large.iter().map(|(_, total)| total.bytes).max()?,
        }),
        Err(error) => {
            tracing::info!(%error, bucket_type, "cannot measure the buckets of a type");
            previous.into_iter().find(|groups| groups.bucket_type == bucket_type)
        }
    }
}
