//! The cleanup of the cluster state: removes what deleted definitions have left.
//!
//! One node does the work. Every removal is a compare-and-swap, so a second one does no harm.
//!
//! Beside that, each node drops the siblings that have lost in its share of the objects.

mod bucket_types;

pub use bucket_types::{DeleteTypeError, delete_type};

use crate::services::ServiceRegistry;
use bucket_types::TypeDeletions;
use rondel_access::{Access, AccessError};
use rondel_buckets::ResetMarker;
use rondel_core::{
    Cluster,
    consensus::PropertySet,
    node::{ChangeError, MemberState},
    request::RequestError,
};
use rondel_search::Definitions;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

const DELETION_WORKER: &str = "type-deletion";
const SWEEP_WORKER: &str = "state-cleanup";
const SIBLINGS_WORKER: &str = "sibling-cleanup";
const SIBLINGS_INTERVAL: Duration = Duration::from_mins(5);
const DELETION_INTERVAL: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// A restore creates a user after the user's keys and quota, so a set must be unused for this long before it is removed.
const UNUSED_FOR: Duration = Duration::from_mins(10);
/// How long the marker of a reset bucket guards against later links and restores.
const MARKER_LIFETIME: Duration = Duration::from_hours(30 * 24);
/// The oldest markers are removed early beyond this size, which is about 500 markers.
const MARKER_BYTES_MAX: usize = 64 << 10;

/// Starts the workers. Without them, [`delete_type`] never completes.
pub fn start(registry: &ServiceRegistry, access: Access) {
    let env = registry.cluster().env().clone();
    env.worker(DELETION_WORKER)
        .spawn((registry.clone(), access.clone()), |(registry, access)| run_deletions(registry, access));
    env.worker(SWEEP_WORKER)
        .spawn((registry.clone(), access), |(registry, access)| run_sweeps(registry, access));
    env.worker(SIBLINGS_WORKER).spawn_periodic(SIBLINGS_INTERVAL, registry.clone(), drop_losers);
}

async fn drop_losers(registry: ServiceRegistry) -> Result<(), RequestError> {
    // A node that has not joined a cluster has no objects.
    if registry.cluster().replicas().is_none() {
        return Ok(());
    }
    registry.kv().drop_losers().await
}

async fn run_deletions(registry: ServiceRegistry, access: Access) {
    let env = registry.cluster().env();
    let mut deletions = TypeDeletions::default();
    loop {
        env.sleep_to_tick(DELETION_INTERVAL).await;
        let _ = env.worker(DELETION_WORKER).run_pass(deletions.advance(&registry, &access)).await;
    }
}

async fn run_sweeps(registry: ServiceRegistry, access: Access) {
    let cluster = registry.cluster();
    let mut sweeper = RemainsSweeper::default();
    loop {
        cluster.env().sleep(SWEEP_INTERVAL).await;
        let outcome = if is_responsible(cluster) {
            cluster.env().worker(SWEEP_WORKER).watch(sweeper.sweep(&registry, &access)).await
        } else {
            Ok(())
        };
        cluster.env().worker(SWEEP_WORKER).report(&outcome);
    }
}

/// Whether this node has the lowest id of the members that are up.
fn is_responsible(cluster: &Cluster) -> bool {
    let up = cluster.status().members.into_iter().filter(|member| member.state != MemberState::Down);
    cluster.replicas().is_some()
        && up.map(|member| member.node).min().is_none_or(|first| first == cluster.node())
}

#[derive(Default)]
struct RemainsSweeper {
    /// When each set was first found unused, by its name.
    unused_since: BTreeMap<String, Instant>,
}

impl RemainsSweeper {
    async fn sweep(&mut self, registry: &ServiceRegistry, access: &Access) -> Result<(), AccessError> {
        let cluster = registry.cluster();
        let now = cluster.env().now();

        let mut unused = access.unused_sets();
        let since = |set: &PropertySet| self.unused_since.get(&set.name).copied().unwrap_or(now);
        self.unused_since = unused.iter().map(|set| (set.name.clone(), since(set))).collect();
        unused.retain(|set| now - self.unused_since[&set.name] >= UNUSED_FOR);

        unused.extend(cluster.operator().expired_link_offers());
        cluster.operator().remove_property_sets(&unused).await?;
        access.drop_expired_revocations().await?;
        Ok(sweep_markers(registry).await?)
    }
}

/// Removes the markers of reset buckets and deleted search definitions, unless a link would copy the original back.
async fn sweep_markers(registry: &ServiceRegistry) -> Result<(), ChangeError> {
    let cluster = registry.cluster();
    let buckets = registry.kv().buckets();

    let mut markers = buckets.reset_markers();
    // The markers make way before the catalog is reported as nearly full.
    let bytes_max = if cluster.operator().catalog_use().total < 0.8 { MARKER_BYTES_MAX } else { 0 };
    let mut due = take_due(&mut markers, cluster.env().passed_ms(), bytes_max);
    let definitions = cluster.properties_of(Definitions::SERVICE).current();
    due.extend(definitions.iter().map(|(_, set)| set).filter(|set| Definitions::is_tombstone(set)).cloned());

    // A link that is paused or down has findings of its own.
    if !due.is_empty()
        && let Ok(elsewhere) = cluster.operator().sets_of_linked_clusters().await
    {
        due.retain(|set| !elsewhere.contains(&set.name));
        cluster.operator().remove_property_sets(&due).await?;
    }
    for marker in markers.iter().filter(|marker| marker.reset_ms.is_none()) {
        buckets.date_marker(marker).await?;
    }
    Ok(())
}

/// Takes the markers that have expired, and the oldest ones beyond `bytes_max`.
fn take_due(markers: &mut Vec<ResetMarker>, passed_ms: u64, bytes_max: usize) -> Vec<PropertySet> {
    markers.sort_by_key(|marker| Reverse(marker.reset_ms));

    let mut bytes = 0;
    let is_due = |marker: &mut ResetMarker| {
        bytes += marker.set.name.len() + marker.set.properties.len();
        let age_ms = marker.reset_ms.map_or(0, |reset_ms| passed_ms.saturating_sub(reset_ms));
        bytes > bytes_max || Duration::from_millis(age_ms) > MARKER_LIFETIME
    };
    markers.extract_if(.., is_due).map(|marker| marker.set).collect()
}
