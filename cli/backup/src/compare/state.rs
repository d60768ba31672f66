//! The keys of one backup, with the current object of each S3 key as a row.

use crate::{
    RestoreOptions, Selection,
    directory::{ChainRows, Directory, DirectoryError, Entry, Extent, Manifest, SettingsFile},
    restore::s3::{S3_TYPE, selected},
    sorting::{PositionSet, Sorter, split, split_hash},
};
use bytes::Bytes;
use rondel_server::backup::{Row, Skipped, s3::VersionRecord};

/// One backup, and the keys of it that are selected.
pub(crate) struct BackupState<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) name: String,
    pub(crate) chain: Vec<Manifest>,
    pub(crate) settings: SettingsFile,
    pub(crate) selection: Selection,
    /// The selection without its list of keys and its prefix.
    pub(crate) options: RestoreOptions,
}

impl<'a> BackupState<'a> {
    pub(crate) fn open(
        directory: &'a Directory,
        name: String,
        selection: &Selection,
    ) -> Result<Self, DirectoryError> {
        let chain = directory.chain(&name)?;
        let settings = directory.settings_file(&chain[0])?;
        let tables = || settings.tables.iter().map(|table| &*table.name);
        let options = selection.to_options().resolve_table(tables());

        // The key of an item has many spellings in JSON.
        let spelt = |key: &Bytes| {
            RestoreOptions { key: Some(key.clone()), ..options.clone() }.resolve_table(tables()).key
        };
        let selection =
            Selection { keys: selection.keys.iter().filter_map(spelt).collect(), ..selection.clone() };
        Ok(Self { directory, name, chain, settings, selection, options })
    }

    /// As [`BackupState::open`], and reads a bucket `TYPE/NAME` by this backup. Open the others with its `selection`.
    pub(crate) fn open_resolved(
        directory: &'a Directory,
        name: String,
        selection: &Selection,
    ) -> Result<Self, DirectoryError> {
        let Self { name, chain, settings, .. } = Self::open(directory, name, selection)?;
        let resolved = selection.to_options().resolve_type(directory, &chain, &settings.settings.sets)?;
        let RestoreOptions { bucket_type, bucket, .. } = resolved;
        Self::open(directory, name, &Selection { bucket_type, bucket, ..selection.clone() })
    }

    /// Describes the selection, in the same words for all its spellings.
    pub(crate) fn describe_selection(&self) -> String {
        let text = |name: &[u8]| String::from_utf8_lossy(name).escape_debug().to_string();
        let kind = text(self.options.selected_type().unwrap_or_default());
        let is_s3 = self.options.bucket_type.is_none()
            && selected(self.directory, &RestoreOptions { key: None, ..self.options.clone() }, &self.chain)
                .next()
                .is_some();
        let mut described = match &self.options.bucket {
            Some(bucket) if is_s3 => format!("the bucket {}", text(bucket)),
            Some(bucket) => format!("the bucket {kind}/{}", text(bucket)),
            None => format!("the type {kind}"),
        };

        let Selection { key, keys, prefix, .. } = &self.selection;
        described.extend(key.iter().map(|key| format!(", only the key `{}`", text(key))));
        described.extend(prefix.iter().map(|prefix| format!(", only the prefix `{}`", text(prefix))));
        described.extend((!keys.is_empty()).then(|| format!(", only {} listed keys", keys.len())));
        described
    }

    pub(crate) fn selects_tables(&self) -> bool {
        self.settings.tables.iter().any(|table| self.options.includes_table(table))
    }

    /// Counts the selected S3 objects with version ids that only an earlier backup has.
    pub(crate) fn count_versions_gone_since(&self, earlier: &Self) -> Result<u64, DirectoryError> {
        let mut sorter = Sorter::default();
        for (backup, is_later) in [(earlier, 0), (self, 1)] {
            backup.visit_s3_versions(|_, bucket, record, _| {
                let serial = u128::from(record.serial);
                let name = [bucket.as_bytes(), b"/", record.key.as_bytes(), &serial.to_le_bytes()].concat();
                let [high, low] = split_hash(Row::mark_of(&name));
                if record.is_delete_marker() || !record.has_version_id() {
                    Ok(())
                } else {
                    sorter.push([high, low, is_later])
                }
            })?;
        }

        let mut gone = 0;
        let mut versions = sorter.into_sorted()?;
        while let Some(version @ [_, _, is_later]) = versions.next().transpose()? {
            gone += u64::from(is_later == 0 && !versions.has_more_of(&version));
        }
        Ok(gone)
    }

    /// Calls `visit` with each selected row, in the same order each time. The row of a deleted key may be among them.
    pub(crate) fn visit<E: From<DirectoryError>>(
        &self,
        mut visit: impl FnMut(Row) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.visit_s3(&mut visit)? && self.options.selected_type().is_some() {
            return Ok(());
        }

        let has_table = |name: &str| self.settings.tables.iter().any(|table| table.name == name);
        let is_selected = |row: &Row| {
            self.options.includes_row(row)
                && row.table_name().is_none_or(has_table)
                && row.names().is_none_or(|[_, _, key]| self.selection.admits(key))
        };
        let mut rows = ChainRows::new(self.directory, &self.chain, is_selected);
        let hide_losers = self.settings.settings.hide_losers();
        rows.by_ref().try_for_each(|row| visit(hide_losers(row?)))?;
        match rows.unresolved_references() {
            0 => Ok(()),
            _ => Err(DirectoryError::MissingData.into()),
        }
    }

    /// Returns whether any S3 bucket is selected.
    fn visit_s3<E: From<DirectoryError>>(
        &self,
        visit: &mut impl FnMut(Row) -> Result<(), E>,
    ) -> Result<bool, E> {
        // The versions of a key need not be adjacent, so the first pass finds the current one.
        let mut sorter = Sorter::default();
        let has_bucket = self.visit_s3_versions(|position, bucket, record, _| {
            let [key_high, key_low] =
                split_hash(Row::mark_of(&[bucket.as_bytes(), b"/", record.key.as_bytes()].concat()));
            let [serial_high, serial_low] = split(record.serial.into());
            sorter.push([key_high, key_low, serial_high, serial_low, position])
        })?;

        let mut current = PositionSet::default();
        let mut versions = sorter.into_sorted()?;
        while let Some(version @ [.., position]) = versions.next().transpose()? {
            if !versions.has_more_of(&version) {
                current.insert(position);
            }
        }
        drop(versions);

        self.visit_s3_versions(|position, bucket, record, data| {
            let is_object = current.contains(position) && !record.is_delete_marker();
            if is_object { visit(s3_row(bucket, record, data)?) } else { Ok(()) }
        })?;
        Ok(has_bucket)
    }

    /// Calls `visit` with the position and bucket of each selected version. Returns whether any S3 bucket is selected.
    fn visit_s3_versions<E: From<DirectoryError>>(
        &self,
        mut visit: impl FnMut(u64, &str, &VersionRecord, Extent) -> Result<(), E>,
    ) -> Result<bool, E> {
        let mut bucket = None;
        for (position, entry) in (0..).zip(selected(self.directory, &self.options, &self.chain)) {
            match entry? {
                Entry::Bucket(record) => bucket = Some(record.name),
                Entry::Version { record, .. }
                    if record.is_set_aside() || !self.selection.admits(record.key.as_bytes()) => {}
                Entry::Version { record, data } => {
                    visit(position, bucket.as_deref().unwrap_or_default(), &record, data)?
                }
            }
        }
        Ok(bucket.is_some())
    }

    /// Whether the backup has the selected bucket or type, if only its properties. The key does not matter.
    pub(crate) fn has_selected_bucket(&self) -> Result<bool, DirectoryError> {
        let options = RestoreOptions { key: None, ..self.options.clone() };
        Ok(self.settings.tables.iter().any(|table| options.includes_table(table))
            || selected(self.directory, &options, &self.chain).next().transpose()?.is_some()
            || crate::restore::has_selection(
                self.directory,
                &options,
                &self.chain,
                &self.settings.settings.sets,
            )?)
    }

    /// Returns the selected keys that the backup has skipped as damaged.
    pub(crate) fn skipped(&self) -> impl Iterator<Item = &Skipped> {
        self.chain[0].skipped.iter().filter(|skipped| {
            self.options.includes_skipped(skipped) && self.selection.admits(&skipped.names()[2])
        })
    }

    /// Whether the backup may lack the state of a key because of a gap or of damage.
    pub(crate) fn may_lack(&self, row: &Row, is_absent: bool) -> bool {
        let Some([kind, bucket, key]) = row.names() else { return false };
        let is_skipped = |skipped: &Skipped| {
            let names = skipped.names();
            // A damaged item is named by its stored key, which no row has.
            let may_be_item = is_absent && row.table_name().is_some();
            names[0] == kind && names[1] == bucket && (names[2] == key || may_be_item)
        };
        self.chain[0].skipped.iter().any(is_skipped)
            || kind != S3_TYPE.as_bytes()
                && self.chain[0].gaps.iter().any(|gap| gap.overlaps(Some(kind), Some(bucket)))
    }
}

/// Returns the row of an S3 object. Its item is the record and the extent, both in JSON.
pub(crate) fn s3_row(bucket: &str, record: &VersionRecord, data: Extent) -> Result<Row, DirectoryError> {
    let item = [serde_json::to_vec(record)?, serde_json::to_vec(&data)?].concat();
    Ok(Row::of_s3_key(bucket, record.key.as_bytes(), item.into()))
}

/// Returns what [`s3_row`] was given, or `None` for any other row.
pub(crate) fn s3_object(row: &Row) -> Option<(VersionRecord, Extent)> {
    let record = row.s3_record()?;
    let mut parts = serde_json::Deserializer::from_slice(&row.item).into_iter::<serde_json::Value>();
    Some((record, serde_json::from_value(parts.nth(1)?.ok()?).ok()?))
}
