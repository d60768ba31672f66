//! The search for oversized buckets in types with `placement=bucket`, for the doctor rule `group-too-large`.
//!
//! It lists the buckets of each large type, which can take long. So it runs in the background, only when a status is
//! requested, and that request gets the previous result unless the new one arrives quickly.

use crate::api::status::LargeGroups;
use rondel_buckets::Placement;
use rondel_core::{env::Env, request::Total};
use rondel_kv::Client;
use rondel_server::{services::ServiceRegistry, usage::Usage};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The advised maximum size of a group (docs/operating/tuning.md).
const GROUP_MAX: Total = Total { items: 100_000, bytes: 1 << 30 };
/// How long a status request waits for a search that it has started.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The minimum pause between two searches.
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// The pause after a search is at least this multiple of its duration.
const PAUSE_FACTOR: u32 = 100;

/// The latest search of one node.
#[derive(Debug, Default)]
pub(super) struct GroupSearch(watch::Sender<SearchState>);

#[derive(Debug, Default)]
struct SearchState {
    found: Vec<LargeGroups>,
    is_running: bool,
    /// The earliest start of the next search.
    due: Option<Instant>,
}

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
        let began = env.now();
        let starts = self.0.send_if_modified(|state| {
            let starts = !state.is_running && state.due.is_none_or(|due| due <= began);
            state.is_running |= starts;
            starts
        });
        if starts {
            let (state, usage, clock) = (self.0.clone(), Usage::from_registry(registry), env.clone());
            env.spawn("large groups", async move {
                let mut found = Vec::new();
                for kind in types {
                    let previous = state.borrow().found.clone();
                    found.extend(search(&usage, &kind.name, previous).await);
                }
                let now = clock.now();
                let pause = PAUSE_MIN.max(now.saturating_duration_since(began) * PAUSE_FACTOR);
                state.send_replace(SearchState { found, is_running: false, due: Some(now + pause) });
            });
            let mut state = self.0.subscribe();
            let _ = env
                .timeout(WAIT_MAX, async { state.wait_for(|state| !state.is_running).await.is_ok() })
                .await;
        }
        self.0.borrow().found.clone()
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
