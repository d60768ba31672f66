//! Restore history: the backups of other clusters that were restored into this one. `link accept` reads it.

use rondel_core::{Cluster, consensus::PropertySet, node::ChangeError};
use serde::{Deserialize, Serialize};

const SERVICE: &str = "backup";
/// The lineage of the backup's cluster follows.
const SET_PREFIX: &str = "origin/";
const LINEAGE_BYTES_MAX: usize = 64;

/// The oldest backup of one other cluster that was restored here. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) lineage: String,
    /// The backup has every write that was acknowledged before this time.
    pub(crate) began_ms: u64,
    /// When the first restore began.
    pub(crate) restored_ms: u64,
}

impl super::Backups {
    /// Returns the ids of the other clusters whose backups were restored into this one.
    #[must_use]
    pub fn restored_lineages(&self) -> Vec<String> {
        Origin::all(self.cluster()).into_iter().map(|origin| origin.lineage).collect()
    }
}

impl Origin {
    pub(crate) fn all(cluster: &Cluster) -> Vec<Self> {
        let sets = cluster.properties_of(SERVICE).current();
        sets.iter()
            .filter(|(name, _)| name.starts_with(SET_PREFIX))
            .filter_map(|(_, set)| Self::of(set))
            .collect()
    }

    pub(super) async fn record(cluster: &Cluster, lineage: &str, began_ms: u64) -> Result<(), ChangeError> {
        if lineage.len() > LINEAGE_BYTES_MAX {
            return Err(ChangeError::Refused(format!(
                "a cluster's id has at most {LINEAGE_BYTES_MAX} bytes"
            )));
        }
        let new = Self { lineage: lineage.to_owned(), began_ms, restored_ms: cluster.env().unix_ms() };
        let oldest = |held: Option<&PropertySet>| {
            let held = held.and_then(Self::of).unwrap_or_else(|| new.clone());
            let json = serde_json::to_vec(&Self { began_ms: held.began_ms.min(began_ms), ..held });
            Ok(Some(PropertySet::new(1, json.expect("an origin has only text and numbers"))))
        };
        cluster.properties_of(SERVICE).change(&format!("{SET_PREFIX}{lineage}"), oldest).await
    }

    fn of(set: &PropertySet) -> Option<Self> {
        serde_json::from_slice(&set.properties).ok()
    }
}
