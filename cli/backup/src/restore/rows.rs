//! Restores the selected rows of a chain, and the scripts that the hooks of the selected buckets run.

use super::{
    Restore, RestoreError, RestoreEvent, RestoreReport,
    upload::{self, Batches},
};
use crate::{ClusterError, cluster::ORIGIN_PATH, directory::ChainRows};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;
use rondel_admin::api::backup::{Origin, Taken, Trial};
use rondel_server::backup::{Holds, Row, Setting};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
};

/// The number of uploads in flight.
const CONCURRENCY: usize = 4;

/// A script that a hook runs.
struct NeededScript {
    name: String,
    /// The script's row, once it is found in the chain.
    row: Option<Row>,
}

impl Restore<'_> {
    /// Uploads the rows, and adds their outcomes to `report`. `added` are the settings that this restore has added.
    /// Items are restored only into `tables`.
    pub(super) async fn restore_rows(
        &self,
        added: &[Setting],
        tables: &BTreeSet<String>,
        report: &mut RestoreReport,
        on_event: &mut impl FnMut(RestoreEvent),
    ) -> Result<(), RestoreError> {
        let options = self.options;
        if self.keeps_history() && !options.dry_run {
            self.record_origin().await?;
        }

        let mut scripts = self.needed_scripts(added);
        let mut mismatched = self.types_with_other_datatype();
        let is_wanted = |row: &Row| {
            let has_table = row.table_name().is_none_or(|table| tables.contains(table));
            row.script_key().is_some() || has_table && options.includes_row(row)
        };
        let mut rows = ChainRows::new(self.directory, self.chain, is_wanted);
        {
            let mut to_upload = |row: Row| {
                if let Some(script) = row.script_key().and_then(|key| scripts.get_mut(key)) {
                    script.row = Some(row);
                    return None;
                }
                let row = Some(row).filter(|row| options.includes_row(row))?;
                match (row.names().and_then(|[kind, ..]| mismatched.get_mut(kind)), &options.into) {
                    (Some(refused), _) if row.holds == Holds::Value => *refused += 1,
                    (_, Some(bucket)) => return Some(row.in_bucket(bucket)),
                    (_, None) => return Some(row),
                }
                None
            };
            let selected = rows.by_ref().filter_map(|row| row.map(&mut to_upload).transpose());
            let uploads =
                stream::iter(Batches::new(selected)).map(|batch| async { self.upload(batch?).await });
            let mut uploads = pin!(uploads.buffer_unordered(CONCURRENCY));
            while let Some(taken) = uploads.try_next().await? {
                report.count(taken, on_event);
            }
        }

        for script in scripts.into_values() {
            self.restore_script(script, report, on_event).await?;
        }
        for (kind, refused) in mismatched.into_iter().filter(|(_, refused)| *refused > 0) {
            report.refused += refused;
            let kind = kind.escape_ascii();
            on_event(RestoreEvent::Refused(format!(
                "the bucket type `{kind}` has another datatype in the cluster"
            )));
        }
        match rows.unresolved_references() {
            0 => Ok(()),
            missing => Err(RestoreError::MissingValues(missing)),
        }
    }

    /// Returns the scripts that the selected settings name after the restore, by key.
    fn needed_scripts(&self, added: &[Setting]) -> BTreeMap<String, NeededScript> {
        let backed_up: Vec<_> = self.sets.iter().flat_map(Setting::scripts).collect();
        let selected = self.current.sets.iter().chain(added).filter(|set| self.options.includes_setting(set));
        let scripts = selected.flat_map(Setting::scripts).filter(|script| backed_up.contains(script));
        scripts.map(|script| (script.key(), NeededScript { name: script.to_string(), row: None })).collect()
    }

    /// Returns the bucket types in which no client could read the backup's CRDTs, each with a count of zero rows.
    fn types_with_other_datatype(&self) -> BTreeMap<Bytes, usize> {
        let differs = |set: &&Setting| {
            let existing =
                self.current.sets.iter().find(|held| held.service == set.service && held.name == set.name);
            existing.is_some_and(|held| held.bucket_property("datatype") != set.bucket_property("datatype"))
        };
        let types = self.sets.iter().filter(|set| set.bucket_type().is_some() && set.bucket().is_none());
        types.filter(differs).filter_map(|set| Some((set.bucket_type()?, 0))).collect()
    }

    /// Uploads a script. One outside the selection is reported as a setting, so that the counts are those of the selection.
    async fn restore_script(
        &self,
        NeededScript { name, row }: NeededScript,
        report: &mut RestoreReport,
        on_event: &mut impl FnMut(RestoreEvent),
    ) -> Result<(), RestoreError> {
        let is_selected = row.as_ref().is_some_and(|row| self.options.includes_row(row));
        let mut taken = match row {
            Some(row) => self.upload(vec![row]).await?,
            None => Taken::default(),
        };

        if taken.tally.restored + taken.tally.stayed == 0 {
            report.warnings.push(format!("the hook {name} can't be restored: unless the cluster has its script, run `rondel hook upload`"));
        }
        if !is_selected {
            report.settings.extend((taken.tally.restored > 0).then_some(name));
            taken.tally = <_>::default();
        }
        report.count(taken, on_event);
        Ok(())
    }

    /// A copy shares no history with any key.
    fn keeps_history(&self) -> bool {
        !self.is_in_place && self.options.into.is_none()
    }

    async fn upload(&self, rows: Vec<Row>) -> Result<Taken, RestoreError> {
        let mode = Trial {
            replace: self.options.replace,
            dry_run: self.options.dry_run,
            keep_history: self.keeps_history(),
        };
        Ok(upload::send(self.cluster, mode, rows).await?)
    }

    /// Tells the cluster whose backup it gets, so that it can refuse an unsafe link later.
    async fn record_origin(&self) -> Result<(), ClusterError> {
        let manifest = &self.chain[0];
        let began_ms = manifest.synced_ms.unwrap_or(manifest.began_ms);
        let origin = Origin { lineage: manifest.lineage.clone(), began_ms };
        match self.cluster.post::<serde_json::Value>(ORIGIN_PATH, &origin).await {
            Err(ClusterError::Refused { address, status: StatusCode::NOT_FOUND, .. }) => {
                Err(ClusterError::EarlierRelease(address))
            }
            recorded => recorded.map(drop),
        }
    }
}

impl RestoreReport {
    fn count(&mut self, taken: Taken, on_event: &mut impl FnMut(RestoreEvent)) {
        self.tally += taken.tally;
        self.refused += taken.refused.len();
        taken.refused.into_iter().for_each(|reason| on_event(RestoreEvent::Refused(reason)));
        on_event(RestoreEvent::Uploaded(self.tally.restored + self.tally.stayed + self.tally.deleted));
    }
}
