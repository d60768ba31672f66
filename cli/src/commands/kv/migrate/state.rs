//! The state file of a migration: which buckets it has filled, and how far its last run has come.

use crate::failure::{Advise, failure};
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write as _},
    ops::Range,
    path::Path,
};

/// Rondel's nodes may date a write this much earlier or later than the one that reports the time.
pub(super) const CLOCK_MARGIN_MS: u64 = 1_000;
/// A run that is killed may have written for this long after it last saved its state.
const UNSAVED_MS: u64 = 2_000;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MigrationState {
    /// The id of the Rondel cluster.
    cluster: String,
    /// The names of the nodes of Riak that have answered.
    #[serde(default)]
    pub(super) riak_nodes: BTreeSet<String>,
    /// Whether the last run was interrupted.
    pub(super) is_unfinished: bool,
    /// By the label of the bucket.
    pub(super) buckets: BTreeMap<String, BucketState>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BucketState {
    /// The interrupted run has copied the parts below this.
    pub(super) next_part: u8,
    /// When the migration has written to the bucket, by Rondel's clock.
    spans_ms: Vec<Range<u64>>,
}

impl BucketState {
    pub(super) fn begin_writing(&mut self, now_ms: u64) {
        self.spans_ms.push(now_ms.saturating_sub(CLOCK_MARGIN_MS)..now_ms);
        self.keep_writing(now_ms);
    }

    pub(super) fn keep_writing(&mut self, now_ms: u64) {
        self.end_writing(now_ms + UNSAVED_MS);
    }

    pub(super) fn end_writing(&mut self, now_ms: u64) {
        if let Some(span) = self.spans_ms.last_mut() {
            span.end = now_ms + CLOCK_MARGIN_MS;
        }
    }

    /// Whether a value of this date may be the migration's own.
    pub(super) fn was_writing_at(&self, time_ms: u64) -> bool {
        self.spans_ms.iter().any(|span| span.contains(&time_ms))
    }
}

impl MigrationState {
    /// Reads the state of a migration to `cluster`, or begins one if the file is absent.
    pub(super) fn load(path: &Path, cluster: &str) -> anyhow::Result<Self> {
        let advice = "name another file with --state";
        let state: Self = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self { cluster: cluster.into(), ..Self::default() }
            }
            read => {
                let parsed =
                    read.map_err(anyhow::Error::from).and_then(|json| Ok(serde_json::from_slice(&json)?));
                parsed
                    .with_context(|| format!("cannot read the state in {}", path.display()))
                    .advise(|| advice.into())?
            }
        };
        match state.cluster == cluster {
            true => Ok(state),
            false => Err(failure(format!("{} is of a migration to another cluster", path.display()), advice)),
        }
    }

    pub(super) fn save(&self, path: &Path) -> anyhow::Result<()> {
        let write = || {
            let draft = path.with_added_extension("draft");
            let mut file = fs::File::create(&draft)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.sync_all()?;
            fs::rename(draft, path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_between_two_runs_stays_foreign_through_later_and_interrupted_runs() {
        let mut bucket = BucketState::default();
        bucket.begin_writing(10_000);
        bucket.end_writing(20_000);
        bucket.begin_writing(40_000);
        bucket.keep_writing(50_000);
        bucket.begin_writing(60_000);
        bucket.end_writing(70_000);

        let own =
            [15_000, 30_000, 51_000, 56_000, 65_000, 80_000].map(|time_ms| bucket.was_writing_at(time_ms));
        assert_eq!(own, [true, false, true, false, true, false]);
    }
}
