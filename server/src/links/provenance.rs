//! Safety check of a replication link between clusters of which one holds restored data.
//!
//! A restored backup merges with the cluster that it came from like a stale replica. That is safe only while that cluster
//! has every tombstone since the backup, and only if the restore has kept the backup's dots.
//!
//! So the clusters exchange the origins of their restores, their garbage collection horizons, their related lineages,
//! and a sample of the rows that a restore has written under new dots. They refuse the link in these cases:
//!
//! * One holds a backup of the other, or of a cluster that the other is or was linked to. The other's horizon is later
//!   than the start of the backup, or the restored cluster's horizon is later than the start of the restore.
//! * Both were restored from backups of one source, which lie about a grace period or more apart.
//! * A sampled key exists in both, with version vectors that share no actor.

use crate::{backup::Origin, services::ServiceRegistry};
use futures_util::StreamExt as _;
use rondel_core::{causal::VersionVector, request::RequestError};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// How far the clocks of two nodes may differ.
const CLOCK_SKEW_MAX_MS: u64 = 600_000;
/// The sample of each service ends at this many rows, or at the timeout.
const SAMPLE_ROWS_MAX: usize = 10_000;
const SAMPLE_WITHIN: Duration = Duration::from_secs(4);
/// These bounds keep a [`Provenance`] within one message.
const SUSPECTS_MAX: usize = 12;
const SUSPECT_BYTES_MAX: usize = 1_500;

/// The remedy that ends each error about an unsafe link.
const SAFE_WAY: &str = "Start a new, empty cluster in place of the restored one, and link that: the link copies the data. \
                        Then restore only what the link does not carry. `--again` links the two in spite of this";

/// Where a cluster's data has come from. It travels as JSON, to which later releases may add fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Provenance {
    /// The lineages of the clusters with which this one shares its history.
    related: BTreeSet<String>,
    /// See [`Cluster::collected_until_ms`](rondel_core::Cluster::collected_until_ms).
    collected_until_ms: u64,
    grace_period_ms: u64,
    /// The backups of other clusters that were restored here.
    restores: Vec<Origin>,
    /// A sample of the rows that a restore has written under new dots.
    suspects: Vec<Suspect>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Suspect {
    service: String,
    row: Vec<u8>,
    /// The actors of its version vector.
    actors: BTreeSet<(u64, u64)>,
}

/// A link is unsafe, or its safety is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProvenanceError {
    #[error(
        "this cluster holds restored data, and the other one runs an earlier release, which cannot check that it is \
         safe to merge: upgrade it first. `--again` links the two without the check"
    )]
    EarlierRelease,
    #[error(
        "one cluster was restored from a backup of the other's data, and tombstones have been collected since that \
         backup, so deleted keys would come back. {SAFE_WAY}"
    )]
    WouldResurrect,
    #[error(
        "one cluster was restored by an earlier release, which wrote keys of the other as new values, so counters \
         would double and old values would replace newer ones. {SAFE_WAY}"
    )]
    Rewritten,
    #[error("one of the clusters cannot read its data to check that the link is safe: {0}")]
    Read(#[from] RequestError),
    #[error(
        "one of the clusters cannot read its data to check that the link is safe: the scan has timed out"
    )]
    ScanTimeout,
}

impl Provenance {
    pub(super) async fn of(registry: &ServiceRegistry) -> Result<Self, ProvenanceError> {
        let cluster = registry.cluster();
        let related: BTreeSet<String> =
            cluster.operator().related_lineages().await.iter().map(ToString::to_string).collect();
        // A cluster that has been linked to the source of its backup has caught up with it.
        let restores =
            Origin::all(cluster).into_iter().filter(|origin| !related.contains(&origin.lineage)).collect();
        Ok(Self {
            related,
            collected_until_ms: cluster.collected_until_ms(),
            grace_period_ms: u64::try_from(cluster.reap_after().as_millis()).unwrap_or(u64::MAX),
            restores,
            suspects: sample(registry).await?,
        })
    }

    /// Checks that the data of the cluster `theirs` does no harm here. `None` stands for an earlier release.
    pub(super) async fn check(
        &self,
        theirs: Option<&Self>,
        registry: &ServiceRegistry,
    ) -> Result<(), ProvenanceError> {
        let Some(theirs) = theirs else {
            return match self.restores.is_empty() && self.suspects.is_empty() {
                true => Ok(()),
                false => Err(ProvenanceError::EarlierRelease),
            };
        };
        if theirs.restores.iter().any(|restore| self.would_resurrect(restore, theirs)) {
            return Err(ProvenanceError::WouldResurrect);
        }
        for Suspect { service, row, actors: their_actors } in &theirs.suspects {
            let Some(service) = registry.named(service.as_bytes()) else { continue };
            let held = service.version_vector(row).await?;
            if held.is_some_and(|held| actors(&held).is_disjoint(their_actors)) {
                // If the other cluster has pruned the shared actors since the backup, no earlier release is to blame.
                let is_outdated = self.restores.iter().any(|restore| theirs.would_resurrect(restore, self));
                return Err(if is_outdated {
                    ProvenanceError::WouldResurrect
                } else {
                    ProvenanceError::Rewritten
                });
            }
        }
        Ok(())
    }

    /// Whether one of the two clusters has collected a tombstone that the other has not seen.
    fn would_resurrect(&self, restore: &Origin, restored: &Self) -> bool {
        let own_restore = self.restores.iter().find(|own| own.lineage == restore.lineage);
        if own_restore.is_none() && !self.related.contains(&restore.lineage) {
            return false;
        }
        // A later backup of the same cluster lacks the tombstones that its source had collected.
        let inherited_ms = own_restore.map_or(0, |own| own.began_ms.saturating_sub(self.grace_period_ms));
        let is_after = |collected_until_ms: u64, at_ms: u64, of: &Self| {
            collected_until_ms > at_ms.saturating_sub(CLOCK_SKEW_MAX_MS.min(of.grace_period_ms))
        };
        is_after(self.collected_until_ms.max(inherited_ms), restore.began_ms, self)
            || is_after(restored.collected_until_ms, restore.restored_ms, restored)
    }
}

/// Rows are scanned in the order of their hashes, so the first ones are a random sample.
async fn sample(registry: &ServiceRegistry) -> Result<Vec<Suspect>, ProvenanceError> {
    let (env, mut suspects) = (registry.cluster().env(), Vec::new());
    for service in registry.all().filter(|service| service.replicates_across_clusters()) {
        let mut pages = service.back_up(1, 0)?;
        let until = env.now() + SAMPLE_WITHIN;
        let (mut rows, mut found) = (0, Vec::new());
        while rows < SAMPLE_ROWS_MAX && found.len() < SUSPECTS_MAX {
            let page = match env.timeout_at(until, pages.next()).await {
                Ok(Some(page)) => page?,
                Err(_) if rows == 0 => return Err(ProvenanceError::ScanTimeout),
                Ok(None) | Err(_) => break,
            };
            for (row, item) in page {
                rows += 1;
                let Some(vector) = service.rewritten_by_restore(&item) else { continue };
                let suspect =
                    Suspect { service: service.name().to_owned(), row: row.into(), actors: actors(&vector) };
                let fits = serde_json::to_vec(&suspect).is_ok_and(|json| json.len() <= SUSPECT_BYTES_MAX);
                found.extend(fits.then_some(suspect));
            }
        }
        suspects.extend(found.into_iter().take(SUSPECTS_MAX));
    }
    Ok(suspects)
}

fn actors(vector: &VersionVector) -> BTreeSet<(u64, u64)> {
    let identity =
        |(actor, counter): (rondel_core::causal::Actor, u64)| match actor == rondel_dt::Client::RESTORER {
            true => (counter, actor.birth),
            false => (actor.incarnation.0, actor.birth),
        };
    vector.iter().map(identity).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn cluster(related: &[&str], collected_until_day: u64) -> Provenance {
        Provenance {
            related: related.iter().map(|lineage| (*lineage).to_owned()).collect(),
            collected_until_ms: collected_until_day * DAY_MS,
            grace_period_ms: DAY_MS,
            ..Provenance::default()
        }
    }

    fn restore(began_day: u64) -> Origin {
        Origin { lineage: "west".into(), began_ms: began_day * DAY_MS, restored_ms: 20 * DAY_MS }
    }

    #[test]
    fn only_a_related_cluster_that_has_collected_since_the_backup_is_endangered() {
        let restored = cluster(&["new"], 0);
        assert!(!cluster(&["east", "west"], 9).would_resurrect(&restore(10), &restored));
        assert!(cluster(&["east", "west"], 10).would_resurrect(&restore(10), &restored));
        assert!(!cluster(&["unrelated"], 15).would_resurrect(&restore(10), &restored));
    }

    #[test]
    fn the_restored_cluster_s_own_forgotten_deletes_count_too() {
        let survivor = cluster(&["east", "west"], 0);
        assert!(!survivor.would_resurrect(&restore(10), &cluster(&["new"], 19)));
        assert!(survivor.would_resurrect(&restore(10), &cluster(&["new"], 21)));
    }

    #[test]
    fn two_restores_of_one_cluster_must_be_from_within_the_grace_period() {
        let other = |began_day| Provenance { restores: vec![restore(began_day)], ..cluster(&["other"], 0) };
        assert!(!other(10).would_resurrect(&restore(10), &cluster(&["new"], 0)));
        assert!(other(12).would_resurrect(&restore(10), &cluster(&["new"], 0)));
    }
}
