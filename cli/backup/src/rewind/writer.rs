//! Writes the files of a plan.

use super::saved::{KeyFate, PlanRecord, Step, names_of};
use crate::{
    compare::{BackupState, s3_object, s3_row},
    directory::{
        Directory, DirectoryError, Extent, FORMAT_CHANGES, Manifest, Packs, RowWriter, S3Writer,
        SettingsFile, name_at,
    },
};
use rondel_server::backup::{Row, Settings};
use std::{collections::BTreeSet, io::Read as _};

const CHUNK_BYTES: u64 = 1 << 20;

pub(super) struct PlanWriter<'a> {
    plan: &'a Directory,
    steps: RowWriter<'a>,
    kept: RowWriter<'a>,
    s3: S3Writer<'a>,
    /// The packs of the backups whose hashes are known to be right.
    checked: BTreeSet<String>,
}

impl<'a> PlanWriter<'a> {
    pub(super) fn new(plan: &'a Directory) -> Result<Self, DirectoryError> {
        Ok(Self {
            plan,
            steps: RowWriter::new(plan),
            kept: RowWriter::new(plan),
            s3: S3Writer::new(plan, 0, false)?,
            checked: BTreeSet::new(),
        })
    }

    /// Adds a step, whose rows come from these backups.
    pub(super) fn put_step(
        &mut self,
        step: Step,
        backups: [&BackupState<'_>; 2],
    ) -> Result<(), DirectoryError> {
        for (row, backup) in step.into_iter().zip(backups) {
            let row = self.with_own_data(backup, row)?;
            self.steps.put(row)?;
        }
        Ok(())
    }

    pub(super) fn put_kept(&mut self, row: &Row, fate: &KeyFate) -> Result<(), DirectoryError> {
        self.kept.put(Row { item: serde_json::to_vec(fate)?.into(), ..Row::named(names_of(row)) })
    }

    /// Copies the data of an S3 object into the plan.
    fn with_own_data(&mut self, backup: &BackupState<'_>, row: Row) -> Result<Row, DirectoryError> {
        let Some(((record, data), [_, bucket, _])) = s3_object(&row).zip(row.names()) else { return Ok(row) };

        let mut packs = Packs::new(backup.directory, &backup.chain);
        for pack in packs.holding(data)?.filter(|pack| self.checked.insert(pack.name.clone())) {
            backup.directory.check_hash(&pack.name)?;
        }

        let offset = self.s3.offset();
        let mut source = packs.open(data)?;
        let mut chunk = Vec::new();
        while source.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
            self.s3.put_data(&chunk)?;
            chunk.clear();
        }
        s3_row(&String::from_utf8_lossy(bucket), &record, Extent { offset, bytes: self.s3.offset() - offset })
    }

    pub(super) fn commit(
        self,
        record: PlanRecord,
        settings: Settings,
        members: BTreeSet<String>,
    ) -> Result<(), DirectoryError> {
        // A plan has no use for users and their password hashes.
        let settings = Settings { sets: Vec::new(), ..settings };
        let record = PlanRecord { kept: self.kept.finish()?, ..record };
        let manifest = Manifest {
            format: FORMAT_CHANGES,
            cluster: settings.cluster.clone(),
            lineage: settings.lineage.clone(),
            began_ms: settings.now_ms,
            synced_ms: None,
            after: None,
            members,
            away: None,
            settings: self.plan.put_settings(&SettingsFile { plan: Some(record), ..settings.into() })?,
            files: self.steps.finish()?,
            gaps: Vec::new(),
            highest_token: None,
            s3: Some(self.s3.finish()?),
            skipped: BTreeSet::new(),
        };
        self.plan.commit(&name_at(manifest.began_ms), &manifest)
    }
}
