//! Restores the bucket types, bucket properties and users that the cluster lacks. Existing settings are never overwritten.

use super::RestoreOptions;
use crate::{Cluster, ClusterError, cluster::SETTINGS_PATH};
use rondel_admin::api::backup::Adopted;
use rondel_server::backup::{Setting, Settings};
use std::collections::BTreeSet;

/// The number of settings in one request.
const BATCH_SETTINGS: usize = 50;

/// Sends the settings that `options` select, and returns the names of those that the cluster lacked.
pub(super) async fn restore(
    cluster: &Cluster<'_>,
    options: &RestoreOptions,
    mut sets: Vec<Setting>,
) -> Result<Vec<String>, ClusterError> {
    sets.retain(|set| options.includes_setting(set));
    let current: Settings = cluster.get(SETTINGS_PATH).await?;
    if options.dry_run {
        let existing: BTreeSet<_> = current.sets.iter().map(|set| (&set.service, &set.name)).collect();
        let new = sets.iter().filter(|set| !existing.contains(&(&set.service, &set.name)));
        return Ok(new.map(|set| format!("{}/{}", set.service, set.name)).collect());
    }
    let mut new = Vec::new();
    for batch in sets.chunks(BATCH_SETTINGS) {
        let settings = Settings { sets: batch.to_vec(), ..current.clone() };
        new.extend(cluster.post::<Adopted>(SETTINGS_PATH, &settings).await?.new);
    }
    Ok(new)
}
